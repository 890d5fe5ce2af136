"""The shard format: envelope, geometry, and the footer of a large shard's file.

The envelope is stored with each shard and describes it without the metadata store: its blob, its
stripe geometry and the object it was written for. `storage_node.interface` describes a shard's
layout.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import xxhash

from placement.buffer import Buffer
from placement.fragment_binding import matches_checksum, shard_checksum_seed
from storage_node.interface import CHECKSUM_SIZE_BYTES, ShardId

ENVELOPE_VERSION = 1
ENVELOPE_SIZE_BYTES_MAX = 256 << 10
_ALL_STRIPES = range(1 << 48)

_checksum = xxhash.xxh3_64_intdigest


class ShardEnvelope(msgspec.Struct, array_like=True, frozen=True):
    """The description that is stored with each shard. Add new fields at the end, with a default.

    `size_bytes` is the blob's plaintext size. `record` is the object record as first written under
    the metadata key `owner_key`. A `cipher` of 0 means that the stripes are not encrypted.
    """

    group: bytes
    blob: bytes
    index: int
    k: int
    m: int
    stripe_size_bytes: int
    size_bytes: int
    owner_key: bytes = b""
    record: bytes = b""
    created_ms: int = 0
    cipher: int = 0
    key_id: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(ShardEnvelope)
_VERSION_BYTE = bytes([ENVELOPE_VERSION])
_INDEX_OFFSET = 6
"""The bytes of encoding overhead that precede an envelope's shard index: the version, the array
header and two bin headers.
"""
_ENCODED_SHARD_INDEXES = tuple(bytes([index]) for index in range(128))


def encode_envelope(envelope: ShardEnvelope) -> bytes:
    """Encode an envelope as a version byte followed by MessagePack."""
    return _VERSION_BYTE + _encoder.encode(envelope)


def make_envelope_encoder(envelope: ShardEnvelope) -> Callable[[int], bytes]:
    """Return a function that encodes `envelope` with a different shard index.

    The other fields are encoded only once. The index must be below 128, so that MessagePack stores
    it in one byte.
    """
    encoded = encode_envelope(envelope)
    at = _INDEX_OFFSET + len(envelope.group) + len(envelope.blob)
    assert encoded[at] == envelope.index, "group and blob must be shorter than 256 bytes"
    before, after = encoded[:at], encoded[at + 1 :]
    return lambda index: b"".join((before, _ENCODED_SHARD_INDEXES[index], after))


def decode_envelope(data: Buffer) -> ShardEnvelope:
    """Decode an envelope. Raises ValueError if it is empty, malformed or of an unknown version."""
    if not data:
        raise ValueError("the shard's header is damaged or belongs to another shard")
    if len(data) < 2 or data[0] != ENVELOPE_VERSION:
        raise ValueError("the shard's header has an unknown format version")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except msgspec.MsgspecError as error:
        raise ValueError(f"the shard's header cannot be decoded: {error}") from None


def fragment_size_bytes(stripe_bytes: int, k: int) -> int:
    """Return the size of a shard's part of one stripe, including its checksum."""
    return CHECKSUM_SIZE_BYTES + -(-stripe_bytes // k)


def shard_size_bytes(size_bytes: int, k: int, stripe_size_bytes: int) -> int:
    whole, rest = divmod(size_bytes, stripe_size_bytes)
    size = whole * fragment_size_bytes(stripe_size_bytes, k)
    if rest:
        size += fragment_size_bytes(rest, k)
    return size


def has_valid_geometry(envelope: ShardEnvelope, length: int) -> bool:
    """Return whether an envelope describes a shard of `length` bytes."""
    k, stripe_size = envelope.k, envelope.stripe_size_bytes
    if not (k > 0 and stripe_size > 0 and envelope.size_bytes >= 0):
        return False
    return length == shard_size_bytes(envelope.size_bytes, k, stripe_size)


def is_shard_intact(
    envelope: ShardEnvelope,
    length: int,
    read: Callable[[int, int], Buffer],
    stripes: range = _ALL_STRIPES,
) -> bool:
    """Return whether a shard of `length` bytes is complete and its checksums in `stripes` match.

    `read(offset, length)` supplies the shard's bytes. Only one fragment is in memory at a time.
    """
    if not has_valid_geometry(envelope, length):
        return False
    k, stripe_size = envelope.k, envelope.stripe_size_bytes
    place = shard_checksum_seed(envelope.blob, envelope.index, k)
    of_many = envelope.size_bytes > stripe_size
    full_size = fragment_size_bytes(stripe_size, k)
    for stripe in stripes:
        size = min(full_size, length - stripe * full_size)
        if size <= 0:
            break
        piece = memoryview(read(stripe * full_size, size))
        stored = int.from_bytes(piece[:CHECKSUM_SIZE_BYTES], "little")
        if len(piece) != size or not matches_checksum(
            piece[CHECKSUM_SIZE_BYTES:], stored, place, stripe, is_multi_stripe=of_many
        ):
            return False
    return True


_FOOTER = struct.Struct("<8sIIQ16sI4xQ")
FOOTER_SIZE_BYTES = _FOOTER.size
_FOOTER_MAGIC = b"OSTRAKAf"
_FOOTER_VERSION = 1


class ShardFooter(NamedTuple):
    """The decoded end of a shard file: the shard's id, the length of its body, and its envelope."""

    shard: ShardId
    body_length: int
    envelope_length: int
    envelope: bytes


def encode_footer(shard: ShardId, envelope: Buffer, body_length: int) -> bytes:
    """Encode the end of a shard file: the envelope followed by a fixed-size footer.

    The footer's checksum covers the footer and the envelope. The body has its own checksums.
    """
    head = encode_footer_prefix(shard, len(envelope), body_length)
    checksum = _checksum(b"".join((envelope, head)))
    return b"".join((envelope, head, checksum.to_bytes(8, "little")))


def encode_footer_prefix(shard: ShardId, envelope_length: int, body_length: int) -> bytes:
    """Encode a shard file's footer without its trailing checksum."""
    return _FOOTER.pack(
        _FOOTER_MAGIC, _FOOTER_VERSION, envelope_length, body_length, shard.blob, shard.index, 0
    )[:-8]


def decode_footer(tail: bytes, file_size_bytes: int) -> ShardFooter | None:
    """Decode the footer from a shard file's last bytes, or return None if the file is incomplete or
    damaged.

    `tail` must include the envelope. `envelope_and_footer_length` gives the required size.
    """
    if len(tail) < FOOTER_SIZE_BYTES:
        return None
    fixed = tail[-FOOTER_SIZE_BYTES:]
    magic, version, envelope_length, body_length, blob, index, checksum = _FOOTER.unpack(fixed)
    if magic != _FOOTER_MAGIC or version != _FOOTER_VERSION:
        return None
    if body_length + envelope_length + FOOTER_SIZE_BYTES != file_size_bytes:
        return None
    if len(tail) < envelope_length + FOOTER_SIZE_BYTES:
        return None
    envelope = tail[-FOOTER_SIZE_BYTES - envelope_length : -FOOTER_SIZE_BYTES]
    if _checksum(envelope + fixed[:-8]) != checksum:
        return None
    return ShardFooter(ShardId(blob, index), body_length, envelope_length, envelope)


def envelope_and_footer_length(fixed: bytes) -> int:
    length: int = _FOOTER.unpack(fixed[-FOOTER_SIZE_BYTES:])[2] if len(fixed) >= _FOOTER.size else 0
    return min(length, ENVELOPE_SIZE_BYTES_MAX) + FOOTER_SIZE_BYTES
