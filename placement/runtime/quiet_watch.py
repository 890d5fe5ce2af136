"""Lets periodic work skip its requests for as long as a watch shows that nothing has changed.

A watch ends at the first change, and is not started again for a while. A busy store therefore
streams nothing through it, and the work simply keeps its regular interval (decision 0088).
"""

import asyncio
import logging
import math
from abc import ABC, abstractmethod

from placement.errors import PlacementError
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait

RETRY_SECONDS = 5.0
"""The shortest time between two starts of a watch."""
WATCH_SECONDS_MAX = 300.0
"""A watch is replaced after this long, in case it has gone silent without an error."""
SAFETY_POLL_SECONDS = 20.0
"""How often skipped work must run anyway, so that a lost notification only delays it."""

_log = logging.getLogger("ostraka.tasks")


class ChangeWatch(ABC):
    """Tracks how long watched state has been unchanged. The first query starts the watch."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._quiet_since = math.inf
        self._retry_at = -math.inf
        self._task: asyncio.Task[None] | None = None

    def is_unchanged_since(self, moment: float) -> bool:
        """Return whether reads that began at the monotonic time `moment` are still up to date."""
        if self._task is None and (now := self._clock.monotonic()) >= self._retry_at:
            self._retry_at = now + RETRY_SECONDS
            self._task = asyncio.create_task(self._run(), name=type(self).__name__)
        return self._quiet_since < moment

    def can_skip_poll(self, polled_at: float) -> bool:
        """Return whether the poll that began at `polled_at` is up to date, and recent enough."""
        is_recent = self._clock.monotonic() - polled_at < SAFETY_POLL_SECONDS
        return self.is_unchanged_since(polled_at) and is_recent

    async def close(self) -> None:
        self._retry_at = math.inf
        await cancel_and_wait(self._task)

    @abstractmethod
    async def _wait_for_change(self) -> None:
        """Start watching, call `_mark_watching`, and return at a change. Raises PlacementError."""

    def _mark_watching(self) -> None:
        self._quiet_since = self._clock.monotonic()

    async def _run(self) -> None:
        try:
            async with asyncio.timeout(WATCH_SECONDS_MAX):
                await self._wait_for_change()
        except (PlacementError, TimeoutError) as error:
            _log.debug("a %s has ended: %r", type(self).__name__, error)
        finally:
            self._quiet_since, self._task = math.inf, None
