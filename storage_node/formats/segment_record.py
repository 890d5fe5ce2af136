"""Encodes segment records, and scans segments that may be torn or damaged.

A segment is a file header followed by records, each padded to 8 bytes:

    magic 4 · version 1 · kind 1 · shard index 2 · segment 4 · offset 4 · blob 16
    envelope length 4 · payload length 4 · target segment 4 · target offset 4
    payload xxh3 8 · header xxh3 8 · envelope · payload · padding

The header checksum covers the header (including the payload checksum) and the envelope. Because the
header contains the segment id and offset, stale bytes from an earlier use of the same disk blocks
are never accepted. All numbers are little-endian.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

import xxhash

from placement.buffer import Buffer
from placement.ids import BlobId, DriveId
from storage_node.formats.bad_sectors import pread_skipping_bad_blocks
from storage_node.formats.shard import ENVELOPE_SIZE_BYTES_MAX
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX, ShardId
from storage_node.io.files import FileLayer

MAGIC = b"\xa7OsR"
RECORD_VERSION = 1
_HEADER_WITHOUT_CHECKSUM = struct.Struct("<4sBBHII16sIIIIQ")
HEADER_SIZE_BYTES = _HEADER_WITHOUT_CHECKSUM.size + 8
_HEADER = struct.Struct("<4sBBHII16sIIIIQQ")
_HEADER_PREFIX = struct.Struct("<4sBBHII16sI")
FILE_LENGTHS = struct.Struct("<QI")
ALIGNMENT = 8
RECORD_SIZE_BYTES_MAX = HEADER_SIZE_BYTES + ENVELOPE_SIZE_BYTES_MAX + SEGMENT_SHARD_SIZE_BYTES_MAX

SEGMENT_HEADER_SIZE_BYTES = 64
_SEGMENT_HEADER = struct.Struct("<8sI4x16sI20xQ")
_SEGMENT_MAGIC = b"OSTRAKAs"

_WINDOW_SIZE_BYTES = 4 << 20
_KIND_MAX = 6
LOG_RECORD_PREFIX = MAGIC + bytes([RECORD_VERSION, _KIND_MAX])
"""The bytes with which every metadata log record in a segment starts."""
PADDING = tuple(bytes(n) for n in range(ALIGNMENT))

ALL_EARLIER_RECORDS = (0xFFFF_FFFF, 0)
"""The `target` of a delete or damage record that applies to all earlier copies of the shard."""

_checksum = xxhash.xxh3_64_intdigest
OUT_OF_ORDER_LOG_TARGET = (0, 1)
"""The `target` of a metadata log record that was copied or resent, and so may follow newer ones."""
NO_PAYLOAD_CHECKSUM = _checksum(b"")


class RecordKind(IntEnum):
    """The types of record in a segment."""

    PUT = 1
    """The record contains a shard."""
    TOMBSTONE = 2
    """The shard was deleted.

    This applies to copies at or before `target`, a (segment, offset) pair; (0, 0) means a shard
    file. Compaction preserves the target, because its copy may follow a newer PUT of the shard.
    """
    FILE = 3
    """The shard is a separate file. The payload holds its lengths (see `FILE_LENGTHS`)."""
    DAMAGED = 4
    """The shard's copies at or before `target` are damaged, and the shard must be rebuilt."""
    MARK = 5
    """The shard must be rebuilt unless the drive has it. Compaction turns DAMAGED into this."""
    LOG = 6
    """The record is a piece of the metadata log (see `metadata_log`). It is not indexed."""


class ScannedRecord(NamedTuple):
    """A record found in a segment. `intact` is false if only its payload fails the checksum."""

    kind: RecordKind
    key: bytes
    offset: int
    size_bytes: int
    envelope_length: int
    payload_length: int
    target: tuple[int, int]
    checksum: int
    intact: bool


def shard_key(blob: bytes, index: int) -> bytes:
    """Return a shard's 17-byte key. Keys sort by (blob, index)."""
    return blob + index.to_bytes(1, "big")


def parse_shard_key(key: bytes) -> ShardId:
    return ShardId(BlobId(key[:16]), key[16])


def encode_record_prefix(segment: int, offset: int, key: bytes, envelope_length: int) -> bytes:
    """Return the expected first bytes of a shard's PUT record at a segment and offset."""
    return _HEADER_PREFIX.pack(
        MAGIC, RECORD_VERSION, RecordKind.PUT, key[16], segment, offset, key[:16], envelope_length
    )


def has_record_prefix(data: Buffer, expected: bytes) -> bool:
    return bytes(memoryview(data)[: len(expected)]) == expected


def envelope_of_record(data: Buffer, segment: int, offset: int, key: bytes) -> bytes | None:
    """Return the verified shard description (envelope) from the start of a segment record.

    Returns None if the checksum fails, or if `data` is not the record of shard `key` at that
    segment and offset.
    """
    view = memoryview(data)
    length = len(view) - HEADER_SIZE_BYTES
    if length < 0 or not has_record_prefix(
        view, encode_record_prefix(segment, offset, key, length)
    ):
        return None
    head, envelope = bytes(view[: _HEADER_WITHOUT_CHECKSUM.size]), bytes(view[HEADER_SIZE_BYTES:])
    stored = int.from_bytes(view[_HEADER_WITHOUT_CHECKSUM.size : HEADER_SIZE_BYTES], "little")
    return envelope if _checksum(head + envelope) == stored else None


