"""Replays the segment records that are newer than a drive's index."""

import os

import msgspec

from storage_node.drive.segments import ActiveSegment, segment_path
from storage_node.formats.bad_sectors import read_unless_bad_sector
from storage_node.formats.layout import (
    QUARANTINE,
    flush_shard_directory,
    parse_file_name,
    shard_file_directory,
    shard_file_path,
)
from storage_node.formats.segment_record import (
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    parse_shard_key,
    scan_segment,
    shard_key,
)
from storage_node.formats.shard import FOOTER_SIZE_BYTES, decode_footer, envelope_and_footer_length
from storage_node.index.index import (
    DELETED,
    KEY_SIZE_BYTES,
    PENDING_RENAMES,
    SegmentStats,
    ShardIndex,
    decode_entry,
    encode_entry,
)
from storage_node.index.write_history import log_position
from storage_node.interface import ShardId
from storage_node.io.files import FileLayer, exists

_SHARD_FILE_LOCATION = (0, 0)
UNKNOWN_PROCESS_RUN = 0
"""The placeholder id of the process start that stored a shard, if the shard's age is unknown."""


class ReplayResult(msgspec.Struct):
    """The index changes found by replaying segments.

    `removals` maps each shard whose file is obsolete to whether the file should be quarantined
    instead of deleted.
    """

    changes: dict[bytes, bytes] = msgspec.field(default_factory=dict)
    marks: dict[bytes, bool] = msgspec.field(default_factory=dict)
    removals: dict[ShardId, bool] = msgspec.field(default_factory=dict)
    unquarantined: list[ShardId] = msgspec.field(default_factory=list)
    """Shards that were stored again or deleted after their damaged files were quarantined."""
    segments: set[int] = msgspec.field(default_factory=set)
    gaps: list[int] = msgspec.field(default_factory=list)
    """The log positions at which a record was unreadable, or named a file that does not exist.

    After a crash, these are writes that were never acknowledged. A copy of a drive can lack others.
    """


def replay_segments(
    files: FileLayer,
    root: str,
    index: ShardIndex,
    stats: dict[int, SegmentStats],
    segments: list[int],
    continue_segment: bool,
) -> tuple[ActiveSegment | None, ReplayResult]:
    """Scan `segments` beyond their indexed offsets and return the resulting index changes.

    With `continue_segment`, also return the last segment, open for appending, if it has room.
    """
    replay = ReplayResult(segments=set(segments))
    had_files: dict[bytes, int] = {}  # the log position of each such shard's last record
    active = None
    for segment in segments:
        indexed = stats.get(segment, SegmentStats(SEGMENT_HEADER_SIZE_BYTES, 0))
        fd = files.open(segment_path(root, segment), os.O_RDWR)
        size = files.fstat(fd).st_size
        end = indexed.scanned
        for record in scan_segment(files, fd, segment, indexed.scanned, size):
            apply_record(record, segment, replay.changes, replay.marks, index)
            if record.kind not in (RecordKind.PUT, RecordKind.LOG):
                had_files[record.key] = log_position(segment, record.offset)
            if record.offset > end:
                replay.gaps.append(log_position(segment, end))
            end = record.offset + record.size_bytes
        if end > indexed.scanned:
            # The process that wrote these records may have died before flushing them.
            files.fdatasync(fd)
        stats[segment] = SegmentStats(end, indexed.dead_bytes)
        if size > end and segment != segments[-1]:
            replay.gaps.append(log_position(segment, end))
        if continue_segment and segment == segments[-1] and size > end:
            active = ActiveSegment(segment, fd, end, size)
        else:
            if size > end:
                files.ftruncate(fd, end)
            files.close(fd)
    try:
        had_files = dict.fromkeys(_load_pending_renames(index, replay), 0) | had_files
        for key, position in had_files.items():
            was_stored = bool(replay.changes.get(key))
            _reconcile_file(files, root, key, replay)
            if was_stored and replay.changes[key] == DELETED:
                replay.gaps.append(position)
        for name in files.listdir(f"{root}/{QUARANTINE}"):
            shard = parse_file_name(name)
            if shard is not None and replay.marks.get(shard_key(shard.blob, shard.index)) is False:
                replay.unquarantined.append(shard)
    except BaseException:
        if active is not None:
            files.close(active.fd)
        raise
    return active, replay


