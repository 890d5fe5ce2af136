"""Decides which waiting background step gets the next turn on a drive."""

import sys
from bisect import bisect_left, insort
from typing import Final

from storage_node.interface import ROUTINE_PRIORITY

DiskPosition = tuple[int, int]
"""A segment id and an offset in that segment."""
NO_POSITION: Final[DiskPosition] = (sys.maxsize, 0)
"""The sort position of work outside a segment (shard files, writes), which is served last."""

ROUTINE_TURN_INTERVAL = 8
"""Every Nth background step is routine work such as the scrub, so a rebuild cannot starve it."""
OLDEST_TURN_INTERVAL = 32
"""Every Nth background step is the one that has waited longest, so that none waits forever."""

_SortKey = tuple[int, int, DiskPosition, int]
"""A queued step's priority, sweep across the disk, disk position and arrival number."""


class DiskWorkQueue[T]:
    """Orders items by priority, and within a priority by ascending disk position (an elevator).

    An item at or before the last served position waits for the next pass. Items with the same
    position are served in order of arrival.
    """

    def __init__(self) -> None:
        self._items: dict[int, tuple[_SortKey, T]] = {}
        self._order: list[_SortKey] = []
        self._head: tuple[int, DiskPosition] = (0, (0, 0))
        self._last_ticket = 0
        self._turns = 0

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: T, priority: int, position: DiskPosition) -> int:
        """Queue an item, and return a number with which `discard` can remove it."""
        self._last_ticket = ticket = self._last_ticket + 1
        disk_pass, head = self._head
        key = (priority, disk_pass if position > head else disk_pass + 1, position, ticket)
        self._items[ticket] = key, item
        insort(self._order, key)
        return ticket

    def discard(self, ticket: int) -> None:
        if (entry := self._items.pop(ticket, None)) is not None:
            del self._order[bisect_left(self._order, entry[0])]

    def pop(self) -> T:
        """Remove and return the item that gets the next turn. The queue must not be empty."""
        self._turns += 1
        key = self._order[0]
        if self._turns % OLDEST_TURN_INTERVAL == OLDEST_TURN_INTERVAL - 1:
            key = next(iter(self._items.values()))[0]
        elif (
            self._turns % ROUTINE_TURN_INTERVAL == 0
            and key[0] < self._order[-1][0] == ROUTINE_PRIORITY
        ):
            key = self._order[bisect_left(self._order, (ROUTINE_PRIORITY,))]
        else:
            self._head = max(self._head, key[1:3])
        item = self._items[key[3]][1]
        self.discard(key[3])
        return item
