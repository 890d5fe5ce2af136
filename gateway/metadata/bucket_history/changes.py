"""Reads the changes of a bucket by their numbers, which follow the order of the commits.

A change is pending until the keeper moves it to a page. Later commits have higher revisions, so a
reader that sees the head and all pending changes at one revision knows the numbers that they will
get, and need not wait for the keeper.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from gateway.metadata.bucket_history.past_states import first_or_none, require_history
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketHistoryExpired, ChangesNotNumbered, CursorExpired
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    Change,
    ChangePage,
    HistoryHead,
    PendingChanges,
    decode_head,
    in_commit_order,
)
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import RecordError, decode
from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Metastore,
    Range,
    RangeResult,
    prefix_end,
)
from placement.runtime.attempts import Attempts

PENDING_TRANSACTIONS_MAX: Final = 5000
"""Maximum backlog of transactions without sequence numbers at which changes can still be read."""


class ChangeBatch(NamedTuple):
    """Consecutive changes up to sequence number `next_number`. `more` means that others follow.

    Changes that the batch does not know of are committed after `revision`.
    """

    changes: list[Change]
    next_number: int
    more: bool
    revision: int


class BucketChanges:
    """Reads the changes of buckets. Available as `Metadata.bucket_changes`.

    Methods raise NoSuchBucket, BucketHistoryOff, BucketHistoryExpired, or RecordError rather than
    skip a change that cannot be read. A purged change has an empty key.
    """

    def __init__(self, metastore: Metastore, buckets: Buckets) -> None:
        self._metastore = metastore
        self._buckets = buckets

    async def _read(self, entry: BucketEntry, request: Range) -> tuple[HistoryHead, RangeResult]:
        """Read a key range and the history's counters. Raise if history was turned off and on."""
        bucket, head, result = await self._metastore.read(
            (Range(entry.key), Range(history_keys.head_key(entry.bucket_id)), request)
        )
        current = self._buckets.require_same_bucket(entry, first_or_none(bucket))
        if require_history(current).started_us != require_history(entry).started_us:
            raise BucketHistoryExpired(
                f"the history of bucket {entry.name!r} was turned off and on"
            )
        return decode_head(first_or_none(head)), result

    async def _read_pending_keys(self, entry: BucketEntry) -> tuple[HistoryHead, RangeResult]:
        prefix = history_keys.pending_changes_prefix(entry.bucket_id)
        request = Range(prefix, prefix_end(prefix), limit=PENDING_TRANSACTIONS_MAX, keys_only=True)
        return await self._read(entry, request)

    async def start(self, entry: BucketEntry) -> int:
        """Return the sequence number of the bucket's oldest unexpired change."""
        head, _ = await self._read(entry, Range(entry.key, keys_only=True))
        return head.first_number

    async def end(self, entry: BucketEntry) -> int:
        """Return the sequence number of the bucket's next change. Raises ChangesNotNumbered."""
        head, pending = await self._read_pending_keys(entry)
        return _next_change_number(entry, head, pending)

    async def after(
        self, entry: BucketEntry, number: int, limit: int, *, with_expired: bool = False
    ) -> ChangeBatch:
        """Return up to `limit` changes from `number` on. Raises ChangesNotNumbered.

        The batch is empty only if there is no such change yet. `with_expired` also admits expired
        numbers. A batch then has what snapshots keep of a whole page, which may be nothing.
        """
        attempts = Attempts(_changes_not_numbered_error(entry))
        while await attempts.next():
            head, found = await self._read(entry, _range_of_page_with_change(entry, number))
            if number < head.first_number:
                if not with_expired:
                    raise BucketHistoryExpired(
                        f"the changes of bucket {entry.name!r} after this cursor have expired"
                    )
                return _changes_kept_for_snapshots(head, found)
            if number < head.next_number:
                changes = _changes_of_page(first_or_none(found), number)[:limit]
                # Pending changes were not read, so they may follow even the last page.
                return ChangeBatch(changes, number + len(changes), True, found.revision)
            batch = await self._try_read_pending_changes(entry, number, limit)
            if batch is not None:
                return batch

    async def between(self, entry: BucketEntry, first: int, end: int) -> tuple[list[Change], int]:
        """Return the changes from `first` up to `end`, and the number at which they begin.

        That number is higher than `first` if changes have expired. It may then exceed `end`.
        """
        changes: list[Change] = []
        while (number := first + len(changes)) < end:
            try:
                batch = await self.after(entry, number, end - number)
            except BucketHistoryExpired:
                changes, first = [], await self.start(entry)
                if first <= number:
                    raise
                continue
            if not batch.changes:
                raise CursorExpired("the store's metadata was restored")
            changes += batch.changes
        return changes, first

    async def _try_read_pending_changes(
        self, entry: BucketEntry, number: int, limit: int
    ) -> ChangeBatch | None:
        """Read queued changes from `number` on, or None if they just moved to the change log."""
        head, pending = await self._read_pending_keys(entry)
        if number < head.next_number:
            return None
        end = _next_change_number(entry, head, pending)
        if number > end:
            raise BucketHistoryExpired(
                f"bucket {entry.name!r} has fewer changes than this cursor has seen,"
                " probably because the metadata was restored"
            )
        wanted: list[bytes] = []
        position, skipped = head.next_number, 0
        for kv in in_commit_order(pending.kvs):
            if position >= number + limit or len(wanted) == OPERATIONS_MAX:
                break
            count = history_keys.change_count_of_pending_key(kv.key)
            if position + count > number:
                skipped += max(number - position, 0)
                wanted.append(kv.key)
            position += count
        found = await self._metastore.get_many(wanted) if wanted else ()
        present = [kv for kv in found if kv is not None]
        if len(present) < len(wanted):
            return None
        changes = _decode_pending_changes(present)[skipped : skipped + limit]
        next_number = number + len(changes)
        return ChangeBatch(changes, next_number, next_number < end, pending.revision)

    async def seek_change_number(self, entry: BucketEntry, instant: Instant) -> int:
        """Binary-search for a change number from which to read all changes after `instant`.

        Some changes from that number on may still be before the instant.
        """
        head, _ = await self._read(entry, _range_of_page_with_change(entry, 0))
        low, high = 0, head.next_number
        while low < high:
            middle = (low + high) // 2
            _, found = await self._read(entry, _range_of_page_with_change(entry, middle))
            kv = first_or_none(found)
            if kv is not None and decode(ChangePage, kv.value).latest <= instant:
                low = history_keys.end_number_of_page(kv.key)
            else:
                high = middle
        return low


