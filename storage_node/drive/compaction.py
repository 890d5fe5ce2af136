"""Compaction: copies the live records of a mostly dead segment to the active one.

Deletes are kept as long as a segment lies on the drive that may hold what they delete, so that an
index made anew does not bring it back.
"""

import logging
import os
from itertools import islice

from storage_node.drive.committer import Committer, NodeBusy, PendingRecord, make_awaitable_ticket
from storage_node.drive.drive import Drive
from storage_node.drive.segments import remove_segment, segment_name
from storage_node.formats.bad_sectors import pread_skipping_bad_blocks
from storage_node.formats.layout import SEGMENTS
from storage_node.formats.log_keys import is_needed
from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    NO_PAYLOAD_CHECKSUM,
    OUT_OF_ORDER_LOG,
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    record_size_bytes,
    scan_segment,
)
from storage_node.index.index import IndexDamaged, ShardIndex, decode_entry
from storage_node.interface import Outcome
from storage_node.io.offload import Offload

log = logging.getLogger("ostraka.drive")

SCAN_BATCH_SIZE = 128
"""Each is looked for in the index by the loop's thread, and clients wait for that."""
DEAD_SHARE = 0.5
"""Of a segment that is compacted."""
SCARCE_DEAD_SHARE = 0.25
"""Of a segment that is compacted where space is scarce: three bytes are copied to free one."""
_CHUNK_SIZE_BYTES = 2 << 20
_MISSING = Outcome.MISSING
_COMPLETED = (Outcome.STORED, Outcome.DONE, _MISSING)


async def compact_one(
    drive: Drive,
    committer: Committer,
    offload: Offload,
    room_bytes: int,
    dead_share: float = DEAD_SHARE,
) -> bool:
    """Compact one segment of the drive, if one is worth it; whether one was. That is one of which more than
    half is dead, or `dead_share` if what lives of it fits into `room_bytes`."""
    if drive.failed or drive.recovering:
        return False
    segment = _choose_segment(drive, room_bytes, dead_share)
    if segment is None:
        return False
    try:
        return await _compact(drive, committer, offload, segment, drive.facts[segment].scanned)
    except NodeBusy:
        return False  # clients come first
    except IndexDamaged as error:
        drive.index_failed(error)
        return False
    except OSError as error:
        drive.failed_by(error)
        return False


def _choose_segment(drive: Drive, room_bytes: int, dead_share: float) -> int | None:
    """One whose copy has no room comes last: what it takes in vain others need, and each of them frees some."""
    best, best_share = None, dead_share
    least, least_living = None, 0
    for segment, facts in drive.sealed_segments():
        size, dead = facts.scanned - SEGMENT_HEADER_SIZE_BYTES, drive.dead_bytes(segment)
        living = size - dead
        if facts.dead_bytes < 0:
            continue
        if living > room_bytes:
            if dead > DEAD_SHARE * size and (least is None or living < least_living):
                least, least_living = segment, living
        elif dead > DEAD_SHARE * size:
            return segment
        elif dead > best_share * size:
            best, best_share = segment, dead / size
    return least if best is None else best


async def _compact(
    drive: Drive, committer: Committer, offload: Offload, segment: int, end: int
) -> bool:
    files = drive.files
    path = f"{drive.root}/{SEGMENTS}/{segment_name(segment)}"
    fd = await drive.apart(
        "opening a segment", lambda: files.open(path, os.O_RDONLY), drive.close_apart
    )
    try:
        scan = scan_segment(files, fd, segment, SEGMENT_HEADER_SIZE_BYTES, end)
        oldest = min(drive.facts)
        wanted: list[tuple[ScannedRecord, bytes | None]] = []
        size = 0
        while records := await offload(lambda: list(islice(scan, SCAN_BATCH_SIZE))):
            for record in records:
                if record.kind == RecordKind.LOG:
                    keep, expected = is_needed(record.key, drive.log_floor.covered), None
                else:
                    keep, expected = _check_live(drive.index, record, segment, oldest)
                if not keep:
                    continue
                wanted.append((record, expected))
                size += record.size_bytes
                if size >= _CHUNK_SIZE_BYTES:
                    if not await _copy(drive, committer, offload, fd, wanted):
                        return False
                    wanted, size = [], 0
        if wanted and not await _copy(drive, committer, offload, fd, wanted):
            return False
    finally:
        drive.close_apart(fd)
    drive.condemn_segment(segment)
    # An index without room for that still names the segment. Killed then, the drive makes it anew.
    await drive.write_back(durably=True)
    if drive.failed:
        return False
    await offload(lambda: remove_segment(files, drive.root, segment))
    drive.drop_segment(segment)
    log.info("segment %d of %s was compacted", segment, drive.root)
    return True


def _check_live(
    index: ShardIndex, record: ScannedRecord, segment: int, oldest: int
) -> tuple[bool, bytes | None]:
    """Whether a record must live on, and (of a shard) the index entry that says so."""
    if record.kind == RecordKind.PUT:
        data = index.find(record.key)
        if data is None:
            return False, None
        entry = decode_entry(data)
        return (entry.segment, entry.offset) == (segment, record.offset), data
    if record.kind == RecordKind.TOMBSTONE:
        # What it deletes lay in its target; older segments may hold earlier copies.
        needed = oldest <= record.target[0] and oldest < segment
        return needed and index.find(record.key) is None, None
    if record.kind in (RecordKind.DAMAGED, RecordKind.MARK):
        return record.key in index.damaged, None
    # Of a large shard: until that is written back nothing else tells the index of its file.
    data = index.find(record.key)
    is_file = data is not None and not decode_entry(data).segment
    return is_file and not index.is_written(record.key), data


async def _copy(
    drive: Drive,
    committer: Committer,
    offload: Offload,
    fd: int,
    wanted: list[tuple[ScannedRecord, bytes | None]],
) -> bool:
    """Append copies of records and wait until they are durable and in the index."""
    files = drive.files
    bodies = await offload(
        lambda: [
            pread_skipping_bad_blocks(files, fd, record.size_bytes, record.offset)
            for record, _ in wanted
        ]
    )
    # Those deleted meanwhile need no copy, which an index made anew could find after the delete.
    still = [
        (record, expected, body)
        for (record, expected), body in zip(wanted, bodies, strict=True)
        if expected is None or drive.index.find(record.key) == expected
    ]
    if not still:
        return True
    ticket, settled = make_awaitable_ticket(len(still))
    parts = []
    for number, (record, expected, body) in enumerate(still):
        at = HEADER_SIZE_BYTES + record.envelope_length
        payload = body[at : at + record.payload_length]
        parts.append(
            PendingRecord(
                drive,
                RecordKind.MARK if record.kind == RecordKind.DAMAGED else record.kind,
                record.key,
                ticket,
                number,
                record.size_bytes,
                envelope=body[HEADER_SIZE_BYTES:at],
                payload=payload,
                checksum=record.checksum,  # what has decayed is not to look whole
                target=OUT_OF_ORDER_LOG if record.kind == RecordKind.LOG else record.target,
                expected=expected if expected is not None else b"",
            )
        )
    committer.submit(parts)
    outcomes = await settled
    late = [part for part, outcome in zip(parts, outcomes, strict=True) if outcome is _MISSING]
    if late:
        await _invalidate_copies(drive, committer, late)
    return all(outcome in _COMPLETED for outcome in outcomes)


async def _invalidate_copies(
    drive: Drive, committer: Committer, copies: list[PendingRecord]
) -> None:
    """These shards were deleted, or found damaged, while they were copied: an index made anew would find
    the copies after that."""
    ticket, settled = make_awaitable_ticket(len(copies))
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
