"""Opens, monitors, adopts and reopens the drives of a node.

A drive that fails or disappears is taken out of use immediately (`DriveHealth.fail`). The
supervisor then closes it, reports it, and reopens it once its directory is back.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from placement.errors import PlacementError
from placement.ids import DriveId, Slot
from placement.runtime.clock import Clock, Randomness, pause_until_tick
from storage_node import interface
from storage_node.drive.committer import Committer
from storage_node.drive.compaction import LOW_SPACE_DEAD_FRACTION, compact_one_segment
from storage_node.drive.compaction_turn import CompactionTurn
from storage_node.drive.disk_reserve import (
    RESERVE_SIZE_BYTES,
    can_write_test_file,
    has_reserve,
    is_free_space_low,
)
from storage_node.drive.drive import Drive, NodeProcessRun
from storage_node.drive.health import IndexCompleteness, IndexDamageRisk
from storage_node.drive.identification import (
    DriveDirectory,
    identify_drive,
    repair_identity,
    repair_segment_header,
)
from storage_node.drive.lock import DriveLock
from storage_node.drive.recovery import (
    OpenedIndex,
    apply_replay,
    apply_shard_recount,
    finish_rebuild,
    index_size_bytes,
    mark_clean,
    open_index,
    rebuild_index,
    record_opening,
)
from storage_node.drive.segment_usage import SegmentUsage, SnapshotCoveredRevision
from storage_node.drive.segments import (
    PREWRITE_SIZE_BYTES,
    SEGMENT_SIZE_BYTES,
    SegmentLog,
    list_segments,
)
from storage_node.drive.slot import REOPEN_SECONDS_MIN, DriveSlot
from storage_node.drive.space import DriveSpaceMonitor
from storage_node.drive.survey import DriveDiskStatus, DriveStatusReader
from storage_node.drive.trouble import DriveProblemSignal, is_drive_healthy
from storage_node.formats.bad_sectors import probe_drive
from storage_node.formats.identity import (
    IDENTITY_NAME,
    DriveIdentity,
    DriveRejected,
    ForeignDriveContent,
    IdentityDamaged,
    rewrite_identity,
)
from storage_node.formats.layout import SEGMENTS, clear_tmp_directory, make_directories
from storage_node.index.index import IndexDamaged
from storage_node.index.shard_count import ShardCounter
from storage_node.index.trust import IndexValidity, make_boot_name
from storage_node.index.write_history import OPENING_ID_SIZE_BYTES
from storage_node.interface import DriveCondition, DriveReport
from storage_node.io.files import DiskSpace, FileLayer, FileStatus, fsync_directory
from storage_node.io.offload import BlockingExecutor

log = logging.getLogger("ostraka.drive")

WRITE_BACK_TICK_SECONDS = 0.1
TICKS_PER_MAINTENANCE_ROUND = 10
"""The number of timer ticks between two maintenance rounds, which gives one round per second."""
REOPEN_SECONDS_MAX = 60.0
LOW_FREE_SPACE_FRACTION = 0.1
"""Compaction becomes more aggressive when less than this fraction of a disk is free."""
INDEX_SIZE_FRACTION = 0.1
"""An estimate of the largest size of an index, as a fraction of the size of its segments."""
IDENTITY_CHECK_SECONDS = 3600.0
"""The interval between checks of a drive's identity file and last segment header. It is long enough
that the check reads the disk and not the page cache.
"""
BACKOFF_RESET_SECONDS = 120.0
"""The reopen backoff is reset for a drive that worked this long before it failed."""
OPEN_TIMEOUT_SECONDS = 10.0
"""How long startup waits for a drive that the node can run without."""
MAINTENANCE_TIMEOUT_SECONDS = 10.0
"""How long to wait for a maintenance round. A stalled drive's round continues in the background."""

NOT_RESPONDING = "it has not responded since the start"

_INDEX_STATES = {
    IndexValidity.NONE: IndexCompleteness.REBUILDING,
    IndexValidity.EARLIER: IndexCompleteness.VERIFYING,
    IndexValidity.WHOLE: IndexCompleteness.READY,
}

