"""Locates a shard's bytes from its index entry, and verifies that they belong to that shard.

A checksum shows that bytes are intact, but not which shard they are. A wrong index entry or a
misnamed file would yield intact bytes of another shard. A location is therefore trusted only if the
record header or the file footer names the shard.
"""

from collections.abc import Callable
from typing import NamedTuple

from placement.buffer import Buffer
from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    encode_record_prefix,
    envelope_of_record,
    shard_key,
)
from storage_node.formats.shard import FOOTER_SIZE_BYTES, decode_footer, encode_footer_prefix
from storage_node.index.index import IndexEntry
from storage_node.interface import ShardId

Pread = Callable[[int, int], Buffer | None]
"""A function that reads (length, offset) from a file, or returns None if the read would block."""

FOOTER_READ_GAP_BYTES_MAX = 64 << 10
"""The most unwanted bytes that a read includes in order to reach a shard file's footer."""


class ShardMismatch(Exception):
    """The bytes at a shard's indexed location do not belong to that shard."""


class ShardSpan(NamedTuple):
    """A byte range of a shard within a file: `length` bytes starting at `offset + skip`.

    The bytes belong to the shard if the file contains `proof` at `proof_at`. In a segment,
    `proof_at` equals `offset`.
    """

    path: str
    offset: int
    skip: int
    length: int
    proof: bytes
    proof_at: int

    @property
    def read_bytes(self) -> int:
        """The size of the read at `offset`. It covers a nearby shard id, to save a seek."""
        size, proof_start = self.skip + self.length, self.proof_at - self.offset
        is_near = 0 <= proof_start <= size + FOOTER_READ_GAP_BYTES_MAX
        return max(size, proof_start + len(self.proof)) if is_near else size

    def without_identity_check(self) -> ShardSpan:
        return self._replace(proof=b"", proof_at=self.offset)

    def read(self, pread: Pread) -> Buffer | None:
        """Return the bytes, or None if reading would block. Raises ShardMismatch and OSError."""
        size = self.read_bytes
        data = pread(size, self.offset)
        if data is None:
            return None
        view, proof_start = memoryview(data), self.proof_at - self.offset
        proof_bytes: Buffer | None = view[proof_start:]
        if not 0 <= proof_start <= size - len(self.proof):
            proof_bytes = pread(len(self.proof), self.proof_at)
        if proof_bytes is None:
            return None
        if len(view) != size or memoryview(proof_bytes)[: len(self.proof)] != self.proof:
            raise ShardMismatch(self.path)
        return data if size == self.length else view[self.skip : self.skip + self.length]


def locate_span(
    path: str, shard: ShardId, entry: IndexEntry, offset: int, length: int
) -> ShardSpan:
    """Return the file span for a byte range of a shard, clipped to the shard's length.

    Raises ShardMismatch if the index entry is implausible.
    """
    if not entry.is_plausible:
        raise ShardMismatch(path)
    length = max(0, min(length, entry.length - offset))
    if entry.segment:
        key = shard_key(shard.blob, shard.index)
        proof = encode_record_prefix(entry.segment, entry.offset, key, entry.envelope_length)
        skip = HEADER_SIZE_BYTES + entry.envelope_length + offset
        return ShardSpan(path, entry.offset, skip, length, proof, entry.offset)
    proof = encode_footer_prefix(shard, entry.envelope_length, entry.length)
    return ShardSpan(path, offset, 0, length, proof, entry.length + entry.envelope_length)


def read_envelope(shard: ShardId, entry: IndexEntry, pread: Pread) -> bytes | None:
    """Return the shard's envelope, or None if the read would block.

    Raises ShardMismatch if the envelope fails its checksum or belongs to another shard, and
    OSError.
    """
    envelope = None
    if entry.is_plausible:
        in_segment = entry.segment != 0
        length = entry.envelope_length + (HEADER_SIZE_BYTES if in_segment else FOOTER_SIZE_BYTES)
        data = pread(length, entry.offset if in_segment else entry.length)
        if data is None:
            return None
        if in_segment:
            key = shard_key(shard.blob, shard.index)
            envelope = envelope_of_record(data, entry.segment, entry.offset, key)
        else:
            footer = decode_footer(bytes(data), entry.length + length)
            envelope = footer.envelope if footer is not None and footer.shard == shard else None
    if envelope is None or len(envelope) != entry.envelope_length:
        raise ShardMismatch(f"{shard.blob.hex()}.{shard.index}")
    return envelope
