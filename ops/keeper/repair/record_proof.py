"""Decides whether a copy from the drives is provably the record that was damaged. No I/O.

A copy can be an earlier state of the record, or the record of another object with the same blobs.
Restoring such a copy would change permissions, locks or data, so similarity is not enough.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from gateway.metadata.content import LAYOUT_FIELDS
from gateway.metadata.records import (
    AccountRecord,
    ObjectRecord,
    PartRecord,
    Record,
    RecordError,
    decode,
)
from gateway.metadata.snapshots import SnapshotPart

_CHECKSUM_SIZE_BYTES: Final = 4
_MISSING_BYTES_MAX: Final = 8
"""How many bytes a record without a checksum may have lost at its end."""
_FIXED_FIELDS: Final[Mapping[type[Record], frozenset[str]]] = {
    ObjectRecord: frozenset(
        {
            *("group", "size_bytes", "etag", "etag_parts", "modified_ms", "commit_id"),
            *("checksum", "content_type", "headers", "metadata", *LAYOUT_FIELDS),
        }
    ),
    PartRecord: frozenset(PartRecord.__struct_fields__),
    SnapshotPart: frozenset(SnapshotPart.__struct_fields__),
    AccountRecord: frozenset({"account_id", "canonical_id", "created_ms", "is_root"}),
}
"""The fields that change only together with a random id elsewhere in the record."""


def is_proven_original(kind: type[Record], damaged: bytes, key: bytes, copy: bytes) -> bool:
    """Return whether `copy`, stored under `key`, is the value that turned into `damaged`.

    etcd returns a damaged value with the checksum of its original key and value, which decides. For
    other values, the undamaged bytes must leave no doubt about the damaged ones.
    """
    # The etcd package loads protobuf, which `serve` must not import at its start.
    from placement.metastore.etcd.checksums import HEADER_SIZE_BYTES, MAGIC, add_checksum

    record = _decode_or_none(kind, copy)
    if record is None:
        return False
    # `MAGIC` is prepended to a value that fails its checksum, unless its marker is unrecognizable.
    is_marked = damaged.startswith(MAGIC)
    stored = damaged.removeprefix(MAGIC)
    place = slice(HEADER_SIZE_BYTES - _CHECKSUM_SIZE_BYTES, HEADER_SIZE_BYTES)
    found, expected = stored[place], add_checksum(key, copy)[place]
    if found == expected:
        return True
    if is_marked:
        # Equal values alone prove nothing: a flip can turn a record into its earlier state. That
        # changes the whole checksum, whereas a flip in the checksum leaves three of its bytes.
        return stored[HEADER_SIZE_BYTES:] == copy and len(_differences(found, expected)) == 1
    return _is_implied_by_undamaged_bytes(record, damaged, copy)


def _is_implied_by_undamaged_bytes(record: Record, damaged: bytes, copy: bytes) -> bool:
    """Return whether `copy` differs in one byte or its end, which can have had no other value."""
    differences = _differences(damaged, copy)
    missing_bytes = len(copy) - len(damaged)
    if missing_bytes:
        return (
            not differences
            and 0 < missing_bytes <= _MISSING_BYTES_MAX
            and all(_is_fixed(type(record), copy, at) for at in range(len(damaged), len(copy)))
        )
    if len(differences) != 1:
        return False
    (at,) = differences
    return _is_fixed(type(record), copy, at) or all(
        _decode_or_none(type(record), copy[:at] + bytes([byte]) + copy[at + 1 :]) in (None, record)
        for byte in range(256)
    )


def _is_fixed(kind: type[Record], value: bytes, position: int) -> bool:
    """Return whether a byte of an intact record belongs to its header or to a fixed field."""
    fields = msgspec.msgpack.decode(value[1:], type=list[msgspec.Raw])
    end = len(value) - sum(map(len, fields))
    if position < end:
        return True
    for name, field in zip(kind.__struct_fields__, fields, strict=False):
        end += len(field)
        if position < end:
            return name in _FIXED_FIELDS.get(kind, ())
    return False


def _differences(one: bytes, other: bytes) -> list[int]:
    """Return the positions at which two values differ, up to the end of the shorter one."""
    return [at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b]


def _decode_or_none(kind: type[Record], value: bytes) -> Record | None:
    try:
        return decode(kind, value)
    except RecordError:
        return None
