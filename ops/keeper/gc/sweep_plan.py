"""Tracks the orphan sweep's progress through all blob ids, and sets its pace. No I/O.

A full scan walks all blob ids. It is spread over as many passes as it needs. Neighboring ids are on
the same few drives, so the ids are divided into *lanes*, which are walked at the same time.
"""

import math
from enum import IntEnum

from msgspec import field
from msgspec.structs import replace

from gateway.metadata.records import Record
from storage_node.interface import BLOB_IDS_END

LANES_MAX = 128
PAGE_SHARDS = 3000
"""The number of shards, on all drives together, in one page of the sweep's full scan."""
PAGE_SHARDS_PER_DRIVE = 250
SMALL_STORE_SHARDS_PER_DRIVE = 1000
"""Up to this many shards per drive, a scan reads every shard's header instead of one per blob."""
_ID_SIZE_BYTES = 16
_BLOB_ID_SPACE_SIZE = 1 << 8 * _ID_SIZE_BYTES


class ScanUrgency(IntEnum):
    """How soon the sweep needs to scan all blobs."""

    ROUTINE = 0
    SOON = 1
    """Some drives cannot list all their new shards, for example because a node has restarted."""
    NOW = 2
    """An operator, a drain or a full drive waits for the scan, so passes follow without a pause."""


SCAN_SECONDS_PER_PASS = {ScanUrgency.ROUTINE: 30.0, ScanUrgency.SOON: 150.0, ScanUrgency.NOW: 600.0}
"""The most time that one pass spends on the full scan."""
PASSES_PER_SCAN = 288
"""The number of passes over which a full scan is spread: two days."""
SCAN_SHARDS_PER_PASS_MIN = 20_000


class SweepPosition(Record, frozen=True, kw_only=True):
    """The sweep's position in each drive's list of new shards, and in its scan of all blobs."""

    marks: dict[bytes, bytes] = field(default_factory=dict)
    """The cursor in each drive's list of new shards, by drive id."""
    cursors: tuple[bytes, ...] = ()
    """The next blob id in each of the ranges that are scanned in parallel. Empty between scans."""
    scan_number: int = 0
    scan_began_ms: int = 0
    overflow: int = 0
    """The number of possible orphans that this scan found and had no room to remember."""
    urgency: ScanUrgency = ScanUrgency.ROUTINE
    next_urgency: ScanUrgency = ScanUrgency.ROUTINE
    swept_epoch: int = 0
    """The last map epoch for which the sweep has checked whether a drain needs a scan."""


def request_scan(position: SweepPosition, urgency: ScanUrgency) -> SweepPosition:
    """Ask for a scan of all blobs. A scan that has begun is finished and followed by another."""
    if position.cursors:
        position = replace(position, next_urgency=max(position.next_urgency, urgency))
    return replace(position, urgency=max(position.urgency, urgency))


def shards_per_pass(urgency: ScanUrgency, shards: int) -> float:
    """Return how many of a store's shards one pass scans, if it has the time."""
    if urgency is ScanUrgency.NOW:
        return math.inf
    return max(shards / PASSES_PER_SCAN, SCAN_SHARDS_PER_PASS_MIN)


def begin_scan(position: SweepPosition, drives: int, shards: int, now_ms: int) -> SweepPosition:
    """Start a full scan, in enough parallel ranges of blob ids to keep all drives busy."""
    lanes = 1 + min(drives // 2, shards // PAGE_SHARDS, LANES_MAX - 1)
    cursors = tuple(_encode_id(_BLOB_ID_SPACE_SIZE * lane // lanes) for lane in range(lanes))
    return replace(position, cursors=cursors, scan_began_ms=now_ms, overflow=0)


def page_id_range_width(drives: int, shards: int) -> int:
    """Return the width of a range of ids that holds about one page of a store's shards.

    Ids are random, so the estimate is good. An open range would make every drive list shards for
    which the page has no room.
    """
    return (
        _BLOB_ID_SPACE_SIZE
        * min(PAGE_SHARDS, PAGE_SHARDS_PER_DRIVE * max(drives, 1))
        // max(shards, 1)
    )


def next_page(position: SweepPosition, lane: int, width: int) -> tuple[bytes, bytes] | None:
    """Return the next blob ids [start, end) to scan in the range `lane`, or None at its end."""
    start = position.cursors[lane]
    lane_end = _encode_id(_BLOB_ID_SPACE_SIZE * (lane + 1) // len(position.cursors))
    if start >= lane_end:
        return None
    return start, min(_encode_id(int.from_bytes(start, "big") + width), lane_end)


def advance_cursor(position: SweepPosition, lane: int, cursor: bytes) -> SweepPosition:
    cursors = position.cursors
    return replace(position, cursors=(*cursors[:lane], cursor, *cursors[lane + 1 :]))


def is_scan_complete(position: SweepPosition) -> bool:
    return bool(position.cursors) and not unscanned_fraction(position)


def unscanned_fraction(position: SweepPosition) -> float:
    """Return the fraction of all ids that the current scan has not reached, or 0 between scans."""
    lanes = len(position.cursors)
    left = sum(
        max(_BLOB_ID_SPACE_SIZE * (lane + 1) // lanes - int.from_bytes(cursor, "big"), 0)
        for lane, cursor in enumerate(position.cursors)
    )
    return left / _BLOB_ID_SPACE_SIZE


def end_scan(position: SweepPosition) -> SweepPosition:
    return replace(
        position,
        cursors=(),
        scan_number=position.scan_number + 1,
        urgency=position.next_urgency,
        next_urgency=ScanUrgency.ROUTINE,
    )


def restart_scan(position: SweepPosition) -> SweepPosition:
    """Abandon the current scan, and ask for a new one without delay."""
    return replace(position, cursors=(), urgency=ScanUrgency.NOW, next_urgency=ScanUrgency.ROUTINE)


def _encode_id(number: int) -> bytes:
    return BLOB_IDS_END if number >= _BLOB_ID_SPACE_SIZE else number.to_bytes(_ID_SIZE_BYTES, "big")
