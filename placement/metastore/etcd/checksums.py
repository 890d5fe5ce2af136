"""Checksums of the records in etcd, which does not verify what it reads from its own database.

A stored value is `MAGIC`, the CRC-32 of the key and the value (4 bytes, big-endian), then the
value. Values that earlier releases wrote have no such header and are returned as they are.
"""

from zlib import crc32

MAGIC = b"\xc1\x8f\xe5\x03"
"""The checksum marker. 0xc1 is not a version byte and is invalid in MessagePack and UTF-8."""
HEADER_SIZE_BYTES = 8

_MAGIC_NUMBER = int.from_bytes(MAGIC, "big")
_MAGIC_VARIANTS = frozenset(
    [MAGIC, *((_MAGIC_NUMBER ^ 1 << bit).to_bytes(4, "big") for bit in range(32))]
)
"""`MAGIC` and its single-bit errors, so that a damaged header is still recognized."""


class ChecksumMismatch(Exception):
    """A record's key or value in etcd does not match its checksum."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"the record {key!r} fails its checksum")


def add_checksum(key: bytes, value: bytes) -> bytes:
    """Return `value` with a checksum header, as it is stored in etcd."""
    return MAGIC + crc32(value, crc32(key)).to_bytes(4, "big") + value


def has_checksum(stored: bytes) -> bool:
    return stored[:4] in _MAGIC_VARIANTS


def verified_value(key: bytes, stored: bytes) -> bytes:
    """Verify a stored value and return it without its checksum, or raise ChecksumMismatch."""
    if stored[:4] not in _MAGIC_VARIANTS:
        return stored
    value = stored[HEADER_SIZE_BYTES:]
    if stored[4:HEADER_SIZE_BYTES] != crc32(value, crc32(key)).to_bytes(4, "big"):
        raise ChecksumMismatch(key)
    return value
