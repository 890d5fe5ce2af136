"""The RPC frame format: header, handshake and errors.

A frame is a 24-byte little-endian header, then `header length` header bytes, then the payload:

    u32 length of what follows the 24 bytes · u64 request id · u16 verb · u8 kind · u8 flags
    u32 header length · u32 deadline in milliseconds (0: none), counted from sending

Each side's first frame is its hello: magic, the range of protocol versions it speaks, its feature
bits and, where it authenticates itself, a nonce as header, its name as payload. Then, with a nonce,
comes its proof (`handshake`). Frames until then are short.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

from placement.buffer import Buffer
from placement.errors import PeerUnavailable, PlacementError, ProtocolError

FRAME_HEADER = struct.Struct("<IQHBBII")
FRAME_HEADER_SIZE_BYTES = FRAME_HEADER.size
FRAME_SIZE_BYTES_MAX = 16 << 20
"""Limit on a frame's header plus payload. A larger frame closes the connection."""

HANDSHAKE_FRAME_SIZE_BYTES_MAX = 1024
"""Limit on the size of a frame before the handshake is complete."""

BACKGROUND_FLAG = 1
"""Frame flag: no client is waiting for this call, so it may be queued."""
JOB_CALL_FLAG = 2
"""Frame flag: a short call from a background job, which need not queue behind client calls."""
LAST_PRIORITY = 63
"""The least urgent priority of a background call. Lower numbers go first."""
_PRIORITY_SHIFT = 2

_HELLO = struct.Struct("<8sHHQ")
_MAGIC = b"OSTRAKA\x00"
NONCE_SIZE_BYTES = 32
AUTHENTICATION_FEATURE = 1
"""Feature bit: the peer authenticates, with a nonce in its first frame and then an HMAC."""
VERSION_MIN = 1
VERSION_MAX = 1
_ERROR_CODE = struct.Struct("<I")


class FrameKind(IntEnum):
    """The type of an RPC frame."""

    HELLO = 0
    CALL = 1
    REPLY = 2
    ERROR = 3
    PUSH = 4
    END = 5
    CANCEL = 6
    PROOF = 7
    PING = 8
    PONG = 9


class ErrorCode(IntEnum):
    """Error codes of the RPC layer. Services use codes from 16 upward."""

    INTERNAL = 1
    UNKNOWN_VERB = 2
    CANCELLED = 3
    CLOSING = 4
    REPLY_TOO_LARGE = 5
    TLS_REQUIRED = 6


class RemoteError(PlacementError):
    """The peer responded with an error. `code` is an `ErrorCode` or a service's own code, which
    that service's client translates."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(f"{message} (code {code})")
        self.code = code
        self.message = message


class RequestNotSent(PeerUnavailable):
    """The request was never sent, so it is safe to retry."""


class ResponseLost(PeerUnavailable):
    """The request was sent, but it timed out or the connection broke. Its outcome is unknown."""


class ResponseTimeout(ResponseLost):
    """The request timed out while the peer was still connected. The peer may only be busy."""


class Hello(NamedTuple):
    """The contents of a peer's first frame: protocol versions, features, name and nonce."""

    version_min: int
    version_max: int
    features: int
    name: str
    nonce: bytes = b""


def encode_background_flags(priority: int) -> int:
    """Return the flags of a background call. Raise ValueError if the priority is out of range.

    The upper six bits hold the distance from `LAST_PRIORITY`. Earlier releases ignore these bits
    and send zeros, which give their calls the last priority.
    """
    if not 0 <= priority <= LAST_PRIORITY:
        raise ValueError(f"priority {priority} is not between 0 and {LAST_PRIORITY}")
    return BACKGROUND_FLAG | (LAST_PRIORITY - priority) << _PRIORITY_SHIFT


def decode_priority(flags: int) -> int | None:
    """Return the priority of a background call, or None for any other call."""
    return LAST_PRIORITY - (flags >> _PRIORITY_SHIFT) if flags & BACKGROUND_FLAG else None


def encode_hello(name: str, features: int = 0, nonce: bytes = b"") -> tuple[bytes, bytes]:
    return _HELLO.pack(_MAGIC, VERSION_MIN, VERSION_MAX, features) + nonce, name.encode()[:255]


def decode_hello(header: Buffer, payload: Buffer) -> Hello:
    """Parse a hello frame. Raise ProtocolError if it is invalid or shares no protocol version."""
    if len(header) < _HELLO.size:
        raise ProtocolError("the peer's hello is too short")
    magic, version_min, version_max, features = _HELLO.unpack_from(header)
    if magic != _MAGIC:
        raise ProtocolError("the peer does not speak this protocol")
    if version_min > VERSION_MAX or version_max < VERSION_MIN:
        raise ProtocolError(
            f"the peer speaks versions {version_min} to {version_max} of this protocol,"
            f" this end {VERSION_MIN} to {VERSION_MAX}"
        )
    name = bytes(payload[:255]).decode(errors="replace")
    nonce = bytes(header[_HELLO.size : _HELLO.size + NONCE_SIZE_BYTES])
    return Hello(version_min, version_max, features, name, nonce)


def encode_error(code: int, message: str) -> bytes:
    return _ERROR_CODE.pack(code) + message.encode()[:4096]


def decode_error(header: Buffer) -> RemoteError:
    """Parse the header of an error frame. Raise ProtocolError if it is too short."""
    if len(header) < _ERROR_CODE.size:
        raise ProtocolError("an error frame is too short")
    message = bytes(header[_ERROR_CODE.size :]).decode(errors="replace")
    return RemoteError(_ERROR_CODE.unpack_from(header)[0], message)
