"""Collects all changes of etcd in a bounded buffer."""

import asyncio
import contextlib

from ops.rebuild.copied_pages import FIRST_KEY
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import Event, Metastore
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.supervised_tasks import cancel_and_wait, wait_at_most

_BUFFER_SIZE_BYTES = 2 << 20
_EVENT_SIZE_BYTES = 200
"""The memory that an event takes besides its key and value."""


class ChangeBuffer:
    """The newest change of each key after a revision. The watch waits while the buffer is full."""

    def __init__(self, etcd: Metastore, revision: int) -> None:
        self._etcd = etcd
        self._revision = revision
        self._events: dict[bytes, Event] = {}
        self._size_bytes = 0
        self._has_changes = asyncio.Event()
        self._was_emptied = asyncio.Event()
        self._task = asyncio.create_task(self._collect(), name="following etcd's changes")

    @property
    def is_full(self) -> bool:
        return self._size_bytes >= _BUFFER_SIZE_BYTES

    async def wait(self, seconds: float) -> None:
        """Wait until there are changes, but at most `seconds`."""
        await wait_at_most(seconds, self._has_changes.wait())

    def take(self) -> tuple[list[Event], int]:
        """Empty the buffer, and return its changes and the revision up to which they are complete.

        Raises RevisionCompacted and MetastoreUnavailable.
        """
        if self._task.done():
            self._task.result()
            raise MetastoreUnavailable("etcd ended the watch")
        events, self._events, self._size_bytes = list(self._events.values()), {}, 0
        self._has_changes.clear()
        self._was_emptied.set()
        return events, self._revision

    async def close(self) -> None:
        await cancel_and_wait(self._task)
        if not self._task.cancelled():
            self._task.exception()  # no longer of interest

    async def _collect(self) -> None:
        batches = self._etcd.watch(FIRST_KEY, EVERYTHING_AFTER, start_revision=self._revision + 1)
        async with contextlib.aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                for event in batch.events:
                    self._events[event.kv.key] = event
                    self._size_bytes += _EVENT_SIZE_BYTES + len(event.kv.key) + len(event.kv.value)
                self._revision = batch.revision
                self._has_changes.set()
                if self.is_full:
                    self._was_emptied.clear()
                    await self._was_emptied.wait()
