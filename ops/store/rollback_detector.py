"""Compares the drives of a cluster's node with the metadata, in etcd or in PostgreSQL.

The node commits a marker (stamp) to a per-drive list in the metadata, then copies the list to the
drive. Nothing else changes that record. Metadata that lacks a drive's newest stamp has therefore
lost commits, however many others it has taken since and however long the drive was offline.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

from gateway.metadata import keys
from gateway.metadata.records import Record, RecordError, decode, encode
from gateway.metadata.snapshots import is_included_in_snapshot
from ops.store.drive_age import (
    clear_restored_drive_reports,
    find_restored_drives,
    publish_drive_revisions,
    report_restored_drives,
    restored_drives_exceed_parity,
)
from ops.store.drive_probe import run_on_drives
from ops.store.drive_rest import should_let_drives_idle
from ops.store.map_store import MapStore
from ops.store.metadata_age import (
    STATE_KEYS,
    MetadataState,
    build_divergence_hold,
    decode_metadata_state,
    hold_deletion,
    hold_deletion_if_rolled_back,
    read_metadata_state,
)
from placement.errors import MetastoreUnavailable, PlacementError
from placement.ids import DriveId
from placement.metastore.ancestry import (
    DriveLineage,
    add_rollback_stamp,
    find_divergence_ms,
    is_rolled_back,
)
from placement.metastore.interface import (
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_since_read_condition,
)
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.attempts import ATTEMPTS_MAX
from placement.runtime.clock import Clock, Randomness, pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from storage_node.formats.metadata_mark import (
    MetadataMark,
    MetadataMarkWriter,
    read_mark_and_lineage,
    usable_drives_by_path,
)
from storage_node.interface import DriveReport
from storage_node.io.files import OsFileLayer

STAMP_SECONDS = 1.0
"""How often a node writes a rollback marker (stamp) to one drive whose shard count changed."""
CHECK_INTERVAL_SECONDS = 5.0
"""How often a node compares all its drives with the metadata."""
PUBLISH_INTERVAL_SECONDS = 30.0
"""How often a node writes rollback markers to all drives and publishes their flushed revisions."""
CLOSE_TIMEOUT_SECONDS = 2.0
_RUN_ID_SIZE_BYTES = 8
_DRIVES_PER_TXN = 32
_IDLE_REVISIONS_MAX = 200

log = logging.getLogger("ostraka.metadata")


class DriveLineageRecord(Record, frozen=True, kw_only=True):
    """The metadata's copy of the rollback markers (stamps) that were written to a drive."""

    stamps: DriveLineage


class RollbackStamps:
    """Detects metadata rollbacks with markers that are written to both the metadata and drives.

    The caller fills `on_drives` with what it read from the drives, and writes changes back.
    """

    def __init__(self, metastore: Metastore, cluster_id: bytes, randomness: Randomness) -> None:
        self._metastore = metastore
        self._cluster_id = cluster_id
        self._run = randomness.token(_RUN_ID_SIZE_BYTES)
        self.on_drives: dict[DriveId, DriveLineage] = {}

    async def compare(self, drives: Collection[DriveId], *, stamps: bool = False) -> None:
        """Pause deletion if the metadata lacks a drive's rollback marker. `stamps` adds new ones.

        Raises MetastoreUnavailable.
        """
        ordered = sorted(drives)
        for start in range(0, len(ordered), _DRIVES_PER_TXN):
            for _ in range(ATTEMPTS_MAX):
                if await self._try_compare(ordered[start : start + _DRIVES_PER_TXN], stamps):
                    break
            else:
                raise MetastoreUnavailable("other processes keep changing the drives' lineages")

    async def _try_compare(self, drives: Sequence[DriveId], stamps: bool) -> bool:
        """Try once to check the drives for a metadata rollback. Return False on a conflict."""
        wanted = (*STATE_KEYS, keys.MAP_CURRENT, *map(keys.drive_lineage_key, drives))
        results = await self._metastore.read([Range(key) for key in wanted])
        found = [result.kvs[0] if result.kvs else None for result in results]
        state = decode_metadata_state(found[: len(STATE_KEYS)], results[0].revision)
        current_map, *stored = found[len(STATE_KEYS) :]
        if state is None or state.record.cluster_id != self._cluster_id:
            return True
        if current_map is None or (state.rebuilt and state.rebuilt.running):
            return True  # a rebuild or a migration may still delete the records
        recorded = dict(zip(drives, map(_decode_stamps, stored), strict=True))
        lost = [
            drive for drive in drives if self._needs_deletion_hold(drive, recorded[drive], state)
        ]
        if lost:
            diverged_ms = min(find_divergence_ms(recorded[d], self.on_drives[d]) for d in lost)
            if hold := build_divergence_hold(state, diverged_ms):
                if (await self._metastore.txn(hold)).succeeded:
                    log.error(
                        "the metadata is older than the drives, or has continued from an older "
                        "state (it lacks changes that drive %s has seen): nothing is deleted until "
                        "you run `ostraka admin rebuild confirm`",
                        lost[0].hex(),
                    )
                return False
        if not stamps:
            return True
        incarnation = state.record.incarnation
        stamped = {
            d: add_rollback_stamp(
                recorded[d], self.on_drives[d], self._run, incarnation, state.as_of_ms
            )
            for d in drives
        }
        unchanged = (
            key_unchanged_since_read_condition(keys.drive_lineage_key(drive), kv)
            for drive, kv in zip(drives, stored, strict=True)
        )
        puts = tuple(
            Put(keys.drive_lineage_key(drive), encode(DriveLineageRecord(stamps=lineage)))
            for drive, lineage in stamped.items()
        )
        result = await self._metastore.txn(Txn((*state.unchanged, *unchanged), puts))
        if result.succeeded:
            self.on_drives |= stamped
        return result.succeeded

    def _needs_deletion_hold(
        self, drive: DriveId, recorded: DriveLineage, state: MetadataState
    ) -> bool:
        on_drive, incarnation = self.on_drives[drive], state.record.incarnation
        if not is_rolled_back(recorded, on_drive, incarnation):
            return False
        # A confirmation covers the drives that were being served, but not those that return later.
        is_confirmed = state.rebuilt is None and on_drive[-1].incarnation < incarnation
        return not (is_confirmed and on_drive[-1].run == self._run)


