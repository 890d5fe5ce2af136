"""Gives a bucket's new (pending) changes their sequence numbers, in the order of their commits.

One transaction writes a page of numbered changes, deletes the pending ones and advances the head
record. A reader of the change feed computes the same numbers itself, so this work is not urgent.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from gateway.metadata import keys
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    Change,
    ChangeKind,
    ChangePage,
    HistoryHead,
    PendingChanges,
)
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from gateway.metadata.store import Metadata
from ops.keeper.batches import run_concurrently
from ops.keeper.bucket_history.charges import ChargeFinder
from ops.keeper.bucket_history.head_updates import (
    CONCURRENT_BUCKETS,
    HeadChanged,
    HeadWriter,
    head_with_adjusted_totals,
)
from ops.keeper.bucket_history.pending_order import ChangeSorter
from ops.keeper.bucket_history.pending_ranges import PendingBatch, read_pending
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Put,
    Range,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.metastore.writes import split_by_weight
from placement.runtime.clock import Clock

PAGE_CHANGES = 256
PAGE_SIZE_BYTES = 64 << 10
"""The size limit of a page of changes. Only the changes of a single commit may exceed it."""
PARTIAL_PAGE_WAIT_SECONDS = 5.0
"""How long a bucket's changes wait for sequence numbers if they are too few to fill a page."""
_KEYS_PER_LISTING = 500

log = logging.getLogger("ostraka.keeper.history")


@dataclass(slots=True)
class _WaitingBucket:
    """A bucket with unnumbered changes, which has been waiting since the monotonic time `since`.

    `order` holds the rest of a large backlog. It is valid while the history's next change number is
    `next_number`.
    """

    since: float
    changes: int = 0
    order: ChangeSorter | None = None
    next_number: int = 0


