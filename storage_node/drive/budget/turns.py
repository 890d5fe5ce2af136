"""Schedules the background disk work of a node, separately for each drive.

Background work takes a turn for each step, which is normally one disk access. Client requests take
no turns. How turns are granted depends on when a client last used the drive:

- Within `IN_USE_SECONDS`: one short step at a time, each followed by a rest, so that background
  work gets only the share of the drive's time that the recovery speed allows.
- Within `RECENTLY_USED_SECONDS`: one short step at a time, without rests. An occasional client
  then waits for at most one background access.
- Otherwise: several long steps at once, which keeps a flash drive busy.

Only one limit spans the drives: while the node serves clients and is short of CPU, every drive
counts as in use and the steps of all drives together are paced.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import msgspec

from placement.ids import DriveId
from placement.recovery_speed import DEFAULT_RECOVERY_SPEED, RecoverySpeed
from storage_node.drive.budget.turn_queue import NO_POSITION, DiskPosition, DiskWorkQueue
from storage_node.interface import ROUTINE_PRIORITY
from storage_node.io.blocking_calls import CALLS_MAX

IN_USE_SECONDS = 1.0
RECENTLY_USED_SECONDS = 10.0
STEP_SECONDS_MAX = 0.005
"""The time limit for one step of background work that consists of many small disk accesses."""
ACCESS_SECONDS_MAX = 0.025
"""The longest time that one disk access counts against background work's share of a drive. Any more
was spent waiting behind clients, and counting it would stop recovery on a saturated drive.
"""
STEP_CPU_SECONDS = 0.001
"""The approximate CPU time of one short background disk operation, including its RPC."""
LOOKUP_PAUSE_SECONDS_MAX = 0.25
PAUSE_CHECK_INTERVAL_SECONDS = 0.5
"""How often paused background work checks whether clients have left or its speed has changed."""


class BackgroundStep:
    """One short period of background work on a drive. Writes flushed together are one step."""

    __slots__ = ("accesses", "began", "holders")

    def __init__(self, accesses: int) -> None:
        self.accesses = accesses
        self.began = _now()
        self.holders = 0

    @property
    def is_time_slice_used_up(self) -> bool:
        """Whether background work has used up this time slice and should queue for another."""
        return _now() - self.began >= STEP_SECONDS_MAX


class _Waiter(msgspec.Struct):
    granted: asyncio.Future[BackgroundStep]
    accesses: int
    flush_bytes: int
    ticket: int = 0


class NodeBudget:
    """Schedules and throttles background work on a node's drives. Use it on the event loop."""

    def __init__(self, is_cpu_busy: Callable[[], bool]) -> None:
        self._is_cpu_short = is_cpu_busy
        self._drives: dict[DriveId, _DriveBudget] = {}
        self._client_seen_at = -math.inf
        self._cpu_free_at = -math.inf
        self.speed: RecoverySpeed = DEFAULT_RECOVERY_SPEED
        """The operator's recovery speed. A change applies from each drive's next step."""

    def record_client_request(self) -> None:
        """Record that the host serves clients, even if they need no disk access."""
        self._client_seen_at = _now()

    def record_client_access(self, drive: DriveId) -> None:
        self._budget_for_drive(drive).client_seen_at = self._client_seen_at = _now()

    def is_serving_clients(self) -> bool:
        return _now() - self._client_seen_at < IN_USE_SECONDS

    def step_bytes(self, drive: DriveId) -> int:
        """Return the current size limit for one background read or write on a drive."""
        return (
            self.speed if self._budget_for_drive(drive).has_recent_clients() else RecoverySpeed.MAX
        ).step_bytes

    @asynccontextmanager
    async def acquire_turn(
        self,
        drive: DriveId,
        priority: int = ROUTINE_PRIORITY,
        position: DiskPosition = NO_POSITION,
        *,
        accesses: int = 1,
        flush_bytes: int = 0,
    ) -> AsyncIterator[BackgroundStep]:
        """Wait for permission (a turn) to do one background step on a drive. Do not nest turns.

        `accesses` is the number of disk accesses that the step needs. A write to the drive's
        segment gives its size as `flush_bytes`. Such writes get their turn together, so that they
        share one flush.
        """
        budget = self._budget_for_drive(drive)
        waiter = _Waiter(asyncio.get_running_loop().create_future(), accesses, flush_bytes)
        budget.enqueue(waiter, priority, position)
        try:
            yield await waiter.granted
        finally:
            budget.release(waiter)

    async def pause(self, drive: DriveId, seconds: float) -> None:
        """Pause after an index lookup that took `seconds`, if clients need the drive or the CPU.

        Lookups do not queue for the drive, because the index is normally in the page cache.
        """
        rest = 0.0
        if self._budget_for_drive(drive).is_in_use():
            rest = min(seconds * (1 / self.speed.share - 1), LOOKUP_PAUSE_SECONDS_MAX)
        await asyncio.sleep(max(rest, self.reserve_cpu() - _now()))

    def drop_drive(self, drive: DriveId) -> None:
        """Unblock the background work queued for a failed drive, whose current step may hang."""
        if (budget := self._drives.pop(drive, None)) is not None:
            budget.release_all()

    def is_cpu_throttled(self) -> bool:
        return (
            self.speed is not RecoverySpeed.MAX
            and _now() - self._client_seen_at < IN_USE_SECONDS
            and self._is_cpu_short()
        )

    def reserve_cpu(self) -> float:
        """Reserve CPU time for one step of background work, and return its earliest start time."""
        if not self.is_cpu_throttled():
            return -math.inf
        start = max(self._cpu_free_at, _now())
        self._cpu_free_at = start + STEP_CPU_SECONDS / self.speed.share
        return start

    def _budget_for_drive(self, drive: DriveId) -> _DriveBudget:
        budget = self._drives.get(drive)
        if budget is None:
            budget = self._drives[drive] = _DriveBudget(self)
        return budget


