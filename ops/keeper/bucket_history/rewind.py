"""The background job that runs rewinds, and deletes their records once they cannot be undone."""

import contextlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import Final

import msgspec

from gateway.blobs.content.manifest import layout_of
from gateway.domain.storage_classes import has_too_few_data_shards
from gateway.metadata import keys
from gateway.metadata.content import content_of, inline_blobs
from gateway.metadata.errors import (
    BucketHistoryExpired,
    BucketHistoryOff,
    ChangesNotNumbered,
    GarbageBacklogged,
    NoSuchBucket,
    NoSuchBucketSnapshot,
    TooMuchContention,
)
from gateway.metadata.history_format.rewind_records import (
    DONE,
    FAILED,
    RewindCounts,
    RewindRecord,
    RewindStage,
    ended_rewind_key,
    ended_rewinds_prefix,
    running_rewind_key,
    save_rewind,
)
from gateway.metadata.records import ObjectRecord, RecordError, decode
from gateway.metadata.rewind.planner import ITEMS_PER_CALL, Restore, RestoreItem, RestorePlanner
from gateway.metadata.rewind.restores import RewindCommitter, RewindSuperseded
from gateway.metadata.rewind.rules import WRITING_ACTIONS, RestoreAction
from gateway.metadata.snapshots import MetadataRebuiltRecord
from gateway.metadata.store import Metadata
from ops.keeper.batches import chunks, run_concurrently
from ops.keeper.bucket_history.rewind_walk import RewindWalk
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreFull
from placement.metastore.interface import DeleteRange, KeyValue, Metastore, Txn
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_if_unchanged
from placement.runtime.clock import Clock, Randomness
from placement.schemes import StorageClassSchemes

POLL_SECONDS = 1.0
ENDED_REWINDS_MAX = 100
"""The most finished rewinds that are kept per bucket. Each keeps a snapshot for undoing it."""
_SKIPPED_KEYS_MAX: Final = 20
"""The number of skipped keys that a rewind remembers for each reason."""
_CLEANUP_INTERVAL_SECONDS: Final = 60.0
_TRANSACTIONS_IN_FLIGHT: Final = 8
_RECORDS_PER_PAGE: Final = 100
_COUNTER_BY_ACTION: Final = {
    RestoreAction.RESTORE: "restored",
    RestoreAction.REPLACE: "restored",
    RestoreAction.UPDATE: "restored",
    RestoreAction.DELETE: "deleted",
    RestoreAction.VERSION: "versions",
    RestoreAction.KEEP: "kept",
    RestoreAction.OVER_QUOTA: "over_quota",
    RestoreAction.DAMAGED: "damaged",
    RestoreAction.CONFLICT: "conflicts",
    RestoreAction.UNATTRIBUTED: "unattributed",
    RestoreAction.APPENDED: "appended",
}

log = logging.getLogger("ostraka.keeper.rewind")


def count_restores(counts: RewindCounts, restores: Iterable[Restore]) -> RewindCounts:
    """Return a rewind's `counts` with the outcome of each of the `restores` added."""
    totals = msgspec.structs.asdict(counts)
    for each in restores:
        counter = _COUNTER_BY_ACTION[each.action]
        totals[counter] += 1
        if counter == "restored" and each.record is not None:
            totals["restored_bytes"] += each.record.size_bytes
    return RewindCounts(**totals)


def _with_skipped_keys(
    skipped: tuple[tuple[str, bytes], ...], restores: Iterable[Restore]
) -> tuple[tuple[str, bytes], ...]:
    counts = Counter(action for action, _ in skipped)
    for key, action, _ in restores:
        if key and action not in WRITING_ACTIONS and counts[action] < _SKIPPED_KEYS_MAX:
            counts[action] += 1
            skipped += ((action.value, key),)
    return skipped


