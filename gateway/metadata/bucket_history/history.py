"""The settings and snapshots of bucket history, and reads of a bucket's past."""

import math
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from gateway.domain import requesters
from gateway.domain.listing import PageSource
from gateway.metadata import keys
from gateway.metadata.bucket_history.past_states import (
    PastReader,
    PastState,
    first_or_none,
    require_history,
)
from gateway.metadata.buckets.buckets import Buckets, bucket_record_writes
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import (
    BucketBusy,
    BucketHasSnapshots,
    BucketHistoryExpired,
    BucketHistoryInvalid,
    BucketSnapshotExists,
    NoSuchBucket,
    NoSuchBucketSnapshot,
)
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    BucketSnapshotRecord,
    GenerationEnd,
    HistoryHead,
    decode_head,
)
from gateway.metadata.history_format.instants import Instant, PointInTime
from gateway.metadata.history_format.setting_changes import record_setting_change, with_settings_of
from gateway.metadata.records import BucketHistorySettings, BucketRecord, decode, encode
from gateway.metadata.transactions.retry import Transactions
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from gateway.s3.history_names import KEEP_SECONDS_MAX, SNAPSHOT_NAME_LENGTH_MAX, is_snapshot_name
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    RangeResult,
    Txn,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.runtime.attempts import Attempts
from placement.runtime.clock import Clock

SNAPSHOTS_MAX: Final = 1000
"""Maximum number of snapshots per bucket. Expiry reads them all at once."""
_TIME_US_MAX: Final = (1 << 63) - 1


