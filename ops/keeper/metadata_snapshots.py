"""Writes metadata snapshots, and all changes since, to the drives.

See `gateway.metadata.snapshots` for the format. A unit of work is one part. Every part's commit
compares the key that holds the snapshot state, so another keeper can resume, and only one of two
leaders succeeds. Memory use is one part and one watch batch.
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence

import msgspec

from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.commit import commit_blob
from gateway.metadata import keys
from gateway.metadata.errors import CommitPreconditionFailed
from gateway.metadata.records import (
    BlobRef,
    GarbageRecord,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.snapshots import (
    COMPLETE_SNAPSHOTS_KEPT,
    PART_KIND_CHANGES,
    PART_KIND_PAGES,
    PART_SIZE_BYTES,
    KeyChange,
    MetadataRebuiltRecord,
    SnapshotPart,
    SnapshotState,
    are_snapshots_too_wide,
    digest_of,
    encode_changes,
    estimate_changes_size_bytes,
    is_included_in_snapshot,
    is_snapshot_due,
    oldest_number_to_keep,
    parse_part_key,
    snapshot_age_seconds,
)
from gateway.metadata.transactions.stored_blob import StoredBlob
from ops.config.environment import SNAPSHOT_SECONDS
from ops.config.intervals import seconds_from_environment
from ops.keeper.job_status import SnapshotStatus
from placement.errors import OutcomeUnknown, PlacementError, RevisionCompacted
from placement.ids import GroupId
from placement.membership.records import CLUSTER, ClusterRecord
from placement.membership.records import decode as decode_membership
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.pages import iter_pages_with_prefix
from placement.metastore.transactions import EVERYTHING_AFTER, matches
from placement.metastore.verification import verify_all_after
from placement.runtime.background_throttle import BackgroundThrottle
from placement.runtime.clock import Clock, Randomness
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure
from storage_node.interface import SNAPSHOT_ID_SUFFIX

EVERY_SECONDS = 86_400.0
FLUSH_DELAY_SECONDS_MAX = 30.0
"""The maximum delay before a metadata change reaches the drives."""
POLL_SECONDS_MAX = 5.0
FIRST_RUN_INTERVAL_DIVISOR = 17_280
FIRST_RUN_DELAY_SECONDS_MAX = 600.0
"""The longest delay before the job's first run. Changes from before a crash are copied only
then.
"""
SHUTDOWN_TIMEOUT_SECONDS = 5.0
"""How long a stopping keeper tries to write the last changes."""
FORCED_SNAPSHOT_WAIT_SECONDS_MAX = 300.0
"""The longest wait between the extra snapshots needed when uncopied changes are compacted away.

The wait is proportional to the size of the last snapshot.
"""
FORCED_SNAPSHOT_BYTES_PER_SECOND = 1 << 20
CHECKPOINT_INTERVAL_SECONDS = 30.0
VERIFY_WAIT_SECONDS = 1.0
"""How long the job waits for a snapshot's completeness check before it continues copying changes."""
PAGE_KEYS = 256
PARTS_PRUNED_PER_STEP = 50
_FIRST_KEY = b"\x00"

log = logging.getLogger("ostraka.keeper.snapshot")


def snapshot_interval_seconds() -> float:
    """Return the interval between snapshots: one day, unless the environment overrides it."""
    return seconds_from_environment(SNAPSHOT_SECONDS, EVERY_SECONDS, 1.0, 366 * EVERY_SECONDS)


class _SnapshotTakenOver(Exception):
    """Another keeper has taken over the snapshot."""


class _MetadataOutdated(Exception):
    """The metadata is older than the drives. A copy of it would supersede their newer one."""


class _PendingChanges(msgspec.Struct):
    """Changes after revision `first` and up to `last` that were read but not yet written.

    `since` is the earliest monotonic time at which one may have happened. With them, the copy is
    complete as of `as_of_ms`.
    """

    first: int
    last: int
    since: float
    as_of_ms: int
    changes: list[KeyChange]
    size_bytes: int = 0


