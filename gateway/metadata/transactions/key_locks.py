"""Per-key locks that make one process's conflicting writes to a key retry one at a time.

Of the concurrent writes to a key, only one succeeds and the others must retry. Without a lock the
others would back off for ever longer while newer writes overtake them. Writes from other processes
still compete.
"""

import asyncio
from types import TracebackType
from typing import Self
from weakref import WeakValueDictionary

import msgspec

WAIT_SECONDS_MAX = 2.0
"""Longest wait for a key's lock. The metadata store may not be responding to the lock's holder."""


class KeyLocks:
    """The key locks of one process. A lock is freed when nobody holds or awaits it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

    def for_key(self, key: bytes) -> KeyLock:
        """Return a context manager to put around all attempts of one write to `key`."""
        return KeyLock(self._locks, key)


class KeyLock(msgspec.Struct):
    """One write's handle on a key's lock, acquired after a write conflict and released on exit."""

    _locks: WeakValueDictionary[bytes, asyncio.Lock]
    _key: bytes
    _waited: bool = False
    _held: asyncio.Lock | None = None

    async def wait(self) -> None:
        """Acquire the lock, or continue without it after a timeout. Later calls return at once."""
        if self._waited:
            return
        self._waited = True
        lock = self._locks.setdefault(self._key, asyncio.Lock())
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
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
