"""An in-memory copy of the metadata keys under one prefix, kept current by a watch."""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from placement.errors import PlacementError
from placement.metastore.interface import Event, KeyValue, Metastore, prefix_end
from placement.metastore.pages import iter_pages_with_prefix
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

RETRY_SECONDS = 0.5
REFUSED_RETRY_SECONDS_MAX = 8.0
"""The longest pause while watches are refused. Each attempt reads all keys again."""
_PAGE_RECORDS = 1000
log = logging.getLogger("ostraka.mirror")


class WatchedCache:
    """Reports the keys under a prefix to `changed(key, value)`: first all, then each change.

    The value is None for a deleted key. After a failed watch everything is read again, and
    deletions in between are reported too. Call `start` and `close` in the running event loop.
    """

    def __init__(
        self,
        metastore: Metastore,
        prefix: bytes,
        *,
        clock: Clock,
        randomness: Randomness,
        changed: Callable[[bytes, bytes | None], None],
    ) -> None:
        self._metastore = metastore
        self._prefix = prefix
        self._clock = clock
        self._randomness = randomness
        self._changed = changed
        self._known: dict[bytes, int] = {}
        self._loaded = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_loaded(self) -> bool:
        return self._loaded.is_set()

    def start(self) -> None:
        assert self._task is None
        self._task = start_restarting_task(
            self._load_and_watch, self._clock, f"mirror of {self._prefix!r}"
        )

    async def close(self) -> None:
        if self._task is not None:
            await cancel_and_wait(self._task)
            self._task = None

    async def wait_loaded(self, seconds: float) -> bool:
        """Wait up to `seconds` for the initial read of all keys, and return whether it finished."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._loaded.wait()
        return self._loaded.is_set()

    async def load(self) -> int:
        """Read all keys under the prefix, and return the revision after which to watch."""
        seen: dict[bytes, int] = {}
        revision = 0
        async for page in iter_pages_with_prefix(
            self._metastore, self._prefix, page_keys=_PAGE_RECORDS
        ):
            revision = revision or page.revision
            for kv in page.kvs:
                seen[kv.key] = kv.mod_revision
                # The revision can also decrease, if etcd was restored from a backup.
                if self._known.get(kv.key) != kv.mod_revision:
                    self._record_and_report_key(kv)
        for key in self._known.keys() - seen.keys():
            del self._known[key]
            self._changed(key, None)
        self._loaded.set()
        return revision

    async def _load_and_watch(self) -> None:
        pause_seconds = RETRY_SECONDS
        while True:
            is_refused = False
            try:
                revision = await self.load()
                is_refused = True
                watch = self._metastore.watch(
                    self._prefix, prefix_end(self._prefix), start_revision=revision + 1
                )
                async for batch in watch:
                    is_refused = False
                    for event in batch.events:
                        self._apply(event)
            except PlacementError as error:
                log.info("the metadata watch on %r ended: %s", self._prefix, error)
            longer = min(2 * pause_seconds, REFUSED_RETRY_SECONDS_MAX)
            pause_seconds = longer if is_refused else RETRY_SECONDS
            await self._clock.sleep(pause_seconds * (0.5 + self._randomness.uniform()))

    def _apply(self, event: Event) -> None:
        if not event.deleted:
            # Skip the event if `load` already read a newer value.
            if self._known.get(event.kv.key, 0) < event.kv.mod_revision:
                self._record_and_report_key(event.kv)
        elif self._known.pop(event.kv.key, None) is not None:
            self._changed(event.kv.key, None)

    def _record_and_report_key(self, kv: KeyValue) -> None:
        self._known[kv.key] = kv.mod_revision
        self._changed(kv.key, kv.value)
