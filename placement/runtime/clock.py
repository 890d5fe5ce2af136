"""Interfaces for time and randomness, so that tests and simulations can replace them."""

import asyncio
import os
import secrets
import time
from typing import Protocol


class Clock(Protocol):
    """A source of wall-clock time for timestamps, and of monotonic time for ages and deadlines."""

    def now_ns(self) -> int: ...

    def now_ms(self) -> int: ...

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


class SystemClock:
    """The `Clock` that reads the operating system's clocks."""

    now_ns = staticmethod(time.time_ns)
    monotonic = staticmethod(time.monotonic)

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SystemRandomness:
    """The `Randomness` that reads the kernel's random source."""

    def token(self, size_bytes: int) -> bytes:
        return os.urandom(size_bytes)

    def uniform(self) -> float:
        return secrets.randbits(53) / (1 << 53)


def aligned_pause(clock: Clock, seconds: float) -> float:
    """Return a pause of about `seconds` that ends at the same moment as other aligned pauses.

    Periodic work then shares one wake-up and one batch of requests. The pause ends on a whole
    second of the monotonic clock or, if it is shorter than a second, on a multiple of its length.
    """
    if not (tick := min(seconds, 1.0)):
        return 0.0
    now = clock.monotonic()
    return round((now + seconds) / tick) * tick - now
