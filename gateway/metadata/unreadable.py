"""Object records that cannot be decoded: one costs its own object, and no other.

Whoever writes or deletes gets a stand-in for the record, and ends it as any other. Its blobs are not
known, so nothing of them is queued as garbage: the sweep finds them once the record is gone. Whoever
reads the object is refused (`demand_readable`). Listings show the key, without size and date: a tool
that mirrors a bucket must not take the object for deleted.
"""

from collections.abc import Callable, Sequence
from typing import TypeVar

import xxhash

from gateway.domain.versions import RANDOM_SIZE_BYTES, id_at
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import (
    ListedObject,
    ListedVersion,
    ObjectRecord,
    ObjectRecordDamaged,
    RecordError,
    UnreadableRecord,
    decode,
    decode_listed,
    decode_versions,
    encode,
)
from placement.metastore.interface import KeyValue

_GROUP_SIZE_BYTES = 16
_GROUP_HEAD = bytes((0xC4, _GROUP_SIZE_BYTES))
"""How MessagePack begins so many bytes. The group is the first such field of a record."""
_LONG_ARRAY, _SHORT_TEXT, _SHORT_TEXT_MAX = 0xDC, 0xA0, 32
"""How it begins an array of more than 15 elements, and a text of less than 32 bytes."""
_ETAG = bytes(16)

H = TypeVar("H", ListedObject, ListedVersion)


def entry_in_place(record_key: bytes, found: KeyValue | None) -> ObjectEntry | None:
    """What is at an object's key, for whoever replaces or ends it."""
    if found is None:
        return None
    return ObjectEntry(record_key, record_in_place(record_key, found.value), found.mod_revision)


def record_in_place(record_key: bytes, value: bytes) -> ObjectRecord:
    """The record, or its stand-in."""
    try:
        return decode(ObjectRecord, value)
    except RecordError:
        return _stand_in(record_key, value)


def demand_readable(entry: ObjectEntry) -> None:
    """Raises ObjectRecordDamaged for a stand-in."""
    if isinstance(entry.record, UnreadableRecord):
        raise ObjectRecordDamaged(f"the metadata record of {entry.key!r} is damaged")


def listed_objects(values: Sequence[bytes]) -> list[ListedObject]:
    """What listings show of these records."""
    return _heads(values, [b""] * len(values), decode_listed)


def listed_versions(found: Sequence[KeyValue]) -> list[ListedVersion]:
    """The same, of versions."""
    return _heads([kv.value for kv in found], [kv.key for kv in found], decode_versions)


def _heads(
    values: Sequence[bytes],
    record_keys: Sequence[bytes],
    decode_all: Callable[[Sequence[bytes]], list[H]],
) -> list[H]:
    try:
        return decode_all(values)
    except RecordError:
        heads: list[H] = []
        for record_key, value in zip(record_keys, values, strict=True):
            try:
                heads += decode_all((value,))
            except RecordError:
                heads += decode_all((encode(_fields(record_key, value)),))
        return heads


def _stand_in(record_key: bytes, value: bytes) -> UnreadableRecord:
    fields = _fields(record_key, value)
    named = {name: getattr(fields, name) for name in ObjectRecord.__struct_fields__}
    return UnreadableRecord(**named, stored=value)


def _owner(value: bytes) -> str:
    """The first field, if it is still there: listings and permissions ask whose an object is."""
    try:
        start = 4 if value[1] == _LONG_ARRAY else 2
        length = value[start] ^ _SHORT_TEXT
        owner = value[start + 1 : start + 1 + length].decode("ascii")
    except (IndexError, UnicodeDecodeError):
        return ""
    return owner if length < _SHORT_TEXT_MAX and len(owner) == length and owner.isalnum() else ""


def _fields(record_key: bytes, value: bytes) -> ObjectRecord:
    """`group_owner` is the key itself, so that a reference from there goes with the record."""
    order, version_id = 0, b""
    if record_key.startswith(keys.VERSIONS):
        order = keys.order_at(record_key)
        version_id = id_at(order, bytes(RANDOM_SIZE_BYTES))
    digest = xxhash.xxh3_128_digest(value)
    at = value.find(_GROUP_HEAD)
    group = value[at + 2 : at + 2 + _GROUP_SIZE_BYTES] if at >= 0 else b""
    return ObjectRecord(
        owner=_owner(value),
        group=group if len(group) == _GROUP_SIZE_BYTES else digest,
        size_bytes=0,
        etag=_ETAG,
        modified_ms=0,
        commit_id=digest[:8],
        version_id=version_id,
        order=order,
        delete_marker=record_key.startswith(keys.MARKERS),
        group_owner=record_key,
    )
