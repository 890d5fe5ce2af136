"""Splits a request among a node's drive processes, and merges their replies. No I/O.

Each drive process speaks the whole node protocol for its own drives. The merged reply is the one
that a single process with all drives would have sent.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.rpc.client import Reply
from storage_node.rpc import wire
from storage_node.rpc.wire import MessageDecoder, NodeVerb

_decode: MessageDecoder[Any] = MessageDecoder(Any)
_NO_PAYLOAD = memoryview(b"")

ProcessOf = Callable[[Any], int]
"""Returns the number of the process that serves the drive with this ID."""


class RequestPart(NamedTuple):
    """One process's part of a request. `positions` are those of its shards in the whole request."""

    process: int
    header: Buffer
    payload: Sequence[Buffer] = ()
    positions: Sequence[int] = ()


class _Request(NamedTuple):
    header: Buffer
    payload: Sequence[Buffer]
    process_of: ProcessOf
    process_count: int


_Parts = Sequence[RequestPart]
_Replies = Sequence[Reply]


def split_request(
    verb: int, header: Buffer, payload: Sequence[Buffer], process_of: ProcessOf, process_count: int
) -> _Parts:
    """Return at least one part. Raises ProtocolError for a malformed request."""
    try:
        parts = _RULES[verb][0](_Request(header, payload, process_of, process_count))
    except (TypeError, IndexError, ValueError) as error:
        raise ProtocolError(f"malformed node message: {error}") from None
    return parts or [RequestPart(0, header, payload)]


def merge_replies(verb: int, parts: _Parts, replies: _Replies) -> Reply:
    return replies[0] if len(parts) == 1 else _RULES[verb][1](parts, replies)


def opened_shards(header: Buffer, reply: Reply) -> wire.AbortMessage:
    """Return the drive and token of each shard that an OPEN request has staged."""
    results = zip(_decode(header), _decode(reply.header), strict=True)
    return [(shard[0], result[0]) for shard, result in results if not isinstance(result, int)]


def closed_shards(header: Buffer) -> wire.AbortMessage:
    """Return the drive and token of each staged shard that a COMMIT or ABORT request ends."""
    return [(drive, token) for drive, token, *_ in _decode(header)]


# -- Requests --


def _group(shards: list[Any], process_of: ProcessOf) -> dict[int, list[int]]:
    """Return the positions of each process's shards. A shard's first field is its drive."""
    groups: dict[int, list[int]] = {}
    for position, shard in enumerate(wire.require_batch_size(shards)):
        groups.setdefault(process_of(shard[0]), []).append(position)
    return groups


def _split_shards(request: _Request, field: int | None = None) -> _Parts:
    """Split a list of shards, which is either the whole message or one `field` of it."""
    message = _decode(request.header)
    shards, parts = message if field is None else message[field], []
    for process, positions in _group(shards, request.process_of).items():
        own = [shards[position] for position in positions]
        if field is not None:
            own = [*message[:field], own, *message[field + 1 :]]
        parts.append(RequestPart(process, wire.encode(own), (), positions))
    return parts


def _split_put(request: _Request) -> _Parts:
    shards, data, parts = _decode(request.header), memoryview(b"".join(request.payload)), []
    for process, positions in _group(shards, request.process_of).items():
        own, payload, size = [], [], 0
        for position in positions:
            drive, blob, index, envelope, offset, length, *rest = shards[position]
            if offset < 0 or len(piece := data[offset : offset + length]) != length:
                raise ValueError("a shard exceeds the payload")
            own.append((drive, blob, index, envelope, size, length, *rest))
            payload.append(piece)
            size += length
        parts.append(RequestPart(process, wire.encode(own), payload, positions))
    return parts


def _split_by_drive(request: _Request) -> _Parts:
    groups: dict[int, dict[bytes, Any]] = {}
    for drive, value in dict(_decode(request.header)).items():
        groups.setdefault(request.process_of(drive), {})[drive] = value
    return [RequestPart(process, wire.encode(own)) for process, own in groups.items()]


def _to_one_drive(request: _Request) -> _Parts:
    message = _decode(request.header)
    drive = message[0] if isinstance(message, list) else message
    return [RequestPart(request.process_of(drive), request.header, request.payload)]


def _to_all(request: _Request) -> _Parts:
    return [RequestPart(process, request.header) for process in range(request.process_count)]


# -- Replies --


