"""Counts the objects and bytes in every bucket, for quotas, the console and metrics.

Each bucket is scanned once, and then kept current by watching all changes of objects, versions,
uploads and parts. The work is proportional to the number of changes, not to what is stored.

After a restart, a change of leader or a broken watch, counting continues from the published usage
if the store still has the history since then (`usage_checkpoint`).
"""

import asyncio
import contextlib
import logging
from collections import OrderedDict
from collections.abc import Iterable, Sequence

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.store import Metadata
from gateway.metadata.watched_cache import WatchedCache
from ops.keeper.batches import chunks
from ops.keeper.buckets.counts import RecountNeeded, UsageCounter
from ops.keeper.buckets.urgent_usage import UsageChange, select_urgent_buckets
from ops.keeper.buckets.usage_checkpoint import (
    WATCHED_RANGE,
    find_resume_points,
    read_incarnation,
    save_checkpoint,
)
from ops.keeper.job_status import AccountingStatus
from ops.keeper.published_counts import CountUpdate, publish_counts, published_revision
from placement.errors import MetastoreUnavailable, PlacementError
from placement.metastore.interface import DeleteRange, Event, Put, Txn, WatchBatch
from placement.metastore.writes import write_all
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait

QUOTA_PUBLISH_INTERVAL_SECONDS = 0.5
"""The interval at which changed counts are published, if a quota depends on them."""
PUBLISH_ALL_INTERVAL_SECONDS = 2.0
PUBLISH_ALL_SECONDS_PER_BUCKET = 0.01
"""The extra publishing interval per changed bucket for counts that no quota depends on, up to
`CHECKPOINT_INTERVAL_SECONDS`. It limits the metadata writes that compete with those of clients.
"""
IDLE_SECONDS_MAX = 30.0
"""If the job has not run for this long, this keeper has lost leadership and stops watching."""
CHECKPOINT_INTERVAL_SECONDS = 30.0
"""The interval between usage checkpoints. etcd keeps old revisions for five minutes."""
CHECKPOINT_CHANGES = 2000
"""A usage checkpoint is also due after this many changes, because the embedded store keeps only a
limited number of revisions.
"""
CHECKPOINT_SECONDS_PER_BUCKET = 0.001
"""The minimum interval between checkpoints per counted bucket, because each reads all usage."""
WATCH_WAIT_SECONDS = 2.0
"""How long to wait for the watch to catch up, and for the last checkpoint when stopping."""
_BUCKETS_PER_TXN = 50

log = logging.getLogger("ostraka.keeper.accounting")


