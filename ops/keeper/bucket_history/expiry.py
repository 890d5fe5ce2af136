"""Finds the buckets that have expired history, and deletes it from each in turn.

Only buckets with history have a head record, so a store without any costs one read per pass.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import HistoryHead
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.history_format.rewind_records import rewind_target_instant, running_rewind_key
from gateway.metadata.records import BucketHistorySettings, BucketRecord, RecordError, decode
from gateway.metadata.store import Metadata
from ops.keeper.bucket_history.bucket_expiry import BucketExpiry, DeletedSnapshotCleanup
from ops.keeper.bucket_history.head_updates import CONCURRENT_BUCKETS, HeadChanged, HeadWriter
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    KeyValue,
    Range,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all

PASS_SECONDS_MIN = 2.0
PASS_SECONDS_PER_BUCKET = 0.003
"""Multiplied by the number of buckets with history, this is the interval between expiry checks."""
GARBAGE_SHARE_MAX = 0.5
"""Expiry pauses while the garbage backlog exceeds this fraction of the write throttling limit."""
_HEADS_PER_STEP = 100
_NO_REBUILD_CONDITION = key_absent_condition(keys.METADATA_REBUILT)

log = logging.getLogger("ostraka.keeper.history")


@dataclass(slots=True)
class TrackedHistory:
    """This process's state for one bucket's history.

    `oldest_page` is the head's `first_number` and when the page that starts there was written.
    `due_since` is the monotonic time since which something should have expired and nothing has.
    """

    head: HistoryHead
    settings: BucketHistorySettings | None = None
    last_pass: int = 0
    oldest_page: tuple[int, int] = (-1, 0)
    due_since: float | None = None
    release: DeletedSnapshotCleanup | None = None
    last_error: str = ""

    def may_have_work(self, settings: BucketHistorySettings, clock: Clock) -> bool:
        head = self.head
        if not settings.is_on or head.released_snapshots < head.deleted_snapshots:
            return True
        if 0 < settings.deleted_us <= clock.cutoff_us(settings.keep_seconds):
            return True
        number, written_us = self.oldest_page
        return head.first_number < head.next_number and (
            number != head.first_number or written_us <= clock.cutoff_us(settings.keep_seconds)
        )


class Expiry:
    """Expires the history of all buckets, but only while `may_delete` says that it is safe."""

    def __init__(
        self, metadata: Metadata, clock: Clock, may_delete: Callable[[], Awaitable[bool]]
    ) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._may_delete = may_delete
        self._turns: dict[bytes, None] = {}
        """A round-robin queue of the ids of the buckets that may have history to expire."""
        self._position: bytes | None = None
        self._pass = 0
        self._next_pass_at = float("-inf")
        self.histories: dict[bytes, TrackedHistory] = {}
        self.expired = 0
        """The number of changes that this process has deleted."""

    @property
    def stalled_seconds(self) -> float:
        """The longest time for which a bucket's expiry has been due and has made no progress."""
        times = [each.due_since for each in self.histories.values() if each.due_since is not None]
        return self._clock.monotonic() - min(times) if times else 0.0

    async def work(self) -> bool:
        """Check some buckets and expire some history. Return whether more is due at once."""
        if self._position is not None or self._clock.monotonic() >= self._next_pass_at:
            await self._read_history_heads()
        if self._turns and not await self._may_expire_now():
            self._turns.clear()
        await gather_all(
            map(self._expire_and_requeue, list(islice(self._turns, CONCURRENT_BUCKETS)))
        )
        return bool(self._turns) or self._position is not None

    async def _may_expire_now(self) -> bool:
        most = GARBAGE_SHARE_MAX * garbage_backlog.ENTRIES_BEFORE_SLOWDOWN
        return self._metadata.transactions.backlog.waiting < most and await self._may_delete()

    async def _read_history_heads(self) -> None:
        start, end = self._position or keys.HISTORY_HEADS, prefix_end(keys.HISTORY_HEADS)
        page = await self._metastore.range(Range(start, end, limit=_HEADS_PER_STEP))
        tracked = [(kv.key[len(keys.HISTORY_HEADS) :], self._track_history(kv)) for kv in page.kvs]
        wanted = [keys.bucket(history.head.bucket) for _, history in tracked]
        buckets = await self._metastore.get_many(wanted) if wanted else ()
        for (bucket_id, history), bucket in zip(tracked, buckets, strict=True):
            settings = record.history if (record := try_decode(BucketRecord, bucket)) else None
            if settings != history.settings:  # history may have been turned off and on
                history.settings, history.oldest_page = settings, (-1, 0)
            if settings is not None and not history.may_have_work(settings, self._clock):
                history.due_since = None
                continue
            self._turns[bucket_id] = None
            if history.due_since is None:
                history.due_since = self._clock.monotonic()
        self._position = page.next_key
        if not page.more:
            self.histories = {k: v for k, v in self.histories.items() if v.last_pass == self._pass}
            self._pass += 1
            pause = max(PASS_SECONDS_MIN, PASS_SECONDS_PER_BUCKET * len(self.histories))
            self._next_pass_at = self._clock.monotonic() + pause

    def _track_history(self, found: KeyValue) -> TrackedHistory:
        head = try_decode(HistoryHead, found) or HistoryHead()  # its turn reports the damage
        history = self.histories.setdefault(
            found.key[len(keys.HISTORY_HEADS) :], TrackedHistory(head)
        )
        if head.next_number < history.head.next_number:  # another history, or restored metadata
            history.oldest_page, history.release = (-1, 0), None
        history.head, history.last_pass = head, self._pass
        return history

    async def _expire_and_requeue(self, bucket_id: bytes) -> None:
        """Expire some of a bucket's history, and queue it again if it may have more."""
        del self._turns[bucket_id]
        if (history := self.histories.get(bucket_id)) is None:
            return
        try:
            if await self._expire(bucket_id, history):
                self._turns[bucket_id] = None
        except HeadChanged, NoSuchBucket:
            return  # the next pass reads the head again
        except RecordError as error:
            if history.last_error != str(error):
                name = history.head.bucket or bucket_id.hex()
                log.warning("cannot expire the history of bucket %s: %s", name, error)
            history.last_error = str(error)

    async def _expire(self, bucket_id: bytes, history: TrackedHistory) -> bool:
        name, rewind_key = history.head.bucket, running_rewind_key(bucket_id)
        found, bucket, rewind = await self._metastore.get_many(
            [history_keys.head_key(bucket_id), keys.bucket(name), rewind_key]
        )
        if found is None:
            return False
        head = decode(HistoryHead, found.value)
        if head.bucket != name:  # the bucket was just deleted or undeleted
            raise HeadChanged
        entry = None if bucket is None else decode_bucket_entry(name, bucket)
        if entry is None or entry.bucket_id != bucket_id or entry.record.history is None:
            raise RecordError("the bucket's record has no history settings")
        settings, now_us = entry.record.history, self._clock.now_ns() // 1000
        pin = rewind_target_instant(rewind) if rewind is not None and settings.is_on else None
        same_rewind = Compare(
            rewind_key,
            ComparedKeyProperty.CREATE_REVISION,
            CompareOperator.EQUAL,
            0 if rewind is None else rewind.create_revision,
        )
        writer = HeadWriter(
            self._metadata.transactions,
            bucket_id,
            head,
            found.mod_revision,
            (
                key_unchanged_condition(entry.key, entry.mod_revision),
                same_rewind,
                _NO_REBUILD_CONDITION,
            ),
        )
        cutoff = await self._expiry_cutoff(entry, settings, pin)
        start = Instant(0, 0)
        if head.expired_us <= settings.started_us:  # later, that time's generation is unknown
            start = await self._metadata.bucket_history.instant_at(entry, settings.started_us)
        expiry = BucketExpiry(self._metadata, entry, writer, cutoff, now_us, start)
        try:
            has_progressed = await self._delete_expired_batch(
                expiry, history, is_pinned=pin is not None
            )
        finally:
            history.head = writer.head
            self.expired += head.records - writer.head.records
        if has_progressed or pin is None:
            history.due_since = None
        return has_progressed and history.may_have_work(settings, self._clock)

    async def _expiry_cutoff(
        self, entry: BucketEntry, settings: BucketHistorySettings, pin: Instant | None
    ) -> Instant | None:
        """Return the instant up to which history may expire, or None if all of it may."""
        if not settings.is_on:
            return None
        time_us = self._clock.cutoff_us(settings.keep_seconds)
        if pin is not None and pin.time_us <= time_us:
            return pin  # that of a snapshot has the time 0, so nothing expires
        return await self._metadata.bucket_history.instant_at(entry, time_us)

    async def _delete_expired_batch(
        self, expiry: BucketExpiry, history: TrackedHistory, *, is_pinned: bool
    ) -> bool:
        """Delete a bounded amount of a bucket's expired history. Return whether there was any."""
        before = expiry.head
        if (written_us := await expiry.expire_pages()) is not None:
            history.oldest_page = (expiry.head.first_number, written_us)
        head = expiry.head
        if head.released_snapshots < head.deleted_snapshots and not is_pinned:
            if history.release is None:
                history.release = DeletedSnapshotCleanup(head.deleted_snapshots)
            if await expiry.free_deleted_snapshot_history(history.release):
                history.release = None
            return True
        if expiry.is_off and head.first_number == head.next_number:
            await expiry.remove_history()
            return True
        await expiry.erase_deleted_bucket_if_expired()
        return head != before
