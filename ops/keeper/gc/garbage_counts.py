"""Publishes the amount of uncollected garbage to all writers.

An idle store writes nothing for this: it is published when it has changed by a part of what slows
writes down. So what all processes together queued since stays below that part.
"""

import contextlib

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.limit_records import GarbageCountRecord
from gateway.metadata.records import RecordError, decode
from ops.keeper.published_counts import Publication, publish
from placement.metastore.interface import KeyValue, Metastore, Range, prefix_end
from placement.runtime.clock import Clock

COUNT_SECONDS = 2.0
"""How often entries are counted at most."""
PART = 16
"""Published again after so many parts of `ENTRIES_SLOWED` were queued or collected."""


class GarbageCounts:
    """The counter, beside the duty that collects."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._counted_at = float("-inf")
        self._told_revision = 0
        self._total_before = 0
        self._dropped = 0

    def dropped(self) -> None:
        """An entry was taken out of the queue."""
        self._dropped += 1

    async def tell(self, collected: int) -> None:
        """Count what is queued; `collected` of it wait for nothing but their being forgotten."""
        now = self._clock.monotonic()
        if now - self._counted_at < COUNT_SECONDS:
            return
        self._counted_at = now
        queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE), count_only=True)
        found, told = await self._metastore.read([queue, Range(keys.GARBAGE_WAITING)])
        before = told.kvs[0] if told.kvs else None
        published = _waiting(before)
        if published.revision != self._told_revision:
            # Another has led since this process did last: what was collected meanwhile is not in our figures.
            self._told_revision, self._total_before, self._dropped = published.revision, 0, 0
        waiting = GarbageCountRecord(
            entries=max(found.count - collected, 0), revision=found.revision
        )
        part = max(garbage_backlog.ENTRIES_BEFORE_SLOWDOWN // PART, 1)
        queued = found.count + self._dropped - self._total_before
        if abs(waiting.entries - published.entries) < part and queued < part:
            return
        if await publish(self._metastore, [Publication(keys.GARBAGE_WAITING, before, waiting)]):
            self._told_revision = waiting.revision
            self._total_before, self._dropped = found.count, 0


def _waiting(before: KeyValue | None) -> GarbageCountRecord:
    if before is not None:
        with contextlib.suppress(RecordError):  # of a later version
            return decode(GarbageCountRecord, before.value)
    return GarbageCountRecord(entries=0, revision=0)
