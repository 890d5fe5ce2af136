"""The queue of the requests, or of the slices of bodies, that wait for one limit."""

import asyncio
from collections import deque
from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple


class _Waiter(NamedTuple):
    granted: asyncio.Future[None]
    amount: int
    waiting_since: float
    """When the request that it belongs to first had to wait."""


class _TenantWaiters:
    """The waiters of one tenant.

    Every other turn goes to the oldest request. With equal turns, uploads that began together would
    end together, and might all time out on every attempt.
    """

    def __init__(self) -> None:
        self.waiting: deque[_Waiter] = deque()
        self.is_turn_of_oldest = False

    def next(self) -> _Waiter:
        if self.is_turn_of_oldest:
            return min(self.waiting, key=attrgetter("waiting_since"))
        return self.waiting[0]


class TurnQueue:
    """Waiters for tokens, whose tenants take turns."""

    def __init__(self) -> None:
        self.count = 0
        self._queues: dict[str, _TenantWaiters] = {}
        """The first tenant has the next turn."""

    def is_full_for(self, tenant_id: str, room: float) -> bool:
        """Return whether a tenant's waiters fill its equal part of the room."""
        own = self._queues.get(tenant_id)
        return room <= 0 or (own is not None and len(own.waiting) * len(self._queues) >= room)

    def add(self, tenant_id: str, amount: int, waiting_since: float) -> asyncio.Future[None]:
        granted = asyncio.get_running_loop().create_future()
        queue = self._queues.setdefault(tenant_id, _TenantWaiters())
        queue.waiting.append(_Waiter(granted, amount, waiting_since))
        self.count += 1
        return granted

    def grant(self, take: Callable[[int], bool]) -> None:
        """Let waiters continue for as long as `take` gets their tokens."""
        while self._queues:
            tenant_id, queue = next(iter(self._queues.items()))
            granted, amount, _ = chosen = queue.next()
            if not granted.done():
                if not take(amount):
                    return
                granted.set_result(None)
            queue.waiting.remove(chosen)
            queue.is_turn_of_oldest = not queue.is_turn_of_oldest
            self.count -= 1
            del self._queues[tenant_id]
            if queue.waiting:
                self._queues[tenant_id] = queue
