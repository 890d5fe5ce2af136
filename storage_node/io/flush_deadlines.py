"""Deadlines for flushes, so that a stalled drive does not block the others.

A flush's deadline depends on the rest of its group. If one drive is still flushing long after the
others have finished, that drive is stalled. If all are slow, the machine is busy, and failing
drives would make it worse. A flush that misses its deadline has failed: the drive stops taking
writes, and the flush is never retried.
"""

import asyncio

import msgspec

from storage_node.io.flush import FlushGroup
from storage_node.io.machine_probe import MachineProbe

DEADLINE_CHECK_INTERVAL_SECONDS = 0.25


class DiskTimeouts(msgspec.Struct, frozen=True):
    """Timeouts for disk operations. Flush timeouts count from the start of the flush group."""

    minority_seconds: float = 5.0
    """The timeout once half of a group's flushes have finished. It is at least `minority_factor`
    times the time that they took.
    """
    minority_factor: float = 4.0
    some_finished_seconds: float = 20.0
    """The timeout once at least one flush of the group, or a test write, has finished."""
    none_finished_seconds: float = 60.0
    """The timeout while no flush of the group has finished."""
    bytes_per_second: float = 4 << 20
    """The slowest acceptable write rate, used to extend the timeouts for large flushes."""
    call_seconds: float = 20.0
    """The timeout for disk calls other than flushes."""

    def limit_seconds(
        self,
        count: int,
        ended: int,
        half_ended_seconds: float,
        size_bytes: int,
        *,
        machine_works: bool = False,
    ) -> float:
        if ended == 0 and not machine_works:
            limit = self.none_finished_seconds
        elif 2 * ended < count:
            limit = self.some_finished_seconds
        else:
            limit = max(self.minority_seconds, self.minority_factor * half_ended_seconds)
        return limit + size_bytes / self.bytes_per_second


class _WatchedFlush(msgspec.Struct):
    began: float
    size_bytes: int
    half_ended_seconds: float = -1.0


class FlushWatchdog:
    """Waits for a node's flush groups, and fails flushes that miss their deadline."""

    def __init__(
        self, timeouts: DiskTimeouts | None = None, probe: MachineProbe | None = None
    ) -> None:
        self._probe = probe
        self._timeouts = timeouts or DiskTimeouts()
        self._loop = asyncio.get_running_loop()
        self._watched: dict[FlushGroup, _WatchedFlush] = {}
        self._sweeping = False

    async def wait(self, flush: FlushGroup, size_bytes: int = 0) -> None:
        """Wait until every flush in the group has finished or timed out.

        `size_bytes` is roughly the amount of data that the largest file has to write.
        """
        if flush.done.done():
            return
        self._watched[flush] = _WatchedFlush(self._loop.time(), size_bytes)
        if not self._sweeping:
            self._sweeping = True
            self._loop.call_later(DEADLINE_CHECK_INTERVAL_SECONDS, self._expire_overdue_flushes)
        try:
            await flush.done
        finally:
            del self._watched[flush]

    def _expire_overdue_flushes(self) -> None:
        now = self._loop.time()
        for flush, watched in list(self._watched.items()):
            elapsed = now - watched.began
            count, ended = len(flush.errors), len(flush.errors) - flush.pending_count
            if watched.half_ended_seconds < 0 and 2 * ended >= count:
                watched.half_ended_seconds = elapsed
            works = ended == 0 and self._test_machine(watched.began, now)
            limit = self._timeouts.limit_seconds(
                count, ended, watched.half_ended_seconds, watched.size_bytes, machine_works=works
            )
            if elapsed > limit:
                flush.expire()
        self._sweeping = bool(self._watched)
        if self._sweeping:
            self._loop.call_later(DEADLINE_CHECK_INTERVAL_SECONDS, self._expire_overdue_flushes)

    def _test_machine(self, began: float, now: float) -> bool:
        """Return whether a test write has succeeded during a long stall, or else start one.

        A group may have only the stalled drive, while the writes to all others wait behind it.
        """
        due = began + self._timeouts.some_finished_seconds / 2
        if self._probe is None or now < due:
            return False
        if self._probe.worked_at >= due:
            return True
        self._probe.test_next_drive(now)
        return False
