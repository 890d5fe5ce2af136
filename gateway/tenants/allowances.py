"""Token buckets that hold one worker's share of a limit on requests or on bytes."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import ClassVar, Final

from gateway.tenants.shares import INITIAL_DEMAND_FRACTION, estimate_demand
from gateway.tenants.turns import TurnQueue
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
WAITING_REQUESTS_MAX = 128
"""The room for requests that wait for one limit in one worker."""
_WAITING_REQUESTS_MIN: Final = 12
"""The room for the ten connections of an SDK, even while a worker's share is still small."""
TURN_SECONDS_MAX: Final = 10.0
"""The room is smaller if a turn for every waiter would take longer, because clients would time out."""
_TIMER_SECONDS_MIN: Final = 0.002


class Allowance:
    """One worker's share of a limit, as a token bucket.

    A positive balance is enough to take any amount, and the debt is repaid before the next. A share
    can therefore be less than one request per second. `demand` is what the worker asks of the other
    workers, or 0. `announce` is called when it changes between two measurements.
    """

    BURST_SECONDS: ClassVar[float] = 1.0

    def __init__(self, limit: int, rate: float, clock: Clock, announce: Callable[[], None]) -> None:
        self.limit = limit
        self.rate = rate
        self.demand = 0.0
        self.used_rate = 0.0
        """The tokens per second that were taken between the last two measurements."""
        self._reported_rejections = 0
        self.rejected = 0
        """The number of requests that this limit rejected since the last measurement."""
        self.prepaid = 0
        """Tokens that were taken in advance. Anyone may subtract from them, which needs no clock."""
        self._announce = announce
        self._tokens = self._capacity = max(rate, 0.0) * self.BURST_SECONDS
        self._taken = self._taken_before = 0
        self._created_at = self._refilled_at = self._measured_at = clock.monotonic()
        self.waiting = TurnQueue()
        self._clock = clock
        self._timer: asyncio.TimerHandle | None = None
        self._paced_seconds = 0.0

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

    def is_backlogged(self, tenant_id: str) -> bool:
        room = max(TURN_SECONDS_MAX * self.rate, _WAITING_REQUESTS_MIN) if self.rate > 0 else 0
        return self.waiting.is_full_for(tenant_id, min(WAITING_REQUESTS_MAX, room))

    async def acquire(self, tenant_id: str, amount: int, waiting_since: float) -> float:
        """Wait for tokens, and return the seconds spent waiting."""
        began = self._clock.monotonic()
        if not self.waiting.count and self.take(began, amount):
            return 0.0
        granted = self.waiting.add(tenant_id, amount, waiting_since)
        if self._timer is None:
            self._grant_turns()
        await granted
        seconds = self._clock.monotonic() - began
        self._paced_seconds += seconds
        return seconds

    def _grant_turns(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.waiting.grant(partial(self.take, self._clock.monotonic()))
        if self.waiting.count and self.rate > 0:
            delay = max(-self._tokens / self.rate, _TIMER_SECONDS_MIN)
            self._timer = asyncio.get_running_loop().call_later(delay, self._grant_turns)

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
        if self.waiting.count:
            self._grant_turns()

    def measure(self, now: float, usage: Usage) -> bool:
        """Update `demand`, and add to `usage` what was used since the last measurement.

        Return False if the allowance is idle and can be dropped.
        """
        seconds = now - self._measured_at
        if seconds < MEASUREMENT_SECONDS_MIN:
            return True
        self._settle(now)
        wanted = self._measure_wanted_rate(seconds)
        if self.waiting.count or self._paced_seconds:  # the waiters would have used more
            wanted = max(2 * wanted, 2 * self.rate, INITIAL_DEMAND_FRACTION * self.limit)
        debt = max(-self._tokens, 0.0)
        self.demand = estimate_demand(self.limit, wanted, debt)
        # A short first interval must not inflate a rate that is then published for a whole second.
        self.used_rate = max(self._taken, 0) / max(seconds, 1.0)
        self._add_usage(usage)
        self.report_rejections(usage)
        self._reported_rejections = 0
        usage.paced_seconds += self._paced_seconds
        self._paced_seconds = 0.0
        self._taken_before += self._taken
        self._measured_at, self._taken, self.rejected = now, 0, 0
        return bool(wanted or debt)

    def report_rejections(self, usage: Usage) -> None:
        """Add to `usage` the rejections that have not been reported yet."""
        usage.rejected_requests += max(self.rejected - self._reported_rejections, 0)
        self._reported_rejections = max(self.rejected, self._reported_rejections)

    def close(self) -> None:
        """Let all waiters continue, because the limit was removed."""
        self.waiting.grant(lambda _: True)

    def _settle(self, now: float) -> None:
        """Bring the balance up to date."""
        self.give_back(self.prepaid)
        self.prepaid = 0
        self.take(now, 0)

    def _measure_wanted_rate(self, seconds: float) -> float:
        return max(self._taken + self.rejected, 0) / seconds

    def _add_usage(self, usage: Usage) -> None:
        usage.requests += self._taken + self.rejected


class OutsiderAllowance(Allowance):
    """One worker's share of the requests that a bucket's owner leaves. Its rate can be negative."""

    BURST_SECONDS: ClassVar[float] = 0.5

    def _settle(self, now: float) -> None:
        super()._settle(now)
        # A negative rate stays in force for as long as the metadata is unreachable.
        self._tokens = max(self._tokens, -REPAYMENT_SECONDS_MAX * self.limit)


class ByteAllowance(Allowance):
    """One worker's share of a limit on bytes. Bodies wait for it, and their tenants take turns."""

    BURST_SECONDS: ClassVar[float] = 0.25

    @property
    def slice_bytes(self) -> int:
        return min(max(int(self.rate * SLICE_SECONDS), SLICE_BYTES_MIN), SLICE_BYTES_MAX)

    def is_backlogged(self, tenant_id: str) -> bool:
        """Return whether a tenant's waiting bodies fill its part of the room."""
        room = min(WAITING_BODIES_MAX, TURN_SECONDS_MAX * self.rate / self.slice_bytes)
        return self.waiting.is_full_for(tenant_id, room)

    def try_take(self, now: float, size_bytes: int) -> bool:
        """Take tokens for a whole body, unless it must wait or be sent in slices."""
        self._settle(now)
        if self.waiting.count or (size_bytes > self._tokens and size_bytes > self.slice_bytes):
            return False
        is_taken = self.take(now, size_bytes)
        self.prepay()
        return is_taken

    def _measure_wanted_rate(self, seconds: float) -> float:
        return max(self._taken, 0) / seconds

    def _add_usage(self, usage: Usage) -> None:
        usage.body_bytes += self._taken
