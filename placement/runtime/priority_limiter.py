"""A weighted semaphore that serves its waiters by priority."""

import asyncio
import heapq
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class PriorityLimiter:
    """Limits the total amount that tasks hold at once, such as a number of bytes.

    Waiters are served by lowest priority number, and then in order of arrival. An amount above the
    capacity is granted when nothing else is held.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._held = 0
        self._arrivals = itertools.count()
        self._waiters: list[tuple[int, int, int, asyncio.Future[None]]] = []

    async def acquire(self, amount: int, priority: int) -> None:
        granted = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiters, (priority, next(self._arrivals), amount, granted))
        self.release(0)
        try:
            await granted
        except asyncio.CancelledError:
            self.release(0 if granted.cancelled() else amount)
            raise

    def release(self, amount: int) -> None:
        self._held -= amount
        while self._waiters:
            _, _, wanted, granted = self._waiters[0]
            if not granted.cancelled():
                if self._held and self._held + wanted > self._capacity:
                    return
                self._held += wanted
                granted.set_result(None)
            heapq.heappop(self._waiters)

    @asynccontextmanager
    async def acquire_reservation(self, amount: int, priority: int) -> AsyncIterator[Reservation]:
        await self.acquire(amount, priority)
        reservation = Reservation(self, amount)
        try:
            yield reservation
        finally:
            reservation.shrink_to(0)


class Reservation:
    """An amount that a task holds from a `PriorityLimiter`."""

    def __init__(self, limiter: PriorityLimiter, amount: int) -> None:
        self._limiter = limiter
        self._amount = amount

    def shrink_to(self, amount: int) -> None:
        """Release everything above `amount`, which must not exceed what is held."""
        released, self._amount = self._amount - amount, amount
        self._limiter.release(released)
