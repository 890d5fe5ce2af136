"""Bounds the attempts of an operation that starts again after losing a race."""

from collections.abc import Awaitable, Callable
from typing import Literal

ATTEMPTS_MAX = 8


class Attempts:
    """Drives a retry loop: `while await attempts.next(): …`. An attempt that succeeds returns.

    `error` is raised after `limit` attempts. `pause` sleeps before a retry, and gets the number of
    the attempt that failed. Without it, retries follow at once.
    """

    __slots__ = ("_error", "_limit", "_pause", "number")

    def __init__(
        self,
        error: Exception,
        limit: int = ATTEMPTS_MAX,
        pause: Callable[[int], Awaitable[None]] | None = None,
    ) -> None:
        self._error = error
        self._limit = limit
        self._pause = pause
        self.number = -1
        """The number of the running attempt, from 0."""

    async def next(self) -> Literal[True]:
        """Wait until the next attempt may begin, or raise the error if none is left."""
        self.number += 1
        if self.number:
            if self.number >= self._limit:
                raise self._error
            if self._pause is not None:
                await self._pause(self.number - 1)
        return True

    def restart(self) -> None:
        """Reset the attempt count, because the current attempt has made progress."""
        self.number = -1
