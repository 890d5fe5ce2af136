"""Converts between the metastore's types and etcd's protobuf messages.

Requests are encoded by hand (https://protobuf.dev/programming-guides/encoding/). That costs a third
as much as filling in the generated classes, and lets a batch be assembled from its members' bytes.
Responses are parsed by the generated classes. A test compares both encodings.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from placement.metastore.etcd.checksums import MAGIC, ChecksumMismatch, add_checksum, verified_value
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    DeleteRange,
    DeleteResult,
    Event,
    KeyValue,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Result,
    Txn,
    TxnResult,
)

_PUT_RESULT = PutResult()
_DELETE_EVENT_TYPE = 1  # Event.EventType.DELETE

# Tags: field number × 8 + wire type (0 for a varint, 2 for bytes).
_COMPARE, _SUCCESS, _FAILURE = b"\x0a", b"\x12", b"\x1a"  # TxnRequest
_RANGE, _PUT, _DELETE, _TXN = b"\x0a", b"\x12", b"\x1a", b"\x22"  # RequestOp
_KEY, _RANGE_END = b"\x0a", b"\x12"  # RangeRequest, DeleteRangeRequest; PutRequest: key, value
_LIMIT, _REVISION, _KEYS_ONLY, _COUNT_ONLY = b"\x18", b"\x20", b"\x40\x01", b"\x48\x01"
_LEASE_FIELD_TAG = b"\x18"  # PutRequest
_COMPARE_KEY, _COMPARE_RANGE_END = b"\x1a", b"\x82\x04"
_OPERAND_FIELD_TAGS = {  # Compare: tag of the operand
    ComparedKeyProperty.VERSION: b"\x20",
    ComparedKeyProperty.CREATE_REVISION: b"\x28",
    ComparedKeyProperty.MOD_REVISION: b"\x30",
    ComparedKeyProperty.VALUE: b"\x3a",
    ComparedKeyProperty.LEASE: b"\x40",
}
_MOD_REVISION = ComparedKeyProperty.MOD_REVISION
_VALUE = ComparedKeyProperty.VALUE
_EQUAL = CompareOperator.EQUAL


# --- requests ---


def encode_key(key: bytes) -> bytes:
    return _encode_protobuf_field(_KEY, key)


def encode_range(request: Range) -> bytes:
    message = _encode_protobuf_field(_KEY, request.key)
    if request.range_end:
        message += _encode_protobuf_field(_RANGE_END, request.range_end)
    if request.limit:
        message += _LIMIT + _varint(request.limit)
    if request.revision:
        message += _REVISION + _varint(request.revision)
    if request.keys_only:
        message += _KEYS_ONLY
    if request.count_only:
        message += _COUNT_ONLY
    return message


def add_revision_to_range(message: bytes, revision: int) -> bytes:
    """Add a revision to an encoded RangeRequest that has none."""
    return message + _REVISION + _varint(revision)


def encode_reads(ranges: Iterable[bytes]) -> bytes:
    return b"".join(
        [_encode_protobuf_field(_SUCCESS, _encode_protobuf_field(_RANGE, one)) for one in ranges]
    )


def encode_txn(txn: Txn, *, checksums: bool = False) -> bytes:
    """Encode a TxnRequest. With `checksums`, every value that it puts gets a checksum."""
    if checksums and any(compare.target is _VALUE for compare in txn.compares):
        raise ValueError("values cannot be compared once they have checksums: compare revisions")
    fields = [
        _encode_protobuf_field(_COMPARE, _encode_compare(compare)) for compare in txn.compares
    ]
    fields += [
        _encode_protobuf_field(_SUCCESS, _encode_operation(operation, checksums))
        for operation in txn.success
    ]
    fields += [
        _encode_protobuf_field(_FAILURE, _encode_operation(operation, checksums))
        for operation in txn.failure
    ]
    return b"".join(fields)


def encode_batch(members: Iterable[bytes], any_key: bytes) -> bytes:
    """Combine encoded TxnRequests as the children of one TxnRequest.

    Up to version 3.6, etcd counts only a transaction's top-level puts against its quota (costTxn in
    server/storage/quota.go), so a batch would bypass the quota and even the NOSPACE alarm. The
    failure branch, which never runs, therefore contains a put of `any_key`. The user must have
    permission to write that key.
    """
    fields = [
        _encode_protobuf_field(_SUCCESS, _encode_protobuf_field(_TXN, one)) for one in members
    ]
    fields.append(
        _encode_protobuf_field(
            _FAILURE, _encode_protobuf_field(_PUT, _encode_protobuf_field(_KEY, any_key))
        )
    )
    return b"".join(fields)


def _encode_protobuf_field(tag: bytes, content: bytes) -> bytes:
    size = len(content)
    if size < 128:
        return b"%b%c%b" % (tag, size, content)
    if size < 16384:
        return b"%b%c%c%b" % (tag, size & 127 | 128, size >> 7, content)
    return tag + _varint(size) + content


def _varint(value: int) -> bytes:
    if 0 <= value < 128:
        return b"%c" % value
    value &= 0xFFFF_FFFF_FFFF_FFFF
    digits = bytearray()
    while value > 127:
        digits.append(value & 127 | 128)
        value >>= 7
    digits.append(value)
    return bytes(digits)


def _encode_compare(compare: Compare) -> bytes:
    key, operand = compare.key, compare.operand
    if isinstance(operand, bytes):
        tail = _encode_protobuf_field(_OPERAND_FIELD_TAGS[compare.target], operand)
    elif compare.target is _MOD_REVISION:
        tail = b"\x30" + _varint(operand)
        if compare.relation is _EQUAL and compare.range_end is None:  # the common case
            return b"\x10\x02" + _encode_protobuf_field(_COMPARE_KEY, key) + tail
    else:
        tail = _OPERAND_FIELD_TAGS[compare.target] + _varint(operand)
    if compare.range_end:
        tail += _encode_protobuf_field(_COMPARE_RANGE_END, compare.range_end)
    head = b"\x08%c\x10%c" % (compare.relation.value, compare.target.value)
    return head + _encode_protobuf_field(_COMPARE_KEY, key) + tail


def _encode_operation(operation: Operation, checksums: bool) -> bytes:
    if isinstance(operation, Put):
        key, value = operation.key, operation.value
        message = _encode_protobuf_field(_KEY, key) + _encode_protobuf_field(
            _RANGE_END, add_checksum(key, value) if checksums else value
        )
        if operation.lease:
            message += _LEASE_FIELD_TAG + _varint(operation.lease)
        return _encode_protobuf_field(_PUT, message)
    if isinstance(operation, Range):
        return _encode_protobuf_field(_RANGE, encode_range(operation))
    if isinstance(operation, DeleteRange):
        message = _encode_protobuf_field(_KEY, operation.key)
        if operation.range_end:
            message += _encode_protobuf_field(_RANGE_END, operation.range_end)
        return _encode_protobuf_field(_DELETE, message)
    return _encode_protobuf_field(_TXN, encode_txn(operation, checksums=checksums))


# --- responses ---


def decode_key_value(kv: Any, strict: bool = False) -> KeyValue:
    """Decode a KeyValue and verify its checksum.

    If the checksum fails, raise ChecksumMismatch if `strict`. Otherwise return the stored bytes
    behind `MAGIC`, so that every record decoder rejects them.
    """
    key, stored = kv.key, kv.value
    try:
        value = verified_value(key, stored)
    except ChecksumMismatch:
        if strict:
            raise
        value = MAGIC + stored
    return KeyValue(key, value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def decode_range(response: Any, revision: int, *, strict: bool = False) -> RangeResult:
    """Decode a RangeResponse that was read at `revision`. See `decode_key_value` for `strict`."""
    kvs = tuple([decode_key_value(kv, strict) for kv in response.kvs])
    return RangeResult(revision, kvs, response.more, response.count)


def decode_txn(txn: Txn, response: Any, revision: int) -> TxnResult:
    """Decode the TxnResponse for `txn`. `revision` is the revision after the whole batch."""
    succeeded = response.succeeded
    operations = txn.success if succeeded else txn.failure
    return TxnResult(
        succeeded, revision, _decode_operation_results(operations, response.responses, revision)
    )


def decode_event(event: Any) -> Event:
    previous = decode_key_value(event.prev_kv) if event.HasField("prev_kv") else None
    return Event(decode_key_value(event.kv), event.type == _DELETE_EVENT_TYPE, previous)


def _decode_operation_results(
    operations: Sequence[Operation], responses: Iterable[Any], revision: int
) -> tuple[Result, ...]:
    results: list[Result] = []
    for operation, response in zip(operations, responses, strict=True):
        if isinstance(operation, Put):
            results.append(_PUT_RESULT)
        elif isinstance(operation, Range):
            results.append(decode_range(response.response_range, revision))
        elif isinstance(operation, DeleteRange):
            results.append(DeleteResult(response.response_delete_range.deleted))
        else:
            results.append(decode_txn(operation, response.response_txn, revision))
    return tuple(results)
