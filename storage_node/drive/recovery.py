"""Opens a drive's index: checks it, replays newer records, or rebuilds it.

Segments are sealed and written back in order, so an index that knows a segment also has everything
from earlier segments. Only the last known segment and later ones are replayed, and the result is
stored with the next write-back. An index that cannot be trusted (see `index.trust`) is rebuilt from
the segments and shard files while the drive already accepts writes.
"""

import contextlib
import logging
import os
from collections.abc import Callable

import msgspec

from placement.ids import DriveId
from storage_node.drive.drive import Drive
from storage_node.drive.health import IndexCompleteness
from storage_node.drive.segment_replay import (
    ReplayResult,
    apply_record,
    read_file_entry,
    replay_segments,
)
from storage_node.drive.segments import ActiveSegment, list_segments, remove_segment, segment_path
from storage_node.drive.shard_verification import verify_shard
from storage_node.formats.bad_sectors import read_unless_bad_sector
from storage_node.formats.layout import (
    CLEAN_MARKER_NAME,
    FILES,
    INDEX_NAME,
    QUARANTINE,
    SEGMENTS,
    parse_file_name,
    shard_file_path,
)
from storage_node.formats.segment_record import (
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    record_size_bytes,
    scan_segment,
    shard_key,
)
from storage_node.index.index import (
    PENDING_REMOVAL,
    IndexDamaged,
    SegmentStats,
    ShardIndex,
    decode_entry,
)
from storage_node.index.trust import IndexValidity, assess_validity, mark_index_valid_until_reboot
from storage_node.index.write_history import log_position
from storage_node.interface import ShardId
from storage_node.io.files import FileLayer, exists, fsync_directory

log = logging.getLogger("ostraka.drive")

_SHARDS_PER_TRANSACTION = 5000
"""The number of shards per transaction in a rebuild. Each may dirty its own page, and the
write-ahead log must fit on a full disk.
"""


class OpenedIndex(msgspec.Struct):
    """A drive's opened index, with the segment to append to and the replayed records."""

    index: ShardIndex
    stats: dict[int, SegmentStats]
    active: ActiveSegment | None
    next_segment: int
    trust: IndexValidity
    """How complete the index found on disk was. With NONE, `index` is empty and must be rebuilt."""
    replay: ReplayResult
    was_damaged: bool = False
    """Whether the old index was discarded as corrupt, missing or suspect. An index that a machine
    crash invalidated does not count.
    """


def open_index(
    files: FileLayer, root: str, drive: DriveId, boot: str, *, trusted: bool, continue_segment: bool
) -> OpenedIndex:
    """Open a drive's index and replay newer records, or create an empty index to be rebuilt.

    `boot` comes from `make_boot_name`. Runs in a worker thread. Raises OSError if the drive is
    unusable.
    """
    marker = f"{root}/{CLEAN_MARKER_NAME}"
    clean = exists(files, marker)
    if clean:  # the marker is valid for one opening and must not reappear after a crash
        files.unlink(marker)
        fsync_directory(files, root)
    path = files.sqlite_path(f"{root}/{INDEX_NAME}")
    segments = list_segments(files, f"{root}/{SEGMENTS}")
    was_damaged = not trusted
    if trusted:
        try:
            opened = _open_index_if_usable(
                files, root, path, drive, boot, clean, segments, continue_segment
            )
            if opened is not None:
                return opened
        except IndexDamaged:
            was_damaged = True
    _remove_index(files, root, path)
    try:
        index = ShardIndex(path)
    except IndexDamaged as error:
        raise OSError(f"cannot create an index in {root}: {error}") from error
    next_segment = segments[-1] + 1 if segments else 1
    try:
        if not segments and not _has_shard_files(files, root):
            mark_index_valid_until_reboot(index, boot, drive)
            return OpenedIndex(index, {}, None, next_segment, IndexValidity.WHOLE, ReplayResult())
    except BaseException:
        index.abandon()
        raise
    return OpenedIndex(
        index, {}, None, next_segment, IndexValidity.NONE, ReplayResult(), was_damaged
    )


def _open_index_if_usable(
    files: FileLayer,
    root: str,
    path: str,
    drive: DriveId,
    boot: str,
    clean: bool,
    segments: list[int],
    continue_segment: bool,
) -> OpenedIndex | None:
    if not os.path.exists(path):
        raise IndexDamaged("the index file is missing")
    index = ShardIndex(path)
    keep = False
    try:
        trust = assess_validity(index, boot, drive, clean=clean)
        if trust is IndexValidity.NONE:
            return None
        stats = index.segments()
        _remove_compacted_segments(files, root, index, stats, segments)
        last = max(stats, default=0)
        if any(segment not in segments for segment in stats):
            raise IndexDamaged("the index lists segments that do not exist")
        unread = [s for s in segments if s >= last or s not in stats]
        if trust is IndexValidity.WHOLE:
            mark_index_valid_until_reboot(index, boot, drive)
        elif unread and unread[0] < last:
            raise IndexDamaged("a segment file on the drive is missing from the index")
        elif not segments and not _has_shard_files(files, root):
            return None  # the drive is empty, so a new index is just as good
        # After a power cut, the last segment may contain garbage after its last record.
        active, replay = replay_segments(
            files, root, index, stats, unread, continue_segment and trust is IndexValidity.WHOLE
        )
        keep = True
    finally:
        if not keep:
            index.abandon()
    next_segment = segments[-1] + 1 if segments else 1
    return OpenedIndex(index, stats, active, next_segment, trust, replay)


