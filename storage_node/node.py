"""A storage node: several drives that share one group committer."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any, TypeVar

from placement.buffer import Buffer, FileRange
from placement.ids import BlobId, DriveId, Slot
from placement.recovery_speed import RecoverySpeed
from placement.runtime.clock import Clock, Randomness
from placement.runtime.cpu_pressure import BUSY_CPU_PRESSURE, CpuPressure, CpuPressureMeter
from storage_node.drive.appends import LogDrive, SegmentAppend, describe_puts, submit_appends
from storage_node.drive.budget.turns import NodeBudget
from storage_node.drive.committer import (
    Committer,
    NodeBusy,
    PendingRecord,
    make_awaitable_outcomes,
)
from storage_node.drive.drive import Drive, NodeProcessRun
from storage_node.drive.identification import require_usable_drives
from storage_node.drive.key_queries import (
    THREADED_LOOKUP_BLOBS_MIN,
    keys_between,
    keys_of_blobs,
    preload_entries,
)
from storage_node.drive.reader import CachedRead, ShardReader
from storage_node.drive.recovery import read_boot_id
from storage_node.drive.segment_usage import SnapshotCoveredRevision
from storage_node.drive.shard_outcomes import (
    classify_missing_shard,
    describe_listed_shard,
    make_shard_info,
)
from storage_node.drive.shard_verification import verify_shard
from storage_node.drive.staging import ShardStager
from storage_node.drive.supervisor import DriveConfig, DriveSupervisor, NodeConfig, OnAdopted
from storage_node.fencing import FencingTerms
from storage_node.formats.bad_sectors import probe_drive
from storage_node.formats.identity import DriveRejected
from storage_node.formats.segment_record import (
    ALL_EARLIER_RECORDS,
    NO_PAYLOAD_CHECKSUM,
    RecordKind,
    parse_shard_key,
    record_size_bytes,
    shard_key,
)
from storage_node.formats.shard import ENVELOPE_SIZE_BYTES_MAX
from storage_node.index.blob_lookup import LOOKUP_BLOBS_MAX, IndexRows
from storage_node.index.index import IndexDamaged, decode_entry
from storage_node.index.shard_location import ShardMismatch
from storage_node.interface import (
    ALL_BLOB_ID_FIRST_BYTES,
    CommitShardRequest,
    DriveArrivals,
    DriveKeys,
    DriveReport,
    GetShardRequest,
    NodeStats,
    PutShardRequest,
    ShardId,
    ShardInfo,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.files import FileLayer
from storage_node.io.flush import Flusher, open_flusher
from storage_node.io.flush_deadlines import DiskTimeouts, FlushWatchdog
from storage_node.io.machine_probe import MachineProbe
from storage_node.io.offload import BlockingExecutor, ThreadBlockingExecutor
from storage_node.stats import collect_stats

log = logging.getLogger("ostraka.node")

T = TypeVar("T")

LIST_LIMIT_MAX = 1000
DELETE_BATCH_SIZE = 16
"""The number of deletes per step. A step blocks the event loop for about 0.7 ms."""
IDLE_DELETE_BATCH_SIZE = 128
"""The number of deletes per step while there are no clients to delay, which saves flushes."""
OFFLOAD_THREADS = 32
DRIVE_THREADS = 12
"""The number of pool threads per drive. It is more than a hung drive can occupy."""


class Node:
    """Serves the drives of one process. `NodeInterface` and `ManagedNode` document its methods.

    All methods run on the event loop unless they say otherwise.
    """

    def __init__(
        self,
        config: NodeConfig,
        files: FileLayer,
        clock: Clock,
        randomness: Randomness,
        *,
        flusher: Flusher,
        offload: BlockingExecutor,
        boot_id: str,
        on_adopted: OnAdopted | None,
        timeouts: DiskTimeouts | None,
        cpu_pressure: CpuPressure | None,
        keeps_log: bool,
    ) -> None:
        """Build a node without opening its drives. Callers use `Node.open` instead."""
        self.snapshot_covered_revision = SnapshotCoveredRevision(0 if keeps_log else None)
        self._clock = clock
        self._flusher = flusher
        self._offload = offload
        timeouts = timeouts or DiskTimeouts()
        roots = {drive.slot: drive.path for drive in config.machine_drives or config.drives}
        self.machine_probe = MachineProbe(roots, lambda root: probe_drive(files, root), offload)
        watchdog = FlushWatchdog(timeouts, self.machine_probe)
        if cpu_pressure is None:
            cpu_pressure = meter = CpuPressureMeter()
            self.budget = NodeBudget(meter.is_cpu_busy)
        else:
            self.budget = NodeBudget(lambda: cpu_pressure() > BUSY_CPU_PRESSURE)
        self._committer = Committer(
            flusher, watchdog, cpu_pressure=cpu_pressure, room_seconds=timeouts.call_seconds
        )
        self._terms = FencingTerms()
        run = NodeProcessRun(int.from_bytes(randomness.token(4), "little") | 1, clock.monotonic())
        self.stager = ShardStager(files, flusher, watchdog, self._committer, run)
        self._supervisor = DriveSupervisor(
            config,
            files,
            clock,
            randomness,
            offload=offload,
            committer=self._committer,
            boot_id=boot_id,
            run=run,
            call_seconds=timeouts.call_seconds,
            on_adopted=on_adopted,
            on_dropped=self._drop_drive,
            snapshot_covered_revision=self.snapshot_covered_revision,
        )
        self._drives, self.trouble = self._supervisor.drives, self._supervisor.trouble
        self.leaving: frozenset[DriveId] = frozenset()
        """The drives that are being drained. They take no metadata log records."""
        self._tasks: set[asyncio.Task[Any]] = set()

    @classmethod
    async def open(
        cls,
        config: NodeConfig,
        files: FileLayer,
        clock: Clock,
        randomness: Randomness,
        *,
        flusher: Flusher | None = None,
        offload: BlockingExecutor | None = None,
        boot_id: str | None = None,
        on_adopted: OnAdopted | None = None,
        runs_maintenance: bool = True,
        timeouts: DiskTimeouts | None = None,
        cpu_pressure: CpuPressure | None = None,
        keeps_log: bool = False,
        check_rejections: Callable[[Sequence[DriveRejected], int], None] = require_usable_drives,
    ) -> Node:
        """Create a node and open its drives. Raises DriveRejected if a drive prevents the start.

        `on_adopted(slot, old, new)` is awaited when a known drive's directory gets a new identity.
        `keeps_log` means that the drives hold the metadata log. Tests turn off `runs_maintenance`
        and call `run_maintenance` themselves. `check_rejections` receives the errors of the drives
        that stay offline, and the number of all drives.
        """
        threads = max(OFFLOAD_THREADS, DRIVE_THREADS * len(config.drives))
        threads += len(config.machine_drives or config.drives)  # for MachineProbe
        node = cls(
            config,
            files,
            clock,
            randomness,
            flusher=open_flusher(files) if flusher is None else flusher,
            offload=ThreadBlockingExecutor(threads) if offload is None else offload,
            boot_id=read_boot_id() if boot_id is None else boot_id,
            on_adopted=on_adopted,
            timeouts=timeouts,
            cpu_pressure=cpu_pressure,
            keeps_log=keeps_log,
        )
        try:
            check_rejections(await node._supervisor.open(), len(config.drives))
        except BaseException:
            await node.close()
            raise
        if runs_maintenance:
            node._supervisor.start()
        return node

    async def add_drive(self, config: DriveConfig) -> str:
        """Add a drive to the running node. Return "" on success, or the reason for failure."""
        reason = await self._supervisor.add_drive(config)
        if not reason:
            self.machine_probe.roots[config.slot] = config.path
        return reason

    async def remove_drive(self, slot: Slot) -> None:
        """Stop using a slot's drive, so that it can be unplugged."""
        self.machine_probe.roots.pop(slot, None)
        await self._supervisor.remove_drive(slot)

    def _drop_drive(self, drive: Drive) -> None:
        self.stager.drop_drive(drive)
        self.budget.drop_drive(drive.id)

    @property
    def drives(self) -> Mapping[DriveId, Drive]:
        """The drives that are open."""
        return self._drives

    def set_recovery_speed(self, speed: RecoverySpeed) -> None:
        self.budget.speed = speed

    def record_client_access(self, drives: Iterable[DriveId]) -> None:
        """Make background work yield on the drives that a client uses."""
        self.budget.record_client_request()
        for drive in drives:
            if drive in self._drives:
                self.budget.record_client_access(drive)

    @property
    def slots(self) -> dict[Slot, DriveId | None]:
        """Return the ids of all configured drives, even offline ones. Uncreated ones have None."""
        return self._supervisor.slots

    def is_in_place(self, drive_id: DriveId) -> bool:
        """Return whether a drive is open and still at its path. Thread-safe. Raises OSError."""
        drive = self._drives.get(drive_id)
        return drive is not None and drive.probe.is_in_place()

    async def run_maintenance(self) -> None:
        await self._supervisor.run_maintenance()

    async def close(self) -> None:
        """Finish pending writes, write the indexes back and mark them as cleanly closed."""
        for task in list(self._tasks):
            await asyncio.wait([task])
        await self._supervisor.stop()
        await self.stager.close()
        await self._committer.close()
        await self._supervisor.close()
        self._flusher.close()
        self._offload.close()

    # -- Small shards --

    def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: memoryview,
        done: Callable[[list[ShardOutcome]], None],
    ) -> None:
        """Append small shards to segments, and call `done` once each is durable or has failed.

        Raises NodeBusy, or ValueError for an invalid shard.
        """
        submit_appends(describe_puts(shards, payload), self._drives, self._committer.submit, done)

    def drives_for_metadata_log(self) -> list[LogDrive]:
        return [
            LogDrive(drive.id, drive.identity.slot, drive.health.is_full)
            for drive in self._drives.values()
            if not drive.health.has_failed and drive.id not in self.leaving
        ]

    def append_group(
        self, appends: Sequence[SegmentAppend], done: Callable[[list[ShardOutcome]], None]
    ) -> None:
        try:
            submit_appends(appends, self._drives, self._committer.submit_without_limit, done)
        except NodeBusy:  # the node was closed
            done([ShardOutcome.DRIVE_FAILED] * len(appends))

    def allow_log_truncation(self, revision: int) -> None:
        floor = self.snapshot_covered_revision
        floor.covered = max(floor.covered or 0, revision)

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        """Delete shards by appending tombstones. Raises NodeBusy."""
        outcomes: list[ShardOutcome] = []
        while (start := len(outcomes)) < len(shards):
            size = DELETE_BATCH_SIZE if self.budget.is_serving_clients() else IDLE_DELETE_BATCH_SIZE
            with preload_entries(self._drives, some := shards[start : start + size]):
                outcomes += await self._delete(some)
        return tuple(outcomes)

    async def _delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> list[ShardOutcome]:
        outcomes = [ShardOutcome.DRIVE_FAILED] * len(shards)
        tombstones: list[tuple[Drive, bytes, tuple[int, int], int]] = []
        for position, (drive_id, shard) in enumerate(shards):
            drive = self._drives.get(drive_id)
            if drive is None:
                continue
            key = shard_key(shard.blob, shard.index)
            entry = drive.find(key)
            if entry is not None or drive.health.is_rebuilding or key in drive.index.damaged:
                # Target all copies of a shard in a segment, because compaction may be writing one
                # right now.
                in_segment = drive.health.is_rebuilding if entry is None else entry.segment
                tombstones.append(
                    (drive, key, ALL_EARLIER_RECORDS if in_segment else (0, 0), position)
                )
            elif not drive.health.has_failed:
                outcomes[position] = ShardOutcome.MISSING
        if tombstones:
            settled = await self._append_markers(RecordKind.TOMBSTONE, [w[:3] for w in tombstones])
            for (_, _, _, position), outcome in zip(tombstones, settled, strict=True):
                outcomes[position] = outcome
        return outcomes

    async def begin_term(self, term: int, first_bytes: range = ALL_BLOB_ID_FIRST_BYTES) -> None:
        await self._terms.begin(term, first_bytes)

    async def delete_surplus(
        self, term: int, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[ShardOutcome, ...]:
        """Delete extra copies of shards. `term` is the calling keeper's fencing token.

        Raises NodeBusy, or StaleLeader if another keeper has become the leader. A new leader has to
        wait until the deletes finish, even if the caller stops waiting.
        """
        within = AsyncExitStack()
        # Enter the term outside the task, so that calls enter it in their order of arrival.
        await within.enter_async_context(
            self._terms.guard_delete(term, [s.blob for _, s in shards])
        )

        async def work() -> tuple[ShardOutcome, ...]:
            async with within:
                return await self.delete(shards)

        return await self._run_shielded(work())

    async def _append_markers(
        self, kind: RecordKind, records: Sequence[tuple[Drive, bytes, tuple[int, int]]]
    ) -> list[ShardOutcome]:
        """Append records that mark shards as deleted or damaged, given as (drive, key, target)."""
        ticket, settled = make_awaitable_outcomes(len(records))
        self._committer.submit(
            [
                PendingRecord(
                    drive,
                    kind,
                    key,
                    ticket,
                    n,
                    record_size_bytes(0, 0),
                    target=target,
                    checksum=NO_PAYLOAD_CHECKSUM,
                )
                for n, (drive, key, target) in enumerate(records)
            ]
        )
        return await settled

    # -- Large shards --

    async def open_shards(
        self, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[StagedShard | ShardOutcome, ...]:
        """Create a temporary file for each large shard.

        If the call is cancelled, the files are discarded, because the caller never learns their
        tokens.
        """
        opening = [asyncio.ensure_future(self._open_shard(*shard)) for shard in shards]
        try:
            return tuple(await asyncio.gather(*opening))
        except BaseException:
            for task in opening:
                task.cancel()
                task.add_done_callback(self._abort_opened_shard)
            raise

    def _abort_opened_shard(self, opening: asyncio.Task[StagedShard | ShardOutcome]) -> None:
        if not opening.cancelled() and opening.exception() is None:
            opened = opening.result()
            if isinstance(opened, StagedShard):
                self.stager.abort([opened.token])

    async def _open_shard(self, drive_id: DriveId, shard: ShardId) -> StagedShard | ShardOutcome:
        drive = self._drives.get(drive_id)
        if drive is None:
            return ShardOutcome.DRIVE_FAILED
        opened = await self.stager.open(drive, shard)
        return opened if isinstance(opened, ShardOutcome) else StagedShard(drive_id, shard, *opened)

    async def append(self, token: int, payload: Buffer) -> ShardOutcome:
        return await self.stager.append(token, payload)

    async def commit(self, shards: Sequence[CommitShardRequest]) -> tuple[ShardOutcome, ...]:
        """Commit staged shards. The commit runs to completion even if the caller stops waiting."""
        if any(len(s.envelope) > ENVELOPE_SIZE_BYTES_MAX for s in shards):
            raise ValueError("the shard's header exceeds the maximum size")
        return await self._run_shielded(
            self.stager.commit([(s.token, s.envelope, s.length) for s in shards])
        )

    def abort(self, tokens: Sequence[int]) -> None:
        self.stager.abort(tokens)

    async def _run_shielded(self, work: Coroutine[Any, Any, T]) -> T:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return await asyncio.shield(task)

    @property
    def clock(self) -> Clock:
        return self._clock

    # -- Reading --

    async def get(self, reads: Sequence[GetShardRequest]) -> tuple[Buffer | ShardOutcome, ...]:
        if len(reads) == 1:
            return (await self.read_shard(reads[0]),)
        results: list[Buffer | ShardOutcome | None] = [self.try_get_cached(read) for read in reads]
        waiting = [position for position, result in enumerate(results) if result is None]
        # Read concurrently, so that a slow drive does not delay the others.
        fetched = await asyncio.gather(*[self.read_shard(reads[position]) for position in waiting])
        for position, result in zip(waiting, fetched, strict=True):
            results[position] = result
        return tuple([result for result in results if result is not None])

    def try_get_cached(self, read: GetShardRequest) -> Buffer | None:
        """Return the bytes from the page cache, or None if the read would block or fails."""
        return self._try_read_from_cache(read, ShardReader.try_read)

    def try_find_cached(self, read: GetShardRequest) -> FileRange | None:
        """Like `try_get_cached`, but return where the bytes are in a shard's own file."""
        return self._try_read_from_cache(read, ShardReader.try_find_cached)

    def _try_read_from_cache(self, read: GetShardRequest, using: CachedRead[T]) -> T | None:
        drive = self._drives.get(read.drive)
        if drive is None:
            return None
        entry = drive.find(shard_key(read.shard.blob, read.shard.index))
        if entry is None:
            return None
        began = self._clock.monotonic()
        try:
            return using(drive.reader, read.shard, entry, read.offset, read.length)
        except OSError, ShardMismatch:
            return None
        finally:
            drive.counters.get_seconds += self._clock.monotonic() - began

    async def read_shard(
        self, read: GetShardRequest, *, is_background: bool = False, is_partial: bool = False
    ) -> Buffer | ShardOutcome:
        drive = self._drives.get(read.drive)
        if drive is None:
            return ShardOutcome.DRIVE_FAILED
        entry = drive.find(shard_key(read.shard.blob, read.shard.index))
        if entry is None:
            is_unknown = drive.health.has_failed or drive.health.is_rebuilding
            return ShardOutcome.DRIVE_FAILED if is_unknown else ShardOutcome.MISSING
        began = self._clock.monotonic()
        try:
            return await drive.reader.read(
                read.shard, entry, read.offset, read.length, is_partial=is_partial
            )
        except (FileNotFoundError, ShardMismatch) as error:
            outcome = await classify_missing_shard(drive, read.shard, entry, error)
            return outcome or await self.read_shard(read, is_background=is_background)
        except OSError as error:
            return await drive.probe.handle_read_error(error)
        finally:
            seconds = self._clock.monotonic() - began
            drive.counters.get_seconds += seconds
            drive.counters.background_get_seconds += seconds * is_background

    async def locate(self, blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        if len(blobs) < THREADED_LOOKUP_BLOBS_MIN:
            return tuple([self._locate_inline(blob) for blob in blobs])
        by_blob: dict[BlobId, list[ShardInfo]] = {blob: [] for blob in blobs}
        sorted_blobs = sorted(by_blob)  # neighboring keys share an index page
        for start in range(0, len(sorted_blobs), LOOKUP_BLOBS_MAX):
            page = frozenset(sorted_blobs[start : start + LOOKUP_BLOBS_MAX])
            for drive in list(self._drives.values()):
                began = self._clock.monotonic()
                try:
                    rows = await drive.lookup.find(page)
                except IndexDamaged as error:
                    drive.health.handle_index_damage(error)
                    continue
                for blob in page:
                    by_blob[blob] += [
                        make_shard_info(drive, key, decode_entry(data), b"")
                        for key, data in rows[blob]
                    ]
                await self.budget.pause(drive.id, self._clock.monotonic() - began)
        return tuple([tuple(by_blob[blob]) for blob in blobs])

    async def holders(self, blobs: Sequence[BlobId]) -> list[tuple[DriveId, bytes]]:
        """Return (drive, concatenated shard keys) pairs for the shards of the given blobs."""
        return await self.holders_on(dict.fromkeys(self._drives, blobs))

    async def holders_on(
        self, blobs: Mapping[DriveId, Sequence[BlobId]]
    ) -> list[tuple[DriveId, bytes]]:
        """Return (drive, concatenated shard keys) pairs for the blobs given for each drive."""
        holders: list[tuple[DriveId, bytes]] = []
        for drive_id, wanted in blobs.items():
            sorted_blobs = sorted(set(wanted))
            for start in range(0, len(sorted_blobs), LOOKUP_BLOBS_MAX):
                if (drive := self._drives.get(drive_id)) is None:
                    break
                began = self._clock.monotonic()
                page = sorted_blobs[start : start + LOOKUP_BLOBS_MAX]
                holders.append((drive_id, await keys_of_blobs(drive, page)))
                if len(page) >= THREADED_LOOKUP_BLOBS_MIN:
                    await self.budget.pause(drive.id, self._clock.monotonic() - began)
        return holders

    async def shard_keys(self, start: bytes, end: bytes, limit: int) -> list[DriveKeys]:
        return await asyncio.gather(
            *[keys_between(drive, start, end, limit) for drive in self._drives.values()]
        )

    def arrivals(self, marks: Mapping[DriveId, bytes], limit: int) -> Sequence[DriveArrivals]:
        drives = [self._drives[drive_id] for drive_id in marks if drive_id in self._drives]
        return [DriveArrivals(d.id, *d.arrivals.read(marks[d.id], limit)) for d in drives]

    def _locate_inline(self, blob: BlobId) -> tuple[ShardInfo, ...]:
        infos: list[ShardInfo] = []
        for drive in list(self._drives.values()):
            try:
                rows = drive.index.find_blob(blob)
            except IndexDamaged as error:
                drive.health.handle_index_damage(error)
                continue
            infos += [make_shard_info(drive, key, decode_entry(data), b"") for key, data in rows]
        return tuple(infos)

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> tuple[ShardInfo | ShardOutcome, ...]:
        results: list[ShardInfo | ShardOutcome] = []
        for drive_id, shard in shards:
            drive = self._drives.get(drive_id)
            if drive is None:
                results.append(ShardOutcome.DRIVE_FAILED)
                continue
            results.append(await self._stat(drive, shard, verify))
        return tuple(results)

    async def _stat(self, drive: Drive, shard: ShardId, verify: bool) -> ShardInfo | ShardOutcome:
        key = shard_key(shard.blob, shard.index)
        entry = drive.find(key)
        if entry is None:
            if drive.health.has_failed:
                return ShardOutcome.DRIVE_FAILED
            return ShardOutcome.DAMAGED if key in drive.index.damaged else ShardOutcome.MISSING
        try:
            envelope = await drive.reader.read_envelope(shard, entry)
            if verify and not await self._offload(lambda: verify_shard(drive, shard, entry)):
                return ShardOutcome.DAMAGED
        except (FileNotFoundError, ShardMismatch) as error:
            outcome = await classify_missing_shard(drive, shard, entry, error)
            return outcome or await self._stat(drive, shard, verify)
        except OSError as error:
            return await drive.probe.handle_read_error(error)
        return make_shard_info(drive, key, entry, envelope)

    async def list(
        self, drive_id: DriveId, after: ShardId | None, limit: int
    ) -> tuple[ShardInfo, ...]:
        """List a drive's shards in key order. Raises KeyError if the drive is offline."""
        key = b"" if after is None else shard_key(after.blob, after.index)
        drive = self._drives[drive_id]
        await drive.index_writer.write_back()
        try:
            rows = await drive.lookup.list_after(key, min(limit, LIST_LIMIT_MAX))
        except IndexDamaged as error:
            drive.health.handle_index_damage(error)
            raise KeyError(drive_id) from error
        return await self.describe_shards(drive, rows)

    async def describe_shards(self, drive: Drive, rows: IndexRows) -> tuple[ShardInfo, ...]:
        """Read the envelopes for index entries, as background work. Raises KeyError."""
        results: list[ShardInfo] = []
        pending = deque(rows)
        while pending:
            async with self.budget.acquire_turn(drive.id) as step:
                while pending:
                    results.append(await describe_listed_shard(drive, *pending.popleft()))
                    if step.is_time_slice_used_up:
                        break
        return tuple(results)

    # -- Damage --

    async def report_damage(self, drive_id: DriveId, shard: ShardId) -> None:
        """Verify a reported shard, and mark it for repair if it is damaged or missing."""
        drive = self._drives.get(drive_id)
        if drive is None or drive.health.has_failed:
            return
        key = shard_key(shard.blob, shard.index)
        if key in drive.index.damaged:
            return
        entry = drive.find(key)
        if entry is None:
            if drive.health.is_rebuilding or drive.health.has_failed:
                return
        elif not entry.segment and drive.file_changes.is_awaiting_rename(shard):
            return  # the shard is being committed right now
        else:
            try:
                if await self._offload(lambda: verify_shard(drive, shard, entry)):
                    return
            except FileNotFoundError:
                pass
            except OSError as error:
                if await drive.probe.handle_read_error(error) is not ShardOutcome.DAMAGED:
                    return
            if not await drive.probe.verify_in_thread():
                return
            current = drive.find(key)
            if current != entry:
                if current is not None:  # stored again, or moved by compaction
                    await self.report_damage(drive_id, shard)
                return
        # A missing shard may be being stored right now, so it gets a MARK, which spares an existing
        # shard.
        problem, kind = ("damaged", RecordKind.DAMAGED) if entry else ("missing", RecordKind.MARK)
        log.warning("shard %s.%d on %s is %s", shard.blob.hex(), shard.index, drive.root, problem)
        await self._append_markers(
            kind, [(drive, key, (entry.segment, entry.offset) if entry else (0, 0))]
        )
        if entry is not None and drive.find(key) is not None:  # stored or moved at the last moment
            await self.report_damage(drive_id, shard)

    async def damaged(self, limit: int) -> tuple[tuple[DriveId, ShardId], ...]:
        shards: list[tuple[DriveId, ShardId]] = []
        for drive in list(self._drives.values()):
            for key in drive.index.damaged:
                if len(shards) >= limit:
                    return tuple(shards)
                shards.append((drive.id, parse_shard_key(key)))
        return tuple(shards)

    # -- Reports --

    async def refresh(self) -> None:
        """Do nothing, because this node's reports are always current."""

    def reports(self) -> tuple[DriveReport, ...]:
        return self._supervisor.reports()

    def stats(self) -> NodeStats:
        drives, now_ms = self._drives.values(), self._clock.now_ms()
        return collect_stats(self._committer, drives, self.stager, now_ms)
