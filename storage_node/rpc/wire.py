"""The messages of the storage node protocol.

A header is a version byte followed by MessagePack, or by one byte per outcome. A payload is the
concatenated bytes of shards. Message fields are positional, so add new ones at the end.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Any

import msgspec
from msgspec.structs import asdict, astuple

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.ids import BlobId, DriveId
from storage_node.interface import (
    SHARD_KEY,
    DriveCondition,
    DriveReport,
    PutShardRequest,
    ShardHolder,
    ShardId,
    ShardInfo,
    ShardOutcome,
    StagedShard,
)

MESSAGE_VERSION = 1
_VERSION_BYTE = bytes((MESSAGE_VERSION,))

READ_SIZE_BYTES_MAX = 8 << 20
"""The largest payload of one GET or APPEND request. Larger transfers are split."""
BATCH_COUNT_MAX = 4096
"""The most shards in one message."""


class NodeVerb(IntEnum):
    """The RPC verbs of a storage node. Numbers 1 to 63 are reserved for them."""

    PUT = 1
    OPEN = 2
    APPEND = 3
    COMMIT = 4
    ABORT = 5
    GET = 6
    LOCATE = 7
    STAT = 8
    DELETE = 9
    LIST = 10
    REPORT_DAMAGE = 11
    DAMAGED = 12
    REPORTS = 13
    STATS = 14
    PUT_AND_COMMIT = 15
    """Served only if one process owns both the drives and the metadata (see `put_and_commit`)."""
    BEGIN_TERM = 16
    DELETE_SURPLUS = 17
    ADOPT = 18
    """Served only by the nodes of a cluster (see `ops.processes.node.adoption`)."""
    HOLDERS = 19
    HOLDERS_ON = 20
    SHARD_KEYS = 21
    BEGIN_RANGE_TERM = 22
    ARRIVALS = 23
    SEARCH = 27
    CLIENT_READS = 30
    """Names the drives that a gateway has just read directly (see `direct_read_notices`)."""
    SCRUB = 31
    ECHO = 32
    """Returns the request's payload, so that a keeper can time the link to the node."""
    TIME_FLUSH = 33
    WAIT_FOR_TROUBLE = 40
    """An empty stream that ends once a drive is not up or has a shard to repair."""


PLAIN_VERBS = frozenset({NodeVerb.GET, NodeVerb.APPEND})
"""The verbs that a node with plain shard transfers serves without TLS.

They carry no object keys or records, and cannot change or delete a stored shard.
"""


class NodeErrorCode(IntEnum):
    """The node-specific codes in RPC error frames."""

    BUSY = 16
    BAD_REQUEST = 17
    NO_SUCH_DRIVE = 18
    TERM_IS_OVER = 19


ShardTuple = tuple[bytes, bytes, int]
"""A shard on the wire: (drive, blob, index)."""
PutMessage = list[PutShardRequest]
OpenMessage = list[ShardTuple]
AppendMessage = tuple[bytes, int]
CommitMessage = list[tuple[bytes, int, bytes, int]]
"""A COMMIT request: a list of (drive, token, envelope, length)."""
AbortMessage = list[tuple[bytes, int]]
GetMessage = list[tuple[bytes, bytes, int, int, int]]
"""A GET request: a list of (drive, blob, index, offset, length)."""
LocateMessage = list[bytes]
HoldersOnMessage = dict[DriveId, list[BlobId]]
ShardKeysMessage = tuple[bytes, bytes, int]
"""A SHARD_KEYS request: the start and the end of a range of blob ids, and the limit per drive."""
ArrivalsMessage = tuple[dict[DriveId, bytes], int]
"""An ARRIVALS request: a cursor into each drive's list of new shards, and the limit per drive."""
RangeTermMessage = tuple[int, int, int]
"""A request that sets a keeper's fencing token for a [start, end) of blob ids' first bytes."""
StatMessage = tuple[list[ShardTuple], bool]
DeleteMessage = list[ShardTuple]
DeleteSurplusMessage = tuple[int, list[ShardTuple]]
"""A DELETE_SURPLUS request: the keeper's fencing token and the shards to delete."""
ListMessage = tuple[bytes, bytes, int, int]
"""A LIST request: (drive, blob, index, limit). An empty blob id lists from the start."""

InfoTuple = tuple[bytes, bytes, int, int, bytes, float]
"""A `ShardInfo` on the wire: (drive, blob, index, length, envelope, age in seconds)."""
SearchResponse = tuple[list[InfoTuple], bytes | None, int, bool]
"""A `FoundShards` on the wire. It is sent as the payload."""
HoldersResponse = list[tuple[bytes, bytes]]
"""A HOLDERS response: pairs of a drive id and the concatenated index keys of its shards."""
ReportsMessage = int | None
REPORT_FIELDS_ADDED = 4
"""The number of report fields added since the first version, from `busy` on.

A REPORTS request states how many of them the client knows. The default is zero.
"""
_ORIGINAL_REPORT_FIELD_COUNT = 9


class DriveReportMessage(msgspec.Struct, array_like=True, gc=False):
    """A `DriveReport` on the wire. Add new fields at the end; clients say how many they know."""

    drive: bytes
    path: str
    condition: str
    capacity_bytes: int
    free_bytes: int
    shards: int
    quarantined: int
    errors: int
    reason: str
    busy: float = 0.0
    repairs: str = ""
    device: int = 0
    history: bytes = b""