class BucketAccounting:
    """The background job that counts bucket usage and publishes it."""

    def __init__(self, metadata: Metadata, clock: Clock, randomness: Randomness) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._counts: dict[bytes, UsageCounter] = {}
        self._uploads: dict[bytes, UsageCounter] = {}
        self._unscanned: OrderedDict[bytes, None] = OrderedDict()
        """The ids of the buckets whose scan is incomplete, in the order of their turns."""
        self._changed: dict[bytes, None] = {}
        """The ids of the buckets whose counts may have to be published."""
        self._following: asyncio.Task[None] | None = None
        self._is_watch_live = False
        self._watch_changed = asyncio.Event()
        self._revision = 0
        self._incarnation = 0
        self._checkpoint_at = clock.monotonic()
        self._changes_since_checkpoint = 0
        self._checkpointed_revision = 0
        """The revision of the last usage checkpoint. No new one is needed until the next write."""
        self._published_at = float("-inf")
        self._all_published_at = float("-inf")
        self._worked_at = 0.0
        self._bucket_ids: dict[str, bytes] = {}
        self._bucket_changes: dict[bytes, bytes | None] = {}
        """The bucket records that changed since the last step, by key. None means deleted."""
        self._buckets = WatchedCache(
            self._metastore,
            keys.BUCKETS,
            clock=clock,
            randomness=randomness,
            changed=self._bucket_changes.__setitem__,
        )
        self.progress = AccountingStatus()

    def is_behind(self) -> bool:
        """Return whether buckets exist whose changes are not being counted."""
        return bool(self._counts) and not self._is_watch_live

    async def close(self) -> None:
        """Save a last checkpoint, which shortens the next start's replay, and stop watching."""
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(WATCH_WAIT_SECONDS):
                for _ in range(2):  # the first round may still have counts to publish
                    if self._is_watch_live:
                        await self._save_checkpoint()
        await self._stop_watch()
        await self._buckets.close()

    async def work(self) -> bool:
        """Scan one page and publish due counts. Return whether there is more to scan."""
        self._worked_at = self._clock.monotonic()
        if not self._metadata.quotas.mirror.is_loaded:
            return False
        self.progress.saved_bytes = self._metadata.quotas.saved_bytes
        if not self._buckets.is_loaded:
            await self._buckets.load()
            self._buckets.start()
        self._apply_bucket_changes()
        if not self._counts:
            await self._stop_watch()
        elif self._following is None or self._following.done():
            await self._restart_watch()
        more = self._is_watch_live and await self._read_page()
        # The job runs every `QUOTA_PUBLISH_INTERVAL_SECONDS`, and may be slightly early.
        if self._clock.monotonic() - self._published_at >= 0.9 * QUOTA_PUBLISH_INTERVAL_SECONDS:
            self._published_at = self._clock.monotonic()
            await self._delete_usage_of_deleted_buckets()
            if self._is_watch_live:
                await self._publish_round()
        return more

    # The set of buckets

    def _apply_bucket_changes(self) -> None:
        """Start counting the buckets that were created, and stop counting the deleted ones."""
        for key, value in self._bucket_changes.items():
            name = key[len(keys.BUCKETS) :].decode()
            record = None if keys.is_deleted_bucket(name) else _decode_bucket(name, value)
            if record is not None and record.bucket_id == self._bucket_ids.get(name):
                continue
            self._untrack_bucket(name)
            if record is not None:
                if record.bucket_id in self._counts:  # it was undeleted under another name
                    self._untrack_bucket(self._counts[record.bucket_id].name)
                self._bucket_ids[name] = record.bucket_id
                self._track_bucket(record.bucket_id, name, record.owner)
        self._bucket_changes.clear()
        self.progress.buckets = len(self._counts)

    def _untrack_bucket(self, name: str) -> None:
        if (bucket_id := self._bucket_ids.pop(name, None)) is not None:
            self._counts.pop(bucket_id).forget()
            self._unscanned.pop(bucket_id, None)
            self._changed.pop(bucket_id, None)

    def _track_bucket(self, bucket_id: bytes, name: str, owner: str) -> None:
        self._counts[bucket_id] = UsageCounter(bucket_id, name, owner, self._uploads)
        self._unscanned[bucket_id] = None
        if self._has_quota(bucket_id):
            self._unscanned.move_to_end(bucket_id, last=False)

    def _has_quota(self, bucket_id: bytes) -> bool:
        quotas = self._metadata.quotas
        return bucket_id in quotas.buckets or self._counts[bucket_id].owner in quotas.accounts

    async def _delete_usage_of_deleted_buckets(self) -> None:
        """Delete the usage records of untracked buckets, once a read confirms they are deleted."""
        usage = self._metadata.quotas.usage
        uncounted = [(each, usage[each].bucket) for each in usage.keys() - self._counts.keys()]
        for step in chunks(sorted(uncounted), _BUCKETS_PER_TXN):
            found = await self._metastore.get_many([keys.bucket(name) for _, name in step])
            deletions = []
            for (bucket_id, name), kv in zip(step, found, strict=True):
                record = _decode_bucket(name, None if kv is None else kv.value)
                if record is None or record.bucket_id != bucket_id:
                    deletions.append(DeleteRange(keys.usage(bucket_id)))
            await write_all(self._metastore, deletions)

    # Watching changes

    async def _restart_watch(self) -> None:
        """Restart the metadata watch. Resume from saved usage where possible, or else recount."""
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
        self._track_bucket(bucket_id, old.name, old.owner)

    async def _stop_watch(self) -> None:
        self._is_watch_live = False
        if self._following is not None:
            await cancel_and_wait(self._following)
            self._following = None

    async def _watch_metadata_changes(self, start_revision: int) -> None:
        start, end = WATCHED_RANGE
        try:
            async for batch in self._metastore.watch(
                start, end, start_revision=start_revision, previous=True
            ):
                self._count_watch_events(batch)
                if self._clock.monotonic() - self._worked_at > IDLE_SECONDS_MAX:
                    log.info("bucket accounting stops: another keeper is the leader")
                    break
        except PlacementError as error:
            log.info("the watch for bucket accounting ended: %s", error)
        finally:
            self._is_watch_live = False
            self._watch_changed.set()

    async def _wait_for_watch(self) -> None:
        """Wait briefly until the watch has delivered all changes so far.

        A watch reports its revision only with a change, so this writes a key in the watched range.
        """
        mark = await self._metastore.txn(Txn((), (Put(keys.USAGE_WATCH_MARK, b""),)))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WATCH_WAIT_SECONDS):
                while self._is_watch_live and self._revision < mark.revision:
                    self._watch_changed.clear()
                    await self._watch_changed.wait()

    def _count_watch_events(self, batch: WatchBatch) -> None:
        for event in batch.events:
            count = self._bucket_count_for_event(event)
            if count is None:
                continue
            self._changed[count.bucket_id] = None
            try:
                count.apply_change(event)
            except RecountNeeded:
                log.warning("recounting bucket %s", count.name)
                self.progress.recounts += 1
                self._recount(count.bucket_id)
        self._revision = max(self._revision, batch.revision)
        self._changes_since_checkpoint += len(batch.events)
        self._is_watch_live = True
        self._watch_changed.set()

    def _bucket_count_for_event(self, event: Event) -> UsageCounter | None:
        key = event.kv.key
        if key.startswith(keys.PARTS):
            return self._uploads.get(key[2:18])
        if key.startswith((keys.OBJECTS, keys.VERSIONS, keys.UPLOADS)):
            return self._counts.get(key[2:10])
        return None

    # Reading and publishing

    async def _read_page(self) -> bool:
        """Scan one page. Buckets take turns, so that a large one does not delay the small ones.

        A bucket with a quota keeps its turn until its scan is complete.
        """
        self.progress.reading = len(self._unscanned)
        if not self._unscanned:
            return False
        bucket_id = next(iter(self._unscanned))
        count = self._counts[bucket_id]
        if (request := count.begin_page()) is not None:
            try:
                try:
                    page = await self._metastore.range(request)
                except BaseException:
                    count.end_page()
                    raise
                count.read(page)
                count.advance_to_revision(self._revision)
            except RecountNeeded:
                log.warning("recounting bucket %s", count.name)
                if self._counts[bucket_id] is count:
                    self._recount(bucket_id)
        if self._counts[bucket_id].is_scan_complete:
            del self._unscanned[bucket_id]
            self._changed[bucket_id] = None
        elif not self._has_quota(bucket_id):
            self._unscanned.move_to_end(bucket_id)
        return True

    async def _publish_round(self) -> None:
        """Save the usage of buckets with quotas and, when due, other usage and a checkpoint."""
        now = self._clock.monotonic()
        interval = max(
            PUBLISH_ALL_INTERVAL_SECONDS, len(self._changed) * PUBLISH_ALL_SECONDS_PER_BUCKET
        )
        if now - self._all_published_at < min(interval, CHECKPOINT_INTERVAL_SECONDS):
            await self._publish(self._urgent_buckets())
            return
        if self._changed:
            self._all_published_at = now
        await self._publish(self._changed)
        if self._is_checkpoint_due():
            await self._save_checkpoint()

    def _urgent_buckets(self) -> list[bytes]:
        quotas, changes = self._metadata.quotas, []
        for bucket_id in filter(self._has_quota, self._changed):
            count, known = self._counts[bucket_id], quotas.usage.get(bucket_id)
            published = None if known is None else known.amount
            changes.append(UsageChange(bucket_id, count.owner, published, count.usage(0, 0).amount))
        return select_urgent_buckets(
            changes, quotas.buckets, quotas.accounts, quotas.used_by_account
        )

    async def _publish(self, bucket_ids: Iterable[bytes]) -> None:
        """Save these buckets' usage, unless it includes changes that the watch has yet to see."""
        changed = [self._counts[each] for each in bucket_ids if each not in self._unscanned]
        if not all(count.is_fully_scanned_as_of(self._revision) for count in changed):
            await self._wait_for_watch()
        due = [count for count in changed if count.is_fully_scanned_as_of(self._revision)]
        for step in chunks(due, _BUCKETS_PER_TXN):
            await self._publish_due_counts(step)

    async def _publish_due_counts(self, due: Sequence[UsageCounter]) -> None:
        now_ms = self._clock.now_ms()
        known = await self._metastore.get_many([keys.usage(count.bucket_id) for count in due])
        if not self._is_watch_live:
            return  # it may have ended in the middle of a revision
        included: list[UsageCounter] = []
        publications: list[CountUpdate] = []
        for count, kv in zip(due, known, strict=True):
            is_replaced = self._counts.get(count.bucket_id) is not count  # by a recount
            if not is_replaced and published_revision(UsageRecord, kv) <= self._revision:
                included.append(count)
                self._changed.pop(count.bucket_id, None)
                count.advance_to_revision(self._revision)
                usage = count.usage(self._revision, now_ms, self._incarnation)
                publications.append(CountUpdate(keys.usage(count.bucket_id), kv, usage))
        if not included:
            return
        succeeded = False
        try:
            succeeded = await publish_counts(self._metastore, publications)
        finally:
            if not succeeded:
                self._changed.update(dict.fromkeys(count.bucket_id for count in included))

    # Checkpoints

    def _is_checkpoint_due(self) -> bool:
        waited = self._clock.monotonic() - self._checkpoint_at
        if waited < len(self._counts) * CHECKPOINT_SECONDS_PER_BUCKET:
            return False
        return (
            waited >= CHECKPOINT_INTERVAL_SECONDS
            or self._changes_since_checkpoint >= CHECKPOINT_CHANGES
        )

    async def _save_checkpoint(self) -> None:
        self._checkpoint_at, self._changes_since_checkpoint = self._clock.monotonic(), 0
        incarnation, revision = await read_incarnation(self._metastore)
        if incarnation != self._incarnation:
            await self._stop_watch()  # the next step recounts
            return
        if revision == self._checkpointed_revision:
            return
        await self._wait_for_watch()
        if not self._is_watch_live:
            return
        revision = self._revision
        totals = {each: count.exact_totals(revision) for each, count in self._counts.items()}
        await self._publish(self._changed)
        if await save_checkpoint(self._metastore, incarnation, revision, totals) == revision + 1:
            self._checkpointed_revision = revision + 1


def _decode_bucket(name: str, value: bytes | None) -> BucketRecord | None:
    """Decode a bucket's record. Return None if it is missing or damaged."""
    try:
        return None if value is None else decode(BucketRecord, value)
    except RecordError as error:
        log.warning("bucket %s is not counted: %s", name, error)
        return None
