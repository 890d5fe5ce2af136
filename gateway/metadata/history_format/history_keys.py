"""Builds the keys of bucket history. `gateway.metadata.keys` has the table of all keys."""

from gateway.metadata import keys
from gateway.metadata.history_format.instants import Instant, decode_instant

PENDING_ID_SIZE_BYTES = 6
_BUCKET_PREFIX_SIZE_BYTES = 10
"""The length of a key's type prefix, such as `H/`, plus a bucket id."""


def past_objects_prefix(object_key: bytes) -> bytes:
    """Convert an object's metadata key, or a prefix of it, to the key prefix of its history."""
    return keys.PAST_OBJECTS + object_key[2:]


def past_object_key(object_key: bytes, instant: Instant) -> bytes:
    """Return the key of the state that an object had until `instant`."""
    return keys.PAST_OBJECTS + object_key[2:] + instant.encode()


def deleted_versions_prefix(object_key: bytes) -> bytes:
    """Return the prefix of an object's deleted versions, which sort by the instant of the delete."""
    return keys.DELETED_VERSIONS + object_key[2:]


def deleted_version_key(object_key: bytes, instant: Instant, order: int) -> bytes:
    return deleted_versions_prefix(object_key) + instant.encode() + keys.version_order_suffix(order)


def instant_of_history_key(retained_key: bytes) -> Instant:
    """Return when an object was replaced or a version deleted, from its history entry's key."""
    start = len(keys.current_key_of_version(retained_key))
    return decode_instant(retained_key[start : start + keys.INSTANT_SIZE_BYTES])


def past_settings_key(bucket_id: bytes, instant: Instant) -> bytes:
    """Return the key of the settings that a bucket had until `instant`."""
    return keys.PAST_SETTINGS + bucket_id + instant.encode()


def pending_changes_prefix(bucket_id: bytes) -> bytes:
    return keys.PENDING_CHANGES + bucket_id


def pending_changes_key(bucket_id: bytes, instant: Instant, unique: bytes, count: int) -> bytes:
    """Return the key that queues a transaction's changes. It includes `count`, to save reads."""
    return keys.PENDING_CHANGES + bucket_id + instant.encode() + unique + count.to_bytes(2, "big")


def change_count_of_pending_key(key: bytes) -> int:
    return int.from_bytes(key[-2:], "big")


def instant_of_pending_key(key: bytes) -> Instant:
    return decode_instant(
        key[_BUCKET_PREFIX_SIZE_BYTES : _BUCKET_PREFIX_SIZE_BYTES + keys.INSTANT_SIZE_BYTES]
    )


def change_pages_prefix(bucket_id: bytes) -> bytes:
    return keys.CHANGE_PAGES + bucket_id


def change_page_key(bucket_id: bytes, end_number: int) -> bytes:
    """Return the key of the change log page that ends with change number `end_number` - 1.

    The page that holds change n is therefore the first one at or after `change_page_key(id, n + 1)`.
    """
    return change_pages_prefix(bucket_id) + end_number.to_bytes(8, "big")


def end_number_of_page(key: bytes) -> int:
    return int.from_bytes(key[_BUCKET_PREFIX_SIZE_BYTES:], "big")


def head_key(bucket_id: bytes) -> bytes:
    return keys.HISTORY_HEADS + bucket_id


def snapshots_prefix(bucket_id: bytes) -> bytes:
    return keys.BUCKET_SNAPSHOTS + bucket_id


def snapshot_key(bucket_id: bytes, name: str) -> bytes:
    return snapshots_prefix(bucket_id) + name.encode()


def generation_ends_prefix(bucket_id: bytes) -> bytes:
    return keys.GENERATION_ENDS + bucket_id


def generation_end_key(bucket_id: bytes, time_us: int) -> bytes:
    """Return the key that records the end of a generation (the period between two snapshots).

    It outlives the snapshot that wrote it, and may be deleted once `HistoryHead.expired_us` has
    reached `time_us`.
    """
    return generation_ends_prefix(bucket_id) + time_us.to_bytes(8, "big")
