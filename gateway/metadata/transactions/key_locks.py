"""Locks per key: writes of one process that lost a race retry one at a time.

Only one of them can win, and the others would read, compare and wait ever longer for nothing, while
whoever came last wins. Writes of other processes are raced with all the same.
"""

import asyncio
from types import TracebackType
from typing import Self
from weakref import WeakValueDictionary

TURN_SECONDS_MAX = 2.0
"""No write waits longer for those before it: the metadata store may not be answering them."""


class KeyLocks:
    """Of a process: who is at which key. A lock is gone when nobody holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

    def at(self, key: bytes) -> "KeyLock":
        """For a `with` around the tries of a write."""
        return KeyLock(self._locks, key)


class KeyLock:
    """A write's, once it has lost a race; given back at the end."""

    __slots__ = ("_asked", "_held", "_key", "_locks")

    def __init__(self, locks: WeakValueDictionary[bytes, asyncio.Lock], key: bytes) -> None:
        self._locks = locks
        self._key = key
        self._asked = False
        self._held: asyncio.Lock | None = None

    async def wait(self) -> None:
        """Until those who lost a race before have ended, or for too long. At once the next times."""
        if self._asked:
            return
        self._asked = True
        lock = self._locks.setdefault(self._key, asyncio.Lock())
        try:
            async with asyncio.timeout(TURN_SECONDS_MAX):
                await lock.acquire()
        except TimeoutError:
            return
        self._held = lock

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._held is not None:
            self._held.release()