def _range_of_page_with_change(entry: BucketEntry, number: int) -> Range:
    """Return the key range that reads the page holding change `number`, or else the next page."""
    end = prefix_end(history_keys.change_pages_prefix(entry.bucket_id))
    return Range(history_keys.change_page_key(entry.bucket_id, number) + b"\x00", end, limit=1)


def _changes_kept_for_snapshots(head: HistoryHead, found: RangeResult) -> ChangeBatch:
    for kv in found.kvs:
        end_number = history_keys.end_number_of_page(kv.key)
        if end_number <= head.first_number:
            changes = list(decode(ChangePage, kv.value).changes)
            return ChangeBatch(changes, end_number, True, found.revision)
    return ChangeBatch([], head.first_number, True, found.revision)


def _changes_of_page(found: KeyValue | None, number: int) -> list[Change]:
    """Return a page's changes from `number` on. Raises RecordError if it lacks that change."""
    if found is not None:
        changes = decode(ChangePage, found.value).changes
        first = history_keys.end_number_of_page(found.key) - len(changes)
        if first <= number:
            return list(changes[number - first :])
    raise RecordError(f"the page with change {number} of a bucket's history is missing")


def _decode_pending_changes(found: Sequence[KeyValue]) -> list[Change]:
    return [change for kv in found for change in decode(PendingChanges, kv.value).changes]


def _next_change_number(entry: BucketEntry, head: HistoryHead, pending: RangeResult) -> int:
    if pending.more:
        raise _changes_not_numbered_error(entry)
    return head.next_number + sum(
        history_keys.change_count_of_pending_key(kv.key) for kv in pending.kvs
    )


def _changes_not_numbered_error(entry: BucketEntry) -> ChangesNotNumbered:
    return ChangesNotNumbered(
        f"the keeper has not numbered the latest changes of bucket {entry.name!r} yet; try again"
    )