def _reply(message: object, payload: Buffer = _NO_PAYLOAD) -> Reply:
    return Reply(memoryview(wire.encode(message)), memoryview(payload))


def _in_request_order(parts: _Parts, results: Sequence[Sequence[Any]]) -> list[Any]:
    merged: list[Any] = [None] * sum(map(len, results))
    for part, own in zip(parts, results, strict=True):
        if len(own) != len(part.positions):
            raise ProtocolError("a drive process returned the wrong number of results")
        for position, result in zip(part.positions, own, strict=True):
            merged[position] = result
    return merged


def _merge_outcomes(parts: _Parts, replies: _Replies) -> Reply:
    outcomes = _in_request_order(parts, [reply.header[1:] for reply in replies])
    return Reply(memoryview(bytes([wire.MESSAGE_VERSION, *outcomes])), _NO_PAYLOAD)


def _merge_results(parts: _Parts, replies: _Replies) -> Reply:
    return _reply(_in_request_order(parts, [_decode(reply.header) for reply in replies]))


def _merge_reads(parts: _Parts, replies: _Replies) -> Reply:
    def cut(reply: Reply) -> list[tuple[int, memoryview]]:
        reads, start = [], 0
        for size in _decode(reply.header):  # a negative size stands for an outcome
            end = start + max(size, 0)
            reads.append((size, reply.payload[start:end]))
            start = end
        return reads

    sizes, data = zip(*_in_request_order(parts, [cut(reply) for reply in replies]), strict=True)
    return _reply(sizes, b"".join(data))


def _merge_locations(_: _Parts, replies: _Replies) -> Reply:
    by_blob = zip(*[_decode(reply.header) for reply in replies], strict=True)
    return _reply([[shard for shards in found for shard in shards] for found in by_blob])


def _merge_damaged(parts: _Parts, replies: _Replies) -> Reply:
    limit = min(_decode(parts[0].header), wire.BATCH_COUNT_MAX)
    return _reply([shard for reply in replies for shard in _decode(reply.header)][:limit])


def _join_headers(_: _Parts, replies: _Replies) -> Reply:
    return _reply([item for reply in replies for item in _decode(reply.header)])


def _join_payloads(_: _Parts, replies: _Replies) -> Reply:
    return _reply(None, wire.encode([item for reply in replies for item in _decode(reply.payload)]))


def _first(_: _Parts, replies: _Replies) -> Reply:
    return replies[0]


_RULES: Mapping[int, tuple[Callable[[_Request], _Parts], Callable[[_Parts, _Replies], Reply]]] = {
    NodeVerb.PUT: (_split_put, _merge_outcomes),
    NodeVerb.OPEN: (_split_shards, _merge_results),
    NodeVerb.APPEND: (_to_one_drive, _first),
    NodeVerb.COMMIT: (_split_shards, _merge_outcomes),
    NodeVerb.ABORT: (_split_shards, _first),
    NodeVerb.GET: (_split_shards, _merge_reads),
    NodeVerb.CLIENT_READS: (_to_all, _first),
    NodeVerb.LOCATE: (_to_all, _merge_locations),
    NodeVerb.HOLDERS: (_to_all, _join_headers),
    NodeVerb.HOLDERS_ON: (_split_by_drive, _join_headers),
    NodeVerb.SHARD_KEYS: (_to_all, _join_payloads),
    NodeVerb.ARRIVALS: (_to_all, _join_payloads),
    NodeVerb.STAT: (partial(_split_shards, field=0), _merge_results),
    NodeVerb.DELETE: (_split_shards, _merge_outcomes),
    NodeVerb.BEGIN_TERM: (_to_all, _first),
    NodeVerb.BEGIN_RANGE_TERM: (_to_all, _first),
    NodeVerb.DELETE_SURPLUS: (partial(_split_shards, field=1), _merge_outcomes),
    NodeVerb.LIST: (_to_one_drive, _first),
    NodeVerb.SEARCH: (_to_one_drive, _first),
    NodeVerb.SCRUB: (_to_one_drive, _first),
    NodeVerb.REPORT_DAMAGE: (_to_one_drive, _first),
    NodeVerb.DAMAGED: (_to_all, _merge_damaged),
    NodeVerb.TIME_FLUSH: (_to_one_drive, _first),
}

DRIVE_VERBS = frozenset(_RULES)
"""The requests that drive processes answer. The node's main process answers all others."""