def _load_pending_renames(index: ShardIndex, replay: ReplayResult) -> set[bytes]:
    """Add the shards whose files may not be in place yet to `replay`, and return their keys."""
    keys = index.meta(PENDING_RENAMES) or b""
    pending = {keys[at : at + KEY_SIZE_BYTES] for at in range(0, len(keys), KEY_SIZE_BYTES)}
    for key in pending - replay.changes.keys():
        replay.changes[key] = index.find_entry_on_disk(key) or DELETED
    return pending


def apply_record(
    record: ScannedRecord,
    segment: int,
    changes: dict[bytes, bytes],
    marks: dict[bytes, bool],
    index: ShardIndex,
) -> None:
    """Apply a scanned segment record to `changes` (index entries) and `marks` (damaged shards)."""
    if record.kind == RecordKind.LOG:
        return
    key = record.key
    if not record.intact or record.kind == RecordKind.MARK:
        # The record is torn or corrupt. An earlier intact record of the shard remains valid.
        entry = changes.get(key)
        if not (index.find_entry_on_disk(key) if entry is None else entry):
            marks[key] = True
        return
    if (
        record.kind in (RecordKind.TOMBSTONE, RecordKind.DAMAGED)
        and record.target != (segment, record.offset)  # else it covers all earlier records
    ):
        entry = changes.get(key)
        if entry is None:
            entry = index.find_entry_on_disk(key)
        if entry and _is_superseded(record, segment, decode_entry(entry)[:2]):
            return  # a compacted copy of an old delete; the shard was stored again since
    marks[key] = record.kind == RecordKind.DAMAGED
    if record.kind == RecordKind.PUT:
        changes[key] = encode_entry(
            segment,
            record.offset,
            record.envelope_length,
            record.payload_length,
            UNKNOWN_PROCESS_RUN,
            0,
        )
    elif record.kind == RecordKind.FILE:  # the real entry is read from the file later
        changes[key] = encode_entry(0, 0, 0, 0, UNKNOWN_PROCESS_RUN, 0)
    else:
        changes[key] = DELETED


def _is_superseded(record: ScannedRecord, segment: int, location: tuple[int, int]) -> bool:
    """Return whether the shard at `location` is newer than the copy that `record` invalidates."""
    if location > record.target:
        return True
    # The position of a FILE record is unknown, but only tombstones for shards in segments are ever
    # copied.
    return location == _SHARD_FILE_LOCATION != record.target and record.target != (
        segment,
        record.offset,
    )


def _reconcile_file(files: FileLayer, root: str, key: bytes, replay: ReplayResult) -> None:
    """Update the replayed state of a shard to match its file, or schedule the file's removal."""
    change = replay.changes.get(key)
    if change is None:
        return
    shard = parse_shard_key(key)
    if change == DELETED:
        replay.removals[shard] = replay.marks.get(key, False)
    elif decode_entry(change).segment:  # stored in a segment after the file was removed
        replay.removals[shard] = False
    else:
        path = shard_file_path(root, shard)
        entry = read_unless_bad_sector(files, root, lambda: read_file_entry(files, path, shard))
        replay.changes[key] = entry if entry is not None else DELETED
        if entry is None and exists(files, path):
            replay.marks[key] = replay.removals[shard] = True
        # The process may have died between renaming the file and flushing its directory.
        flush_shard_directory(files, shard_file_directory(root, shard))


def read_file_entry(files: FileLayer, path: str, shard: ShardId) -> bytes | None:
    """Build an index entry from a shard file's footer, or return None if there is no valid one."""
    try:
        fd = files.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return None
    try:
        size = files.fstat(fd).st_size
        fixed = files.pread(fd, FOOTER_SIZE_BYTES, max(0, size - FOOTER_SIZE_BYTES))
        tail_size = min(size, envelope_and_footer_length(fixed))
        footer = decode_footer(files.pread(fd, tail_size, size - tail_size), size)
    finally:
        files.close(fd)
    if footer is None or footer.shard != shard:
        return None
    return encode_entry(0, 0, footer.envelope_length, footer.body_length, UNKNOWN_PROCESS_RUN, 0)