class ProcessLayout(msgspec.Struct, array_like=True):
    """How a node has divided its drives among processes. It is a REPORTS response's payload."""

    names: list[str]
    """The name with which each process greets clients. Every start of the node has new names."""
    drives: dict[DriveId, int]


_encoder = msgspec.msgpack.Encoder()
OUTCOMES = tuple(sorted(ShardOutcome, key=lambda outcome: outcome.value))
_OUTCOME_BYTES = {outcome: outcome.value for outcome in ShardOutcome}
_STORED = ShardOutcome.STORED
_ALL_STORED_RESPONSES = tuple(
    _VERSION_BYTE + bytes([ShardOutcome.STORED.value]) * count for count in range(49)
)
"""The precomputed responses to fully successful puts, indexed by shard count."""


def encode(message: Any) -> bytes:
    """Encode a message as a version byte followed by MessagePack."""
    return _VERSION_BYTE + _encoder.encode(message)


class MessageDecoder[T]:
    """Decodes node protocol messages of one type."""

    def __init__(self, message_type: Any) -> None:
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(message_type)

    def __call__(self, data: Buffer) -> T:
        """Decode a message. Raises ProtocolError if it has the wrong type or version."""
        if not data or data[0] != MESSAGE_VERSION:
            raise ProtocolError("unknown node message version")
        try:
            return self._decoder.decode(memoryview(data)[1:])
        except msgspec.MsgspecError as error:
            raise ProtocolError(f"malformed node message: {error}") from None


def require_batch_size[T](messages: list[T]) -> list[T]:
    """Return `messages` unchanged. Raises ValueError if there are more than `BATCH_COUNT_MAX`."""
    if len(messages) > BATCH_COUNT_MAX:
        raise ValueError("too many shards in one message")
    return messages


def encode_outcomes(outcomes: Sequence[ShardOutcome]) -> bytes:
    count = len(outcomes)
    if count < len(_ALL_STORED_RESPONSES) and outcomes.count(_STORED) == count:
        return _ALL_STORED_RESPONSES[count]
    values = _OUTCOME_BYTES
    return bytes([MESSAGE_VERSION, *[values[outcome] for outcome in outcomes]])


def decode_outcomes(data: Buffer, count: int) -> tuple[ShardOutcome, ...]:
    """Decode exactly `count` outcomes. Raises ProtocolError for anything else."""
    if count < len(_ALL_STORED_RESPONSES) and data == _ALL_STORED_RESPONSES[count]:
        return (_STORED,) * count
    if len(data) != count + 1 or data[0] != MESSAGE_VERSION:
        raise ProtocolError("the response has the wrong version or number of outcomes")
    try:
        return tuple([OUTCOMES[value] for value in data[1:]])
    except IndexError:
        raise ProtocolError("the response contains an unknown outcome") from None


def info_to_wire(info: ShardInfo) -> InfoTuple:
    return (
        info.drive,
        info.shard.blob,
        info.shard.index,
        info.length,
        info.envelope,
        info.age_seconds,
    )


def info_from_wire(fields: InfoTuple) -> ShardInfo:
    drive, blob, index, length, envelope, age = fields
    return ShardInfo(DriveId(drive), ShardId(BlobId(blob), index), length, envelope, age)


def holders_from_wire(
    response: HoldersResponse, blobs: Sequence[BlobId]
) -> tuple[list[ShardHolder], ...]:
    """Return the holders of each blob. Raises ProtocolError if the response names other blobs."""
    holders: dict[bytes, list[ShardHolder]] = {blob: [] for blob in blobs}
    try:
        for drive, keys in response:
            holder = DriveId(drive)
            for blob, index in SHARD_KEY.iter_unpack(keys):
                holders[blob].append((holder, index))
    except KeyError, struct.error:
        raise ProtocolError("the response lists shards that were not requested") from None
    return tuple([holders[blob] for blob in blobs])


def info_or_outcome_to_wire(value: ShardInfo | ShardOutcome) -> InfoTuple | int:
    return value.value if isinstance(value, ShardOutcome) else info_to_wire(value)


def info_or_outcome_from_wire(value: InfoTuple | int) -> ShardInfo | ShardOutcome:
    return outcome_from_wire(value) if isinstance(value, int) else info_from_wire(value)


def outcome_from_wire(value: int) -> ShardOutcome:
    """Return the outcome with the given number. Raises ProtocolError for an unknown number."""
    if not 0 <= value < len(OUTCOMES):
        raise ProtocolError("the response contains an unknown outcome")
    return OUTCOMES[value]


def staged_to_wire(value: StagedShard | ShardOutcome) -> tuple[int, str] | int:
    return value.value if isinstance(value, ShardOutcome) else (value.token, value.path)


def report_to_wire(report: DriveReport, *, added: int) -> tuple[object, ...]:
    """Encode a drive report for a client that knows `added` of the newer fields."""
    values: dict[str, Any] = asdict(report) | {"condition": report.condition.value}
    fields = astuple(DriveReportMessage(**values))
    return fields[: _ORIGINAL_REPORT_FIELD_COUNT + max(added, 0)]


def report_from_wire(message: DriveReportMessage) -> DriveReport:
    """Decode a drive report. Raises ProtocolError for an unknown drive condition."""
    try:
        condition = DriveCondition(message.condition)
    except ValueError:
        raise ProtocolError(f"unknown drive condition: {message.condition}") from None
    values: dict[str, Any] = asdict(message) | {"condition": condition}
    return DriveReport(**values)
