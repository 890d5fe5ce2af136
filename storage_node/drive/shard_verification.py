"""Verifies the checksums of stored shards, for damage reports and the scrub."""

import os
from collections.abc import Callable
from typing import NamedTuple

from placement.buffer import Buffer
from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    parse_record,
    record_size_bytes,
    shard_key,
)
from storage_node.formats.shard import (
    FOOTER_SIZE_BYTES,
    decode_envelope,
    decode_footer,
    is_shard_intact,
)
from storage_node.index.index import IndexEntry
from storage_node.interface import ShardId


class VerifiedRecord(NamedTuple):
    """A record of a segment. `envelope` is None unless the record holds an intact shard."""

    record: ScannedRecord
    envelope: bytes | None


def verify_shard(drive: Drive, shard: ShardId, entry: IndexEntry) -> bool:
    """Return whether a shard's header or footer and all its fragments are intact.

    Runs in a worker thread. Raises OSError, including FileNotFoundError if the file is missing.
    """
    if not entry.is_plausible:
        return False
    files = drive.files
    fd = files.open(drive.reader.path_of(shard, entry), os.O_RDONLY)
    try:
        if entry.segment:
            size_bytes = record_size_bytes(entry.envelope_length, entry.length)
            data = files.pread(fd, size_bytes, entry.offset)
            expected = (shard_key(shard.blob, shard.index), entry.envelope_length, entry.length)
            return any(
                envelope is not None
                and (record.key, record.envelope_length, record.payload_length) == expected
                for record, envelope in verify_records(data, 0, entry.segment, entry.offset, 1)
            )
        tail = files.pread(fd, entry.envelope_length + FOOTER_SIZE_BYTES, entry.length)
        envelope = envelope_of_file(tail, shard, entry)
        return envelope is not None and is_shard_intact(
            decode_envelope(envelope), entry.length, lambda at, length: files.pread(fd, length, at)
        )
    finally:
        files.close(fd)


def verify_whole_file(drive: Drive, shard: ShardId, entry: IndexEntry) -> bytes | None:
    """Verify a shard file with a single read. Return its envelope, or None if it is damaged.

    Runs in a worker thread. Raises OSError.
    """
    size_bytes = entry.length + entry.envelope_length + FOOTER_SIZE_BYTES
    data = read_range(drive, drive.reader.path_of(shard, entry), 0, size_bytes)
    envelope = envelope_of_file(data[entry.length :], shard, entry)
    if envelope is None or not _is_body_intact(envelope, memoryview(data)[: entry.length]):
        return None
    return envelope


def read_range(drive: Drive, path: str, offset: int, length: int) -> bytes:
    """Open a file and read a byte range. Runs in a worker thread. Raises OSError."""
    fd = drive.files.open(path, os.O_RDONLY)
    try:
        return drive.files.pread(fd, length, offset)
    finally:
        drive.files.close(fd)


def verify_records(
    data: bytes, at: int, segment: int, offset: int, limit: int
) -> list[VerifiedRecord]:
    """Verify up to `limit` records from `data[at:]`, which was read from `offset` in `segment`.

    The list ends before the first record that is incomplete or has a damaged header.
    """
    view = memoryview(data)
    records: list[VerifiedRecord] = []
    while len(records) < limit and (record := parse_record(view, at, segment, offset)):
        body_at = at + HEADER_SIZE_BYTES + record.envelope_length
        envelope = data[at + HEADER_SIZE_BYTES : body_at]
        is_intact = (
            record.kind is RecordKind.PUT
            and record.intact
            and _is_body_intact(envelope, view[body_at : body_at + record.payload_length])
        )
        records.append(VerifiedRecord(record, envelope if is_intact else None))
        at += record.size_bytes
        offset += record.size_bytes
    return records


def _is_body_intact(envelope: bytes, body: memoryview) -> bool:
    try:
        described = decode_envelope(envelope)
    except ValueError:
        return False
    return is_shard_intact(described, len(body), make_range_reader(body))


def envelope_of_file(tail: bytes, shard: ShardId, entry: IndexEntry) -> bytes | None:
    """Return the envelope from the bytes after a shard file's body, or None if it is invalid."""
    footer = decode_footer(tail, entry.length + entry.envelope_length + FOOTER_SIZE_BYTES)
    if footer is None or footer.shard != shard:
        return None
    try:
        decode_envelope(footer.envelope)
    except ValueError:
        return None
    return footer.envelope


def make_range_reader(data: Buffer, start: int = 0) -> Callable[[int, int], Buffer]:
    """Return a `read(offset, length)` function for the bytes of a shard that begin at `start`."""
    view = memoryview(data)
    return lambda at, length: view[at - start : at - start + length]
