"""Counts the objects and bytes in buckets, for quotas and metrics.

Each counted bucket is scanned once, and then kept current by watching all changes of objects,
versions, uploads and parts. Changed counts are published every `PUBLISH_SECONDS`. While no bucket
needs counting, nothing is scanned or watched.

After a restart, a change of leader or a broken watch, counting continues from the published usage
if the store still has the history since then (`usage_checkpoint`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.store import Metadata
from gateway.metadata.watch import PrefixWatcher
from ops.keeper.batches import chunks
from ops.keeper.buckets.counts import BucketCount, RecountNeeded
from ops.keeper.buckets.usage_checkpoint import (
    find_resume_points,
    read_incarnation,
    save_checkpoint,
)
from ops.keeper.published_counts import CountUpdate, publish_counts, published_revision
from placement.errors import MetastoreUnavailable, PlacementError
from placement.metastore.interface import (
    DeleteRange,
    Event,
    Put,
    Txn,
    WatchBatch,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait

PUBLISH_SECONDS = 0.5
IDLE_SECONDS_MAX = 30.0
"""If the job has not run for this long, this keeper has lost leadership and stops watching."""
CHECKPOINT_SECONDS = 30.0
"""The interval between checkpoints. A cluster keeps five minutes of history."""
CHECKPOINT_CHANGES = 2000
"""A checkpoint is also due after this many changes, because the embedded store's history is limited
by size.
"""
CHECKPOINT_SECONDS_PER_BUCKET = 0.001
"""The minimum interval between checkpoints per counted bucket, because each reads all usage."""
WATCH_WAIT_SECONDS = 2.0
"""How long to wait for the watch to catch up, and for the last checkpoint when stopping."""
_WATCHED_RANGE = (keys.OBJECTS, keys.USAGE_WATCH_MARK + b"\x00")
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
        self._watch_changed = asyncio.Event()
        self._revision = 0
        self._incarnation = 0
        self._checkpoint_at = clock.monotonic()
        self._changes_since_checkpoint = 0
        self._checkpointed_revision = 0
        """The store needs no new checkpoint while it stays at this revision."""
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
        """Save a last checkpoint and stop watching.

        The counts of `serve` survive a restart only if that checkpoint is the store's last write.
        """
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(WATCH_WAIT_SECONDS):
                for _ in range(2):  # the first round may still have counts to publish
                    if self._is_watch_live:
                        await self._save_checkpoint()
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
        # The job runs every `PUBLISH_SECONDS`, and may be slightly early.
        if self._clock.monotonic() - self._published_at >= 0.9 * PUBLISH_SECONDS:
            self._published_at = self._clock.monotonic()
            await self._publish()
            if self._is_checkpoint_due():
                await self._save_checkpoint()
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
            names = [quota.name for quota in quotas.buckets.values()]
            for step in chunks(names, _BUCKETS_PER_TXN):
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
        for step in chunks(which, _BUCKETS_PER_TXN):
            await self._metastore.txn(Txn((), tuple(DeleteRange(key) for key in step)))

    # Watching changes

    async def _restart_watch(self) -> None:
        """Restart the watch. Continue the published counts where possible, and recount the rest."""
        ended = self._following
        has_crashed = ended is not None and not ended.cancelled() and ended.exception() is not None
        await self._stop_watch()
        self._incarnation, _ = await read_incarnation(self._metastore)
        # Replaying the changes that crashed the watch could crash it again.
        points = {} if has_crashed else await find_resume_points(self._metastore, self._incarnation)
        resumed = {each: points[each] for each in self._counts if each in points}
        log.info("continuing the usage counts of %d of %d buckets", len(resumed), len(self._counts))
        if self._revision:
            self.progress.recounts += len(self._counts) - len(resumed)
            self._revision = 0  # the store may have been replaced by an older one
        for bucket_id in list(self._counts):
            self._recount(bucket_id)
        for bucket_id, point in resumed.items():
            self._counts[bucket_id].resume(point.totals, point.revision)
        start_revision = min((point.revision + 1 for point in resumed.values()), default=0)
        self._following = asyncio.create_task(
            self._watch_metadata_changes(start_revision), name="accounting"
        )

    def _recount(self, bucket_id: bytes) -> None:
        old = self._counts[bucket_id]
        old.forget()
        self._counts[bucket_id] = BucketCount(bucket_id, old.name, old.owner, self._uploads)

    async def _stop_watch(self) -> None:
        self._is_watch_live = False
        if self._following is not None:
            await cancel_and_wait(self._following)
            self._following = None

    async def _watch_metadata_changes(self, start_revision: int) -> None:
        start, end = _WATCHED_RANGE
        try:
            async for batch in self._metastore.watch(
                start, end, start_revision=start_revision, previous=True
            ):
                self._apply_batch(batch)
                if self._clock.monotonic() - self._worked_at > IDLE_SECONDS_MAX:
                    log.info("bucket accounting stops: another keeper is the leader")
                    break
        except PlacementError as error:
            log.info("the watch for bucket accounting ended: %s", error)
        finally:
            self._is_watch_live = False
            self._watch_changed.set()

    async def _catch_up(self) -> None:
        """Wait briefly until the watch has delivered all changes so far.

        A watch reports its revision only with a change, so this writes a key in the watched range.
        """
        mark = await self._metastore.txn(Txn((), (Put(keys.USAGE_WATCH_MARK, b""),)))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WATCH_WAIT_SECONDS):
                while self._is_watch_live and self._revision < mark.revision:
                    self._watch_changed.clear()
                    await self._watch_changed.wait()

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
        self._changes_since_checkpoint += len(batch.events)
        self._is_watch_live = True
        self._watch_changed.set()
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
            try:
                page = await self._metastore.range(request)
            except BaseException:
                count.abandon()
                raise
            count.read(page)
        except RecountNeeded:
            log.warning("recounting bucket %s", count.name)
            if self._counts.get(count.bucket_id) is count:
                self._recount(count.bucket_id)
        return True

    async def _publish(self) -> None:
        """Publish the changed counts, each once the watch has reached the end of its scan."""
        changed = [count for count in self._counts.values() if count.is_changed and count.is_whole]
        if not all(count.is_scanned_by(self._revision) for count in changed):
            await self._catch_up()
        due = [count for count in changed if count.is_scanned_by(self._revision)]
        for step in chunks(due, _BUCKETS_PER_TXN):
            await self._publish_due_counts(step)

    async def _publish_due_counts(self, due: Sequence[BucketCount]) -> None:
        now_ms = self._clock.now_ms()
        known = await self._metastore.get_many([keys.usage(count.bucket_id) for count in due])
        if not self._is_watch_live:
            return  # it may have ended in the middle of a revision
        included: list[BucketCount] = []
        publications: list[CountUpdate] = []
        for count, kv in zip(due, known, strict=True):
            is_replaced = self._counts.get(count.bucket_id) is not count  # by a recount
            if not is_replaced and published_revision(UsageRecord, kv) <= self._revision:
                included.append(count)
                usage = count.usage(self._revision, now_ms, self._incarnation)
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

    # Checkpoints

    def _is_checkpoint_due(self) -> bool:
        waited = self._clock.monotonic() - self._checkpoint_at
        if waited < len(self._counts) * CHECKPOINT_SECONDS_PER_BUCKET:
            return False
        return waited >= CHECKPOINT_SECONDS or self._changes_since_checkpoint >= CHECKPOINT_CHANGES

    async def _save_checkpoint(self) -> None:
        self._checkpoint_at, self._changes_since_checkpoint = self._clock.monotonic(), 0
        incarnation, revision = await read_incarnation(self._metastore)
        if incarnation != self._incarnation:
            await self._stop_watch()  # the next step recounts
            return
        if revision == self._checkpointed_revision:
            return
        await self._catch_up()
        if not self._is_watch_live:
            return
        revision = self._revision
        totals = {each: count.exact_totals(revision) for each, count in self._counts.items()}
        await self._publish()
        if await save_checkpoint(self._metastore, incarnation, revision, totals) == revision + 1:
            self._checkpointed_revision = revision + 1
