"""Reads the responses of a watch in fragments of bounded size.

A watch that has fallen behind receives up to 1,000 revisions in one response. etcd can fragment
that response itself, but the time it needs is quadratic in the number of events per fragment, which
stalls a member during a mass deletion. The client therefore splits responses as they arrive: any run
of a protobuf message's fields is itself a valid message.
"""

from collections.abc import AsyncGenerator
from typing import Any

from placement.metastore.etcd.calls import ResponseStream
from placement.metastore.etcd.errors import CallFailed, StatusCode
from placement.metastore.etcd.stubs import rpc_pb2 as pb

FRAGMENT_BYTES = 1 << 20
"""How much of a response is read at a time. A fragment may be larger by one event."""

# Protobuf's wire types. Source: https://protobuf.dev/programming-guides/encoding/.
_VARINT, _LENGTH_DELIMITED = 0, 2
_FIXED_SIZE_BY_WIRE_TYPE = {1: 8, 5: 4}


async def read_responses(stream: ResponseStream) -> AsyncGenerator[Any]:
    """Yield a stream's `WatchResponse` messages until it raises CallFailed.

    A large response is split as etcd would split it: each fragment has events, and all but the last
    have `fragment` set. Only the first has the header.
    """
    while True:
        remaining = await stream.read_message_size()
        response, unparsed = pb.WatchResponse(), b""
        while remaining:
            size = min(remaining, FRAGMENT_BYTES)
            unparsed += await stream.read_exactly(size)
            remaining -= size
            end = _size_of_complete_fields(unparsed) if remaining else len(unparsed)
            fields, unparsed = unparsed[:end], unparsed[end:]
            if response.events and (following := pb.WatchResponse.FromString(fields)).events:
                following.fragment |= response.fragment  # The response may be etcd's own fragment.
                response.fragment = True
                yield response
                response = following
            else:
                response.MergeFromString(fields)
        yield response


def _size_of_complete_fields(data: bytes) -> int:
    """Return where the last complete field ends in the beginning of a protobuf message."""
    complete = 0
    while (end := _find_field_end(data, complete)) <= len(data):
        complete = end
    return complete


def _find_field_end(data: bytes, start: int) -> int:
    """Return the end of the field at `start`, which lies beyond `data` if the field is cut off."""
    tag, position = _decode_varint(data, start)
    wire_type = tag & 7
    if wire_type == _LENGTH_DELIMITED:
        length, position = _decode_varint(data, position)
        return position + length
    if wire_type == _VARINT:
        return _decode_varint(data, position)[1]
    if wire_type not in _FIXED_SIZE_BY_WIRE_TYPE:
        raise CallFailed(StatusCode.INTERNAL, f"a response has the invalid wire type {wire_type}")
    return position + _FIXED_SIZE_BY_WIRE_TYPE[wire_type]


def _decode_varint(data: bytes, start: int) -> tuple[int, int]:
    """Return the value at `start` and its end, which lies beyond `data` if it is cut off."""
    value = 0
    for index, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, start + index + 1
    return value, len(data) + 1