class BucketHistory:
    """Manages and reads the history of buckets. Available as `Metadata.bucket_history`.

    It checks no permissions. Methods raise NoSuchBucket, and all but `set_retention`,
    `list_snapshots` and `instant_at` raise BucketHistoryOff. Writes also raise BucketBusy or
    OutcomeUnknown.
    """

    def __init__(
        self, metastore: Metastore, transactions: Transactions, buckets: Buckets, clock: Clock
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._clock = clock

    async def _read(
        self, entry: BucketEntry, *requests: Range
    ) -> tuple[BucketEntry, list[RangeResult]]:
        """Read a bucket's record again, and the requested key ranges, in one atomic read."""
        bucket, *results = await self._metastore.read((Range(entry.key), *requests))
        return self._buckets.require_same_bucket(entry, first_or_none(bucket)), results

    async def find_bucket(self, bucket_id: bytes) -> BucketEntry:
        """Read a bucket with history by its id, even if it was deleted or has a new name."""
        head_key, name = history_keys.head_key(bucket_id), ""
        attempts = Attempts(BucketBusy(bucket_id.hex()))
        while await attempts.next():
            head, found = await self._metastore.get_many([head_key, keys.bucket(name)])
            if (current_name := decode_head(head).bucket) == name:
                entry = self._buckets.cache_entry(name, found)
                if entry.bucket_id != bucket_id:
                    raise NoSuchBucket(name)
                return entry
            name = current_name

    # Settings

    async def set_retention(self, name: str, keep_seconds: int) -> BucketEntry:
        """Set how long a bucket's history is kept, and return the bucket.

        0 turns history off, and the keeper then deletes all of it. The bucket then no longer counts
        as having the store's default. Raises BucketHistoryInvalid or BucketHasSnapshots.
        """
        if not 0 <= keep_seconds <= KEEP_SECONDS_MAX:
            raise BucketHistoryInvalid(
                f"history can be kept for at most {KEEP_SECONDS_MAX // 86400} days"
            )
        entry = await self._buckets.read_unchecked(name)
        head_key = history_keys.head_key(entry.bucket_id)
        attempts = self._transactions.attempts(BucketBusy(name))
        while await attempts.next():
            entry, (head, snapshots) = await self._read(
                entry, Range(head_key), _snapshots_range(entry, limit=1)
            )
            old = entry.record.history
            is_same = keep_seconds == (0 if old is None else old.keep_seconds)
            if is_same and not entry.record.has_default_history:
                return entry
            if not keep_seconds and snapshots.kvs:
                raise BucketHasSnapshots(name)
            if old is not None and old.is_on:
                settings = msgspec.structs.replace(old, keep_seconds=keep_seconds, is_default=False)
            else:
                now_us = self._next_generation_start_us(old)
                settings = BucketHistorySettings(
                    keep_seconds=keep_seconds,
                    started_us=now_us,
                    generation=1 if old is None else old.generation + 1,
                    generation_started_us=now_us,
                )
            writes = _history_settings_writes(entry, settings)
            if old is not None and keep_seconds < old.keep_seconds:
                writes += (USE_RESERVE,)
            if not head.kvs:
                writes += (Put(head_key, encode(HistoryHead(bucket=name))),)
            compares = (
                entry.unchanged,
                key_unchanged_since_read_condition(head_key, first_or_none(head)),
            )
            # The next read shows whether an attempt with an unknown outcome was applied.
            if (await self._transactions.run(Txn(compares, writes))).succeeded:
                return (await self._read(entry))[0]

    def _next_generation_start_us(self, settings: BucketHistorySettings | None) -> int:
        """Return the current time, forced to be after the history's start and last snapshot."""
        earliest_us = 0 if settings is None else settings.generation_started_us + 1
        return max(self._clock.now_ns() // 1000, earliest_us)

    # Snapshots

    async def create_snapshot(
        self,
        name: str,
        snapshot: str,
        *,
        extra: Callable[[BucketSnapshotRecord], Txn] | None = None,
        restored: BucketRecord | None = None,
    ) -> BucketSnapshotRecord:
        """Create a named snapshot of a bucket's current state.

        `extra` builds conditions and writes to add to the transaction. A rewind gives the bucket the
        settings of `restored` directly after the snapshot, in the same transaction. Raises
        BucketHistoryInvalid or BucketSnapshotExists.
        """
        if not is_snapshot_name(snapshot):
            raise BucketHistoryInvalid(
                f"snapshot name {snapshot!r} is not valid: use at most {SNAPSHOT_NAME_LENGTH_MAX}"
                " lowercase letters, digits and single inner hyphens, and do not use a time"
            )
        entry = await self._buckets.read_unchecked(name)
        key = history_keys.snapshot_key(entry.bucket_id, snapshot)
        maybe_created: set[bytes] = set()
        attempts = self._transactions.attempts(BucketBusy(name))
        while await attempts.next():
            entry, (existing, counted) = await self._read(
                entry, Range(key), _snapshots_range(entry, count_only=True)
            )
            old = require_history(entry)
            if existing.kvs:
                if existing.kvs[0].value in maybe_created:
                    return decode(BucketSnapshotRecord, existing.kvs[0].value)
                raise BucketSnapshotExists(name, snapshot)
            if counted.count >= SNAPSHOTS_MAX:
                raise BucketHistoryInvalid(
                    f"bucket {name!r} already has {SNAPSHOTS_MAX} snapshots; delete one first"
                )
            now_us = self._next_generation_start_us(old)
            settings = msgspec.structs.replace(
                old, generation=old.generation + 1, generation_started_us=now_us
            )
            record = BucketSnapshotRecord(
                name=snapshot, generation=settings.generation, created_us=now_us
            )
            added = Txn() if extra is None else extra(record)
            writes = (
                *_history_settings_writes(entry, settings, restored),
                Put(key, encode(record)),
                Put(
                    history_keys.generation_end_key(entry.bucket_id, now_us),
                    encode(GenerationEnd(generation=old.generation)),
                ),
                *added.success,
            )
            # Every new snapshot changes the bucket, so this also requires the name to be free.
            applied = await self._transactions.run(Txn((entry.unchanged, *added.compares), writes))
            if applied.succeeded:
                return record
            if not applied.certain:
                maybe_created.add(encode(record))

    async def list_snapshots(self, entry: BucketEntry) -> list[BucketSnapshotRecord]:
        """Return a bucket's snapshots, oldest first."""
        _, (found,) = await self._read(entry, _snapshots_range(entry))
        snapshots = [decode(BucketSnapshotRecord, kv.value) for kv in found.kvs]
        return sorted(snapshots, key=lambda snapshot: snapshot.generation)

    async def delete_snapshot(self, entry: BucketEntry, snapshot: str) -> None:
        """Delete a snapshot, even one whose record is damaged. Raises NoSuchBucketSnapshot."""
        key = _snapshot_key(entry, snapshot)
        head_key = history_keys.head_key(entry.bucket_id)
        maybe_deleted: KeyValue | None = None
        attempts = self._transactions.attempts(BucketBusy(entry.name))
        while await attempts.next():
            found, found_head = await self._metastore.get_many((key, head_key))
            if maybe_deleted is not None and found != maybe_deleted:
                return
            if found is None:
                raise NoSuchBucketSnapshot(entry.name, snapshot)
            head = decode_head(found_head)
            head = msgspec.structs.replace(head, deleted_snapshots=head.deleted_snapshots + 1)
            applied = await self._transactions.run(
                Txn(
                    (
                        key_unchanged_since_read_condition(key, found),
                        key_unchanged_since_read_condition(head_key, found_head),
                    ),
                    (DeleteRange(key), Put(head_key, encode(head))),
                )
            )
            if applied.succeeded:
                return
            if not applied.certain:
                maybe_deleted = found

    # Points in time

    async def at_snapshot(self, entry: BucketEntry, snapshot: str) -> PointInTime:
        """Return the point in time that a snapshot preserves. Raises NoSuchBucketSnapshot."""
        entry, (found,) = await self._read(entry, Range(_snapshot_key(entry, snapshot)))
        settings = require_history(entry)
        if not found.kvs:
            raise NoSuchBucketSnapshot(entry.name, snapshot)
        record = decode(BucketSnapshotRecord, found.kvs[0].value)
        return PointInTime(record.instant, settings.started_us, snapshot)

    async def at_time(self, entry: BucketEntry, time_us: int) -> PointInTime:
        """Convert a timestamp to a `PointInTime`. Raises BucketHistoryExpired if too old."""
        time_us = min(max(time_us, 0), _TIME_US_MAX)
        entry, (ended, head) = await self._read(
            entry,
            _next_generation_end_range(entry, time_us),
            Range(history_keys.head_key(entry.bucket_id)),
        )
        settings = require_history(entry)
        if time_us < max(settings.started_us, decode_head(first_or_none(head)).expired_us):
            raise BucketHistoryExpired(
                f"the history of bucket {entry.name!r} does not reach back to that time"
            )
        return PointInTime(_history_instant_at(entry, ended, time_us), settings.started_us)

    async def instant_at(self, entry: BucketEntry, time_us: int) -> Instant:
        """Convert a timestamp to a position in the history, without checking for expiry."""
        entry, (ended,) = await self._read(entry, _next_generation_end_range(entry, time_us))
        return _history_instant_at(entry, ended, time_us)

    # Past states. These methods raise the errors of `PastReader`.

    async def lookup_many(
        self, entry: BucketEntry, point: PointInTime, object_keys: Sequence[bytes]
    ) -> list[PastState]:
        return await PastReader(self._metastore, self._buckets, entry, point).lookup(object_keys)

    def pages(
        self, entry: BucketEntry, point: PointInTime, records_max: float = math.inf
    ) -> PageSource:
        """Return the page source for listing a bucket's objects as of a point in time."""
        return PastReader(self._metastore, self._buckets, entry, point, records_max)


def _history_settings_writes(
    entry: BucketEntry, settings: BucketHistorySettings, restored: BucketRecord | None = None
) -> tuple[Operation, ...]:
    record = msgspec.structs.replace(
        entry.record, history=settings, settings_revision=entry.record.settings_revision + 1
    )
    record, recorded = record_setting_change(
        entry.record,
        with_settings_of(record, restored or record),
        requesters.REWIND,
        settings.generation_started_us,
    )
    return (*bucket_record_writes(entry.name, record), *recorded)


def _snapshot_key(entry: BucketEntry, snapshot: str) -> bytes:
    if not is_snapshot_name(snapshot):
        raise NoSuchBucketSnapshot(entry.name, snapshot)
    return history_keys.snapshot_key(entry.bucket_id, snapshot)


def _snapshots_range(entry: BucketEntry, *, limit: int = 0, count_only: bool = False) -> Range:
    prefix = history_keys.snapshots_prefix(entry.bucket_id)
    return Range(prefix, prefix_end(prefix), limit=limit, count_only=count_only)


def _next_generation_end_range(entry: BucketEntry, time_us: int) -> Range:
    """Return the key range that finds the first snapshot boundary after `time_us`."""
    end = prefix_end(history_keys.generation_ends_prefix(entry.bucket_id))
    return Range(history_keys.generation_end_key(entry.bucket_id, time_us + 1), end, limit=1)


def _history_instant_at(entry: BucketEntry, ended: RangeResult, time_us: int) -> Instant:
    if ended.kvs:
        return Instant(decode(GenerationEnd, ended.kvs[0].value).generation, time_us)
    settings = entry.record.history
    return Instant(0 if settings is None else settings.generation, time_us)
