"""Verifies a whole shard in place, for damage reports and the scrub."""

import os

from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, parse_record
from storage_node.formats.segment_record import record_size_bytes as record_size
from storage_node.formats.shard import (
    FOOTER_SIZE_BYTES,
    decode_envelope,
    decode_footer,
    is_shard_intact,
)
from storage_node.index.index import IndexEntry
from storage_node.interface import ShardId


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
            size = record_size(entry.envelope_length, entry.length)
            data = files.pread(fd, size, entry.offset)
            record = parse_record(data, 0, entry.segment, entry.offset)
            if record is None or not record.intact:
                return False
            if record.key != shard.blob + bytes((shard.index,)):
                return False
            body_at = entry.offset + HEADER_SIZE_BYTES + entry.envelope_length
            envelope = data[HEADER_SIZE_BYTES : HEADER_SIZE_BYTES + entry.envelope_length]
        else:
            tail_length = entry.envelope_length + FOOTER_SIZE_BYTES
            tail = files.pread(fd, tail_length, entry.length)
            footer = decode_footer(tail, entry.length + tail_length)
            if footer is None or footer.shard != shard:
                return False
            body_at, envelope = 0, footer.envelope
        try:
            decoded = decode_envelope(envelope)
        except ValueError:
            return False
        return is_shard_intact(
            decoded, entry.length, lambda at, length: files.pread(fd, length, body_at + at)
        )
    finally:
        files.close(fd)