def _remove_compacted_segments(
    files: FileLayer,
    root: str,
    index: ShardIndex,
    stats: dict[int, SegmentStats],
    segments: list[int],
) -> None:
    """Remove segments that were fully compacted but not deleted before the last shutdown."""
    condemned = [
        s for s, segment_stats in stats.items() if segment_stats.dead_bytes == PENDING_REMOVAL
    ]
    for segment in condemned:
        if segment in segments:
            remove_segment(files, root, segment)
            segments.remove(segment)
        del stats[segment]
    if condemned:
        index.write_back({}, {}, {}, condemned)


def apply_replay(drive: Drive, replay: ReplayResult) -> None:
    index = drive.index
    for key, entry in replay.changes.items():
        if entry:
            index.put(key, entry)
        else:
            index.remove(key)
    for key, is_damaged in replay.marks.items():
        if is_damaged:
            index.mark_damaged(key)
        else:
            index.clear_damage_mark(key)
    for shard, quarantine in replay.removals.items():
        drive.file_changes.remove(shard, quarantine=quarantine)
    for shard in replay.unquarantined:
        drive.file_changes.remove_quarantined(shard)
    drive.usage.changed |= replay.segments


def record_opening(drive: Drive, replay: ReplayResult, opening: bytes) -> None:
    """Add this opening to the drive's write history. Blocks. Raises IndexDamaged."""
    last = max(drive.usage.stats, default=0)
    end = log_position(last, drive.usage.acknowledged_end(last)) if last else 0
    drive.history.flushed_position = end
    drive.history.begin_opening(
        drive.index, drive.index_writer.flusher, opening, min([end, *replay.gaps])
    )


def rebuild_index(
    drive: Drive, segments: list[int], stopping: Callable[[], bool]
) -> tuple[dict[int, SegmentStats], list[ShardId]] | None:
    """Fill an empty index from the given segments and the shard files.

    Runs in a worker thread while the drive appends to later segments. Returns the segment
    statistics and the shards whose files were skipped. Returns None if stopped, in which case the
    next start rebuilds from scratch. Raises OSError and IndexDamaged.
    """
    files, root, index = drive.files, drive.root, drive.index
    stats: dict[int, SegmentStats] = {}
    for segment in segments:
        if stopping():
            return None
        fd = files.open(segment_path(root, segment), os.O_RDONLY)
        try:
            stats[segment] = SegmentStats(_index_segment_records(files, fd, segment, index), 0)
        finally:
            files.close(fd)
    skipped = _index_shard_files(drive, stopping)
    if skipped is None:
        return None
    stats = _count_dead_bytes(index, stats)
    index.write_back({}, {}, stats)
    return stats, skipped


def finish_rebuild(
    drive: Drive, stats: dict[int, SegmentStats], skipped: list[ShardId], boot: str
) -> None:
    """Put a rebuilt index into service, given the result of `rebuild_index`.

    Queues the removal of the `skipped` shards' files, unless a shard was stored again. The index is
    recorded as valid only by the save that removes them, because a later process would leave them
    behind.
    """
    for segment, (scanned, dead_bytes) in stats.items():
        drive.usage.update(segment, scanned, dead_bytes)  # adds to deletes during the rebuild
    drive.health.index_state = IndexCompleteness.READY
    drive.index_writer.boot_to_mark_valid = boot
    drive.index.reload()
    for shard in skipped:
        key = shard_key(shard.blob, shard.index)
        entry = drive.find(key)
        if entry is None or entry.segment:
            drive.file_changes.remove(shard, quarantine=key in drive.index.damaged)


async def apply_shard_recount(drive: Drive, difference: int, boot: str) -> None:
    """Apply a recount that found `difference` more shards than the index had recorded.

    If the index is being verified after a power cut, any difference fails the drive, and no
    difference makes the index ready. Otherwise the recorded count is corrected.
    """
    await drive.index_writer.wait_idle()
    health = drive.health
    if health.index_state is not IndexCompleteness.VERIFYING:
        drive.index.adjust_count(difference)
    elif difference:
        health.handle_index_damage(IndexDamaged(f"its entry count is off by {difference:+}"))
    else:
        health.index_state, drive.index_writer.boot_to_mark_valid = IndexCompleteness.READY, boot


