"""Plans, copies or verifies the versions of one bucket."""

import asyncio
from typing import Final

from gateway.domain.encryption import KEY_ID
from ops.importing.entries import Entry, Outcome
from ops.importing.listings import BucketPair, merged_keys
from ops.importing.plan import Action, Step, compare_states, plan_key
from ops.importing.report import VERSION, Phase, Report
from ops.importing.stores import ImportFailure, run_together
from ops.importing.throttle import Throttle
from ops.importing.transfers import Transfers
from ops.importing.versions import SourceVersion, StoredVersion, kms_key_name

_QUEUED_KEYS_MAX: Final = 1000
"""Enough keys to keep the workers busy while the next pages are listed."""
_NEEDS_REQUESTS: Final = frozenset({Action.COPY, Action.UPDATE, Action.COMPARE, Action.DELETE})
_REPEAT: Final = "If the source is in use, repeat the import."
_DIFFERENCES: Final = {
    Action.COPY: f"It is missing or outdated in Ostraka. {_REPEAT}",
    Action.UPDATE: f"Its tags or lock differ in Ostraka. {_REPEAT}",
    Action.DELETE: f"It was deleted in the source but not in Ostraka. {_REPEAT}",
}
_OUTCOMES: Final = {
    Action.COPY: Outcome.COPIED,
    Action.UPDATE: Outcome.UPDATED,
    Action.DELETE: Outcome.DELETED,
}
_NOT_VERSIONED: Final = "The bucket has no versioning in Ostraka yet. Repeat the import."
_NEW_ETAG: Final = "It has a new ETag, because the source's cannot be computed from its data."
_NEW_IDS: Final = "Its versions get new ids. Only UUIDs and Ostraka's own ids can be kept."


async def count_missing(bucket: BucketPair) -> tuple[int, int]:
    """Return the number of versions that remain to be copied, and their size in bytes."""
    count = size_bytes = 0
    async for source, stored in merged_keys(bucket, with_metadata=False):
        for step in plan_key(source, stored):
            if step.action is Action.COPY and step.source is not None:
                count, size_bytes = count + 1, size_bytes + step.source.size_bytes
    return count, size_bytes


class ObjectPass:
    """Compares a bucket's versions in both stores. In the COPY phase it removes the differences.

    Keys are processed concurrently, and the versions of one key in order.
    """

    def __init__(
        self, bucket: BucketPair, report: Report, throttle: Throttle, *, is_versioned: bool
    ) -> None:
        self.is_interrupted = False
        """Whether a version was left behind that another run may well copy."""
        self._bucket = bucket
        self._report = report
        self._counts = report.buckets[bucket.name]
        self._transfers = Transfers(bucket, throttle, report.add)
        self._is_versioned = is_versioned

    async def run(self, workers: int) -> None:
        """Process all keys. Raises ImportFailure if a listing fails."""
        is_copying, uploads = self._report.phase is Phase.COPY, self._transfers.uploads
        if is_copying:
            await uploads.find_interrupted()
        queue: asyncio.Queue[list[Step] | None] = asyncio.Queue(_QUEUED_KEYS_MAX)
        await run_together(self._plan(queue, workers), *(self._work(queue) for _ in range(workers)))
        if is_copying and not self.is_interrupted:
            await uploads.abort_unfinished()

    async def _plan(self, queue: asyncio.Queue[list[Step] | None], workers: int) -> None:
        async for source, stored in merged_keys(self._bucket, with_metadata=True):
            steps = plan_key(source, stored)
            if any(step.action in _NEEDS_REQUESTS for step in steps):
                await queue.put(steps)
            else:
                for step in steps:
                    self._record(step)
        for _ in range(workers):
            await queue.put(None)

    async def _work(self, queue: asyncio.Queue[list[Step] | None]) -> None:
        while (steps := await queue.get()) is not None:
            for step in steps:
                try:
                    self._record(await self._perform(step))
                except ImportFailure as failure:
                    self.is_interrupted |= failure.is_transient
                    self._record(step._replace(action=Action.REJECT, reason=str(failure)))

    async def _perform(self, step: Step) -> Step:
        """Resolve what the listings left open, apply the step if copying, and return it."""
        transfers, source, stored = self._transfers, step.source, step.stored
        if source is None:
            assert stored is not None
            if step.action is Action.DELETE and not await transfers.is_gone(stored):
                return step._replace(action=Action.KEEP)
        elif step.action is Action.COMPARE:
            assert stored is not None
            step = compare_states(source, stored, await transfers.read_state(source))
        if self._report.phase is not Phase.COPY:
            return step
        match step:
            case Step(Action.COPY, SourceVersion() as source):
                if source.token and not self._is_versioned:
                    raise ImportFailure(_NOT_VERSIONED, is_transient=True)
                if stored is not None and self._is_versioned:
                    await transfers.delete(stored)
                await transfers.copy(source, step.order)
            case Step(Action.UPDATE, SourceVersion() as source, StoredVersion() as stored):
                await transfers.update(source, stored)
            case Step(Action.DELETE, None, StoredVersion() as stored):
                await transfers.delete(stored)
        return step

    def _record(self, step: Step) -> None:
        report, counts, action = self._report, self._counts, step.action
        report.progress.compared += 1
        if report.phase is Phase.VERIFY and action in _DIFFERENCES:
            step = step._replace(reason=_DIFFERENCES[action])
            action = Action.REJECT
        if action is Action.REJECT:
            report.progress.failed += 1
            counts.left_behind += report.phase is not Phase.COPY
            self._add(step, Outcome.LEFT_BEHIND, step.reason)
        elif action in _OUTCOMES:
            counts.updated += action is Action.UPDATE
            counts.deleted += action is Action.DELETE
            if action is Action.COPY and step.source is not None:
                self._record_copy(step.source)
            self._add(step, _OUTCOMES[action])
        elif report.phase is not Phase.COPY:
            counts.identical += action is Action.KEEP
            counts.only_in_ostraka += action is Action.IGNORE
            if step.reason or (step.stored is not None and step.stored.has_new_etag):
                self._add(step, Outcome.NOTE, step.reason or _NEW_ETAG)

    def _record_copy(self, version: SourceVersion) -> None:
        report = self._report
        report.progress.copied += 1
        self._counts.copied += 1
        self._counts.copied_bytes += version.size_bytes
        if not version.keeps_id:
            report.add(Entry("bucket", self._bucket.name, Outcome.NOTE, _NEW_IDS))
        if report.phase is Phase.PLAN and (key_id := (version.headers or {}).get(KEY_ID)):
            reason = (
                "Objects use this key. It must exist in Ostraka: `ostraka admin kms-key create`."
            )
            report.add(Entry("KMS key", kms_key_name(key_id), Outcome.NOTE, reason))

    def _add(self, step: Step, outcome: Outcome, reason: str = "") -> None:
        version = step.source or step.stored
        assert version is not None
        name = f"{self._bucket.name}/{version.key}"
        if version.token:
            name += f"?versionId={version.version_id}"
        self._report.add(Entry(VERSION, name, outcome, reason))
