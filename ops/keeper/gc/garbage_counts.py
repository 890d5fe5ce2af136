"""Counts the garbage backlog, and publishes its size to all writers.

The count is published only when it has changed by a fraction of the threshold that throttles
writes. An idle store therefore writes nothing, and the unpublished backlog stays below that
fraction.
"""

from collections import Counter
from collections.abc import Awaitable, Callable

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.limit_records import GarbageCountRecord
from ops.keeper.framework.share import Share
from ops.keeper.published_counts import CountUpdate, publish_counts
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreFull
from placement.metastore.interface import Metastore, Range, prefix_end

COUNT_INTERVAL_SECONDS = 2.0
REST_FACTOR = 10.0
"""The pause after a count, as a multiple of its duration, which grows with the queue."""
PUBLISH_THRESHOLD_DIVISOR = 16
"""The backlog is published once it changes by the write throttling threshold divided by this."""
_NO_BACKLOG = GarbageCountRecord(entries=0, revision=0)


class GarbageCounts:
    """The background job that counts the whole garbage queue, on one keeper.

    From the collectors' `share`, it needs the counters `collected`, for entries in the queue whose
    shards are deleted, and `dropped`, for entries that were removed from it.
    """

    def __init__(self, metastore: Metastore, share: Share) -> None:
        self._metastore = metastore
        self._share = share
        self._published_revision = 0
        self._total_before = self._dropped_before = 0
        self.uncollected = 0
        """The number of entries that waited for collection at the last count."""
        self.others: Counter[str] = Counter()
        """The sums of the other keepers' counters at the last count."""

    async def work(self, may_publish: Callable[[], Awaitable[bool]]) -> None:
        """Count the queue, and publish the backlog if it has changed enough."""
        self.others = await self._share.read_others()
        queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE), count_only=True)
        found, stored = await self._metastore.read([queue, Range(keys.GARBAGE_COUNT)])
        totals = self.others + Counter(self._share.counters())
        self.uncollected = max(found.count - totals["collected"], 0)
        before = stored.kvs[0] if stored.kvs else None
        published = try_decode(GarbageCountRecord, before) or _NO_BACKLOG
        if published.revision != self._published_revision:
            # Another keeper has published since, so the local counters are out of date.
            self._published_revision = published.revision
            self._total_before, self._dropped_before = 0, totals["dropped"]
        part = max(garbage_backlog.ENTRIES_BEFORE_SLOWDOWN // PUBLISH_THRESHOLD_DIVISOR, 1)
        # The sum falls when a keeper leaves, and then the true difference is unknown.
        queued = found.count - self._total_before + abs(totals["dropped"] - self._dropped_before)
        if abs(self.uncollected - published.entries) < part and queued < part:
            return
        if not await may_publish():
            return
        waiting = GarbageCountRecord(entries=self.uncollected, revision=found.revision)
        try:
            update = CountUpdate(keys.GARBAGE_COUNT, before, waiting)
            is_published = await publish_counts(self._metastore, [update])
        except MetastoreFull:
            return  # health already reports the full disk
        if is_published:
            self._published_revision = waiting.revision
            self._total_before, self._dropped_before = found.count, totals["dropped"]
