"""Encodes and decodes the HTTP/2 frames that a gRPC client needs. No I/O.

Source: RFC 9113 (frames), RFC 7541 (header compression; the package hpack does that), and gRPC's
protocol page, https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.
"""

from typing import NamedTuple
from urllib.parse import unquote

import hpack

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEAD_SIZE_BYTES = 9
MESSAGE_PREFIX_BYTES = 5
FRAME_SIZE_BYTES_DEFAULT = 16_384
FRAME_SIZE_BYTES_MAX = (1 << 24) - 1
WINDOW_DEFAULT = 65_535
WINDOW_MAX = (1 << 31) - 1

DATA, HEADERS, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    0,
    1,
    3,
    4,
    5,
    6,
    7,
    8,
    9,
)
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITY = 0x1, 0x1, 0x4, 0x8, 0x20
ENABLE_PUSH, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE = 2, 4, 5
CANCEL, REFUSED_STREAM = 8, 7

_HEADER_BLOCK_SIZE_MAX = 64 << 10
_CACHED_BLOCKS_MAX = 64


class FrameError(Exception):
    """The peer violated the HTTP/2 or gRPC protocol, so the connection is unusable."""


class Frame(NamedTuple):
    """A received HTTP/2 frame."""

    kind: int
    flags: int
    stream: int
    payload: bytes


def encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return b"%b%c%c%b%b" % (
        len(payload).to_bytes(3),
        kind,
        flags,
        stream.to_bytes(4),
        payload,
    )


def take_frames(buffer: bytearray) -> list[Frame]:
    """Take all complete frames out of the buffer. Raise FrameError if one is too large."""
    frames = []
    position, end = 0, len(buffer)
    while end - position >= HEAD_SIZE_BYTES:
        size = int.from_bytes(buffer[position : position + 3])
        if size > FRAME_SIZE_BYTES_DEFAULT:  # This client never raises SETTINGS_MAX_FRAME_SIZE.
            raise FrameError(f"a frame of {size} bytes is too large")
        begin = position + HEAD_SIZE_BYTES
        if begin + size > end:
            break
        stream = int.from_bytes(buffer[position + 5 : begin]) & 0x7FFF_FFFF
        payload = bytes(buffer[begin : begin + size])
        frames.append(Frame(buffer[position + 3], buffer[position + 4], stream, payload))
        position = begin + size
    del buffer[:position]
    return frames


def encode_settings(values: dict[int, int]) -> bytes:
    return encode_frame(
        SETTINGS, 0, 0, b"".join(k.to_bytes(2) + v.to_bytes(4) for k, v in values.items())
    )


def read_settings(payload: bytes) -> dict[int, int]:
    """Parse the payload of a SETTINGS frame. Raise FrameError if its length is invalid."""
    if len(payload) % 6:
        raise FrameError("a SETTINGS frame has an invalid length")
    return {
        int.from_bytes(payload[at : at + 2]): int.from_bytes(payload[at + 2 : at + 6])
        for at in range(0, len(payload), 6)
    }


def encode_window_update(stream: int, increment: int) -> bytes:
    return encode_frame(WINDOW_UPDATE, 0, stream, increment.to_bytes(4))


def read_uint31(payload: bytes) -> int:
    """Return the 31-bit integer at the start of a frame's payload, or raise FrameError."""
    if len(payload) < 4:
        raise FrameError("a frame is truncated")
    return int.from_bytes(payload[:4]) & 0x7FFF_FFFF


def unpadded_payload(got: Frame) -> bytes:
    """Return a frame's payload without padding and priority fields, or raise FrameError."""
    payload = got.payload
    begin, end = 0, len(payload)
    if got.flags & PADDED:
        if not payload:
            raise FrameError("a padded frame has no padding length")
        begin, end = 1, end - payload[0]
    if got.kind == HEADERS and got.flags & PRIORITY:
        begin += 5
    if begin > end:
        raise FrameError("a frame's padding is longer than its payload")
    return payload[begin:end] if begin or end != len(payload) else payload


# --- headers ---


def encode_request_headers(
    path: str, authority: str, *, tls: bool, metadata: tuple[tuple[str, str], ...]
) -> bytes:
    """Encode the headers of a gRPC call, without using HPACK's dynamic table."""
    fields = [(":method", "POST"), (":scheme", "https" if tls else "http"), (":path", path)]
    fields += [(":authority", authority), ("content-type", "application/grpc"), ("te", "trailers")]
    unindexed = [hpack.NeverIndexedHeaderTuple(*field) for field in (*fields, *metadata)]
    return hpack.Encoder().encode(unindexed, huffman=False)


class HeaderReader:
    """Decodes the header blocks of one connection, which must be passed in the order received."""

    def __init__(self) -> None:
        self._decoder = hpack.Decoder(max_header_list_size=_HEADER_BLOCK_SIZE_MAX)
        self._cached: dict[bytes, dict[str, str]] = {}

    def read(self, block: bytes) -> dict[str, str]:
        """Decode a header block into a dictionary. Raise FrameError if it is malformed."""
        known = self._cached.get(block)
        if known is not None:
            return known
        try:
            headers = {str(name): str(value) for name, value in self._decoder.decode(block)}
        except (hpack.HPACKError, UnicodeDecodeError) as error:
            raise FrameError(f"a header block cannot be decoded: {error}") from error
        if min(block, default=0) >= 0x80:
            # A block of only indexed fields leaves the table unchanged, so it can be cached.
            if len(self._cached) < _CACHED_BLOCKS_MAX:
                self._cached[block] = headers
        else:
            self._cached.clear()
        return headers


# --- gRPC ---


def encode_message(message: bytes) -> bytes:
    return b"\x00" + len(message).to_bytes(4) + message


def decode_message(body: bytes) -> bytes:
    """Return the single uncompressed message in a gRPC response body, or raise FrameError."""
    if len(body) < 5 or body[0] or int.from_bytes(body[1:5]) != len(body) - 5:
        raise FrameError("the response does not contain exactly one message")
    return body[5:]


def decode_message_size(prefix: bytes) -> int:
    """Return the size of the message that follows a gRPC prefix, or raise FrameError."""
    if prefix[0]:
        raise FrameError("a message is compressed")
    return int.from_bytes(prefix[1:])


def parse_grpc_status(headers: dict[str, str]) -> tuple[int, str]:
    """Return the gRPC status code and message in a response's headers. The default is UNKNOWN."""
    status = headers.get("grpc-status")
    if status is None or not status.isdigit():
        return 2, f"no status; HTTP {headers.get(':status', 'without status')}"
    return int(status), unquote(headers.get("grpc-message", ""))
