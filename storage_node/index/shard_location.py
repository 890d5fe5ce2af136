"""Where a shard's bytes lie by its index entry, and proof that what lies there is that shard.

A checksum says that bytes are whole, not whose they are. Where an index entry is wrong, or a file lies
under another's name, whole bytes of another shard are found. So the place is believed only when the
header of the record, or the footer of the file, names the shard.
"""

from collections.abc import Callable
from typing import NamedTuple

from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    encode_record_prefix,
    envelope_of_record,
    shard_key,
)
from storage_node.formats.shard import FOOTER_SIZE_BYTES, decode_footer, encode_footer_prefix
from storage_node.index.index import IndexEntry
from storage_node.interface import Buffer, ShardId

Pread = Callable[[int, int], Buffer | None]
"""Reads (length, offset) of a file; None when that would have to wait."""


class ShardMismatch(Exception):
    """What lies at a shard's place is not that shard."""


class ShardSpan(NamedTuple):
    """Bytes of a shard in its file: `length` of them, `skip` bytes after `offset`. They are the shard's if
    `proof` stands at `proof_at`; in a segment that is where the span begins."""

    path: str
    offset: int
    skip: int
    length: int
    proof: bytes
    proof_at: int

    def read(self, pread: Pread) -> Buffer | None:
        """The bytes, or None when reading them has to wait. Raises NotTheShard and OSError."""
        size = self.skip + self.length
        data = pread(size, self.offset)
        if data is None:
            return None
        view = memoryview(data)
        found = view if self.skip else pread(len(self.proof), self.proof_at)
        if found is None:
            return None
        if len(view) != size or memoryview(found)[: len(self.proof)] != self.proof:
            raise ShardMismatch(self.path)
        return view[self.skip :] if self.skip else data


def locate_span(
    path: str, shard: ShardId, entry: IndexEntry, offset: int, length: int
) -> ShardSpan:
    """Where [offset, offset + length) of the shard lies in its file, cut to what it has. Raises
    NotTheShard for an entry that can be no shard's."""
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
    """The shard's envelope, or None when reading it has to wait. Raises NotTheShard when it fails its
    checksum or is another's, and OSError."""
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