def _decode_stamps(stored: KeyValue | None) -> DriveLineage:
    try:
        return () if stored is None else decode(DriveLineageRecord, stored.value).stamps
    except RecordError as error:
        log.warning("the record of a drive's lineage cannot be read, and counts as lost: %s", error)
        return ()


class RollbackDetector:
    """Detects whether the metadata or a node's drives were restored to an earlier state."""

    def __init__(
        self,
        metastore: Metastore,
        cluster_id: bytes,
        reports: Callable[[], Sequence[DriveReport]],
        is_in_place: Callable[[DriveId], bool],
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._cluster_id = cluster_id
        self._reports = reports
        self._clock = clock
        self._memory = MetadataMarkWriter(OsFileLayer(), is_in_place)
        self._newest: MetadataMark | None = None
        self._checked: dict[str, DriveId] = {}
        """The drives in use whose stored revision was compared with etcd's, and may now be
        overwritten.
        """
        self._lineages = RollbackStamps(metastore, cluster_id, randomness)
        self._stamped: dict[DriveId, int] = {}
        """Each drive's shard count at its last stamp, least recent stamp first."""
        self._changed_at = clock.monotonic()
        """When a drive's shards or a lasting record may last have changed."""
        self._unreadable: set[str] = set()
        self._task: asyncio.Task[None] | None = None

    async def check(self) -> None:
        """Compare the metadata with the drives in use. Raises MetastoreUnavailable."""
        in_use = usable_drives_by_path(self._reports())
        self._checked = {p: drive for p, drive in self._checked.items() if in_use.get(p) == drive}
        read = partial(
            run_on_drives, self._read_drive_revision, in_use.keys() - self._checked.keys()
        )
        results = await asyncio.to_thread(read) if in_use != self._checked else {}
        found = {path: result for path, result in results.items() if result is not None}
        marks = {path: mark for path, (mark, _) in found.items() if mark is not None}
        lineages = {drive: self._lineages.on_drives[drive] for drive in self._checked.values()}
        self._stamped = {d: contents for d, contents in self._stamped.items() if d in lineages}
        lineages |= {in_use[path]: lineage for path, (_, lineage) in found.items()}
        self._lineages.on_drives = lineages
        self._newest = max(filter(None, [self._newest, *marks.values()]), default=None)
        await self._check_metadata()
        await self._lineages.compare(lineages)
        if marks:
            await self._hold_deletion_if_restored(
                {in_use[path]: mark for path, mark in marks.items()}
            )
        self._checked |= {path: in_use[path] for path in found}

    def _read_drive_revision(self, path: str) -> tuple[MetadataMark | None, DriveLineage] | None:
        """Read the metadata revision on a drive. None means unreadable: retry, do not overwrite."""
        try:
            return read_mark_and_lineage(OsFileLayer(), path, self._cluster_id)
        except OSError as error:
            if path not in self._unreadable:
                self._unreadable.add(path)
                log.warning("drive %s cannot be compared with the metadata: %s", path, error)
            return None

    async def _hold_deletion_if_restored(self, marks: Mapping[DriveId, MetadataMark]) -> None:
        metastore = self._metastore
        own = await find_restored_drives(metastore, marks)
        if not own:
            return
        names = ", ".join(report.path for report in self._reports() if report.drive in own)
        log.warning(
            "drives hold older data than they once did, as after restoring a snapshot: %s", names
        )
        restored = await report_restored_drives(metastore, set(own), self._clock.now_ms())
        cluster, _ = await MapStore(metastore).current()
        if cluster is not None and await asyncio.to_thread(
            restored_drives_exceed_parity, cluster, restored
        ):
            await hold_deletion(metastore)
            await clear_restored_drive_reports(metastore)
            log.error(
                "%d drives are older than the metadata, more than scheme %s tolerates: nothing is "
                "deleted. Go back to the drives' state with `ostraka admin rebuild cluster`, or "
                "keep the metadata with `ostraka admin rebuild confirm`",
                len(restored),
                cluster.scheme,
            )

    async def _check_metadata(self) -> None:
        current = await read_metadata_state(self._metastore)
        if current is not None and self._newest and self._newest.is_newer_than(current.mark):
            await hold_deletion_if_rolled_back(self._metastore, self._newest)
            current = await read_metadata_state(self._metastore)
        if current is not None and current.mark.cluster_id == self._cluster_id:
            if not (
                should_let_drives_idle(self._clock)
                and await self._has_only_status_changes(current.mark)
            ):
                self._changed_at = self._clock.monotonic()
            self._newest = current.mark

    async def _has_only_status_changes(self, mark: MetadataMark) -> bool:
        """Return whether only keys that snapshots omit have changed since the last check."""
        last = self._newest
        if last is None or last._replace(revision=mark.revision) != mark:
            return False
        if not 0 < mark.revision - last.revision <= _IDLE_REVISIONS_MAX:
            return mark == last
        batches = self._metastore.watch(b"\0", EVERYTHING_AFTER, start_revision=last.revision + 1)
        with contextlib.suppress(PlacementError, TimeoutError):
            async with asyncio.timeout(STAMP_SECONDS), contextlib.aclosing(batches):  # type: ignore[type-var]
                async for batch in batches:
                    if any(is_included_in_snapshot(event.kv.key) for event in batch.events):
                        break
                    if batch.revision >= mark.revision:
                        return True
        return False

    def _may_leave_drives_idle(self) -> bool:
        """Return whether the last change is recorded and published, so drives need no writes."""
        quiet_seconds = self._clock.monotonic() - self._changed_at
        return should_let_drives_idle(self._clock) and quiet_seconds > 2 * PUBLISH_INTERVAL_SECONDS

    def start(self) -> None:
        """Start a task that periodically runs `check` and writes the revision to the drives."""
        self._task = start_restarting_task(self._run, self._clock, "checking the metadata's age")

    async def _run(self) -> None:
        check_at = self._clock.monotonic()
        publish_at = check_at + PUBLISH_INTERVAL_SECONDS
        while True:
            # Count the shards first, because the canary writes one at the same tick as the check.
            now, reports = self._clock.monotonic(), self._reports()
            with contextlib.suppress(MetastoreUnavailable):  # retried in the next round
                if now >= check_at:
                    await self.check()
                    check_at = now + pause_until_tick(now, CHECK_INTERVAL_SECONDS)
                is_all_due = now >= publish_at and not self._may_leave_drives_idle()
                await self._write_rollback_stamps(reports, is_all_due=is_all_due)
                if is_all_due:
                    await self._publish_flushed_revisions()
                    publish_at = now + PUBLISH_INTERVAL_SECONDS
            if self._newest is not None and not self._may_leave_drives_idle():
                self._memory.write(self._newest, self._checked, self._lineages.on_drives)
            await self._clock.sleep(pause_until_tick(self._clock.monotonic(), STAMP_SECONDS))

    async def _write_rollback_stamps(
        self, reports: Sequence[DriveReport], *, is_all_due: bool
    ) -> None:
        """Write rollback markers for new drives and, to limit writes, only one changed drive."""
        contents = {
            report.drive: report.shards
            for report in reports
            if self._checked.get(report.path) == report.drive
        }
        changed = [d for d, before in self._stamped.items() if contents.get(d, before) != before]
        due = [d for d in contents if is_all_due or d not in self._stamped or d in changed[:1]]
        if contents != self._stamped:
            self._changed_at = self._clock.monotonic()
        await self._lineages.compare(due, stamps=True)
        for drive in due:
            self._stamped.pop(drive, None)
            self._stamped[drive] = contents[drive]

    async def _publish_flushed_revisions(self) -> None:
        flushed = self._memory.flushed.copy()
        if marks := {drive: flushed[drive] for drive in self._checked.values() if drive in flushed}:
            await publish_drive_revisions(self._metastore, marks)

    async def close(self) -> None:
        """Stop the task, then store and publish the latest revision unless etcd does not respond."""
        if self._task is None:
            return
        await cancel_and_wait(self._task)
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_SECONDS):
                await self.check()
                try:
                    await self._write_rollback_stamps(self._reports(), is_all_due=True)
                finally:
                    if self._newest is not None:
                        lineages = self._lineages.on_drives
                        await asyncio.to_thread(
                            self._memory.finish, self._newest, self._checked, lineages
                        )
                await self._publish_flushed_revisions()
