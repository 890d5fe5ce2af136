"""Plans, copies or verifies the object versions of one bucket during an import."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from gateway.domain.imports import DataState
from ops.importing.deletions import DeletionGuard
from ops.importing.entries import Entry, Outcome
from ops.importing.listings import BucketPair, merged_keys, stored_versions_of
from ops.importing.plan import (
    Action,
    Step,
    is_same_version,
    plan_key,
    plan_tags_and_lock,
)
from ops.importing.report import CONTENT_ENTRY_KIND, VERSION_ENTRY_KIND, Phase, Report
from ops.importing.source.listing import (
    current_objects,
    source_keys,
    source_versions_of,
    sum_current_key_hashes,
)
from ops.importing.source.unlisted_keys import UnlistedKeys
from ops.importing.stores import ImportFailure, ImportStopped, run_in_task_group
from ops.importing.transfers import Transfers
from ops.importing.versions import SourceVersion, StoredVersion, source_state_digest

UNLISTED_KEYS: Final = "unlisted keys"
_QUEUED_KEYS_MAX: Final = 1000
"""Enough keys to keep the workers busy while the next pages are listed."""
_ACTIONS_NEEDING_REQUESTS: Final = frozenset(
    {Action.COPY, Action.RESTORE, Action.UPDATE, Action.COMPARE, Action.DELETE, Action.REPORT}
)
_REPEAT_ADVICE: Final = "If the source is in use, repeat the import."
_DIFFERENCE_MESSAGES: Final = {
    Action.COPY: f"It is missing or outdated in Ostraka. {_REPEAT_ADVICE}",
    Action.RESTORE: "Its data is lost in Ostraka. Repeat the import.",
    Action.UPDATE: f"Its tags or lock differ in Ostraka. {_REPEAT_ADVICE}",
    Action.DELETE: f"It was deleted in the source but not in Ostraka. {_REPEAT_ADVICE}",
}
_OUTCOME_BY_ACTION: Final = {
    Action.COPY: Outcome.COPIED,
    Action.RESTORE: Outcome.COPIED,
    Action.UPDATE: Outcome.UPDATED,
    Action.DELETE: Outcome.DELETED,
}
_RESTORE_MESSAGE: Final = (
    "Data that was lost in Ostraka is copied again, under the same version ids."
)
_LOST_WITHOUT_COPY_MESSAGE: Final = (
    "Its data is lost in Ostraka, and the source does not list it. Import it from another source, "
    "or delete it in Ostraka."
)
_IRREPLACEABLE_MESSAGE: Final = (
    "Its data is lost in Ostraka, and it has no digest that would prove a copy equal. Delete the "
    "version there and repeat the import. If it is locked, import it into another bucket."
)
_UNKNOWN_DATA_MESSAGE: Final = (
    "Ostraka cannot confirm that it has the data. Bring its offline drives back or mark them out, "
    "and repeat the import."
)
_UNCHECKED_DATA_MESSAGE: Final = (
    "A gateway runs an earlier release of Ostraka, which cannot confirm that it has the data. "
    "Upgrade it, or check with `ostraka admin object lost`."
)
_NEW_ETAG_MESSAGE: Final = (
    "It has a new ETag, because the source's cannot be computed from its data."
)
_NEW_VERSION_IDS_MESSAGE: Final = (
    "Its versions get new ids. Only UUIDs and Ostraka's own ids can be kept."
)
_LISTINGS_DISAGREE_MESSAGE: Final = (
    f"Two listings of the source disagree. {_REPEAT_ADVICE} Otherwise, it may have keys that neither shows. "
    "To rely on its listings of current objects, give --skip versions."
)
_SKIPPED_KEYS_MESSAGE: Final = (
    "SeaweedFS can omit the versions of deleted keys if it lists more than 1,000 versions. Import "
    "smaller parts with --prefix, or give --skip versions."
)
_SHARED_ACL_MESSAGE: Final = (
    "It grants access to others. Grant that with a bucket policy, and give --skip acl."
)
_STALE_DRIVES_MESSAGE: Final = (
    "--source-drive or --keys-from lacks keys that the source has. Bring it up to date."
)
_ONLY_CURRENT_VERSION_MESSAGE: Final = (
    "A name alone does not reveal older versions. Give MinIO's current drives with --source-drive, "
    "or give --skip versions."
)


async def count_missing(bucket: BucketPair) -> tuple[int, int]:
    """Return the number of versions that remain to be copied, and their size in bytes."""
    count = size_bytes = 0
    bucket = bucket._replace(checks_data=True)
    async for source, stored in merged_keys(bucket, source_keys(bucket.source)):
        for step in bucket.plan(source, stored):
            if step.action in (Action.COPY, Action.RESTORE) and step.source is not None:
                count, size_bytes = count + 1, size_bytes + step.source.size_bytes
    return count, size_bytes


class ObjectSync:
    """Compares a bucket's versions in both stores. In the COPY phase it removes the differences.

    Keys are processed concurrently, and the versions of one key in order.
    """

    def __init__(
        self,
        bucket: BucketPair,
        report: Report,
        transfers: Transfers,
        deletions: DeletionGuard,
        unlisted: UnlistedKeys,
    ) -> None:
        self.is_interrupted = False
        """Whether a version failed to copy for a reason that repeating the import may fix."""
        self.stored_bytes = 0
        """The size of the versions in Ostraka that the plan neither replaces nor deletes."""
        self._bucket = bucket._replace(checks_data=True)
        self._has_unchecked_data = False
        self._report = report
        self._counts = report.buckets[bucket.name]
        self._transfers = transfers
        self._deletions = deletions
        self._unlisted = unlisted
        self._queue: asyncio.Queue[list[Step] | None] = asyncio.Queue(_QUEUED_KEYS_MAX)
        self._key_sum = 0
        """The difference between two listings' sums of key hashes. It is 0 if they agree."""
        self._has_second_listing = False

    async def run(self, workers: int) -> None:
        """Process all keys. Raises ImportFailure if a listing fails."""
        is_copying, uploads = self._report.phase is Phase.COPY, self._transfers.uploads
        if is_copying:
            await uploads.find_interrupted()
        try:
            await run_in_task_group(
                self._plan_and_run_steps(self._plan_all_keys, workers), self._cross_check_listing()
            )
            omits_keys = self._has_second_listing and self._key_sum
            if omits_keys or self._bucket.source.is_listing_inconsistent:
                self._report_unverified_listing(_LISTINGS_DISAGREE_MESSAGE)
            elif self._may_omit_deleted_keys:
                self._report.add_unverifiable_item(
                    CONTENT_ENTRY_KIND, f"{self._bucket.name}: listing", _SKIPPED_KEYS_MESSAGE
                )
            if omits_keys and self._report.phase is not Phase.PLAN:
                await self._plan_and_run_steps(self._plan_omitted_keys, workers)
        except ImportStopped as stop:
            if stop.is_full:
                await uploads.abort_unfinished()
            raise
        if is_copying and not self.is_interrupted:
            await uploads.abort_unfinished()

    @property
    def _has_versions(self) -> bool:
        return self._bucket.source.lists_versions and self._transfers.features.is_versioned

    @property
    def _may_omit_deleted_keys(self) -> bool:
        source = self._bucket.source
        return source.store.is_seaweedfs and self._has_versions and source.has_several_pages

    async def _plan_and_run_steps(self, plan: Callable[[], Awaitable[None]], workers: int) -> None:
        async def fill_queue() -> None:
            await plan()
            for _ in range(workers):
                await self._queue.put(None)

        await run_in_task_group(fill_queue(), *(self._run_queued_steps() for _ in range(workers)))

    async def _plan_all_keys(self) -> None:
        bucket, is_verifying = self._bucket, self._report.phase is Phase.VERIFY
        unlisted = await self._unlisted.find(bucket.source.name, bucket.source.prefix)
        listing = source_keys(bucket.source, with_metadata=True, is_shifted=is_verifying)
        async for source, stored in merged_keys(bucket, listing):
            if source:
                unlisted.discard(key := source[0].key)
                if is_verifying and self._unlisted.is_missing_on_drives(bucket.source.name, key):
                    self._report.count_for_summary(
                        Outcome.UNVERIFIED, UNLISTED_KEYS, _STALE_DRIVES_MESSAGE, key
                    )
                self._key_sum += 0 if source[0].is_marker else hash(key)
            elif stored[0].key in unlisted:
                continue
            await self._plan_key(source, stored)
        for key in sorted(unlisted):
            try:
                await self._plan_unlisted_key(key)
            except ImportFailure as failure:
                version = SourceVersion(key, "", b"", 0)
                self._report_step(Step(Action.REJECT, version, reason=str(failure)))

    async def _plan_unlisted_key(self, key: str) -> None:
        bucket = self._bucket.source
        source, is_complete = await self._unlisted.read_versions(bucket, key)
        stored = await stored_versions_of(self._bucket, key)
        if not is_complete and self._has_versions:
            self._report.count_for_summary(
                Outcome.UNVERIFIED, "unlisted versions", _ONLY_CURRENT_VERSION_MESSAGE, key
            )
        elif not (is_complete or source or stored) and self._unlisted.is_in_keys_file(
            bucket.name, key
        ):
            raise ImportFailure("The source has no such object. Correct the file of --keys-from.")
        await self._plan_key(source, stored)

    async def _plan_key(self, source: list[SourceVersion], stored: list[StoredVersion]) -> None:
        steps = self._bucket.plan(
            source, stored, is_versioned=self._transfers.features.is_versioned
        )
        if self._report.phase is Phase.COPY and not self._bucket.source.may_act_on_attributes:
            # The verification reads and corrects all tags and locks, and no setting needs them sooner.
            steps = [
                step._replace(action=Action.KEEP) if step.action is Action.COMPARE else step
                for step in steps
            ]
        if any(step.action in _ACTIONS_NEEDING_REQUESTS for step in steps):
            await self._queue.put(steps)
        else:
            for step in steps:
                self._report_step(step)

    async def _cross_check_listing(self) -> None:
        if self._bucket.source.store.is_minio_or_ostraka and self._report.phase is Phase.COPY:
            return
        try:
            key_sum = await sum_current_key_hashes(self._bucket.source)
        except ImportFailure as failure:
            advice = " The key needs s3:ListBucket." if failure.is_denied else ""
            self._report_unverified_listing(
                f"A second listing could not confirm it. {failure}{advice}"
            )
            return
        self._has_second_listing = key_sum is not None
        self._key_sum -= key_sum or 0

    async def _plan_omitted_keys(self) -> None:
        """Plan to import the objects that a cross-check listing shows and Ostraka lacks."""
        bucket = self._bucket
        async for current, stored in merged_keys(bucket, current_objects(bucket.source)):
            if not current or any(is_same_version(current[0], each) for each in stored):
                continue
            if not self._report.is_reported_as_not_imported(f"{bucket.name}/{current[0].key}"):
                await self._plan_key(
                    await source_versions_of(bucket.source, current[0].key), stored
                )

    def _report_unverified_listing(self, reason: str) -> None:
        name = f"{self._bucket.name}: listing"
        if self._report.phase is Phase.PLAN:  # the source is normally in use during a dry run
            self._report.add_unverifiable_item(CONTENT_ENTRY_KIND, name, reason)
        else:
            self._report.add(Entry(CONTENT_ENTRY_KIND, name, Outcome.UNVERIFIED, reason))

    async def _run_queued_steps(self) -> None:
        while (steps := await self._queue.get()) is not None:
            for step in steps:
                try:
                    self._report_step(await self._perform_step(step))
                except ImportFailure as failure:
                    self.is_interrupted |= failure.is_transient
                    self._report_step(step._replace(action=Action.REJECT, reason=str(failure)))

    async def _perform_step(self, step: Step) -> Step:
        """Finish deciding a step by querying the source, apply it if copying, and return it."""
        transfers, phase = self._transfers, self._report.phase
        match step:
            case Step(Action.DELETE, None, StoredVersion() as stored):
                if not await transfers.is_deleted_in_source(stored):
                    return await self._compare_unlisted_version(stored)
                if not await self._is_step_allowed(step):
                    return step._replace(action=Action.REJECT if step.reason else Action.IGNORE)
                if phase is Phase.COPY:
                    await transfers.delete(stored)
            case Step(Action.REPORT, None, StoredVersion() as stored):
                if not await transfers.is_deleted_in_source(stored):
                    return await self._compare_unlisted_version(stored)
                if self._deletions.is_forbidden:
                    return Step(Action.IGNORE, stored=stored)
                return step._replace(action=Action.REJECT)
            case Step(Action.COPY, SourceVersion() as source):
                if not await self._is_step_allowed(step):
                    return Step(Action.IGNORE, stored=step.stored)
                if phase is Phase.COPY:
                    await transfers.copy(source, step)
                elif phase is Phase.PLAN:
                    await transfers.dry_run_copy(source, step.stored)
                    await self._check_acl(source)
            case Step(Action.RESTORE, SourceVersion() as source, StoredVersion() as stored):
                if phase is not Phase.VERIFY:
                    await self._restore(step, source, stored)
            case Step(
                Action.COMPARE | Action.UPDATE, SourceVersion() as source, StoredVersion() as stored
            ):
                await self._check_acl(source)
                return await self._sync_tags_and_lock(source, stored)
        return step

    async def _restore(self, step: Step, source: SourceVersion, stored: StoredVersion) -> None:
        if self._report.phase is Phase.COPY:
            await self._transfers.copy(source, step)
        else:
            await self._transfers.dry_run_copy(source, None)
        self._report.count_for_summary(Outcome.NOTE, "lost data", _RESTORE_MESSAGE, source.key)
        compared = await self._perform_step(Step(Action.COMPARE, source, stored))
        if compared.action is not Action.KEEP:
            self._report_step(compared._replace(stored=None))

    async def _is_step_allowed(self, step: Step) -> bool:
        if step.is_destructive and self._report.phase is Phase.COPY:
            return await self._deletions.allows_another_deletion(self._bucket)
        return not (step.is_destructive and self._deletions.is_forbidden)

    async def _compare_unlisted_version(self, stored: StoredVersion) -> Step:
        """Compare a version that the source still has, although the listing skipped it."""
        source = self._bucket.source
        listed = [] if source.store.is_minio else await source_versions_of(source, stored.key)
        for step in plan_key([each for each in listed if each.token == stored.token], [stored]):
            if step.source is not None:
                source.is_listing_inconsistent |= source.lists_versions
                return await self._perform_step(step)
        hides_keys = source.store.is_minio or source.store.is_seaweedfs
        if hides_keys and not (listed or self._unlisted.why_incomplete):
            self._report.count_for_summary(
                Outcome.UNVERIFIED, UNLISTED_KEYS, _STALE_DRIVES_MESSAGE, stored.key
            )
        return Step(Action.KEEP, stored=stored)

    async def _sync_tags_and_lock(self, source: SourceVersion, stored: StoredVersion) -> Step:
        """Compare the tags and lock, and update them.

        The verification updates them too, because a copy sees only what the headers of a GET show.
        """
        state = await self._transfers.attributes.read_state(source, stored)
        step, phase = (
            plan_tags_and_lock(source, stored, source_state_digest(*state)),
            self._report.phase,
        )
        if step.action is not Action.UPDATE:
            return step
        await self._transfers.update(stored, state, is_rehearsal=phase is Phase.PLAN)
        if phase is Phase.VERIFY:
            self._counts.updated += 1
            self._add_report_entry(step, Outcome.UPDATED)
            for now in await stored_versions_of(self._bucket, stored.key):
                if now.full_id == stored.full_id:
                    return plan_tags_and_lock(source, now, source_state_digest(*state))
        return step

    async def _check_acl(self, version: SourceVersion) -> None:
        is_due = self._report.phase is not Phase.COPY and not version.is_marker
        if is_due and await self._transfers.attributes.has_grants(version):
            self._report.add(
                Entry(
                    "object ACL", self._name_of(version), Outcome.LEFT_BEHIND, _SHARED_ACL_MESSAGE
                )
            )

    def _require_data(self, step: Step) -> Step:
        """Report a version that stays in Ostraka without evidence of its data. A loss rejects it."""
        stored, is_kept = step.stored, step.action in (Action.KEEP, Action.UPDATE, Action.IGNORE)
        if stored is None or stored.is_marker or not is_kept or self._report.phase is Phase.COPY:
            return step
        if stored.data_state in (DataState.LOST, DataState.IRREPLACEABLE):
            reason = _IRREPLACEABLE_MESSAGE if step.source else _LOST_WITHOUT_COPY_MESSAGE
            return step._replace(action=Action.REJECT, reason=reason)
        # A client may have deleted its own version while the listing checked it.
        if stored.data_state is DataState.UNKNOWN and step.action is not Action.IGNORE:
            self._report.count_for_summary(
                Outcome.UNVERIFIED, "data", _UNKNOWN_DATA_MESSAGE, stored.key
            )
        elif stored.data_state is None and not self._has_unchecked_data:
            self._has_unchecked_data = True
            self._report.add_unverifiable_item(
                CONTENT_ENTRY_KIND, f"{self._bucket.name}: data", _UNCHECKED_DATA_MESSAGE
            )
        return step

    def _report_step(self, step: Step) -> None:
        step = self._require_data(step)
        report, counts, action = self._report, self._counts, step.action
        report.progress.compared += 1
        if step.stored is not None and action not in (Action.COPY, Action.RESTORE, Action.DELETE):
            self.stored_bytes += step.stored.size_bytes
        if report.phase is Phase.VERIFY and action in _DIFFERENCE_MESSAGES:
            step = step._replace(reason=_DIFFERENCE_MESSAGES[action])
            action = Action.REJECT
        if action is Action.REJECT:
            report.progress.failed += 1
            counts.left_behind += report.phase is not Phase.COPY
            self._add_report_entry(step, Outcome.LEFT_BEHIND, step.reason)
        elif action in _OUTCOME_BY_ACTION:
            counts.updated += action is Action.UPDATE
            counts.deleted += action is Action.DELETE or step.is_destructive
            if action in (Action.COPY, Action.RESTORE) and step.source is not None:
                self._record_copy(step.source, is_restore=action is Action.RESTORE)
            self._add_report_entry(step, _OUTCOME_BY_ACTION[action])
        elif report.phase is not Phase.COPY:
            counts.identical += action is Action.KEEP
            counts.only_in_ostraka += action is Action.IGNORE
            if step.reason or (step.stored is not None and step.stored.has_new_etag):
                self._add_report_entry(step, Outcome.NOTE, step.reason or _NEW_ETAG_MESSAGE)

    def _record_copy(self, version: SourceVersion, *, is_restore: bool) -> None:
        self._report.progress.copied += 1
        self._counts.copied += 1
        self._counts.copied_bytes += version.size_bytes
        if not (is_restore or version.is_id_preserved):
            self._report.add(
                Entry("bucket", self._bucket.name, Outcome.NOTE, _NEW_VERSION_IDS_MESSAGE)
            )

    def _add_report_entry(self, step: Step, outcome: Outcome, reason: str = "") -> None:
        version = step.source or step.stored
        assert version is not None
        self._report.add(Entry(VERSION_ENTRY_KIND, self._name_of(version), outcome, reason))

    def _name_of(self, version: SourceVersion | StoredVersion) -> str:
        name = f"{self._bucket.name}/{version.key}"
        return f"{name}?versionId={version.version_id}" if version.token else name