def record_size_bytes(envelope_length: int, payload_length: int) -> int:
    """Return a record's size in its segment, including header and padding."""
    size = HEADER_SIZE_BYTES + envelope_length + payload_length
    return size + -size % ALIGNMENT


def encode_header_and_envelope(
    kind: int,
    segment: int,
    offset: int,
    key: bytes,
    envelope: bytes,
    payload_length: int,
    payload_checksum: int,
    target: tuple[int, int] = (0, 0),
) -> bytes:
    """Encode a record's header and envelope. The caller appends the payload and padding."""
    head = _HEADER_WITHOUT_CHECKSUM.pack(
        MAGIC,
        RECORD_VERSION,
        kind,
        key[16],
        segment,
        offset,
        key[:16],
        len(envelope),
        payload_length,
        target[0],
        target[1],
        payload_checksum,
    )
    return b"".join((head, _checksum(head + envelope).to_bytes(8, "little"), envelope))


def encode_segment_header(drive: DriveId, segment: int) -> bytes:
    head = _SEGMENT_HEADER.pack(_SEGMENT_MAGIC, RECORD_VERSION, drive, segment, 0)[:-8]
    return head + _checksum(head).to_bytes(8, "little")


def decode_segment_header(data: bytes) -> tuple[DriveId, int] | None:
    if len(data) < SEGMENT_HEADER_SIZE_BYTES:
        return None
    magic, version, drive, segment, checksum = _SEGMENT_HEADER.unpack(
        data[:SEGMENT_HEADER_SIZE_BYTES]
    )
    head = data[: SEGMENT_HEADER_SIZE_BYTES - 8]
    if magic != _SEGMENT_MAGIC or version != RECORD_VERSION or _checksum(head) != checksum:
        return None
    return DriveId(drive), segment


def parse_record(view: Buffer, at: int, segment: int, offset: int) -> ScannedRecord | None:
    """Parse the record at `view[at:]`, which was read from `offset` in `segment`.

    Returns None if there is no valid record or if it extends past the end of `view`.
    """
    if at + HEADER_SIZE_BYTES > len(view):
        return None
    (
        magic,
        version,
        kind,
        index,
        record_segment,
        record_offset,
        blob,
        envelope_length,
        payload_length,
        target_segment,
        target_offset,
        payload_checksum,
        checksum,
    ) = _HEADER.unpack_from(view, at)
    if magic != MAGIC or version != RECORD_VERSION or record_segment != segment:
        return None
    if record_offset != offset or envelope_length > ENVELOPE_SIZE_BYTES_MAX:
        return None
    if payload_length > SEGMENT_SHARD_SIZE_BYTES_MAX or not 1 <= kind <= _KIND_MAX or index > 255:
        return None
    size = record_size_bytes(envelope_length, payload_length)
    if at + size > len(view):
        return None
    payload_at = at + HEADER_SIZE_BYTES + envelope_length
    head = bytes(view[at : at + _HEADER_WITHOUT_CHECKSUM.size])
    if _checksum(head + view[at + HEADER_SIZE_BYTES : payload_at]) != checksum:
        return None
    intact = _checksum(view[payload_at : payload_at + payload_length]) == payload_checksum
    return ScannedRecord(
        RecordKind(kind),
        shard_key(blob, index),
        offset,
        size,
        envelope_length,
        payload_length,
        min((target_segment, target_offset), (segment, offset)),
        payload_checksum,
        intact,
    )


def scan_segment(
    files: FileLayer,
    fd: int,
    segment: int,
    start: int,
    end: int,
    window_size_bytes: int = _WINDOW_SIZE_BYTES,
) -> Iterator[ScannedRecord]:
    """Yield the records between two offsets in order, skipping damaged and unreadable ones."""
    position = start + -start % ALIGNMENT
    window = memoryview(b"")
    raw = b""
    base = position
    while position + HEADER_SIZE_BYTES <= end:
        at = position - base
        # The window must be able to hold the largest record, or reach the end of the segment.
        if at + RECORD_SIZE_BYTES_MAX > len(window) and base + len(window) < end:
            window_size = min(window_size_bytes, end - position)
            raw = pread_skipping_bad_blocks(files, fd, window_size, position)
            if len(raw) < window_size:
                end = position + len(raw)
            window, base, at = memoryview(raw), position, 0
        record = parse_record(window, at, segment, position)
        if record is not None:
            yield record
            position += record.size_bytes
            continue
        position_in_window = _next_magic(raw, at + ALIGNMENT)
        position = (
            base + position_in_window
            if position_in_window >= 0
            else max(position + ALIGNMENT, _resume_offset(base, raw))
        )


def _next_magic(raw: bytes, at: int) -> int:
    """Return the position of the next aligned magic number in `raw`, or -1."""
    position_in_window = raw.find(MAGIC, at)
    while position_in_window >= 0 and position_in_window % ALIGNMENT:
        position_in_window = raw.find(MAGIC, position_in_window + 1)
    return position_in_window


def _resume_offset(base: int, raw: bytes) -> int:
    """Return the offset at which to resume scanning if `raw` contains no magic number.

    This is the last aligned offset in `raw`, because a magic number may straddle its end.
    """
    end = base + len(raw)
    return end - end % ALIGNMENT
