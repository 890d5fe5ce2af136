"""Interfaces for time and randomness, so that tests and simulations can replace them."""

import asyncio
import os
import secrets
import time
from collections.abc import Callable
from typing import Protocol


class Clock(Protocol):
    """A source of the time of day for dates, and of monotonic time for deadlines.

    Gateways and keepers have a `StoreClock`, whose times of day differ from each other after the
    machine's clock has jumped. The defaults here are those of a clock that is simply trusted.
    """

    def now_ns(self) -> int:
        """Return the current time for the timestamps of stored data, in nanoseconds."""
        ...

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000

    def machine_ns(self) -> int:
        """Return the machine's own time, for signatures and other comparisons with a peer's time."""
        return self.now_ns()

    def machine_ms(self) -> int:
        return self.machine_ns() // 1_000_000

    def confirmed_ns(self) -> int:
        """Return a time that has passed even if the clock jumped. Delete or unlock only by it."""
        return self.now_ns()

    def confirmed_ms(self) -> int:
        return self.confirmed_ns() // 1_000_000

    def lock_start_ms(self, date_ms: int) -> int:
        """Return when a new object lock starts. In a clock jump, use the later, safer time."""
        return max(date_ms, self.machine_ms())

    def latest_date_ms(self, date_ms: int) -> int:
        """Return a timestamp for computing an age, moved later if the clock was behind then."""
        return date_ms

    def cutoff_us(self, age_seconds: int) -> int:
        """Return the date up to which everything is known to be at least `age_seconds` old."""
        return max(self.confirmed_ns() // 1000 - age_seconds * 1_000_000, 0)

    def monotonic(self) -> float:
        """Return the time in seconds on a clock that never goes backward."""
        ...

    async def sleep(self, seconds: float) -> None: ...


class Randomness(Protocol):
    """A source of random values for ids, jitter and secrets."""

    def token(self, size_bytes: int) -> bytes:
        """Return `size_bytes` cryptographically secure random bytes."""
        ...

    def uniform(self) -> float:
        """Return a number in [0, 1)."""


class SystemClock(Clock):
    """The `Clock` that reads the operating system's clocks."""

    now_ns = staticmethod(time.time_ns)
    monotonic = staticmethod(time.monotonic)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SystemRandomness:
    """The `Randomness` that reads the kernel's random source."""

    def token(self, size_bytes: int) -> bytes:
        return os.urandom(size_bytes)

    def uniform(self) -> float:
        return secrets.randbits(53) / (1 << 53)


def call_at_tick(seconds: float, callback: Callable[[], object]) -> asyncio.TimerHandle:
    """Run `callback` when the event loop's clock reaches the next multiple of `seconds`."""
    loop = asyncio.get_running_loop()
    return loop.call_later(pause_until_tick(loop.time(), seconds), callback)


def pause_until_tick(now: float, seconds: float) -> float:
    """Return the pause from the monotonic time `now` until the next multiple of `seconds`.

    Timers with a fixed rate then wake a machine's processes together. A multiple that is only a few
    milliseconds away is skipped, because the timer that was set for it may have fired early.
    """
    if not seconds:
        return 0.0
    margin = min(seconds / 10, 0.005)
    return seconds - (now + margin) % seconds + margin