class SnapshotWriter:
    """The background job that copies the metadata to the drives."""

    def __init__(
        self,
        metastore: Metastore,
        objects: ObjectStore,
        clock: Clock,
        randomness: Randomness,
        cpu_pressure: CpuPressure = no_cpu_pressure,
    ) -> None:
        self._throttle = BackgroundThrottle(clock, cpu_pressure)
        self._origin: ClusterRecord | None = None
        self._metastore = metastore
        self._objects = objects
        self._clock = clock
        self._randomness = randomness
        self._every_seconds = snapshot_interval_seconds()
        self._log_seconds = min(FLUSH_DELAY_SECONDS_MAX, self._every_seconds / 10)
        self._poll_seconds = min(POLL_SECONDS_MAX, self._every_seconds / 50)
        self._gap_seconds = min(FORCED_SNAPSHOT_WAIT_SECONDS_MAX, self._every_seconds / 10)
        self.pause_seconds = self._poll_seconds
        self.first_after_seconds = min(
            FIRST_RUN_DELAY_SECONDS_MAX, self._every_seconds / FIRST_RUN_INTERVAL_DIVISOR
        )
        self._pending: _PendingChanges | None = None
        self._polled_at = self._checkpoint_at = -1e9
        self._complete_ms = self._clock.now_ms()
        self._has_complete_snapshot_time = False
        self._state: SnapshotState | None = None
        self.parts_written = 0
        self._verification: asyncio.Future[None] | None = None
        self._verified_chain = b""
        """The id of the snapshot for which the metadata store's keys are being verified."""

    def status(self) -> SnapshotStatus:
        """Return the snapshot's age, size and progress for the admin API.

        `age_seconds` is the time since the drives last held all of the metadata, or since this
        process started if they never did.
        """
        age_seconds = round(max(self._clock.now_ms() - self._complete_ms, 0) / 1000, 1)
        status = SnapshotStatus(age_seconds=age_seconds, parts=float(self.parts_written))
        if (state := self._state) is not None:
            status.number, status.running = float(state.number), float(not state.whole)
            status.bytes, status.keys = float(state.size_bytes), float(state.keys)
        return status

    async def work(self, *, checkpoints: bool = True) -> bool:
        """Write one snapshot part or delete a few old ones. Return whether more is due now."""
        if not checkpoints:
            self._checkpoint_at = self._clock.monotonic()
        try:
            return await self._step()
        except (ObjectsError, _SnapshotTakenOver, _MetadataOutdated, OutcomeUnknown) as error:
            log.warning("the metadata snapshot is postponed: %s", error)
            return False

    async def finish(self) -> None:
        """Write all pending changes and finish the current snapshot, within `SHUTDOWN_TIMEOUT_SECONDS`."""
        writing = asyncio.ensure_future(self._finish())
        await asyncio.wait({writing}, timeout=SHUTDOWN_TIMEOUT_SECONDS)
        if self._verification is not None:
            self._verification.cancel()
        if not writing.done():
            writing.cancel()
            log.warning("the last metadata changes could not be written to the drives in time")
            return
        try:
            writing.result()
        except (ObjectsError, _SnapshotTakenOver, _MetadataOutdated, PlacementError) as error:
            log.warning("the last metadata changes were not written to the drives: %s", error)

    async def _finish(self) -> None:
        more = True
        while more:
            self._polled_at = -1e9  # force a poll
            more = await self._step(is_stopping=True)

    async def _step(self, *, is_stopping: bool = False) -> bool:
        """Write or prune a part of a metadata snapshot. With `is_stopping`, only finish up."""
        state, revision = await self._load_state()
        if state is None:
            state, revision = await self._begin_snapshot(None, revision, gap=True)
        try:
            await self._buffer_new_changes(state, revision)
        except RevisionCompacted:
            self._pending = None
            gap_seconds = min(
                self._gap_seconds, state.size_bytes / FORCED_SNAPSHOT_BYTES_PER_SECOND
            )
            if snapshot_age_seconds(state, self._clock.now_ms()) < gap_seconds:
                return False
            log.info(
                "metadata changes were compacted before they were copied: starting a new snapshot"
            )
            await self._begin_snapshot(state, revision, gap=True)
            return True
        pending = self._pending
        assert pending is not None
        has_all_keys = state.whole or (state.paged and await self._has_all_keys(state, pending))
        if (is_stopping and pending.changes) or self._is_flush_due(state, pending, has_all_keys):
            await self._write_changes(state, revision, pending, has_all_keys)
            return True
        if not state.paged:
            await self._write_key_page(state, revision, is_stopping=is_stopping)
            return True
        if not (has_all_keys or is_stopping):
            return True
        if is_stopping:
            self._checkpoint_at = -1e9
            await self._save_checkpoint(state, revision, pending)
            return False
        is_too_wide = are_snapshots_too_wide(state, self._objects.schemes.default.width)
        if is_too_wide or is_snapshot_due(state, self._clock.now_ms(), self._every_seconds):
            await self._begin_snapshot(state, revision, gap=False)
            return True
        if await self._prune_expired_snapshots(state):
            return True
        await self._save_checkpoint(state, revision, pending)
        return False

    # -- snapshot state -------------------------------------------------------------------------

    async def _load_state(self) -> tuple[SnapshotState | None, int]:
        found, cluster, held = await self._metastore.get_many(
            [keys.SNAPSHOT, CLUSTER, keys.METADATA_REBUILT]
        )
        with contextlib.suppress(RecordError):  # the deletion guard reports a damaged record
            if held is not None and decode(MetadataRebuiltRecord, held.value).behind:
                raise _MetadataOutdated("the metadata is older than the copy on the drives")
        origin = None if cluster is None else decode_membership(ClusterRecord, cluster.value)
        if origin != self._origin:
            # An older etcd replaced this one, so the pending changes may not exist in it.
            self._origin, self._pending = origin, None
        if found is None:
            return None, 0
        try:
            state = decode(SnapshotState, found.value)
        except RecordError as error:
            log.warning("the snapshot's state cannot be read, starting a new snapshot: %s", error)
            return None, found.mod_revision
        self._set_state(state)
        return state, found.mod_revision

    def _set_state(self, state: SnapshotState) -> None:
        self._state = state
        if not self._has_complete_snapshot_time:
            known_ms = state.logged_ms if state.is_restorable else state.complete_ms
            if known_ms:
                self._complete_ms, self._has_complete_snapshot_time = known_ms, True

    async def _begin_snapshot(
        self, before: SnapshotState | None, revision: int, *, gap: bool
    ) -> tuple[SnapshotState, int]:
        """Start a metadata snapshot. `gap` means that changes since the last one were missed."""
        present = (await self._metastore.range(Range(keys.SNAPSHOT))).revision
        now_ms = self._clock.now_ms()
        if before is None:
            state = SnapshotState(
                chain=self._new_chain_id(),
                number=await self._highest_snapshot_number() + 1,
                started_ms=now_ms,
                logged=present,
                logged_ms=now_ms,
            )
        else:
            state = SnapshotState(
                chain=self._new_chain_id(),
                number=before.number + 1,
                started_ms=now_ms,
                logged=present if gap else before.logged,
                logged_ms=now_ms if gap else before.logged_ms,
                before=b"" if gap else before.before,
                changes_before=b"" if gap else before.changes_before,
                alone=gap,
                complete_ms=before.logged_ms if before.is_restorable else before.complete_ms,
                kept=before.kept,
                previous_width=before.width,
                told=0 if gap else before.told,
            )
        return state, await self._put_state(state, revision)

    def _new_chain_id(self) -> bytes:
        return self._randomness.token(16 - len(SNAPSHOT_ID_SUFFIX)) + SNAPSHOT_ID_SUFFIX

    async def _put_state(self, state: SnapshotState, revision: int) -> int:
        done = await self._metastore.txn(
            Txn(
                (key_unchanged_condition(keys.SNAPSHOT, revision),),
                (Put(keys.SNAPSHOT, encode(state)),),
            )
        )
        if not done.succeeded:
            raise _SnapshotTakenOver("another keeper has taken over the snapshot")
        self._set_state(state)
        return done.revision

    async def _highest_snapshot_number(self) -> int:
        """Return the highest snapshot number of any part, or 0 if there are no parts."""
        number = 0
        parts = iter_pages_with_prefix(
            self._metastore, keys.SNAPSHOT_PARTS, page_keys=1000, keys_only=True
        )
        async for page in parts:
            if page.kvs:
                number, _ = parse_part_key(page.kvs[-1].key)
        return number

    async def _save_checkpoint(
        self, state: SnapshotState, revision: int, pending: _PendingChanges
    ) -> None:
        """Advance the saved position past revisions with nothing to copy, before compaction."""
        now = self._clock.monotonic()
        if pending.changes or now < self._checkpoint_at + CHECKPOINT_INTERVAL_SECONDS:
            return
        if pending.last == state.logged or pending.last == revision == state.logged + 1:
            return  # no new revision, other than that of the last checkpoint
        self._checkpoint_at = now
        checkpoint = msgspec.structs.replace(state, logged=pending.last, logged_ms=pending.as_of_ms)
        await self._put_state(checkpoint, revision)

    # -- changes --------------------------------------------------------------------------------

    async def _buffer_new_changes(self, state: SnapshotState, revision: int) -> None:
        """Read new changes into the pending buffer, up to one part's size. Raises RevisionCompacted."""
        now = self._clock.monotonic()
        pending = self._pending
        if pending is None or pending.first != state.logged:
            pending = _PendingChanges(state.logged, state.logged, now, state.logged_ms, [])
            self._pending = pending
        is_finishing = state.paged and not state.whole
        # The job runs every `_poll_seconds`, and may be up to half an interval early.
        is_due = now >= self._polled_at + self._poll_seconds / 2
        if pending.size_bytes >= PART_SIZE_BYTES or not (is_finishing or is_due):
            return
        polled_ms = self._clock.now_ms()
        present = (await self._metastore.range(Range(keys.MAP_CURRENT))).revision
        if present < pending.last:
            raise RevisionCompacted(present)  # the metadata was restored from an earlier state
        if not pending.changes:
            # These changes happened after the last poll. Those found by the first poll have waited
            # through a restart, and are written immediately.
            pending.since = self._polled_at
        if present > pending.last:
            try:
                await self._read_changes(pending, present)
            except RevisionCompacted:
                # That is harmless if the only missing revision is the write of the snapshot state.
                if revision != pending.last + 1:
                    raise
                pending.last = revision
                if present > revision:
                    await self._read_changes(pending, present)
        if pending.last >= present:  # else the buffer is full, and the next step polls again
            self._polled_at = now
            pending.as_of_ms = polled_ms
            if not pending.changes and state.is_restorable:
                self._complete_ms, self._has_complete_snapshot_time = polled_ms, True

    async def _read_changes(self, pending: _PendingChanges, present: int) -> None:
        batches = self._metastore.watch(
            _FIRST_KEY, EVERYTHING_AFTER, start_revision=pending.last + 1
        )
        try:
            async for batch in batches:
                # Copy leased keys as deletions, because they would never expire in rebuilt
                # metadata.
                read = [
                    (event.kv.key, None if event.deleted or event.kv.lease else event.kv.value)
                    for event in batch.events
                    if is_included_in_snapshot(event.kv.key)
                ]
                pending.changes += read
                pending.size_bytes += estimate_changes_size_bytes(read)
                pending.last = max(pending.last, batch.revision)
                if pending.last >= present or pending.size_bytes >= PART_SIZE_BYTES:
                    return
        finally:
            await batches.aclose()  # type: ignore[attr-defined]

    async def _has_all_keys(self, state: SnapshotState, pending: _PendingChanges) -> bool:
        """Return whether the metadata store has confirmed that no key is missing from the snapshot.

        Until then the snapshot must not replace older ones. The check can take minutes, so it runs
        in the background while changes are copied.
        """
        if self._verification is None or self._verified_chain != state.chain:
            if self._verification is not None:
                self._verification.cancel()
            self._verification = asyncio.ensure_future(
                verify_all_after(self._metastore, state.paged_revision)
            )
            self._verified_chain = state.chain
        is_full = pending.size_bytes >= PART_SIZE_BYTES
        await asyncio.wait({self._verification}, timeout=0 if is_full else VERIFY_WAIT_SECONDS)
        if not self._verification.done():
            return False
        try:
            self._verification.result()
        except BaseException:
            self._verification = None  # the next step verifies again
            raise
        return True

    def _is_flush_due(
        self, state: SnapshotState, pending: _PendingChanges, has_all_keys: bool
    ) -> bool:
        if pending.size_bytes >= PART_SIZE_BYTES:
            return True
        if has_all_keys and not state.whole:
            return pending.last >= state.paged_revision
        waited = self._clock.monotonic() - pending.since
        # Flush if the next poll, which may be up to half an interval late, could miss the deadline.
        return bool(pending.changes) and waited > self._log_seconds - 1.5 * self._poll_seconds

    async def _write_changes(
        self, state: SnapshotState, revision: int, pending: _PendingChanges, has_all_keys: bool
    ) -> None:
        whole = has_all_keys and pending.last >= state.paged_revision
        kept = state.kept
        if whole and not state.whole:
            kept = (*kept, state.number)[-COMPLETE_SNAPSHOTS_KEPT:]
        after = msgspec.structs.replace(
            state,
            logged=pending.last,
            logged_ms=pending.as_of_ms,
            whole=whole,
            kept=kept,
            told=pending.last,
        )
        await self._store_and_commit_part(
            state, revision, PART_KIND_CHANGES, pending.changes, pending.last, after
        )
        self._pending = None
        if after.is_restorable:
            self._complete_ms, self._has_complete_snapshot_time = pending.as_of_ms, True
        if whole and not state.whole:
            log.info("metadata snapshot %d is complete: %d keys", state.number, state.keys)

    # -- pages ----------------------------------------------------------------------------------

    async def _write_key_page(
        self, state: SnapshotState, revision: int, *, is_stopping: bool
    ) -> None:
        """Write the next metadata keys as a snapshot part, throttled unless `is_stopping`."""
        found: list[KeyChange] = []
        cursor, size_bytes, more = state.cursor or _FIRST_KEY, 0, True
        read_at = state.logged
        while more and size_bytes < PART_SIZE_BYTES:
            began = self._clock.monotonic()
            page = await self._metastore.range(Range(cursor, EVERYTHING_AFTER, limit=PAGE_KEYS))
            read: list[KeyChange] = [
                (kv.key, kv.value)
                for kv in page.kvs
                if not kv.lease and is_included_in_snapshot(kv.key)
            ]
            found += read
            size_bytes += estimate_changes_size_bytes(read)
            more, read_at = page.more, page.revision
            if page.kvs:
                cursor = page.kvs[-1].key + b"\x00"
            if not is_stopping:
                await self._throttle.pause(began)
        after = msgspec.structs.replace(
            state,
            cursor=cursor,
            paged=not more,
            paged_revision=read_at,
            keys=state.keys + len(found),
        )
        await self._store_and_commit_part(state, revision, PART_KIND_PAGES, found, read_at, after)

    # -- writing and deleting -------------------------------------------------------------------

    async def _store_and_commit_part(
        self,
        state: SnapshotState,
        revision: int,
        kind: str,
        changes: list[KeyChange],
        last_revision: int,
        after: SnapshotState,
    ) -> None:
        """Store one part, and commit it together with the new snapshot state.

        Raises ObjectsError, OutcomeUnknown and _SnapshotTakenOver.
        """
        data = encode_changes(changes)
        origin = self._origin
        if origin is None:
            raise _SnapshotTakenOver("the metadata has no cluster record")
        after = msgspec.structs.replace(
            after,
            parts=state.parts + 1,
            size_bytes=state.size_bytes + len(data),
            log_size_bytes=state.log_size_bytes
            + (len(data) if kind == PART_KIND_CHANGES and changes else 0),
        )

        def build(ref: BlobRef) -> SnapshotPart:
            return SnapshotPart(
                cluster_id=origin.cluster_id,
                incarnation=origin.incarnation,
                chain=state.chain,
                number=state.number,
                part=state.parts,
                kind=kind,
                first_revision=state.logged,
                last_revision=last_revision,
                whole=after.whole,
                as_of_ms=after.logged_ms,
                keys=len(changes),
                digest=digest_of(data),
                before=state.before,
                changes_before=state.changes_before,
                data=ref,
            )

        async def publish(made: SnapshotPart, value: bytes, stored: StoredBlob) -> SnapshotState:
            blob = made.data.blob
            changes_before = blob if kind == PART_KIND_CHANGES else state.changes_before
            width = max(after.width, made.data.k + made.data.m)
            new_state = msgspec.structs.replace(
                after, before=blob, changes_before=changes_before, width=width
            )
            compares = (key_unchanged_condition(keys.SNAPSHOT, revision), *stored.compares)
            writes = (Put(key, value), Put(keys.SNAPSHOT, encode(new_state)), *stored.puts)
            if not (await self._metastore.txn(Txn(compares, writes))).succeeded:
                await self._raise_commit_failure(compares)
            return new_state

        key = keys.snapshot_part_key(state.number, state.parts)
        staged = await self._objects.stage_bytes(data, group=GroupId(state.chain))
        self._set_state(await commit_blob(self._objects, staged, key, build, publish))
        self.parts_written += 1

    async def _raise_commit_failure(self, compares: Sequence[Compare]) -> None:
        """Raise the error that explains which compare of a part's commit failed."""
        found = await self._metastore.get_many([compare.key for compare in compares])
        for compare, kv in zip(compares, found, strict=True):
            if not matches(compare, kv):
                if compare.key == keys.SNAPSHOT:
                    break
                raise CommitPreconditionFailed(compare.key)
        raise _SnapshotTakenOver("another keeper has taken over the snapshot")

    async def _prune_expired_snapshots(self, state: SnapshotState) -> bool:
        """Queue a batch of parts of expired snapshots as garbage. Return whether there were any."""
        end = keys.snapshot_parts_prefix(oldest_number_to_keep(state))
        page = await self._metastore.range(
            Range(keys.SNAPSHOT_PARTS, end, limit=PARTS_PRUNED_PER_STEP)
        )
        if not page.kvs:
            return False
        (rebuilt,) = await self._metastore.get_many([keys.METADATA_REBUILT])
        if rebuilt is not None:
            return False  # keep old snapshots until an operator confirms the rebuild
        writes: list[Operation] = []
        for kv in page.kvs:
            writes.append(DeleteRange(kv.key))
            try:
                ref = decode(SnapshotPart, kv.value).data
            except RecordError:
                continue  # no record refers to the blob any more, so the sweep finds it
            entry = GarbageRecord(
                commit_id=b"", queued_ms=self._clock.now_ms(), blobs=(ref,), claimed=True
            )
            writes.append(Put(keys.garbage(ref.blob), encode(entry)))
        compares = tuple(key_unchanged_condition(kv.key, kv.mod_revision) for kv in page.kvs)
        await self._metastore.txn(Txn(compares, tuple(writes)))
        return True
