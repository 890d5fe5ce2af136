"""The layout of encrypted data: fixed-size blocks, each followed by its authentication tag.

A block with its tag is 64 KiB, so stripes hold whole blocks and a range read needs only the stripes
that it overlaps. This is version 1 of `EncryptionEnvelope.cipher`.
"""

from typing import Final

TAG_SIZE_BYTES: Final = 16
BLOCK_STORED_SIZE_BYTES: Final = 64 << 10
BLOCK_PLAIN_SIZE_BYTES: Final = BLOCK_STORED_SIZE_BYTES - TAG_SIZE_BYTES


def stored_size(plain_size_bytes: int) -> int:
    blocks = -(-plain_size_bytes // BLOCK_PLAIN_SIZE_BYTES)
    return plain_size_bytes + blocks * TAG_SIZE_BYTES


def plain_size(stored_size_bytes: int) -> int:
    blocks = -(-stored_size_bytes // BLOCK_STORED_SIZE_BYTES)
    return stored_size_bytes - blocks * TAG_SIZE_BYTES


def ciphertext_range(offset: int, length: int, stored_size_bytes: int) -> tuple[int, int]:
    """Return the offset and length of the ciphertext that covers a non-empty plaintext range."""
    first = offset // BLOCK_PLAIN_SIZE_BYTES
    last = (offset + length - 1) // BLOCK_PLAIN_SIZE_BYTES
    start = first * BLOCK_STORED_SIZE_BYTES
    end = min((last + 1) * BLOCK_STORED_SIZE_BYTES, stored_size_bytes)
    return start, end - start
