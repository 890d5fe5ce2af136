"""Handles object records that cannot be decoded, so that each affects only its own object.

Writes and deletes get a placeholder record and replace it like any other. Its blobs are unknown and
cannot be queued as garbage, so the sweep finds them once the record is gone. Reads fail
(`require_readable`). Listings show the key without size or date, so that a tool that mirrors the
bucket does not treat the object as deleted.

In a versioned bucket, a write keeps a damaged current record as a noncurrent version. Its order and
id are unknown, so it gets new ones (`with_version_order`).
"""

import contextlib
from collections.abc import Callable, Sequence

import msgspec
import xxhash

from gateway.domain.versions import RANDOM_SIZE_BYTES, make_version_id
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import (
    ListedObject,
    ListedVersion,
    ObjectRecord,
    ObjectRecordDamaged,
    RecordError,
    RecordTooNew,
    UnreadableRecord,
    decode,
    decode_listed_objects,
    decode_versions,
    encode,
    is_too_new,
)
from placement.metastore.interface import KeyValue

_GROUP_ID_SIZE_BYTES = 16
_GROUP_ID_MSGPACK_HEADER = bytes((0xC4, _GROUP_ID_SIZE_BYTES))
"""The MessagePack header of a 16-byte value, used to find the blob group id in a damaged record."""
_LONG_ARRAY, _SHORT_TEXT, _SHORT_TEXT_MAX = 0xDC, 0xA0, 32
"""The MessagePack headers of an array of over 15 elements and of a string under 32 bytes."""
_PLACEHOLDER_ETAG = bytes(16)
_FIELD_TYPES = ObjectRecord.__annotations__


def entry_or_placeholder(record_key: bytes, found: KeyValue | None) -> ObjectEntry | None:
    """Decode an object's entry, using a placeholder if it is damaged. Return None if not found."""
    if found is None:
        return None
    return ObjectEntry(
        record_key, record_or_placeholder(record_key, found.value), found.mod_revision
    )


def record_or_placeholder(record_key: bytes, value: bytes) -> ObjectRecord:
    """Decode an object's record, or return a placeholder if it is damaged."""
    try:
        return decode(ObjectRecord, value)
    except RecordError:
        return _placeholder_record(record_key, value)


def with_version_order(record: ObjectRecord, order: int) -> ObjectRecord:
    """Give a damaged version's placeholder the sort position `order`, and an id derived from it."""
    return msgspec.structs.replace(record, order=order, version_id=_version_id_of(order))


def _version_id_of(order: int) -> bytes:
    return make_version_id(order, bytes(RANDOM_SIZE_BYTES))


def require_readable(entry: ObjectEntry) -> None:
    """Raise ObjectRecordDamaged or RecordTooNew if the entry is a placeholder."""
    if isinstance(entry.record, UnreadableRecord):
        if is_too_new(ObjectRecord, entry.record.stored):
            raise RecordTooNew(f"the metadata record of {entry.key!r} needs a later release")
        raise ObjectRecordDamaged(f"the metadata record of {entry.key!r} is damaged")


def decode_objects_for_listing(values: Sequence[bytes]) -> list[ListedObject]:
    """Decode object records for a listing, using placeholders for damaged ones."""
    return _decode_with_placeholders(values, [b""] * len(values), decode_listed_objects)


def decode_versions_for_listing(found: Sequence[KeyValue]) -> list[ListedVersion]:
    """Decode version records for a listing, using placeholders for damaged ones."""
    return _decode_with_placeholders(
        [kv.value for kv in found], [kv.key for kv in found], decode_versions
    )


def attributes_of_listed_version(version: ListedVersion) -> ObjectRecord:
    """Decode a listed version's owner, ACL, headers, tags and encryption, but not its blobs.

    The result is an `UnreadableRecord` if the version is damaged.
    """
    names = (
        "group",
        "commit_id",
        "content_type",
        "headers",
        "metadata",
        "tags",
        "encryption",
        "acl",
    )
    if version.modified_ms or version.etag != _PLACEHOLDER_ETAG:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
            fields = {
                name: msgspec.msgpack.decode(raw, type=_FIELD_TYPES[name])
                for name in names
                if len(raw := getattr(version, name))
            }
            return ObjectRecord(
                owner=version.owner,
                size_bytes=version.size_bytes,
                etag=version.etag,
                modified_ms=version.modified_ms,
                **fields,
            )
    return _placeholder_record(b"", b"")


def _decode_with_placeholders[H: ListedObject](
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
                heads += decode_all((encode(_placeholder_fields(record_key, value)),))
        return heads


def _placeholder_record(record_key: bytes, value: bytes) -> UnreadableRecord:
    fields = _placeholder_fields(record_key, value)
    named = {name: getattr(fields, name) for name in ObjectRecord.__struct_fields__}
    return UnreadableRecord(**named, stored=value)


def _recover_owner(value: bytes) -> str:
    """Recover the owner, which listings and access checks need, from a damaged record, or ""."""
    try:
        start = 4 if value[1] == _LONG_ARRAY else 2
        length = value[start] ^ _SHORT_TEXT
        owner = value[start + 1 : start + 1 + length].decode("ascii")
    except IndexError, UnicodeDecodeError:
        return ""
    return owner if length < _SHORT_TEXT_MAX and len(owner) == length and owner.isalnum() else ""


def _placeholder_fields(record_key: bytes, value: bytes) -> ObjectRecord:
    """Build the placeholder fields for a damaged record.

    `group_owner` is set to the record's own key, so that deleting it also deletes any reference.
    """
    order, version_id = 0, b""
    if record_key.startswith(keys.VERSIONS):
        order = keys.order_of_version(record_key)
        version_id = _version_id_of(order)
    digest = xxhash.xxh3_128_digest(value)
    at = value.find(_GROUP_ID_MSGPACK_HEADER)
    group = value[at + 2 : at + 2 + _GROUP_ID_SIZE_BYTES] if at >= 0 else b""
    return ObjectRecord(
        owner=_recover_owner(value),
        group=group if len(group) == _GROUP_ID_SIZE_BYTES else digest,
        size_bytes=0,
        etag=_PLACEHOLDER_ETAG,
        modified_ms=0,
        commit_id=digest[:8],
        version_id=version_id,
        order=order,
        delete_marker=record_key.startswith(keys.DELETE_MARKERS),
        group_owner=record_key,
    )