OnAdopted = Callable[[Slot, DriveId, DriveId], Awaitable[None]]
"""A callback that receives (slot, old id, new id) when a slot's drive gets a new identity."""


class DriveAdmission(Protocol):
    """Decides whether a drive may be opened. Both methods block and run with the drive locked."""

    def check(self, root: str, slot: Slot) -> None:
        """Raise DriveRejected if the drive must not be used. Runs before any change to it."""
        ...

    def record(self, root: str) -> None:
        """Write any needed state to an accepted drive before it is used. Raises OSError."""
        ...


@dataclass(frozen=True, slots=True)
class DriveConfig:
    """The configuration of one drive of a node.

    `expected` is the drive id in the cluster map, or None for a drive that is yet to be created.
    With `may_adopt`, a directory that is found empty automatically gets a new identity.
    """

    slot: Slot
    path: str
    may_adopt: bool
    expected: DriveId | None = None


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The configuration of a storage node. A drive with under `reserve_bytes` free is full."""

    cluster_id: bytes
    incarnation: int
    drives: tuple[DriveConfig, ...]
    reserve_bytes: int = 64 << 20
    reserve_file_size_bytes: int = RESERVE_SIZE_BYTES
    """The size of each drive's reserve file, which is deleted when the disk is completely full."""
    segment_size_bytes: int = SEGMENT_SIZE_BYTES
    prewrite_size_bytes: int = PREWRITE_SIZE_BYTES
    optional_drives: int = 0
    """The number of drives that the node may start without, for example because they hang."""
    admission: DriveAdmission | None = None
    compaction_pipe: tuple[int, int] | None = None
    """The result of `open_turn_pipe`, if other processes hold some of the machine's drives."""
    machine_drives: tuple[DriveConfig, ...] = ()
    """All the machine's drives, if other processes hold some of them."""