def _index_segment_records(files: FileLayer, fd: int, segment: int, index: ShardIndex) -> int:
    changes: dict[bytes, bytes] = {}
    marks: dict[bytes, bool] = {}
    end = SEGMENT_HEADER_SIZE_BYTES
    size = files.fstat(fd).st_size
    for record in scan_segment(files, fd, segment, SEGMENT_HEADER_SIZE_BYTES, size):
        end = record.offset + record.size_bytes
        if record.kind == RecordKind.FILE:
            continue  # shard files are scanned separately
        apply_record(record, segment, changes, marks, index)
        if len(changes) >= _SHARDS_PER_TRANSACTION:
            index.write_back(changes, marks, {})
            changes, marks = {}, {}
    index.write_back(changes, marks, {})
    return end


def _index_shard_files(drive: Drive, stopping: Callable[[], bool]) -> list[ShardId] | None:
    """Index the shard files. Return the shards whose files were skipped, or None if stopped.

    A power cut can bring back files that were removed or quarantined. Such a file must not replace
    a shard that has since been stored in a segment, and a file once found damaged is accepted only
    after full verification.
    """
    files, root, index = drive.files, drive.root, drive.index
    quarantine_names = {
        name: parse_file_name(name) for name in files.listdir(f"{root}/{QUARANTINE}")
    }
    quarantined = {
        shard_key(s.blob, s.index): name for name, s in quarantine_names.items() if s is not None
    }
    suspected = index.read_damaged_keys() | quarantined.keys()
    skipped: list[ShardId] = []
    for directory in sorted(files.listdir(f"{root}/{FILES}")):
        if stopping():
            return None
        changes: dict[bytes, bytes] = {}
        marks: dict[bytes, bool] = {}
        for name in files.listdir(f"{root}/{FILES}/{directory}"):
            shard = parse_file_name(name)
            if shard is None:
                log.warning(
                    "%s/%s/%s/%s is not a shard file; ignoring it", root, FILES, directory, name
                )
                continue
            key = shard_key(shard.blob, shard.index)
            if index.find_entry_on_disk(key) is not None:
                skipped.append(shard)
                continue
            entry = _read_shard_file_entry(drive, shard, is_suspected=key in suspected)
            marks[key] = entry is None
            if entry is not None:
                changes[key] = entry
            else:
                log.warning("shard file %s/%s is damaged", directory, name)
                skipped.append(shard)
        index.write_back(changes, marks, {})
    lost = {}
    for key, name in quarantined.items():
        if index.find_entry_on_disk(key) is None:
            lost[key] = True
        else:
            files.unlink(f"{root}/{QUARANTINE}/{name}")
    index.write_back({}, lost, {})
    return skipped


def _read_shard_file_entry(drive: Drive, shard: ShardId, *, is_suspected: bool) -> bytes | None:
    """Return the index entry for a shard file, or None if the file is damaged or unreadable."""
    files, root = drive.files, drive.root

    def read() -> bytes | None:
        entry = read_file_entry(files, shard_file_path(root, shard), shard)
        if entry is None or not is_suspected or verify_shard(drive, shard, decode_entry(entry)):
            return entry
        return None

    return read_unless_bad_sector(files, root, read)


def _count_dead_bytes(index: ShardIndex, stats: dict[int, SegmentStats]) -> dict[int, SegmentStats]:
    live = dict.fromkeys(stats, 0)
    after = b""
    while rows := index.list_after(after, _SHARDS_PER_TRANSACTION):
        for _, data in rows:
            entry = decode_entry(data)
            if entry.segment in live:
                size = record_size_bytes(entry.envelope_length, entry.length)
                live[entry.segment] += size
        after = rows[-1][0]
    return {
        segment: SegmentStats(
            segment_stats.scanned, segment_stats.scanned - SEGMENT_HEADER_SIZE_BYTES - live[segment]
        )
        for segment, segment_stats in stats.items()
    }


def mark_clean(files: FileLayer, root: str) -> None:
    """Create the marker file which records that the index was closed cleanly. Raises OSError."""
    files.close(files.open(f"{root}/{CLEAN_MARKER_NAME}", os.O_WRONLY | os.O_CREAT))
    fsync_directory(files, root)


def _has_shard_files(files: FileLayer, root: str) -> bool:
    return any(
        files.listdir(f"{root}/{FILES}/{directory}")
        for directory in files.listdir(f"{root}/{FILES}")
    )


def index_size_bytes(files: FileLayer, root: str) -> int:
    """Return the size of a drive's index, including its write-ahead log."""
    path, size = files.sqlite_path(f"{root}/{INDEX_NAME}"), 0
    for suffix in ("", "-wal"):
        with contextlib.suppress(FileNotFoundError):
            size += os.path.getsize(path + suffix)
    return size


def _remove_index(files: FileLayer, root: str, path: str) -> None:
    """Delete the index durably, so that a power cut cannot bring back an untrusted index."""
    was_there = os.path.exists(path)
    for suffix in ("", "-wal", "-shm"):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path + suffix)
    if was_there:
        fsync_directory(files, root)


def read_boot_id() -> str:
    """Return the kernel's id for the current boot, or "" if it is unavailable."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as source:
            return source.read().strip()
    except OSError:
        return ""
