"""Reads objects and listings as they were at a point in time.

The state of a key at an instant is its first past state after that instant, or else its current
record. Every read also checks, at the same revision, that the point has not expired. Expiry could
otherwise make a later state appear in the place of one that it deleted.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from gateway.domain.listing import KeyPage, ListingPosition
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import BucketHistoryExpired, BucketHistoryOff, NoSuchBucketSnapshot
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    PURGED,
    BucketSnapshotRecord,
    decode_head,
    decode_past_object,
)
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.listing_keys import listing_start_key
from gateway.metadata.records import BucketHistorySettings, decode
from gateway.metadata.unreadable import entry_or_placeholder
from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Metastore,
    Range,
    RangeResult,
    prefix_end,
)

_KEYS_PER_LOOKUP: Final = (OPERATIONS_MAX - 2) // 3
_RECORDS_PER_READ_MAX: Final = 1000


class PastState(NamedTuple):
    """A key's current version at a point in time, and now. Either may be a delete marker.

    `past` is `current` if the key has not changed since. It is None if the state `is_purged`.
    """

    past: ObjectEntry | None
    current: ObjectEntry | None
    is_purged: bool = False


def first_or_none(result: RangeResult) -> KeyValue | None:
    return result.kvs[0] if result.kvs else None


def require_history(entry: BucketEntry) -> BucketHistorySettings:
    """Return the settings of a bucket's history. Raises BucketHistoryOff."""
    settings = entry.history_settings
    if settings is None:
        raise BucketHistoryOff(entry.name)
    return settings


class PastReader:
    """Reads one bucket at one point in time. It is also the `PageSource` of its listings.

    Methods raise NoSuchBucket, BucketHistoryOff, BucketHistoryExpired or NoSuchBucketSnapshot if
    the point can no longer be read. Pages end early once they have together read about
    `records_max` current records, and as many past states.
    """

    def __init__(
        self,
        metastore: Metastore,
        buckets: Buckets,
        entry: BucketEntry,
        point: PointInTime,
        records_max: float = math.inf,
    ) -> None:
        self._metastore = metastore
        self._buckets = buckets
        self._entry = entry
        self._point = point
        self._instant = point.instant.encode()
        self._records_left = records_max

    async def read(self, requests: Sequence[Range]) -> list[RangeResult]:
        """Read up to 126 key ranges atomically, checking that the point in time has not expired."""
        entry, point = self._entry, self._point
        if point.snapshot:
            keeper_key = history_keys.snapshot_key(entry.bucket_id, point.snapshot)
        else:
            keeper_key = history_keys.head_key(entry.bucket_id)
        bucket, kept, *results = await self._metastore.read(
            (Range(entry.key), Range(keeper_key), *requests)
        )
        self._require_not_expired(first_or_none(bucket), first_or_none(kept))
        return results

    def _require_not_expired(self, bucket: KeyValue | None, kept: KeyValue | None) -> None:
        point, name = self._point, self._entry.name
        settings = require_history(self._buckets.require_same_bucket(self._entry, bucket))
        if point.snapshot:
            if kept is None or decode(BucketSnapshotRecord, kept.value).instant != point.instant:
                raise NoSuchBucketSnapshot(name, point.snapshot)
        elif (
            settings.started_us != point.started_us
            or point.instant.time_us < decode_head(kept).expired_us
        ):
            raise BucketHistoryExpired(
                f"the history of bucket {name!r} no longer reaches back to that time"
            )

    def _history_start_key(self, object_key: bytes) -> bytes:
        """Return the key from which to scan an object's history after this reader's time."""
        return history_keys.past_objects_prefix(object_key) + self._instant + b"\x00"

    async def lookup(self, object_keys: Sequence[bytes]) -> list[PastState]:
        states: list[PastState] = []
        for start in range(0, len(object_keys), _KEYS_PER_LOOKUP):
            requests: list[Range] = []
            for key in object_keys[start : start + _KEYS_PER_LOOKUP]:
                end = prefix_end(history_keys.past_objects_prefix(key))
                requests += (
                    Range(self._history_start_key(key), end, limit=1),
                    Range(key),
                    Range(keys.delete_marker_key(key)),
                )
            found = list(map(first_or_none, await self.read(requests)))
            for past, on_object, on_marker in zip(
                found[::3], found[1::3], found[2::3], strict=True
            ):
                kv = on_object or on_marker
                current = None if kv is None else entry_or_placeholder(kv.key, kv)
                if past is None:
                    states.append(PastState(current, current))
                else:
                    states.append(
                        PastState(decode_past_object(past), current, past.value == PURGED)
                    )
        return states

    async def page(self, prefix: bytes, start: ListingPosition, limit: int) -> KeyPage:
        """Return a page of the objects that existed at this reader's time, with their records."""
        objects = keys.current_objects_prefix(self._entry.bucket_id)
        first = objects + keys.escape(prefix)
        begin: bytes | None = max(first, listing_start_key(objects, start))
        end = prefix_end(first)
        found: list[tuple[bytes, bytes]] = []
        size, searched_to = min(limit, _RECORDS_PER_READ_MAX) + 1, None
        # One more object than the limit is needed to tell whether the listing continues.
        while begin is not None and begin < end and len(found) <= limit:
            states, begin = await self._read_past_records(begin, end, size)
            found += [(key, value) for key, value in states if value is not None]
            self._records_left -= size
            if self._records_left <= 0 and states and (begin is not None or len(found) > limit):
                last, _ = found[limit - 1] if len(found) > limit else states[-1]
                searched_to = keys.s3_key_of_record_key(last)
                break
            size = min(size * 4, _RECORDS_PER_READ_MAX + 1)
        listed = found[:limit]
        return KeyPage(
            [keys.s3_key_of_record_key(key) for key, _ in listed],
            [value for _, value in listed],
            more=len(found) > limit or searched_to is not None,
            searched_to=searched_to,
        )

    async def _read_past_records(
        self, begin: bytes, end: bytes, size: int
    ) -> tuple[list[tuple[bytes, bytes | None]], bytes | None]:
        """Read about `size` current and history records, starting at the metadata key `begin`.

        Return the keys that were scanned, each with its past record or None, and where to continue
        (None at the end). Two consecutive calls scan at least one key.
        """
        # If `begin` is an object's key, skip its older states, however many there are.
        is_object_key = begin.endswith(keys.KEY_TERMINATOR, len(keys.OBJECTS) + 8)
        past_begin = (
            self._history_start_key(begin)
            if is_object_key
            else history_keys.past_objects_prefix(begin)
        )
        current, past = await self.read(
            (
                Range(begin, end, size),
                Range(past_begin, history_keys.past_objects_prefix(end), size),
            )
        )
        states: dict[bytes, bytes | None] = {kv.key: kv.value for kv in current.kvs}
        if is_object_key:
            states.setdefault(begin, None)
        changed: set[bytes] = set()
        for kv in past.kvs:
            key = keys.current_key_of_version(kv.key)
            states.setdefault(key, None)
            if kv.key[-keys.INSTANT_SIZE_BYTES :] > self._instant and key not in changed:
                changed.add(key)
                entry = decode_past_object(kv)
                states[key] = None if entry is None or entry.record.delete_marker else kv.value
        stops = [prefix_end(current.kvs[-1].key)] if current.more else []
        if past.more:
            last = keys.current_key_of_version(past.kvs[-1].key)
            stops.append(prefix_end(last) if last in changed else last)
        stop = min(stops, default=None)
        return [
            (key, value) for key, value in sorted(states.items()) if stop is None or key < stop
        ], stop
