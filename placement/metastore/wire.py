"""The RPC messages to a metastore's writing process, encoded as versioned MessagePack arrays.

It uses verbs 64 to 71. tests/unit/placement/metastore/test_metastore_wire.py pins the bytes.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any

import msgspec

from placement.buffer import Buffer
from placement.errors import (
    DuplicateKey,
    LeaseNotFound,
    MetastoreFull,
    MetastoreUnavailable,
    OutcomeUnknown,
    PlacementError,
    ProtocolError,
    RequestTooLarge,
    RevisionCompacted,
)
from placement.metastore.interface import (
    Compare,
    DeleteResult,
    Event,
    KeyValue,
    Operation,
    PutResult,
    Range,
    RangeResult,
    Result,
    Txn,
    TxnResult,
    WatchBatch,
)
from placement.rpc.frames import RemoteError

FORMAT_VERSION = 1


class MetastoreVerb(IntEnum):
    """The RPC requests that the process which writes the metadata serves to other processes."""

    TXN = 64
    READ = 65
    WATCH = 66
    LEASE_GRANT = 67
    LEASE_KEEP_ALIVE = 68
    LEASE_REVOKE = 69
    COMPACT = 70
    VERIFY = 71
    VERIFY_ROWS = 72
    """Served only by the storage process of `serve`."""


class MetastoreErrorCode(IntEnum):
    """The RPC error codes of the process that writes the metadata."""

    COMPACTED = 16
    TOO_LARGE = 17
    DUPLICATE_KEY = 18
    LEASE_NOT_FOUND = 19
    UNAVAILABLE = 20
    OUTCOME_UNKNOWN = 21
    INVALID = 22
    FULL = 23


_DELETE, _RANGE, _TXN = 1, 2, 3
_KEY_VALUE_FIELDS = len(KeyValue.__struct_fields__)
_PUT_RESULT = PutResult()
_encode = msgspec.msgpack.Encoder().encode
_decode: Callable[[Buffer], Any] = msgspec.msgpack.Decoder().decode


class _TxnMessage(msgspec.Struct, array_like=True, gc=False):
    """The wire form of a transaction. Fields appended by newer releases are ignored."""

    version: int
    compares: tuple[Compare, ...]
    success: tuple[Operation, ...]
    failure: tuple[Operation, ...]


_decode_txn = msgspec.msgpack.Decoder(_TxnMessage).decode


def encode_values(*values: object) -> bytes:
    return _encode((FORMAT_VERSION, *values))


def decode_values(data: Buffer, count: int) -> list[Any]:
    """Return the first `count` values of a message, ignoring any that newer releases append.

    Raise ProtocolError if the message has another version or too few values.
    """
    try:
        values = _decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"not a metastore message: {error}") from error
    if not isinstance(values, list) or len(values) <= count or values[0] != FORMAT_VERSION:
        raise ProtocolError("not a metastore message of this version")
    return values[1 : count + 1]


# --- transactions ---


def encode_txn(txn: Txn) -> bytes:
    return _encode((FORMAT_VERSION, txn.compares, txn.success, txn.failure))


def decode_txn(data: Buffer) -> Txn:
    """Decode the header of a TXN request. Raise ProtocolError if it is malformed."""
    try:
        message = _decode_txn(data)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ProtocolError(f"a transaction cannot be read: {error}") from error
    if message.version != FORMAT_VERSION:
        raise ProtocolError("not a metastore message of this version")
    return Txn(message.compares, message.success, message.failure)


def encode_txn_result(result: TxnResult) -> bytes:
    return _encode((FORMAT_VERSION, *pack_txn_result(result)))


def decode_txn_result(data: Buffer) -> TxnResult:
    """Decode the header of a TXN response. Raise ProtocolError if it is malformed."""
    return unpack_txn_result(*decode_values(data, 3))


def pack_txn_result(result: TxnResult) -> tuple[bool, int, list[object]]:
    return (result.succeeded, result.revision, [_pack_result(one) for one in result.results])


def _pack_result(result: Result) -> object:
    if result is _PUT_RESULT or isinstance(result, PutResult):
        return None
    if isinstance(result, DeleteResult):
        return (_DELETE, result.deleted)
    if isinstance(result, RangeResult):
        return (_RANGE, *_pack_range_result(result))
    return (_TXN, *pack_txn_result(result))


def unpack_txn_result(succeeded: bool, revision: int, results: list[Any]) -> TxnResult:
    return TxnResult(
        succeeded,
        revision,
        tuple([_PUT_RESULT if one is None else _unpack_result(*one) for one in results]),
    )


def _unpack_result(kind: int, *fields: Any) -> Result:
    if kind == _DELETE:
        return DeleteResult(*fields)
    if kind == _RANGE:
        return _unpack_range_result(*fields)
    return unpack_txn_result(*fields)


# --- reads and watches ---


def encode_ranges(requests: Sequence[Range]) -> bytes:
    return encode_values([msgspec.structs.astuple(request) for request in requests])


def decode_ranges(data: Buffer) -> tuple[Range, ...]:
    """Decode the header of a READ request. Raise ProtocolError if it is malformed."""
    try:
        return tuple(Range(*fields) for fields in decode_values(data, 1)[0])
    except TypeError as error:
        raise ProtocolError(f"a range cannot be read: {error}") from error


def encode_range_results(results: Sequence[RangeResult]) -> bytes:
    return encode_values([_pack_range_result(result) for result in results])


def decode_range_results(data: Buffer) -> tuple[RangeResult, ...]:
    """Decode the header of a READ response. Raise ProtocolError if it is malformed."""
    return tuple(_unpack_range_result(*fields) for fields in decode_values(data, 1)[0])


def encode_watch_batch(batch: WatchBatch) -> bytes:
    return encode_values(
        batch.revision,
        [
            (event.deleted, *msgspec.structs.astuple(event.kv))
            if event.previous is None
            else (event.deleted, *msgspec.structs.astuple(event.kv), event.previous)
            for event in batch.events
        ],
    )


def decode_watch_batch(data: Buffer) -> WatchBatch:
    """Decode one element of a WATCH stream. Raise ProtocolError if it is malformed."""
    revision, events = decode_values(data, 2)
    return WatchBatch(revision, tuple(_unpack_event(*event) for event in events))


def _unpack_event(deleted: Any, *fields: Any) -> Event:
    kv = KeyValue(*fields[:_KEY_VALUE_FIELDS])
    if len(fields) == _KEY_VALUE_FIELDS:
        return Event(kv, deleted)
    return Event(kv, deleted, KeyValue(*fields[_KEY_VALUE_FIELDS]))


def _pack_range_result(result: RangeResult) -> tuple[object, ...]:
    return (result.revision, result.kvs, result.more, result.count)


def _unpack_range_result(revision: int, kvs: list[Any], more: bool, count: int) -> RangeResult:
    return RangeResult(revision, tuple([KeyValue(*kv) for kv in kvs]), more, count)


# --- errors ---


_ERROR_KINDS: dict[int, type[PlacementError]] = {
    MetastoreErrorCode.TOO_LARGE: RequestTooLarge,
    MetastoreErrorCode.DUPLICATE_KEY: DuplicateKey,
    MetastoreErrorCode.LEASE_NOT_FOUND: LeaseNotFound,
    MetastoreErrorCode.OUTCOME_UNKNOWN: OutcomeUnknown,
    MetastoreErrorCode.FULL: MetastoreFull,
    MetastoreErrorCode.UNAVAILABLE: MetastoreUnavailable,  # after its subclasses
}


def to_remote_error(error: Exception) -> RemoteError:
    if isinstance(error, RevisionCompacted):
        return RemoteError(MetastoreErrorCode.COMPACTED, str(error.revision))
    for code, kind in _ERROR_KINDS.items():
        if isinstance(error, kind):
            return RemoteError(code, str(error))
    return RemoteError(MetastoreErrorCode.INVALID, f"{type(error).__name__}: {error}")


def from_remote_error(failure: RemoteError) -> Exception:
    if failure.code == MetastoreErrorCode.COMPACTED:
        return RevisionCompacted(int(failure.message))
    if failure.code == MetastoreErrorCode.INVALID:
        return ValueError(failure.message)
    return _ERROR_KINDS.get(failure.code, MetastoreUnavailable)(failure.message)