class Rewinder:
    """Advances every running rewind. `schemes` returns the store's current schemes."""

    def __init__(
        self,
        metadata: Metadata,
        clock: Clock,
        randomness: Randomness,
        schemes: Callable[[], StorageClassSchemes],
    ) -> None:
        self._metadata = metadata
        self._clock = clock
        self._randomness = randomness
        self._schemes = schemes
        self._forget_at = clock.monotonic() + _CLEANUP_INTERVAL_SECONDS

    async def work(self) -> bool:
        """Do one step of each running rewind, and return True if more is due at once."""
        more = False
        async for running in iter_keys_with_prefix(
            self._metadata.metastore, keys.RUNNING_REWINDS, page_keys=_RECORDS_PER_PAGE
        ):
            if await self._is_rebuild_running():
                return False
            more |= await self._advance_rewind(running)
        if not more and self._clock.monotonic() >= self._forget_at:
            self._forget_at = self._clock.monotonic() + _CLEANUP_INTERVAL_SECONDS
            if not await self._is_rebuild_running():
                await self.delete_old_rewinds()
        return more

    async def _is_rebuild_running(self) -> bool:
        """Return whether a metadata rebuild is running, which can revive finished rewinds."""
        (rebuilt,) = await self._metadata.metastore.get_many([keys.METADATA_REBUILT])
        return rebuilt is not None and decode(MetadataRebuiltRecord, rebuilt.value).running

    async def _advance_rewind(self, running: KeyValue) -> bool:
        rewind = await _decode_or_delete(self._metadata.metastore, running)
        if rewind is None:
            return False
        try:
            rewind = await self._run_step(running, rewind)
        except RewindSuperseded:
            return False
        except (ChangesNotNumbered, GarbageBacklogged, MetastoreFull, TooMuchContention) as error:
            waiting = msgspec.structs.replace(rewind, error=str(error))
            if waiting != rewind:
                await save_rewind(self._metadata.metastore, running, waiting)
            return False
        except (
            NoSuchBucket,
            NoSuchBucketSnapshot,
            BucketHistoryOff,
            BucketHistoryExpired,
            RecordError,
        ) as error:
            reason = str(error)
            log.warning("the rewind of bucket %s failed: %s", rewind.scope.bucket, reason)
            rewind = msgspec.structs.replace(self._with_final_state(rewind, FAILED), error=reason)
        await save_rewind(self._metadata.metastore, running, rewind)
        return not rewind.ended_us

    async def _run_step(self, running: KeyValue, rewind: RewindRecord) -> RewindRecord:
        source, destination = await RestorePlanner(self._metadata, rewind.scope).buckets()
        walk = RewindWalk(self._metadata, source, rewind.scope, rewind.generation)
        position = rewind.position or await walk.first_position()
        restorer = RewindCommitter(
            self._metadata,
            running,
            rewind,
            position.rewind_pass,
            clock=self._clock,
            randomness=self._randomness,
            has_reduced_width=self._needs_reencoding,
        )
        step = await walk.step(position)
        done = list(step.lost)

        async def restore(items: Sequence[RestoreItem]) -> None:
            done.extend(await restorer.restore(destination, items))

        # Transactions that put back versions of the same key would conflict with each other.
        workers = 1 if position.stage is RewindStage.DELETED_VERSIONS else _TRANSACTIONS_IN_FLIGHT
        await run_concurrently(restore, chunks(step.items, ITEMS_PER_CALL), workers)
        rewind = msgspec.structs.replace(
            rewind,
            position=step.position,
            counts=count_restores(rewind.counts, done),
            skipped=_with_skipped_keys(rewind.skipped, done),
            unmatched_requesters=restorer.unmatched_requesters,
            error="",
        )
        return self._with_final_state(rewind, DONE) if step.position is None else rewind

    def _with_final_state(self, rewind: RewindRecord, state: str) -> RewindRecord:
        return msgspec.structs.replace(rewind, state=state, ended_us=self._clock.now_ns() // 1000)

    def _needs_reencoding(self, record: ObjectRecord) -> bool:
        """A manifest may list narrow parts, which the job for re-encoding then finds out."""
        content = content_of(record)
        layouts = map(layout_of, inline_blobs(content))
        return content.manifest is not None or any(
            has_too_few_data_shards(record.scheme, one, self._schemes()) for one in layouts
        )

    async def delete_old_rewinds(self) -> None:
        """Delete finished rewinds that exceed their bucket's retention period or count limit."""
        of_bucket: list[RewindRecord] = []
        async for rewind in iter_ended_rewinds(self._metadata.metastore):
            if of_bucket and of_bucket[0].scope.bucket_id != rewind.scope.bucket_id:
                of_bucket.clear()
            if await self._is_expired(rewind):
                await forget_rewind(self._metadata, rewind)
                continue
            of_bucket.append(rewind)
            if len(of_bucket) > ENDED_REWINDS_MAX:
                await forget_rewind(self._metadata, of_bucket.pop(0))

    async def _is_expired(self, rewind: RewindRecord) -> bool:
        scope = rewind.scope
        bucket_id = scope.destination_id if rewind.undo_snapshot else scope.bucket_id
        try:
            history = (await self._metadata.bucket_history.find_bucket(bucket_id)).history_settings
        except NoSuchBucket:
            return True
        return history is None or rewind.ended_us < self._clock.cutoff_us(history.keep_seconds)


async def iter_ended_rewinds(
    metastore: Metastore, bucket_id: bytes = b""
) -> AsyncIterator[RewindRecord]:
    """Yield the ended rewinds of one bucket or of all, each bucket's oldest first."""
    prefix = ended_rewinds_prefix(bucket_id)
    async for kv in iter_keys_with_prefix(metastore, prefix, page_keys=_RECORDS_PER_PAGE):
        if (rewind := await _decode_or_delete(metastore, kv)) is not None:
            yield rewind


async def _decode_or_delete(metastore: Metastore, found: KeyValue) -> RewindRecord | None:
    """Decode a rewind, or delete its damaged record, which would block the bucket's next rewind."""
    rewind = try_decode(RewindRecord, found, partial(log.warning, "forgetting a rewind: %s"))
    if rewind is None:
        await write_if_unchanged(metastore, found, DeleteRange(found.key))
    return rewind


async def forget_rewind(metadata: Metadata, rewind: RewindRecord) -> None:
    """Delete a finished rewind and its undo snapshot, unless a running rewind may read that."""
    scope, history = rewind.scope, metadata.bucket_history
    if rewind.undo_snapshot:
        (running,) = await metadata.metastore.get_many([running_rewind_key(scope.destination_id)])
        if running is not None:
            return
        with contextlib.suppress(NoSuchBucket, NoSuchBucketSnapshot, BucketHistoryOff):
            entry = await history.find_bucket(scope.destination_id)
            point = await history.at_snapshot(entry, rewind.undo_snapshot)
            if point.instant.generation == rewind.generation:
                await history.delete_snapshot(entry, rewind.undo_snapshot)
    key = ended_rewind_key(scope.bucket_id, rewind.created_us)
    await metadata.metastore.txn(Txn((), (DeleteRange(key),)))
