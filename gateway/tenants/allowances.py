"""Token buckets that hold one worker's share of a limit on requests or on bytes."""

import asyncio
from collections import deque
from collections.abc import Callable
from operator import attrgetter
from typing import ClassVar, Final, NamedTuple

from gateway.tenants.shares import INITIAL_DEMAND_FRACTION, estimate_demand
from gateway.tenants.usage import Usage
from placement.runtime.clock import Clock

SETTLING_SECONDS: Final = 1.5
"""For this long, a new allowance repays what it took before it knew of the other workers."""
REPAYMENT_SECONDS_MAX: Final = 2.0
MEASUREMENT_SECONDS_MIN: Final = 0.25
_ANNOUNCE_ABOVE_FRACTION: Final = 0.1
"""A worker publishes a new demand at once when it has taken this part of its burst."""
_PREPAID_FRACTION: Final = 0.02
_PREPAY_ABOVE_FRACTION: Final = 0.75

SLICE_SECONDS: Final = 0.05
"""A paced body advances in slices of this much of the worker's share."""
SLICE_BYTES_MIN: Final = 256
SLICE_BYTES_MAX: Final = 4 << 20
WAITING_BODIES_MAX: Final = 128
"""The room for bodies that wait for one limit in one worker. Their tenants have equal parts."""
TURN_SECONDS_MAX: Final = 10.0
"""The room is smaller if a slice for every body would take longer, because clients would time out."""
_TIMER_SECONDS_MIN: Final = 0.002


class Allowance:
    """One worker's share of a limit, as a token bucket.

    A positive balance is enough to take any amount, and the debt is repaid before the next. A share
    can therefore be less than one request per second. `demand` is what the worker asks of the other
    workers, or 0. `announce` is called when it changes between two measurements.
    """

    BURST_SECONDS: ClassVar[float] = 1.0

    def __init__(self, limit: int, rate: float, now: float, announce: Callable[[], None]) -> None:
        self.limit = limit
        self.rate = rate
        self.demand = 0.0
        self.used_rate = 0.0
        """The tokens per second that were taken between the last two measurements."""
        self.rejected = 0
        """The number of requests that this limit rejected since the last measurement."""
        self.prepaid = 0
        """Tokens that were taken in advance. Anyone may subtract from them, which needs no clock."""
        self._announce = announce
        self._tokens = self._capacity = max(rate, 0.0) * self.BURST_SECONDS
        self._taken = self._taken_before = 0
        self._created_at = self._refilled_at = self._measured_at = now

    def take(self, now: float, amount: int = 1) -> bool:
        """Take tokens if the balance is positive."""
        tokens = min(self._tokens + (now - self._refilled_at) * self.rate, self._capacity)
        self._refilled_at = now
        if tokens <= 0:
            self._tokens = tokens
            return False
        self._tokens = tokens - amount
        self._taken += amount
        if amount and not self.demand and self._taken > _ANNOUNCE_ABOVE_FRACTION * self._capacity:
            seconds = max(now - self._measured_at, SLICE_SECONDS)
            self.demand = estimate_demand(self.limit, self._taken / seconds, 0.0)
            self._announce()
        return True

    def prepay(self) -> None:
        """Move a few tokens to `prepaid` if the limit is far from being reached."""
        if not self.prepaid and self._tokens > _PREPAY_ABOVE_FRACTION * self._capacity:
            self.prepaid = int(_PREPAID_FRACTION * self._capacity)
            self.take(self._refilled_at, self.prepaid)

    def give_back(self, amount: int = 1) -> None:
        """Return tokens that were taken but not used."""
        self._tokens += amount
        self._taken -= amount

    def set_rate(self, now: float, rate: float) -> None:
        """Change this worker's share of the limit."""
        self._settle(now)
        self.rate, self._capacity = rate, max(rate, 0.0) * self.BURST_SECONDS
        self._tokens = min(self._tokens, self._capacity)
        age = now - self._created_at
        if age < SETTLING_SECONDS:
            balance = self._capacity + rate * age - self._taken_before - self._taken
            self._tokens = min(self._tokens, max(balance, -REPAYMENT_SECONDS_MAX * rate))

    def measure(self, now: float, usage: Usage) -> bool:
        """Update `demand`, and add to `usage` what was used since the last measurement.

        Return False if the allowance is idle and can be dropped.
        """
        seconds = now - self._measured_at
        if seconds < MEASUREMENT_SECONDS_MIN:
            return True
        self._settle(now)
        wanted = self._estimate_wanted_rate(seconds)
        debt = max(-self._tokens, 0.0)
        self.demand = estimate_demand(self.limit, wanted, debt)
        # A short first interval must not inflate a rate that is then published for a whole second.
        self.used_rate = max(self._taken, 0) / max(seconds, 1.0)
        self._add_usage(usage)
        self._taken_before += self._taken
        self._measured_at, self._taken, self.rejected = now, 0, 0
        return bool(wanted or debt)

    def close(self) -> None:
        """Stop limiting, because the limit was removed."""

    def _settle(self, now: float) -> None:
        """Bring the balance up to date."""
        self.give_back(self.prepaid)
        self.prepaid = 0
        self.take(now, 0)

    def _estimate_wanted_rate(self, seconds: float) -> float:
        return max(self._taken + self.rejected, 0) / seconds

    def _add_usage(self, usage: Usage) -> None:
        usage.requests += self._taken + self.rejected
        usage.rejected_requests += self.rejected