class DriveSupervisor:
    """Opens, monitors and closes a node's drives. `drives` holds the drives in use, by id."""

    def __init__(
        self,
        config: NodeConfig,
        files: FileLayer,
        clock: Clock,
        randomness: Randomness,
        *,
        offload: BlockingExecutor,
        committer: Committer,
        boot_id: str,
        run: NodeProcessRun,
        call_seconds: float,
        on_adopted: OnAdopted | None,
        on_dropped: Callable[[Drive], None],
        snapshot_covered_revision: SnapshotCoveredRevision,
    ) -> None:
        self._log_floor = snapshot_covered_revision
        self.drives: dict[DriveId, Drive] = {}
        self._config = config
        self._files = files
        self._clock = clock
        self._randomness = randomness
        self._offload = offload
        self._committer = committer
        self._space = DriveSpaceMonitor(
            files, clock, offload, config.reserve_bytes, config.reserve_file_size_bytes
        )
        self._boot_id = boot_id
        self._node_run = run
        self._call_seconds = call_seconds
        self._on_adopted = on_adopted
        self._on_dropped = on_dropped
        self._drive_slots = [self._new_slot(drive) for drive in config.drives]
        self.trouble = DriveProblemSignal(lambda: all(map(is_drive_healthy, self._drive_slots)))
        self._survey = DriveStatusReader(offload)
        self._task: asyncio.Task[None] | None = None
        self._stopping = False
        self._compaction_turn = CompactionTurn(config.compaction_pipe)
        self._write_backs: set[asyncio.Task[bool]] = set()

    def _new_slot(self, config: DriveConfig) -> DriveSlot:
        lock = DriveLock(self._files, config.path)
        return DriveSlot(config.slot, config.path, config.may_adopt, config.expected, lock)

    # -- Lifecycle --

    async def open(self) -> list[DriveRejected]:
        """Open all drives that are present. Raises DriveRejected if the node must not start.

        A drive with a damaged identity, or with foreign content in place of an expected drive,
        merely stays offline. Returns the errors of those drives, for `require_usable_drives`.
        """
        openings = [
            asyncio.ensure_future(self._open_slot(p, first=True)) for p in self._drive_slots
        ]
        for slot, opening in zip(self._drive_slots, openings, strict=True):
            slot.maintenance = opening
        await self._wait_for_drives_to_open()
        # Only one error is raised. asyncio would log the others unless they are retrieved.
        errors = {opening: opening.exception() for opening in openings if opening.done()}
        rejections: list[DriveRejected] = []
        for slot, opening in zip(self._drive_slots, openings, strict=True):
            if opening not in errors:
                log.warning(
                    "drive %s is not responding; it will be used once it responds", slot.path
                )
                slot.condition, slot.reason = DriveCondition.FAILED, NOT_RESPONDING
                slot.maintenance = asyncio.ensure_future(self._finish_opening(slot, opening))
                slot.maintenance.add_done_callback(_log_task_failure)
                continue
            slot.maintenance, error = None, errors[opening]
            if isinstance(error, IdentityDamaged) or (
                isinstance(error, ForeignDriveContent) and slot.expected is not None
            ):
                log.warning("drive %s stays offline: %s", slot.path, error)
                self._mark_offline(slot, DriveCondition.FAILED, str(error))
                rejections.append(error)
            elif error is not None:
                raise error
            elif slot.drive is None and slot.condition is DriveCondition.MISSING:
                log.warning("drive %s is missing: %s", slot.path, slot.reason)
        return rejections

    async def _wait_for_drives_to_open(self) -> None:
        """Wait until all drives are open, or until the node can start without the slow ones."""
        timeout = OPEN_TIMEOUT_SECONDS if self._config.optional_drives else None
        while pending := {
            p.maintenance: p
            for p in self._drive_slots
            if p.maintenance and not p.maintenance.done()
        }:
            _, late = await asyncio.wait(pending, timeout=timeout)
            unusable = sum(slot.drive is None for slot in self._drive_slots)
            # A new drive has no id yet, so it cannot be reported as missing.
            are_known = all(pending[opening].expected is not None for opening in late)
            if not late or (are_known and unusable <= self._config.optional_drives):
                return
            paths = ", ".join(sorted(pending[opening].path for opening in late))
            log.warning("startup is waiting for drives that are not responding: %s", paths)

    async def _finish_opening(self, slot: DriveSlot, opening: asyncio.Task[None]) -> None:
        try:
            await opening
        except DriveRejected as error:
            self._mark_offline(slot, DriveCondition.FAILED, str(error))
        finally:
            slot.maintenance = None

    async def add_drive(self, config: DriveConfig) -> str:
        """Add a drive to the running node. Return "" on success, or the reason for failure."""
        slot = self._new_slot(config)
        opening = asyncio.ensure_future(self._open_slot(slot, first=True))
        slot.maintenance = opening
        self._drive_slots.append(slot)
        try:
            await asyncio.wait([opening])
            error = opening.exception()
            if isinstance(error, DriveRejected):
                slot.reason = str(error)
            elif error is not None:
                raise error
        finally:
            slot.maintenance = None
            if slot.drive is None:
                self._drive_slots.remove(slot)
        return "" if slot.drive is not None else slot.reason

    async def remove_drive(self, number: Slot) -> None:
        """Close the drive with this slot number permanently, so that it can be unplugged."""
        for slot in [slot for slot in self._drive_slots if slot.slot == number]:
            self._drive_slots.remove(slot)
            if slot.maintenance is not None:
                await asyncio.wait([slot.maintenance])
            await self._close_slot(slot)

    @property
    def slots(self) -> dict[Slot, DriveId | None]:
        """Return the ids of all configured drives, even offline ones. Uncreated ones have None."""
        return {
            slot.slot: slot.expected if slot.drive is None else slot.drive.id
            for slot in self._drive_slots
        }

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run_maintenance_loop())
        self._task.add_done_callback(_log_task_failure)

    async def stop(self) -> None:
        self._stopping = True
        for drive in self.drives.values():
            drive.is_stopping = True
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
        tasks = [slot.maintenance for slot in self._drive_slots if slot.maintenance is not None]
        if tasks:
            await asyncio.wait([*tasks, *self._write_backs], timeout=MAINTENANCE_TIMEOUT_SECONDS)
        for slot in self._drive_slots:
            if slot.rebuild is not None:
                await asyncio.wait([slot.rebuild])

    async def close(self) -> None:
        for slot in self._drive_slots:
            await self._close_slot(slot)

    async def _run_maintenance_loop(self) -> None:
        """Save the drives' index changes when due, and wake less often while there are none."""
        clock, round_seconds = self._clock, WRITE_BACK_TICK_SECONDS * TICKS_PER_MAINTENANCE_ROUND
        round_at = clock.monotonic() + pause_until_tick(clock.monotonic(), round_seconds)
        while True:
            pause = max(round_at - clock.monotonic(), 0.0)
            has_changes = any(drive.index_writer.has_changes for drive in self.drives.values())
            is_round = not has_changes or pause <= WRITE_BACK_TICK_SECONDS
            await clock.sleep(pause if is_round else WRITE_BACK_TICK_SECONDS)
            for drive in list(self.drives.values()):
                if drive.index_writer.is_write_back_due() and not drive.index_writer.is_running:
                    task = asyncio.get_running_loop().create_task(drive.index_writer.write_back())
                    self._write_backs.add(task)
                    task.add_done_callback(self._write_backs.discard)
                    task.add_done_callback(_log_task_failure)
            if is_round:
                round_at = clock.monotonic() + pause_until_tick(clock.monotonic(), round_seconds)
                self._start_drive_maintenance(await self._survey.read([*self.drives.values()]))

    async def run_maintenance(self) -> None:
        """Run one maintenance round on all drives.

        A round closes failed drives, reopens returned ones, measures free space and compacts one
        segment. Rounds of one drive never overlap, and a stalled drive delays only its own.
        """
        self._start_drive_maintenance()
        tasks = [slot.maintenance for slot in self._drive_slots if slot.maintenance is not None]
        done, _ = await asyncio.wait(tasks, timeout=MAINTENANCE_TIMEOUT_SECONDS)
        for task in done:
            task.result()

    def _start_drive_maintenance(
        self, readings: dict[Drive, DriveDiskStatus] | None = None
    ) -> None:
        self.trouble.update()
        for slot in self._drive_slots:
            if slot.maintenance is None:
                reading = readings.get(slot.drive, ()) if readings and slot.drive else ()
                slot.maintenance = asyncio.ensure_future(self._maintain_drive(slot, *reading))
                slot.maintenance.add_done_callback(_log_task_failure)

    async def _maintain_drive(
        self, slot: DriveSlot, status: FileStatus | None = None, space: DiskSpace | None = None
    ) -> None:
        try:
            drive = slot.drive
            if (
                drive is not None
                and not drive.health.has_failed
                and await drive.probe.verify_in_thread(status)
            ):
                await self._space.measure(slot, drive, space)
                if drive.health.is_full:
                    self.trouble.update()
                await self._check_identity_files(slot, drive)
            if drive is not None and drive.health.has_failed:
                await self._close_slot(slot)
            if slot.drive is None and self._clock.monotonic() >= slot.reopen_at:
                await self._open_slot(slot, first=False)
            elif slot.drive is not None:
                await self._compact(slot, slot.drive)
        finally:
            slot.maintenance = None

    async def _compact(self, slot: DriveSlot, drive: Drive) -> None:
        """Compact one segment, with a lower threshold if the disk is nearly full.

        Otherwise a drive full of small shards could stay full after almost half of them were
        deleted. Only one drive at a time uses the lower threshold, because drives may share a disk
        and compaction copies data before it frees any.
        """
        room_bytes = max(0, slot.free_bytes - 2 * self._config.reserve_file_size_bytes)
        if drive.health.is_full and self._space.has_enough_space(slot):
            room_bytes = 0  # a quota is exhausted, which free space does not show
        has_space = slot.free_bytes >= LOW_FREE_SPACE_FRACTION * slot.capacity_bytes
        if has_space or not self._compaction_turn.try_take(drive):
            await compact_one_segment(drive, self._committer, self._offload, room_bytes)
            return
        try:
            await compact_one_segment(
                drive, self._committer, self._offload, room_bytes, LOW_SPACE_DEAD_FRACTION
            )
        finally:
            self._compaction_turn.release(drive)

    async def _check_identity_files(self, slot: DriveSlot, drive: Drive) -> None:
        now = self._clock.monotonic()
        if drive.health.has_failed or now < slot.identity_check_at:
            return
        slot.identity_check_at = now + IDENTITY_CHECK_SECONDS
        try:
            await drive.calls(
                "checking its identity files",
                lambda: self._repair_identity_files(slot, drive.identity),
            )
        except OSError as error:  # if the drive is failing, its regular writes will detect that
            log.warning("drive %s: cannot check its identity files: %s", drive.root, error)

    def _repair_identity_files(self, slot: DriveSlot, identity: DriveIdentity) -> None:
        """Repair the drive's identity file and last segment header.

        Only startup reads them otherwise, so damage could accumulate until nothing identifies the
        drive.
        """
        root = slot.path
        if repair_identity(self._files, root, identity):
            slot.repairs[interface.IDENTITY_REPAIRED] += 1
        self._repair_segment_header(
            slot, identity, list_segments(self._files, f"{root}/{SEGMENTS}")
        )

    def _repair_segment_header(
        self, slot: DriveSlot, identity: DriveIdentity, segments: list[int]
    ) -> None:
        if segments and repair_segment_header(self._files, slot.path, identity.drive, segments[-1]):
            slot.repairs[interface.SEGMENT_HEADER_REPAIRED] += 1

    # -- Opening --

    async def _open_slot(self, slot: DriveSlot, *, first: bool) -> None:
        """Try to open a configured drive. On failure, record its condition and why in `slot`."""
        try:
            identity = await self._offload(lambda: self._lock_and_identify(slot))
            if identity is None:
                self._mark_offline(slot, DriveCondition.MISSING, interface.DIRECTORY_EMPTY)
                return
            old = slot.expected
            drive, segments, rebuild = await self._offload(
                lambda: self._open_locked_drive(slot, identity)
            )
        except DriveRejected as error:
            if first:
                raise
            if str(error) != slot.reason:
                log.warning("drive %s stays offline: %s", slot.path, error)
            self._mark_offline(slot, DriveCondition.FAILED, str(error))
            return
        except (OSError, IndexDamaged) as error:
            if not slot.reason:
                log.warning("drive %s cannot be opened: %s", slot.path, error)
            # Index damage may surface only here. The next attempt rebuilds the index.
            if isinstance(error, IndexDamaged):
                slot.index_damage_risk = IndexDamageRisk.DAMAGED
            self._mark_offline(slot, DriveCondition.FAILED, str(error))
            return
        slot.index_damage_risk = IndexDamageRisk.NONE
        slot.was_opened, slot.reason = True, ""
        slot.opened_at = self._clock.monotonic()
        slot.identity_check_at = slot.opened_at + IDENTITY_CHECK_SECONDS
        drive.health.on_failed = partial(self._on_drive_failed, drive)
        drive.on_damage = self.trouble.update
        await self._space.measure(slot, drive)
        if old is not None and old != identity.drive and self._on_adopted is not None:
            try:
                await self._on_adopted(slot.slot, old, identity.drive)
            except PlacementError as error:
                drive.health.fail(f"cannot record its new identity in the cluster map: {error}")
                slot.drive = drive  # the next round closes the drive and retries
                return
        # Do not await between these lines: the drive must be reported and usable at the same
        # moment.
        slot.expected, slot.drive = identity.drive, drive
        self.drives[drive.id] = drive
        log.info("drive %s is online", slot.path)
        if rebuild:
            slot.rebuild = asyncio.ensure_future(self._rebuild(slot, drive, segments))
        if slot.count is not None:
            slot.counting = asyncio.ensure_future(self._recount_shards(slot, drive, slot.count))

    def _mark_offline(self, slot: DriveSlot, condition: DriveCondition, reason: str) -> None:
        slot.condition, slot.reason = condition, reason
        if condition is DriveCondition.FAILED:
            slot.reopen_at = self._clock.monotonic() + slot.reopen_delay_seconds
            slot.reopen_delay_seconds = min(slot.reopen_delay_seconds * 2, REOPEN_SECONDS_MAX)

    def _lock_and_identify(self, slot: DriveSlot) -> DriveIdentity | None:
        """Return the drive's identity and keep its lock, or return None if the drive is missing.

        The lock comes first because identifying a drive can rewrite its identity file, which would
        take the drive away from a process that is using it. Raises DriveRejected and OSError.
        """
        config, identity = self._config, None
        directory = DriveDirectory(
            slot.path,
            slot.slot,
            config.cluster_id,
            config.incarnation,
            slot.expected,
            slot.may_adopt,
        )
        try:
            slot.lock.acquire()
            if config.admission is not None:
                config.admission.check(slot.path, slot.slot)
            identity = identify_drive(self._files, self._randomness, directory)
        finally:
            if identity is None:
                slot.lock.release()
        return identity

    def _open_locked_drive(
        self, slot: DriveSlot, identity: DriveIdentity
    ) -> tuple[Drive, list[int], bool]:
        """Open a locked drive, unlocking it on failure. Raises OSError and IndexDamaged."""
        try:
            if not identity.has_checksum:
                identity = rewrite_identity(self._files, slot.path, identity)
                fsync_directory(self._files, slot.path)
            slot.lock.acquire()  # the identity file may have been replaced
            return self._open_drive(slot, identity)
        except BaseException:
            slot.lock.release()
            raise

    def _open_drive(
        self, slot: DriveSlot, identity: DriveIdentity
    ) -> tuple[Drive, list[int], bool]:
        """Open a drive's segments and index. Blocks. Raises OSError and IndexDamaged."""
        files, root, config = self._files, slot.path, self._config
        status = files.stat(f"{root}/{IDENTITY_NAME}")
        slot.has_reserve_file = has_reserve(files, root, config.reserve_file_size_bytes)
        if is_free_space_low(files.space(root).free_bytes, config.reserve_file_size_bytes):
            self._space.release_reserve(slot)
        make_directories(files, root)
        clear_tmp_directory(files, root)
        if slot.has_reserve_file and not can_write_test_file(files, root):
            self._space.release_reserve(slot)
        if config.admission is not None:
            config.admission.record(root)
        if slot.was_opened:  # a drive that is still stalled would delay writes again
            probe_drive(files, root)
        segments = list_segments(files, f"{root}/{SEGMENTS}")
        if identity.is_restored:
            slot.repairs[interface.IDENTITY_REPAIRED] += 1
        self._repair_segment_header(slot, identity, segments)
        boot = make_boot_name(self._boot_id, files.stat(root))
        slot.index_size_bytes = max(
            slot.index_size_bytes,
            index_size_bytes(files, root),
            int(INDEX_SIZE_FRACTION * len(segments) * config.segment_size_bytes),
        )
        # After lost writes, the page cache may show data that is not on disk, unless the device has
        # changed.
        is_suspect = slot.index_damage_risk is IndexDamageRisk.WRITES_LOST and boot == slot.boot
        opened = open_index(
            files,
            root,
            identity.drive,
            boot,
            trusted=not (slot.index_damage_risk is IndexDamageRisk.DAMAGED or is_suspect),
            # After a drive failure, the page cache may hold data that is not on disk.
            continue_segment=not slot.was_opened,
        )
        try:
            drive = self._create_drive(slot, identity, status, opened)
        except BaseException:
            opened.index.abandon()
            raise
        slot.boot = boot
        return drive, segments, drive.health.is_rebuilding

    def _create_drive(
        self, slot: DriveSlot, identity: DriveIdentity, status: FileStatus, opened: OpenedIndex
    ) -> Drive:
        """Create the drive for an opened index. Blocks. Raises OSError and IndexDamaged."""
        files, root, config = self._files, slot.path, self._config
        if opened.was_damaged:
            slot.repairs[interface.INDEX_REBUILT] += 1
        segment_log = SegmentLog(
            files,
            f"{root}/{SEGMENTS}",
            identity.drive,
            self._offload,
            lambda error: drive.health.fail(f"prewriting failed: {error}"),
            next_segment=opened.next_segment,
            active=opened.active,
            segment_size_bytes=config.segment_size_bytes,
            prewrite_size_bytes=config.prewrite_size_bytes,
        )
        drive = Drive(
            files=files,
            root=root,
            identity=identity,
            identity_status=status,
            index=opened.index,
            segment_log=segment_log,
            index_state=_INDEX_STATES[opened.trust],
            usage=SegmentUsage(opened.stats, self._log_floor),
            offload=self._offload,
            clock=self._clock,
            run=self._node_run,
            call_seconds=self._call_seconds,
        )
        record_opening(drive, opened.replay, self._randomness.token(OPENING_ID_SIZE_BYTES))
        is_counted = opened.trust is not IndexValidity.EARLIER and opened.index.is_counted
        slot.count = None if is_counted else ShardCounter(opened.index)
        if not drive.health.is_rebuilding:
            slot.index_size_bytes = 0
        apply_replay(drive, opened.replay)
        return drive

    async def _recount_shards(self, slot: DriveSlot, drive: Drive, count: ShardCounter) -> None:
        try:
            difference = await count.run(self._offload, self._clock)
            if difference is not None:
                await apply_shard_recount(drive, difference, self._boot_name(drive))
        except IndexDamaged as error:
            drive.health.handle_index_damage(error)
        except OSError as error:
            drive.health.fail(f"its index could not be checked: {error}")
        finally:
            slot.count = slot.counting = None

    async def _rebuild(self, slot: DriveSlot, drive: Drive, segments: list[int]) -> None:
        log.warning("rebuilding the index of drive %s from %d segments", drive.root, len(segments))
        try:
            result = await self._offload(
                lambda: rebuild_index(drive, segments, lambda: self._stopping)
            )
            # If the rebuild was stopped, the drive is healthy and may have writes to acknowledge.
            if result is None:
                log.warning("the index of drive %s will be rebuilt at the next start", drive.root)
                return
            finish_rebuild(drive, *result, self._boot_name(drive))
            log.warning("rebuilt the index of drive %s: %d shards", drive.root, drive.index.count)
        except IndexDamaged as error:
            drive.health.handle_index_damage(error)
        except OSError as error:
            drive.health.fail(f"its index could not be rebuilt: {error}")
        finally:
            slot.rebuild = None

    def _boot_name(self, drive: Drive) -> str:
        return make_boot_name(self._boot_id, self._files.stat(drive.root))

    def _on_drive_failed(self, drive: Drive) -> None:
        if self.drives.get(drive.id) is drive:  # else it was already closed and reopened
            del self.drives[drive.id]
        self._compaction_turn.release(drive)  # its compaction may never finish
        self._on_dropped(drive)
        self.trouble.update()

    async def _close_slot(self, slot: DriveSlot) -> None:
        drive, slot.drive = slot.drive, None
        if drive is None:
            return
        self.drives.pop(drive.id, None)
        if slot.rebuild is not None:
            await asyncio.wait([slot.rebuild])
        if slot.count is not None and slot.counting is not None:
            slot.count.stop()
            await asyncio.wait([slot.counting])
        slot.errors += drive.counters.errors
        if self._clock.monotonic() - slot.opened_at > BACKOFF_RESET_SECONDS:
            slot.reopen_delay_seconds = REOPEN_SECONDS_MIN
        self._mark_offline(slot, DriveCondition.FAILED, drive.health.reason)
        try:
            if await drive.close(slot.boot):
                await self._offload(lambda: mark_clean(self._files, drive.root))
                await self._offload(lambda: self._space.create_reserve_before_close(slot))
        except OSError as error:
            log.warning("drive %s could not be closed cleanly: %s", drive.root, error)
        finally:
            # Read this last, because a running write-back may have found damage during the close.
            slot.index_damage_risk = max(slot.index_damage_risk, drive.health.index_damage_risk)
            await self._offload(slot.lock.release)

    def reports(self) -> tuple[DriveReport, ...]:
        return tuple(slot.report() for slot in self._drive_slots)


def _log_task_failure(task: asyncio.Task[Any]) -> None:
    error = None if task.cancelled() else task.exception()
    if error is not None:
        log.critical("drive maintenance failed", exc_info=error)
