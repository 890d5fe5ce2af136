"""Group commit for the drives of a node: appends records to segments and flushes them together.

While one group is being flushed, the next one accumulates and briefly waits for the writers of
earlier groups (decision 0041). Each group passes through these stages:

1. Append each drive's records with one write.
2. Flush all drives concurrently.
3. Check that each drive's directory and segment are still in place.
4. Enter the records into the indexes and report the outcomes.

If a write or flush fails, that drive fails together with all its records in the group. Nothing is
retried on it.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from placement.buffer import Buffer
from placement.runtime.batch_delay import BatchSendTimer
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure
from storage_node.drive.counters import DriveCounters
from storage_node.drive.health import DriveHealth
from storage_node.drive.probe import DriveProbe
from storage_node.drive.segments import SegmentLog
from storage_node.formats.segment_record import PADDING, RecordKind, encode_header_and_envelope
from storage_node.interface import ShardOutcome
from storage_node.io.flush import Flusher
from storage_node.io.flush_deadlines import FlushWatchdog

log = logging.getLogger("ostraka.drive")

_TOMBSTONE = RecordKind.TOMBSTONE  # enum member lookups are slow

GROUP_RECORDS_MAX = 2048
GROUP_SIZE_BYTES_MAX = 8 << 20
WAITING_SIZE_BYTES_MAX = 128 << 20
"""The most bytes that may be queued for commit. Beyond this, puts fail with NodeBusy."""


class NodeBusy(Exception):
    """The node's write queue is full. The caller should retry or use another node."""


class WriteOutcomeCollector:
    """Collects the outcome of each shard in one write request, and calls `done` once all are
    known.
    """

    __slots__ = ("_left", "done", "outcomes")

    def __init__(self, count: int, done: Callable[[list[ShardOutcome]], None]) -> None:
        self.outcomes = [ShardOutcome.DRIVE_FAILED] * count
        self._left = count
        self.done = done

    def record_outcome(self, position: int, outcome: ShardOutcome) -> None:
        self.outcomes[position] = outcome
        self._left -= 1
        if self._left == 0:
            self.done(self.outcomes)


def make_awaitable_outcomes(
    count: int,
) -> tuple[WriteOutcomeCollector, asyncio.Future[list[ShardOutcome]]]:
    settled: asyncio.Future[list[ShardOutcome]] = asyncio.get_running_loop().create_future()
    ticket = WriteOutcomeCollector(
        count, lambda o: None if settled.done() else settled.set_result(o)
    )
    return ticket, settled


class CommitTarget(Protocol):
    """The parts of a `Drive` that the committer uses."""

    counters: DriveCounters
    health: DriveHealth
    log: SegmentLog
    probe: DriveProbe

    def apply(self, records: list[PendingRecord], seconds: float) -> None: ...


class PendingRecord(msgspec.Struct, gc=False, eq=False):
    """A record that is queued for appending to a segment. `size_bytes` includes header and padding.

    `expected` is set only on copies made by compaction. For a shard, it is the index entry that
    must still be current when the copy is applied. For a tombstone or damage mark, it is empty.
    """

    drive: CommitTarget
    kind: RecordKind
    key: bytes
    ticket: WriteOutcomeCollector
    position: int
    size_bytes: int
    envelope: bytes = b""
    payload: Buffer = b""
    checksum: int = 0
    target: tuple[int, int] = (0, 0)
    expected: bytes | None = None
    segment: int = 0
    offset: int = 0