class Sequencer:
    """Assigns sequence numbers to the new changes in all bucket histories, one batch per bucket."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._waiting: dict[bytes, _WaitingBucket] = {}
        self._position = keys.PENDING_CHANGES
        self._listed: set[bytes] = set()
        self._has_backlog = False

    @property
    def pending(self) -> int:
        """A lower bound for the number of changes that are not numbered yet."""
        return sum(bucket.changes for bucket in self._waiting.values())

    @property
    def stalled_seconds(self) -> float:
        """The longest time for which a bucket has had unnumbered changes without any progress."""
        now = self._clock.monotonic()
        return max((now - bucket.since for bucket in self._waiting.values()), default=0.0)

    async def work(self) -> bool:
        """Number the changes of the next few buckets. Return whether more is due at once."""
        counts, has_more = await self._list_next_buckets()
        now, due = self._clock.monotonic(), []
        for bucket_id, count in counts.items():
            bucket = self._waiting.setdefault(bucket_id, _WaitingBucket(now))
            bucket.changes = max(bucket.changes, count)
            if (
                count >= PAGE_CHANGES
                or bucket.order
                or now - bucket.since >= PARTIAL_PAGE_WAIT_SECONDS
            ):
                due.append(bucket_id)
        self._listed |= counts.keys()
        await run_concurrently(
            self._try_numbering_changes, iter(due), min(len(due), CONCURRENT_BUCKETS)
        )
        if has_more:
            return True
        self._waiting = {each: self._waiting[each] for each in self._waiting.keys() & self._listed}
        has_backlog, self._has_backlog, self._listed = self._has_backlog, False, set()
        return has_backlog

    async def _list_next_buckets(self) -> tuple[dict[bytes, int], bool]:
        """Return a lower bound on the next buckets' pending changes, and whether more follow."""
        end = prefix_end(keys.PENDING_CHANGES)
        page = await self._metastore.range(
            Range(self._position, end, limit=_KEYS_PER_LISTING, keys_only=True)
        )
        counts: dict[bytes, int] = {}
        for kv in page.kvs:
            bucket_id = kv.key[2:10]
            counts[bucket_id] = counts.get(bucket_id, 0) + history_keys.change_count_of_pending_key(
                kv.key
            )
        if not page.more:
            self._position = keys.PENDING_CHANGES
        elif len(counts) == 1:
            after = prefix_end(page.kvs[-1].key[:10])
            self._position = after if after < end else keys.PENDING_CHANGES
        else:  # the last bucket's count is incomplete, so the next step starts with it
            self._position = history_keys.pending_changes_prefix(counts.popitem()[0])
        return counts, self._position != keys.PENDING_CHANGES

    async def _try_numbering_changes(self, bucket_id: bytes) -> None:
        bucket = self._waiting[bucket_id]
        try:
            await self._number_batch(bucket_id, bucket)
        except HeadChanged:
            self._has_backlog = True
        except RecordError as error:
            # Only the first attempts are logged. Health reports the stall.
            if self._clock.monotonic() - bucket.since < 2 * PARTIAL_PAGE_WAIT_SECONDS:
                log.warning("cannot number the changes of bucket %s: %s", bucket_id.hex(), error)

    async def _number_batch(self, bucket_id: bytes, bucket: _WaitingBucket) -> None:
        order, bucket.order = bucket.order, None
        found, rebuilt = await self._metastore.read(
            [Range(history_keys.head_key(bucket_id)), Range(keys.METADATA_REBUILT)]
        )
        if rebuilt.kvs and decode(MetadataRebuiltRecord, rebuilt.kvs[0].value).running:
            return  # the head and the pending changes are restored at different times
        if not found.kvs:
            raise RecordError("the head of its history is missing")
        no_rebuild = key_unchanged_since_read_condition(
            keys.METADATA_REBUILT, next(iter(rebuilt.kvs), None)
        )
        writer = HeadWriter(
            self._metadata.transactions,
            bucket_id,
            decode(HistoryHead, found.kvs[0].value),
            found.kvs[0].mod_revision,
            (no_rebuild,),
        )
        if (
            order is None
            or writer.head.next_number != bucket.next_number
            or found.revision < order.revision
        ):
            order = ChangeSorter(self._metastore, bucket_id)
        batch = await order.next_batch()
        for wanted in split_by_weight(
            batch, history_keys.change_count_of_pending_key, PAGE_CHANGES
        ):
            read = await read_pending(self._metastore, wanted)
            for some in split_by_weight(read.pending, lambda kv: len(kv.value), PAGE_SIZE_BYTES):
                await self._write_page(writer, some, read)
            bucket.since = self._clock.monotonic()
        if order.changes_left:
            bucket.changes, bucket.next_number = order.changes_left, writer.head.next_number
            bucket.order, self._has_backlog = order, True
        else:
            del self._waiting[bucket_id]

    async def _write_page(
        self, writer: HeadWriter, pending: Sequence[KeyValue], read: PendingBatch
    ) -> None:
        changes = tuple(change for kv in pending for change in _decode_pending(kv))
        changes = await ChargeFinder(self._metastore).with_charges(writer.bucket_id, changes)
        latest = max(writer.head.latest, *((each.generation, each.time_us) for each in changes))
        page = ChangePage(latest=latest, sequenced_us=self._clock.now_ns() // 1000, changes=changes)
        end = writer.head.next_number + len(changes)
        head = msgspec.structs.replace(writer.head, next_number=end, latest=latest)
        if (date_us := max(each.time_us for each in changes)) >= head.latest_date_us:
            head = msgspec.structs.replace(head, latest_date=(date_us, end))
        head = head_with_adjusted_totals(head, changes, 1)
        put = Put(history_keys.change_page_key(writer.bucket_id, end), encode(page))
        deletes, compares = read.range_deletes(pending)
        try:
            await writer.commit(head, [put, *deletes], compares)
        except HeadChanged:
            if not compares:
                raise
            # A late commit may have landed in one of the ranges.
            await writer.commit(head, [put, *(DeleteRange(kv.key) for kv in pending)])


def _decode_pending(found: KeyValue) -> Sequence[Change]:
    """Decode one commit's changes. If damaged, return placeholders that use up their numbers."""
    try:
        return decode(PendingChanges, found.value).changes
    except RecordError as error:
        log.warning(
            "changes in the history of bucket %s are lost: %s", found.key[2:10].hex(), error
        )
        generation, time_us = history_keys.instant_of_pending_key(found.key)
        lost = Change(
            kind=ChangeKind.PUT, key=b"", generation=generation, time_us=time_us, is_lost=True
        )
        return [lost] * history_keys.change_count_of_pending_key(found.key)
