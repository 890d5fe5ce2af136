"""Divides the keys into small ranges, each with the sum of its rows' checksums. No I/O.

A scan of one range shows whether that range has lost a row. The ranges of a kind of key (its first
two bytes) add up to the total in the file's header row, and a kind starts as a single range.

A scan that stops inside a long range cuts it in two. The first piece gets the sum that the scan
saw, and the rest gets the remainder. A row that is missing from the piece therefore shows only in
the rest, so the piece is *provisional* until the rest has been verified.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from placement.metastore.interface import prefix_end
from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite.rows import (
    KEY_PREFIX_SIZE_BYTES,
    SUM_MASK,
    RowDamaged,
    Sums,
    sum_difference,
)

RANGE_ROWS = 4096
"""A scan cuts a range after this many rows. Neighbors with half as many in total are joined."""


class KeyRange(msgspec.Struct, gc=False):
    """The keys from `start` to the next range's start.

    `rows`, `checked_revision` and `checked_at` describe its last scan. `checked_at` is a monotonic
    time, and is not saved: no scan by an earlier process permits a deletion.
    """

    start: bytes
    total: int
    rows: int = 0
    checked_revision: int = 0
    is_provisional: bool = False
    checked_at: float = float("-inf")


class RangeSums:
    """The key ranges of the metadata file, as of its last commit."""

    def __init__(self, saved: Iterable[KeyRange] = ()) -> None:
        """Start from `saved` ranges in key order. Call `reconcile` before a range is verified."""
        self._starts: dict[bytes, list[bytes]] = {}
        self._ranges: dict[bytes, KeyRange] = {}
        self.unsaved: set[bytes] = set()
        """The starts of the ranges that were changed or removed since they were saved."""
        for one in saved:
            self._starts.setdefault(one.start[:KEY_PREFIX_SIZE_BYTES], []).append(one.start)
            self._ranges[one.start] = one

    def get(self, start: bytes) -> KeyRange | None:
        return self._ranges.get(start)

    def count_rows(self) -> int:
        """Return the number of rows that the last scans of all ranges saw."""
        return sum([one.rows for one in self._ranges.values()])

    def reconcile(self, totals: Sums) -> None:
        """Start over with each kind of key whose ranges do not add up to its entry in `totals`."""
        for kind in totals.keys() | self._starts.keys():
            ranges = [self._ranges[start] for start in self._starts.get(kind, ())]
            is_whole = bool(ranges) and ranges[0].start == kind and not ranges[-1].is_provisional
            if is_whole and sum([one.total for one in ranges]) & SUM_MASK == totals.get(kind, 0):
                continue
            for one in ranges:
                del self._ranges[one.start]
                self.unsaved.add(one.start)
            self._add_kind(kind, totals.get(kind, 0))

    def _add_kind(self, kind: bytes, total: int = 0) -> list[bytes]:
        starts = self._starts[kind] = [kind]
        self._ranges[kind] = KeyRange(kind, total)
        self.unsaved.add(kind)
        return starts

    def find(self, key: bytes) -> KeyRange:
        kind = key[:KEY_PREFIX_SIZE_BYTES]
        starts = self._starts.get(kind) or self._add_kind(kind)
        return self._ranges[starts[bisect_right(starts, key) - 1]]

    def add(self, differences: Iterable[tuple[bytes, int]]) -> None:
        """Add to the sums of the ranges, given pairs of a key and the change of its checksum."""
        for key, difference in differences:
            one = self.find(key)
            one.total = (one.total + difference) & SUM_MASK
            self.unsaved.add(one.start)

    def apply(self, changes: Sequence[KeyChangeStates]) -> None:
        self.add([(change.key, sum_difference(change)) for change in changes])

    def end_of(self, one: KeyRange) -> bytes | None:
        """Return the key at which a range ends, or None if it reaches the end of all keys."""
        kind = one.start[:KEY_PREFIX_SIZE_BYTES]
        starts = self._starts[kind]
        if (at := bisect_right(starts, one.start)) < len(starts):
            return starts[at]
        if len(kind) < KEY_PREFIX_SIZE_BYTES:
            return kind + b"\x00"
        return prefix_end(kind) if kind.strip(b"\xff") else None

    def overlapping(self, start: bytes, end: bytes | None) -> Iterator[KeyRange]:
        """Yield the ranges with keys in [start, end), in order. No `end` means no upper limit."""
        first = start[:KEY_PREFIX_SIZE_BYTES]
        if first:
            self.find(start)  # a kind without rows is verified too
        is_one_kind = end is not None and len(first) > 1 and end.startswith(first)
        for kind in [first] if is_one_kind else sorted(k for k in self._starts if k >= first):
            starts = self._starts[kind]
            for at in range(max(bisect_right(starts, start) - 1, 0), len(starts)):
                if end is not None and starts[at] >= end:
                    return
                yield self._ranges[starts[at]]

    def confirming(self, one: KeyRange) -> KeyRange:
        """Return the range whose verification confirms the sum of a provisional range."""
        return next(each for each in self.overlapping(one.start, None) if not each.is_provisional)

    def cut(self, scanned: KeyRange, end: bytes) -> None:
        """Replace the keys of a range below `end` by `scanned`, which describes what a scan saw."""
        whole = self._ranges[scanned.start]
        starts = self._starts[whole.start[:KEY_PREFIX_SIZE_BYTES]]
        starts.insert(bisect_right(starts, whole.start), end)
        rest = (whole.total - scanned.total) & SUM_MASK
        self._ranges[end] = KeyRange(end, rest, is_provisional=whole.is_provisional)
        self._ranges[whole.start] = msgspec.structs.replace(scanned, is_provisional=True)
        self.unsaved.update((whole.start, end))

    def confirm(self, scanned: KeyRange) -> None:
        """Record the scan of a whole range. Raises RowDamaged if it saw another sum."""
        start = scanned.start
        if scanned.total != self._ranges[start].total:
            raise RowDamaged(f"rows from key {start!r:.200} on are missing or unexpected")
        scanned.is_provisional = self._ranges[start].is_provisional
        self._ranges[start] = scanned
        self.unsaved.add(start)
        if scanned.is_provisional:
            return
        starts = self._starts[start[:KEY_PREFIX_SIZE_BYTES]]
        at = bisect_right(starts, start) - 1
        for earlier in range(at - 1, -1, -1):
            if not (piece := self._ranges[starts[earlier]]).is_provisional:
                break
            piece.is_provisional = False
            self.unsaved.add(piece.start)
        if at:
            self._join_if_small(self._ranges[starts[at - 1]], scanned, starts)

    def _join_if_small(self, first: KeyRange, second: KeyRange, starts: list[bytes]) -> None:
        if not first.checked_revision or first.rows + second.rows > RANGE_ROWS // 2:
            return
        first.total = (first.total + second.total) & SUM_MASK
        first.rows += second.rows
        first.checked_revision = min(first.checked_revision, second.checked_revision)
        first.checked_at = min(first.checked_at, second.checked_at)
        del starts[bisect_right(starts, second.start) - 1], self._ranges[second.start]
        self.unsaved.add(first.start)
