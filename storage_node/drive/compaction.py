"""Compaction: copies the live records of a mostly dead segment to the active segment.

A tombstone is kept while any segment may still hold the shard that it deletes, so that rebuilding
the index does not resurrect the shard.
"""

import logging
import os
from itertools import islice

from storage_node.drive.committer import Committer, NodeBusy, PendingRecord, make_awaitable_outcomes
from storage_node.drive.drive import Drive
from storage_node.drive.segments import remove_segment, segment_path
from storage_node.formats.bad_sectors import pread_skipping_bad_blocks
from storage_node.formats.log_keys import is_log_record_needed
from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    NO_PAYLOAD_CHECKSUM,
    OUT_OF_ORDER_LOG_TARGET,
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    record_size_bytes,
    scan_segment,
)
from storage_node.index.index import IndexDamaged, ShardIndex, decode_entry
from storage_node.interface import ShardOutcome
from storage_node.io.offload import BlockingExecutor

log = logging.getLogger("ostraka.drive")

SCAN_BATCH_SIZE = 128
"""The number of records that compaction scans per step. Each index lookup delays clients."""
DEAD_FRACTION_THRESHOLD = 0.5
"""A segment is compacted when more than this fraction of its bytes is no longer needed."""
LOW_SPACE_DEAD_FRACTION = 0.25
"""A nearly full drive compacts a segment once this fraction of it is dead, which copies up to three
bytes to free one.
"""
_CHUNK_SIZE_BYTES = 2 << 20
_CHUNK_RECORDS_MAX = 512
"""A small record takes several times its size in memory, and all drives may compact at once."""
_READ_SIZE_BYTES = 1 << 20
_MISSING = ShardOutcome.MISSING
_COMPLETED_OUTCOMES = (ShardOutcome.STORED, ShardOutcome.DONE, _MISSING)


async def compact_one_segment(
    drive: Drive,
    committer: Committer,
    offload: BlockingExecutor,
    room_bytes: int,
    dead_share: float = DEAD_FRACTION_THRESHOLD,
) -> bool:
    """Compact at most one segment of the drive, and return whether one was compacted.

    A segment qualifies if more than half of its bytes are dead (no longer needed), or if more than
    `dead_share` are dead and its live records fit into `room_bytes`.
    """
    if drive.health.has_failed or drive.health.is_rebuilding:
        return False
    segment = _choose_segment(drive, room_bytes, dead_share)
    if segment is None:
        return False
    try:
        return await _compact_segment(
            drive, committer, offload, segment, drive.usage.stats[segment].scanned
        )
    except NodeBusy:
        return False  # client writes have priority
    except IndexDamaged as error:
        drive.health.handle_index_damage(error)
        return False
    except OSError as error:
        drive.health.handle_error(error)
        return False


def _choose_segment(drive: Drive, room_bytes: int, dead_share: float) -> int | None:
    """Return the best segment to compact, or None.

    Segments whose live records exceed `room_bytes` come last: a failed copy wastes space that the
    others need, and compacting those frees more.
    """
    best, best_share = None, dead_share
    smallest, smallest_live_bytes = None, 0
    # Keep the last segment, so that its id is never reused. After a power cut, the index may still
    # condemn an earlier segment with that id.
    active = drive.log.active
    last = active.id if active is not None else max(drive.usage.stats, default=0)
    for segment, stats in drive.usage.stats.items():
        size, dead = (
            stats.scanned - SEGMENT_HEADER_SIZE_BYTES,
            drive.usage.reclaimable_bytes(segment),
        )
        live_bytes = size - dead
        if segment == last or stats.dead_bytes < 0:
            continue
        if live_bytes > room_bytes:
            if dead > DEAD_FRACTION_THRESHOLD * size and (
                smallest is None or live_bytes < smallest_live_bytes
            ):
                smallest, smallest_live_bytes = segment, live_bytes
        elif dead > DEAD_FRACTION_THRESHOLD * size:
            return segment
        elif dead > best_share * size:
            best, best_share = segment, dead / size
    return smallest if best is None else best


