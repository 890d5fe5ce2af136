"""Follows changes under key prefixes, to invalidate caches."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial

from placement.errors import PlacementError
from placement.metastore.interface import Metastore, prefix_end
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

_log = logging.getLogger("ostraka.metadata")
RETRY_SECONDS_MIN = 0.05
RETRY_SECONDS_MAX = 2.0


class PrefixWatcher:
    """Watches key prefixes, with one task per prefix, and calls `changed(key)` for every change.

    It calls `lost()` whenever changes may have been missed: at the start and when a watch fails.
    """

    def __init__(
        self,
        metastore: Metastore,
        prefixes: Sequence[bytes],
        *,
        clock: Clock,
        randomness: Randomness,
        changed: Callable[[bytes], None],
        lost: Callable[[], None],
    ) -> None:
        self._metastore = metastore
        self._prefixes = tuple(prefixes)
        self._clock = clock
        self._randomness = randomness
        self._changed = changed
        self._lost = lost
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        assert not self._tasks
        self._tasks = [
            start_restarting_task(
                partial(self._watch_prefix, prefix), self._clock, f"watch of {prefix!r}"
            )
            for prefix in self._prefixes
        ]

    async def close(self) -> None:
        for task in self._tasks:
            await cancel_and_wait(task)
        self._tasks = []

    async def _watch_prefix(self, prefix: bytes) -> None:
        pause_seconds = RETRY_SECONDS_MIN
        while True:
            self._lost()
            try:
                async for batch in self._metastore.watch(prefix, prefix_end(prefix)):
                    if not batch.events:
                        # The watch is established. Anything cached earlier may be stale.
                        self._lost()
                    for event in batch.events:
                        self._changed(event.kv.key)
                    pause_seconds = RETRY_SECONDS_MIN
            except PlacementError as error:
                # Warn only once, because a restarting peer is offline for several seconds.
                level = logging.WARNING if pause_seconds == RETRY_SECONDS_MIN else logging.DEBUG
                _log.log(level, "the metadata watch on %r failed; retrying: %s", prefix, error)
            self._lost()
            await self._clock.sleep(pause_seconds * (0.5 + self._randomness.uniform()))
            pause_seconds = min(pause_seconds * 2, RETRY_SECONDS_MAX)
