"""Counts the objects and bytes in buckets, for quotas and metrics.

Each counted bucket is scanned once, and then kept current by watching all changes of objects,
versions, uploads and parts. Changed counts are published every `PUBLISH_SECONDS`. While no bucket
needs counting, nothing is scanned or watched.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.store import Metadata
from gateway.metadata.watch import PrefixWatcher
from ops.keeper.buckets.counts import BucketCount, RecountNeeded
from ops.keeper.published_counts import CountUpdate, publish_counts, published_revision
from placement.errors import PlacementError
from placement.metastore.interface import (
    DeleteRange,
    Event,
    Txn,
    WatchBatch,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait

PUBLISH_SECONDS = 0.5
IDLE_SECONDS_MAX = 30.0
"""If the job has not run for this long, this keeper has lost leadership and stops watching."""
_WATCHED_RANGE = (keys.OBJECTS, prefix_end(keys.VERSIONS))
_BUCKETS_PER_TXN = 50
_PAGE_RECORDS = 500

log = logging.getLogger("ostraka.keeper.accounting")


@dataclass(frozen=True, slots=True)
class BucketToCount:
    """The name and owner of a bucket that needs counting."""

    name: str
    owner: str


@dataclass(slots=True)
class AccountingProgress:
    """The numbers of counted buckets, of buckets still being scanned, and of recounts."""

    buckets: int = 0
    reading: int = 0
    recounts: int = 0


class BucketAccounting:
    """The background job that counts bucket usage and publishes it."""

    def __init__(self, metadata: Metadata, clock: Clock, randomness: Randomness) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._counts: dict[bytes, BucketCount] = {}
        self._uploads: dict[bytes, BucketCount] = {}
        self._following: asyncio.Task[None] | None = None
        self._is_watch_live = False
        self._revision = 0
        self._published_at = float("-inf")
        self._worked_at = 0.0
        self._known: tuple[object, ...] = ()
        self._buckets_changed = True
        self._watcher = PrefixWatcher(
            self._metastore,
            (keys.BUCKETS,),
            clock=clock,
            randomness=randomness,
            changed=lambda _: self._mark_bucket_list_changed(),
            lost=self._mark_bucket_list_changed,
        )
        self._watches_buckets = False
        self.progress = AccountingProgress()

    def _mark_bucket_list_changed(self) -> None:
        self._buckets_changed = True

    async def close(self) -> None:
        await self._stop_watch()
        if self._watches_buckets:
            await self._watcher.close()
            self._watches_buckets = False

    async def work(self) -> bool:
        """Scan one page and publish due counts. Return whether there is more to scan."""
        self._worked_at = self._clock.monotonic()
        quotas = self._metadata.quotas
        if not quotas.mirror.is_loaded:
            return False
        await self._select_buckets()
        if not self._counts:
            await self._stop_watch()
            return False
        if self._following is None or self._following.done():
            await self._restart_watch()
        if not self._is_watch_live:
            return False
        more = await self._read_page()
        if self._clock.monotonic() - self._published_at >= PUBLISH_SECONDS:
            self._published_at = self._clock.monotonic()
            await self._publish()
        return more

    # Bucket selection

    async def _select_buckets(self) -> None:
        """Update the set of counted buckets.

        Buckets are read only if quotas, settings or buckets changed, or if usage is published for
        an uncounted bucket.
        """
        quotas = self._metadata.quotas
        known = (dict(quotas.buckets), frozenset(quotas.accounts), quotas.settings)
        wants_any = quotas.active or quotas.settings.bucket_metrics > 0
        if wants_any and not self._watches_buckets:
            self._watcher.start()
            self._watches_buckets = True
        is_known = known == self._known and not (wants_any and self._buckets_changed)
        if is_known and quotas.usage.keys() <= self._counts.keys():
            return
        self._buckets_changed = False
        try:
            wanted = await self._buckets_to_count() if wants_any else {}
        except BaseException:
            self._buckets_changed = True
            raise
        self._known = known
        for bucket_id in self._counts.keys() - wanted.keys():
            self._counts.pop(bucket_id).forget()
        for bucket_id, bucket in wanted.items():
            if bucket_id not in self._counts:
                self._counts[bucket_id] = BucketCount(
                    bucket_id, bucket.name, bucket.owner, self._uploads
                )
        self.progress.buckets = len(self._counts)
        stale = quotas.usage.keys() - wanted.keys()
        await self._delete_keys([keys.usage(each) for each in stale])

    async def _buckets_to_count(self) -> dict[bytes, BucketToCount]:
        quotas = self._metadata.quotas
        wanted: dict[bytes, BucketToCount] = {}
        if not quotas.settings.bucket_metrics and not quotas.accounts:
            named = list(quotas.buckets.values())
            for start in range(0, len(named), _BUCKETS_PER_TXN):
                step = [quota.name for quota in named[start : start + _BUCKETS_PER_TXN]]
                found = await self._metastore.get_many([keys.bucket(name) for name in step])
                for name, kv in zip(step, found, strict=True):
                    if kv is not None:
                        self._add_bucket(wanted, name, kv.value)
            return {each: wanted[each] for each in wanted if each in quotas.buckets}
        async for kv in iter_keys_with_prefix(
            self._metastore, keys.BUCKETS, page_keys=_PAGE_RECORDS
        ):
            self._add_bucket(wanted, kv.key[len(keys.BUCKETS) :].decode(), kv.value)
        if quotas.settings.bucket_metrics:
            return wanted
        return {
            bucket_id: bucket
            for bucket_id, bucket in wanted.items()
            if bucket_id in quotas.buckets or bucket.owner in quotas.accounts
        }

    def _add_bucket(self, wanted: dict[bytes, BucketToCount], name: str, value: bytes) -> None:
        try:
            record = decode(BucketRecord, value)
        except RecordError as error:
            log.warning("bucket %s is not counted: %s", name, error)
            return
        wanted[record.bucket_id] = BucketToCount(name, record.owner)

    async def _delete_keys(self, which: list[bytes]) -> None:
        for start in range(0, len(which), _BUCKETS_PER_TXN):
            step = which[start : start + _BUCKETS_PER_TXN]
            await self._metastore.txn(Txn((), tuple(DeleteRange(key) for key in step)))

    # Watching changes

    async def _restart_watch(self) -> None:
        """Restart the watch and recount every bucket, because changes may have been missed."""
        await self._stop_watch()
        if self._revision:
            self.progress.recounts += len(self._counts)
            self._revision = 0  # the store may have been replaced by an older one
        for bucket_id in list(self._counts):
            self._recount(bucket_id)
        self._following = asyncio.create_task(self._watch_metadata_changes(), name="accounting")

    def _recount(self, bucket_id: bytes) -> None:
        old = self._counts[bucket_id]
        old.forget()
        self._counts[bucket_id] = BucketCount(bucket_id, old.name, old.owner, self._uploads)

    async def _stop_watch(self) -> None:
        self._is_watch_live = False
        if self._following is not None:
            await cancel_and_wait(self._following)
            self._following = None

    async def _watch_metadata_changes(self) -> None:
        start, end = _WATCHED_RANGE
        try:
            async for batch in self._metastore.watch(start, end, previous=True):
                self._apply_batch(batch)
                if self._clock.monotonic() - self._worked_at > IDLE_SECONDS_MAX:
                    log.info("bucket accounting stops: another keeper is the leader")
                    break
        except PlacementError as error:
            log.info("the watch for bucket accounting ended: %s", error)
        finally:
            self._is_watch_live = False

    def _apply_batch(self, batch: WatchBatch) -> None:
        for event in batch.events:
            count = self._bucket_count_for_event(event)
            if count is None:
                continue
            try:
                count.take(event)
            except RecountNeeded:
                log.warning("recounting bucket %s", count.name)
                self.progress.recounts += 1
                self._recount(count.bucket_id)
        self._revision = max(self._revision, batch.revision)
        self._is_watch_live = True
        for count in self._counts.values():
            count.settle(batch.revision)

    def _bucket_count_for_event(self, event: Event) -> BucketCount | None:
        key = event.kv.key
        if key.startswith(keys.PARTS):
            return self._uploads.get(key[2:18])
        if key.startswith((keys.OBJECTS, keys.VERSIONS, keys.UPLOADS)):
            return self._counts.get(key[2:10])
        return None

    # Reading and publishing

    async def _read_page(self) -> bool:
        unread = [count for count in self._counts.values() if not count.is_whole]
        self.progress.reading = len(unread)
        if not unread:
            return False
        count = unread[0]
        request = count.begin()
        assert request is not None
        try:
            page = await self._metastore.range(request)
        except BaseException:
            count.abandon()
            raise
        try:
            count.read(page)
        except RecountNeeded:
            log.warning("recounting bucket %s", count.name)
            if self._counts.get(count.bucket_id) is count:
                self._recount(count.bucket_id)
        return True

    async def _publish(self) -> None:
        due = [count for count in self._counts.values() if count.is_changed and count.is_whole]
        for start in range(0, len(due), _BUCKETS_PER_TXN):
            await self._publish_due_counts(due[start : start + _BUCKETS_PER_TXN])

    async def _publish_due_counts(self, due: Sequence[BucketCount]) -> None:
        now_ms = self._clock.now_ms()
        known = await self._metastore.get_many([keys.usage(count.bucket_id) for count in due])
        included: list[BucketCount] = []
        publications: list[CountUpdate] = []
        for count, kv in zip(due, known, strict=True):
            if published_revision(UsageRecord, kv) <= self._revision:
                included.append(count)
                usage = count.usage(self._revision, now_ms)
                publications.append(CountUpdate(keys.usage(count.bucket_id), kv, usage))
        if not included:
            return
        succeeded = False
        try:
            succeeded = await publish_counts(self._metastore, publications)
        finally:
            if not succeeded:
                for count in included:
                    count.is_changed = True