class _DriveBudget:
    """Queues and paces the background work on one drive."""

    def __init__(self, node: NodeBudget) -> None:
        self._node = node
        self._queue: DiskWorkQueue[_Waiter] = DiskWorkQueue()
        self._flushing: dict[int, _Waiter] = {}
        """The queued writes that can share a flush, by their number in the queue."""
        self._running = 0
        self._rests_until = -math.inf
        self._rest_speed = node.speed
        self._timer: asyncio.TimerHandle | None = None
        self.client_seen_at = -math.inf

    def is_in_use(self) -> bool:
        return _now() - self.client_seen_at < IN_USE_SECONDS or self._node.is_cpu_throttled()

    def has_recent_clients(self) -> bool:
        """Return whether clients were active recently, so that background steps must be short."""
        if self._node.speed is RecoverySpeed.MAX:
            return False
        return _now() - self.client_seen_at < RECENTLY_USED_SECONDS or self._node.is_cpu_throttled()

    def enqueue(self, waiter: _Waiter, priority: int, position: DiskPosition) -> None:
        waiter.ticket = self._queue.add(waiter, priority, position)
        if waiter.flush_bytes:
            self._flushing[waiter.ticket] = waiter
        self._start_steps()

    def release(self, waiter: _Waiter) -> None:
        """End a background step, or remove it from the queue if it was cancelled while waiting."""
        if waiter.granted.cancel() or waiter.granted.cancelled():
            self._dequeue(waiter)
            return
        step = waiter.granted.result()
        step.holders -= 1
        if step.holders:
            return
        self._running -= 1
        if self._must_pause_for_clients():
            self._rest_speed = self._node.speed
            charged = min(_now() - step.began, step.accesses * ACCESS_SECONDS_MAX)
            self._rests_until = (
                max(step.began, self._rests_until) + charged / self._node.speed.share
            )
        self._start_steps()

    def release_all(self) -> None:
        while self._queue:
            self._start_step()

    def _must_pause_for_clients(self) -> bool:
        return self.is_in_use() and self.has_recent_clients()

    def _can_start_step(self) -> bool:
        return bool(self._queue) and self._running < (1 if self.has_recent_clients() else CALLS_MAX)

    def _start_steps(self) -> None:
        loop = asyncio.get_running_loop()
        while self._timer is None and self._can_start_step():
            if self._rests_until > _now() and self._must_pause_for_clients():
                until = min(self._rests_until, _now() + PAUSE_CHECK_INTERVAL_SECONDS)
                self._timer = loop.call_at(until, self._on_pause_timer, until)
            elif (start := self._node.reserve_cpu()) > _now():
                self._timer = loop.call_at(start, self._use_reserved_cpu)
            else:
                self._start_step()

    def _on_pause_timer(self, rested_until: float) -> None:
        self._timer = None
        if rested_until >= self._rests_until or self._node.speed is not self._rest_speed:
            self._rests_until = -math.inf
        self._start_steps()

    def _use_reserved_cpu(self) -> None:
        self._timer = None
        if self._can_start_step():
            self._start_step()
        self._start_steps()

    def _start_step(self) -> None:
        waiters = [first := self._queue.pop()]
        if self._flushing.pop(first.ticket, None) is not None:
            speed = self._node.speed if self.has_recent_clients() else RecoverySpeed.MAX
            room = speed.step_bytes - first.flush_bytes
            for other in self._flushing.values():
                if (room := room - other.flush_bytes) < 0:
                    break
                waiters.append(other)
        step = BackgroundStep(first.accesses)
        for waiter in waiters:
            self._dequeue(waiter)
            if not waiter.granted.cancelled():
                waiter.granted.set_result(step)
                step.holders += 1
        self._running += bool(step.holders)

    def _dequeue(self, waiter: _Waiter) -> None:
        self._queue.discard(waiter.ticket)
        self._flushing.pop(waiter.ticket, None)


def _now() -> float:
    return asyncio.get_running_loop().time()