class OutsiderAllowance(Allowance):
    """One worker's share of the requests that a bucket's owner leaves. Its rate can be negative."""

    BURST_SECONDS: ClassVar[float] = 0.5

    def _settle(self, now: float) -> None:
        super()._settle(now)
        # A negative rate stays in force for as long as the metadata is unreachable.
        self._tokens = max(self._tokens, -REPAYMENT_SECONDS_MAX * self.limit)


class _Slice(NamedTuple):
    granted: asyncio.Future[None]
    size_bytes: int
    waiting_since: float
    """When the body that it belongs to first had to wait."""


class _TenantSlices:
    """The waiting slices of one tenant's bodies.

    Every other turn goes to the oldest body. With equal turns, uploads that began together would end
    together, and might all time out on every attempt.
    """

    def __init__(self) -> None:
        self.waiting: deque[_Slice] = deque()
        self.is_turn_of_oldest = False

    def next(self) -> _Slice:
        if self.is_turn_of_oldest:
            return min(self.waiting, key=attrgetter("waiting_since"))
        return self.waiting[0]


class ByteAllowance(Allowance):
    """One worker's share of a limit on bytes. Bodies wait for it, and their tenants take turns."""

    BURST_SECONDS: ClassVar[float] = 0.25

    def __init__(self, limit: int, rate: float, clock: Clock, announce: Callable[[], None]) -> None:
        super().__init__(limit, rate, clock.monotonic(), announce)
        self.waiting_bodies = 0
        self._clock = clock
        self._queues: dict[str, _TenantSlices] = {}
        """The waiting slices of each tenant. The first tenant has the next turn."""
        self._timer: asyncio.TimerHandle | None = None
        self._paced_seconds = 0.0

    @property
    def slice_bytes(self) -> int:
        return min(max(int(self.rate * SLICE_SECONDS), SLICE_BYTES_MIN), SLICE_BYTES_MAX)

    def is_backlogged(self, tenant_id: str) -> bool:
        """Return whether a tenant's waiting bodies fill its part of the room."""
        room = min(WAITING_BODIES_MAX, TURN_SECONDS_MAX * self.rate / self.slice_bytes)
        own = self._queues.get(tenant_id)
        return own is not None and len(own.waiting) * len(self._queues) >= room

    def try_take(self, now: float, size_bytes: int) -> bool:
        """Take tokens for a whole body, unless it must wait or be sent in slices."""
        self._settle(now)
        if self.waiting_bodies or (size_bytes > self._tokens and size_bytes > self.slice_bytes):
            return False
        is_taken = self.take(now, size_bytes)
        self.prepay()
        return is_taken

    async def acquire(self, tenant_id: str, size_bytes: int, waiting_since: float) -> float:
        """Wait for the tokens for one slice of a body, and return the seconds spent waiting."""
        began = self._clock.monotonic()
        if not self.waiting_bodies and self.take(began, size_bytes):
            return 0.0
        granted = asyncio.get_running_loop().create_future()
        queue = self._queues.setdefault(tenant_id, _TenantSlices())
        queue.waiting.append(_Slice(granted, size_bytes, waiting_since))
        self.waiting_bodies += 1
        if self._timer is None:
            self._grant_slices()
        await granted
        seconds = self._clock.monotonic() - began
        self._paced_seconds += seconds
        return seconds

    def set_rate(self, now: float, rate: float) -> None:
        super().set_rate(now, rate)
        if self._timer is not None:
            self._timer.cancel()
            self._grant_slices()

    def close(self) -> None:
        """Let all waiting bodies continue, because the limit was removed."""
        while self._queues:
            for granted, _, _ in self._queues.popitem()[1].waiting:
                if not granted.done():
                    granted.set_result(None)
        self.waiting_bodies = 0

    def _grant_slices(self) -> None:
        self._timer = None
        now = self._clock.monotonic()
        while self._queues:
            tenant_id, queue = next(iter(self._queues.items()))
            granted, size_bytes, _ = chosen = queue.next()
            if not granted.done():
                if not self.take(now, size_bytes):
                    delay = max(-self._tokens / self.rate, _TIMER_SECONDS_MIN)
                    self._timer = asyncio.get_running_loop().call_later(delay, self._grant_slices)
                    return
                granted.set_result(None)
            queue.waiting.remove(chosen)
            queue.is_turn_of_oldest = not queue.is_turn_of_oldest
            self.waiting_bodies -= 1
            del self._queues[tenant_id]
            if queue.waiting:
                self._queues[tenant_id] = queue

    def _estimate_wanted_rate(self, seconds: float) -> float:
        """Return the measured rate, or a higher one if bodies waited and would have used more."""
        used = max(self._taken, 0) / seconds
        if self.waiting_bodies or self._paced_seconds:
            return max(2 * used, 2 * self.rate, INITIAL_DEMAND_FRACTION * self.limit)
        return used

    def _add_usage(self, usage: Usage) -> None:
        usage.rejected_requests += self.rejected
        usage.body_bytes += self._taken
        usage.paced_seconds += self._paced_seconds
        self._paced_seconds = 0.0