async def _compact_segment(
    drive: Drive, committer: Committer, offload: BlockingExecutor, segment: int, end: int
) -> bool:
    files = drive.files
    path = segment_path(drive.root, segment)
    fd = await drive.calls(
        "opening a segment", lambda: files.open(path, os.O_RDONLY), drive.close_fd_in_thread
    )
    try:
        scan = scan_segment(files, fd, segment, SEGMENT_HEADER_SIZE_BYTES, end, _READ_SIZE_BYTES)
        oldest = min(drive.usage.stats)
        live_records: list[tuple[ScannedRecord, bytes | None]] = []
        size = 0
        while records := await offload(lambda: list(islice(scan, SCAN_BATCH_SIZE))):
            if drive.is_stopping:
                return False  # the next compaction skips the shards that were copied
            for record in records:
                if record.kind == RecordKind.LOG:
                    keep, expected = (
                        is_log_record_needed(
                            record.key, drive.usage.snapshot_covered_revision.covered
                        ),
                        None,
                    )
                else:
                    keep, expected = _must_copy(drive.index, record, segment, oldest)
                if not keep:
                    continue
                if record.kind == RecordKind.PUT and not record.intact:
                    drive.suspects.append(record.key)
                live_records.append((record, expected))
                size += record.size_bytes
                if size >= _CHUNK_SIZE_BYTES or len(live_records) >= _CHUNK_RECORDS_MAX:
                    if not await _copy_live_records(drive, committer, offload, fd, live_records):
                        return False
                    live_records, size = [], 0
        if live_records and not await _copy_live_records(
            drive, committer, offload, fd, live_records
        ):
            return False
    finally:
        drive.close_fd_in_thread(fd)
    drive.usage.mark_for_removal(segment)
    # If the index is full, it still lists the segment. A crash in that state causes an index
    # rebuild.
    await drive.index_writer.write_back(durably=True)
    if drive.health.has_failed:
        return False
    await offload(lambda: remove_segment(files, drive.root, segment))
    drive.usage.drop(segment)
    drive.reader.fds.drop(path)
    log.info("compacted segment %d of drive %s", segment, drive.root)
    return True


def _must_copy(
    index: ShardIndex, record: ScannedRecord, segment: int, oldest: int
) -> tuple[bool, bytes | None]:
    """Return whether compaction must copy a record, and the index entry if the record is a
    shard.
    """
    if record.kind == RecordKind.PUT:
        data = index.find(record.key)
        if data is None:
            return False, None
        entry = decode_entry(data)
        return (entry.segment, entry.offset) == (segment, record.offset), data
    if record.kind == RecordKind.TOMBSTONE:
        # The deleted shard was in the target segment, and older segments may hold earlier copies.
        needed = oldest <= record.target[0] and oldest < segment
        return needed and index.find(record.key) is None, None
    if record.kind in (RecordKind.DAMAGED, RecordKind.MARK):
        return record.key in index.damaged, None
    # A FILE record is the only trace of a shard file until its index entry is written back.
    data = index.find(record.key)
    is_file = data is not None and not decode_entry(data).segment
    return is_file and not index.is_entry_written_back(record.key), data


async def _copy_live_records(
    drive: Drive,
    committer: Committer,
    offload: BlockingExecutor,
    fd: int,
    live_records: list[tuple[ScannedRecord, bytes | None]],
) -> bool:
    """Append copies of the records, and return whether all became durable and indexed."""
    files = drive.files
    bodies = await offload(
        lambda: [
            pread_skipping_bad_blocks(files, fd, record.size_bytes, record.offset)
            for record, _ in live_records
        ]
    )
    # Skip shards deleted in the meantime: an index rebuild could find the copy after the tombstone.
    current = [
        (record, expected, body)
        for (record, expected), body in zip(live_records, bodies, strict=True)
        if expected is None or drive.index.find(record.key) == expected
    ]
    if not current:
        return True
    ticket, settled = make_awaitable_outcomes(len(current))
    copies = []
    for number, (record, expected, body) in enumerate(current):
        at = HEADER_SIZE_BYTES + record.envelope_length
        payload = body[at : at + record.payload_length]
        copies.append(
            PendingRecord(
                drive,
                RecordKind.MARK if record.kind == RecordKind.DAMAGED else record.kind,
                record.key,
                ticket,
                number,
                record.size_bytes,
                envelope=body[HEADER_SIZE_BYTES:at],
                payload=payload,
                # keep the old checksum, so that corruption stays detectable
                checksum=record.checksum,
                target=OUT_OF_ORDER_LOG_TARGET if record.kind == RecordKind.LOG else record.target,
                expected=expected if expected is not None else b"",
            )
        )
    committer.submit(copies)
    outcomes = await settled
    stale = [copy for copy, outcome in zip(copies, outcomes, strict=True) if outcome is _MISSING]
    if stale:
        await _invalidate_copies(drive, committer, stale)
    return all(outcome in _COMPLETED_OUTCOMES for outcome in outcomes)


async def _invalidate_copies(
    drive: Drive, committer: Committer, copies: list[PendingRecord]
) -> None:
    """Append delete or damage records for shards that were deleted or damaged while being copied.

    Otherwise an index rebuild would find the copies and resurrect the shards.
    """
    ticket, settled = make_awaitable_outcomes(len(copies))
    damaged = drive.index.damaged
    committer.submit(
        [
            PendingRecord(
                drive,
                RecordKind.DAMAGED if copy.key in damaged else RecordKind.TOMBSTONE,
                copy.key,
                ticket,
                number,
                record_size_bytes(0, 0),
                checksum=NO_PAYLOAD_CHECKSUM,
                target=(copy.segment, copy.offset),
                expected=b"",
            )
            for number, copy in enumerate(copies)
        ]
    )
    await settled
