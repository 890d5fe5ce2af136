"""Finds the latest tags and ACL of a replaced or deleted object, to authorize reads of it."""

from collections.abc import Callable
from functools import partial
from typing import Final

from gateway.metadata import keys
from gateway.metadata.bucket_history.past_states import first_or_none
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import decode_past_object
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import ObjectRecord, UnreadableRecord
from gateway.metadata.unreadable import entry_or_placeholder
from placement.metastore.interface import Metastore, Range, prefix_end

_STATES_PER_READ: Final = 32
_READS_BEFORE_BISECTING: Final = 2
_DELETED_VERSIONS_MAX: Final = 1000

_Predicate = Callable[[ObjectRecord], bool]


async def find_latest_metadata(metastore: Metastore, retained: ObjectEntry) -> list[ObjectEntry]:
    """Return the latest metadata of an object in history, and of the last object at its key.

    The two differ if the object was replaced, and the new object must not make a hidden one
    readable. The bucket is read before the history, so a concurrent delete cannot hide a record.
    """
    past, object_key = retained.record, keys.current_key_of_version(retained.record_key)
    since = history_keys.instant_of_history_key(retained.record_key)
    is_same = partial(is_same_object, past)
    version_key = keys.version(object_key, past.order)
    on_key, on_version = await metastore.read((Range(object_key), Range(version_key)))
    current = entry_or_placeholder(object_key, first_or_none(on_key))
    if current is not None and is_same(current.record):
        return [current]
    own = entry_or_placeholder(version_key, first_or_none(on_version))
    own = own or await _find_deleted_version(metastore, object_key, past.order, since)
    if own is None or not (is_same(own.record) or isinstance(own.record, UnreadableRecord)):
        own = await _find_last_in_history(metastore, object_key, since, is_same)
    last = current or await _find_last_in_history(
        metastore, object_key, since, lambda record: not record.delete_marker
    )
    return [each for each in (own, last) if each is not None]


def is_same_object(one: ObjectRecord, other: ObjectRecord) -> bool:
    """Return whether two records describe one object, even if its blobs or encryption changed."""
    return (one.order, one.modified_ms, one.etag) == (other.order, other.modified_ms, other.etag)


async def _find_deleted_version(
    metastore: Metastore, object_key: bytes, order: int, since: Instant
) -> ObjectEntry | None:
    """Find the version with this sort order among the first ones deleted after `since`."""
    prefix = history_keys.deleted_versions_prefix(object_key)
    deleted = await metastore.range(
        Range(prefix + since.encode(), prefix_end(prefix), _DELETED_VERSIONS_MAX, keys_only=True)
    )
    suffix = keys.version_order_suffix(order)
    for kv in reversed(deleted.kvs):
        if kv.key.endswith(suffix):
            return entry_or_placeholder(kv.key, (await metastore.get_many([kv.key]))[0])
    return None


async def _find_last_in_history(
    metastore: Metastore, object_key: bytes, since: Instant, matches: _Predicate
) -> ObjectEntry | None:
    """Return a key's newest history entry that satisfies `matches`, in fewer than 100 reads.

    Ranges cannot be read backwards, so this bisects the 96-bit instants if the first reads do not
    reach the end. It assumes that no match follows a whole read without one.
    """
    prefix, size = history_keys.past_objects_prefix(object_key), keys.INSTANT_SIZE_BYTES
    low, high = int.from_bytes(since.encode()), (1 << 8 * size) - 1
    last, reads = None, 0
    while low < high:
        start = low if reads < _READS_BEFORE_BISECTING else (low + high) // 2
        page = await metastore.range(
            Range(prefix + start.to_bytes(size), prefix + high.to_bytes(size), _STATES_PER_READ)
        )
        reads += 1
        states = filter(None, map(decode_past_object, reversed(page.kvs)))
        found = next((each for each in states if matches(each.record)), None)
        if found is None:
            high = start
        elif page.more:
            last, low = found, int.from_bytes(found.record_key[-size:]) + 1
        else:
            return found
    return last