class Committer:
    """Appends and flushes queued records in groups. All drives of a node share one committer."""

    def __init__(
        self,
        flusher: Flusher,
        watchdog: FlushWatchdog,
        *,
        cpu_pressure: CpuPressure = no_cpu_pressure,
        room_seconds: float,
    ) -> None:
        """A drive fails if it takes over `room_seconds` to preallocate space or start a segment."""
        self._flusher = flusher
        self._watchdog = watchdog
        self._room_seconds = room_seconds
        self._waiting: deque[PendingRecord] = deque()
        self._waiting_bytes = 0
        self._callers = 0
        self._delay = BatchSendTimer(self._send_batch, cpu_pressure)
        self._wake: asyncio.Future[None] | None = None
        self._making_room: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()
        self._closing = False
        self.groups = 0
        self.records = 0
        self.flush_seconds = 0.0
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._log_failure)

    def submit(self, records: Sequence[PendingRecord]) -> None:
        """Queue records for the next group commit, which reports the outcomes. Raises NodeBusy."""
        if self._waiting_bytes > WAITING_SIZE_BYTES_MAX:
            raise NodeBusy(f"the write queue is full ({self._waiting_bytes} bytes)")
        self.submit_without_limit(records)

    def submit_without_limit(self, records: Sequence[PendingRecord]) -> None:
        """Queue records even if the queue is full, for callers that limit their own backlog.

        Raises NodeBusy if the committer has stopped.
        """
        if self._task.done():
            raise NodeBusy("the task that writes to the drives has stopped")
        self._waiting.extend(records)
        size = 0
        for record in records:
            size += record.size_bytes
        self._waiting_bytes += size
        self._callers += 1
        if self._wake is not None:
            self._delay.schedule(self._callers)

    async def close(self) -> None:
        """Commit all queued records, then stop the committer."""
        self._closing = True
        self._send_batch()
        await self._task

    def _send_batch(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    @staticmethod
    def _log_failure(task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            log.critical(
                "the task that writes to the drives crashed;"
                " this node cannot write until it is restarted",
                exc_info=error,
            )

    async def _run(self) -> None:
        while self._waiting or not self._closing:
            if not self._closing:
                self._wake = self._loop.create_future()
                if self._waiting:
                    self._delay.schedule(self._callers)
                await self._wake
                self._wake = None
            if self._waiting:
                group = self._take_group()
                self._delay.record_sent(self._callers)
                if not self._waiting:  # otherwise the remainder is sent without delay too
                    self._callers = 0
                await self._commit(group)

    def _take_group(self) -> dict[CommitTarget, list[PendingRecord]]:
        group: dict[CommitTarget, list[PendingRecord]] = {}
        waiting = self._waiting
        size = count = 0
        while waiting and count < GROUP_RECORDS_MAX and size < GROUP_SIZE_BYTES_MAX:
            record = waiting.popleft()
            size += record.size_bytes
            count += 1
            records = group.get(record.drive)
            if records is None:
                group[record.drive] = [record]
            else:
                records.append(record)
        self._waiting_bytes -= size
        self.groups += 1
        self.records += count
        return group

    async def _commit(self, group: dict[CommitTarget, list[PendingRecord]]) -> None:
        began = self._loop.time()
        written: list[tuple[CommitTarget, list[PendingRecord]]] = []
        to_flush: list[CommitTarget] = []
        for drive, records in group.items():
            accepted = (
                records
                if drive.health.is_writable
                else self._filter_writable_records(drive, records)
            )
            if not accepted:
                continue
            size = sum([record.size_bytes for record in accepted])
            if not drive.log.has_room(size) and not await self._wait_for_append_room(
                drive, accepted, size
            ):
                continue
            if _append(drive, accepted, size):
                written.append((drive, accepted))
                # Skip the flush if there are only tombstones: a lost delete is repeated. A lost
                # damage mark would never be repaired.
                if [record.kind for record in accepted].count(_TOMBSTONE) < len(accepted):
                    to_flush.append(drive)
        if to_flush:
            await self._flush_all(to_flush)
        seconds = self._loop.time() - began
        for drive, records in written:
            if drive.health.has_failed or not drive.probe.verify():
                _report_record_outcomes(records, ShardOutcome.DRIVE_FAILED)
            else:
                drive.apply(records, seconds)

    @staticmethod
    def _filter_writable_records(
        drive: CommitTarget, records: list[PendingRecord]
    ) -> list[PendingRecord]:
        """Reject the records that a failed or full drive cannot take, and return the rest.

        A full drive rejects only new shards.
        """
        if drive.health.has_failed:
            _report_record_outcomes(records, ShardOutcome.DRIVE_FAILED)
            return []
        accepted = []
        for record in records:
            if record.kind == RecordKind.PUT and record.expected is None:
                record.ticket.record_outcome(record.position, ShardOutcome.DRIVE_FULL)
            else:
                accepted.append(record)
        return accepted

    async def _wait_for_append_room(
        self, drive: CommitTarget, records: list[PendingRecord], size: int
    ) -> bool:
        """Wait until `size` bytes can be appended, or fail the records and return False."""
        room = self._loop.create_task(drive.log.make_room(size))
        self._making_room.add(room)
        room.add_done_callback(self._making_room.discard)
        try:
            # Do not cancel the task on timeout: its thread cannot be interrupted.
            done, _ = await asyncio.wait((room,), timeout=self._room_seconds)
            if not done:
                drive.health.fail("preparing a segment stalled")
                room.add_done_callback(_ignore_task_exception)
            else:
                room.result()
        except OSError as error:
            _report_record_outcomes(records, drive.health.handle_error(error))
            return False
        if drive.health.has_failed:  # it failed during the wait
            _report_record_outcomes(records, ShardOutcome.DRIVE_FAILED)
            return False
        return True

    async def _flush_all(self, drives: list[CommitTarget]) -> None:
        fds = []
        for drive in tuple(drives):
            if drive.log.active is None:  # the drive failed and was closed in the meantime
                assert drive.health.has_failed
                drives.remove(drive)
            else:
                fds.append(drive.log.active.fd)
        began = self._loop.time()
        flush = self._flusher.flush(fds)
        await self._watchdog.wait(flush)
        self.flush_seconds += self._loop.time() - began
        for drive, error, seconds in zip(drives, flush.errors, flush.seconds, strict=True):
            drive.counters.flushes += 1
            drive.counters.flush_seconds += seconds
            if error is not None:
                drive.health.handle_flush_error(error)


def _append(drive: CommitTarget, records: list[PendingRecord], size: int) -> bool:
    """Append records to the drive's active segment. On error, fail them and return False."""
    try:
        drive.log.append(_encode_records(drive, records), size)
    except OSError as error:
        _report_record_outcomes(records, drive.health.handle_error(error))
        return False
    drive.counters.groups += 1
    drive.counters.written_bytes += size
    return True


def _encode_records(drive: CommitTarget, records: list[PendingRecord]) -> list[Buffer]:
    active = drive.log.active
    assert active is not None
    segment, offset = active.id, active.position
    buffers: list[Buffer] = []
    for record in records:
        payload, length, size = record.payload, len(record.payload), record.size_bytes
        record.segment = segment
        record.offset = offset
        head = encode_header_and_envelope(
            record.kind,
            segment,
            offset,
            record.key,
            record.envelope,
            length,
            record.checksum,
            record.target,
        )
        buffers += (head, payload, PADDING[size - len(head) - length])
        offset += size
    return buffers


def _ignore_task_exception(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.exception()


def _report_record_outcomes(records: list[PendingRecord], outcome: ShardOutcome) -> None:
    for record in records:
        record.ticket.record_outcome(record.position, outcome)
