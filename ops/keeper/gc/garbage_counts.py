"""Publishes the size of the garbage backlog to all writers.

The count is published only when it has changed by a fraction of the threshold that throttles
writes. An idle store therefore writes nothing, and the unpublished backlog stays below that
fraction.
"""

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.limit_records import GarbageCountRecord
from ops.keeper.published_counts import CountUpdate, publish_counts
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreFull
from placement.metastore.interface import Metastore, Range, prefix_end
from placement.runtime.clock import Clock

COUNT_INTERVAL_SECONDS = 2.0
"""The minimum interval between counts of the garbage queue."""
PUBLISH_THRESHOLD_DIVISOR = 16
"""The backlog is published once it changes by the write throttling threshold divided by this."""
_NO_BACKLOG = GarbageCountRecord(entries=0, revision=0)


class GarbageCounts:
    """Counts the garbage queue for the garbage collector, and publishes the backlog."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._counted_at = float("-inf")
        self._published_revision = 0
        self._total_before = 0
        self._dropped = 0

    def record_entry_deleted(self) -> None:
        self._dropped += 1

    async def update(self, collected: int) -> None:
        """Count the queue, and publish the backlog if it has changed enough.

        `collected` is the number of entries whose shards are already deleted.
        """
        now = self._clock.monotonic()
        if now - self._counted_at < COUNT_INTERVAL_SECONDS:
            return
        self._counted_at = now
        queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE), count_only=True)
        found, stored = await self._metastore.read([queue, Range(keys.GARBAGE_COUNT)])
        before = stored.kvs[0] if stored.kvs else None
        published = try_decode(GarbageCountRecord, before) or _NO_BACKLOG
        if published.revision != self._published_revision:
            # Another keeper has published since, so the local counters are out of date.
            self._published_revision, self._total_before, self._dropped = published.revision, 0, 0
        waiting = GarbageCountRecord(
            entries=max(found.count - collected, 0), revision=found.revision
        )
        part = max(garbage_backlog.ENTRIES_BEFORE_SLOWDOWN // PUBLISH_THRESHOLD_DIVISOR, 1)
        queued = found.count + self._dropped - self._total_before
        if abs(waiting.entries - published.entries) < part and queued < part:
            return
        try:
            update = CountUpdate(keys.GARBAGE_COUNT, before, waiting)
            is_published = await publish_counts(self._metastore, [update])
        except MetastoreFull:
            return  # collection must continue, because it may be what frees the disk
        if is_published:
            self._published_revision = waiting.revision
            self._total_before, self._dropped = found.count, 0
