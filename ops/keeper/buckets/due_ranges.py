"""Divides a bucket's records into key ranges, each with the earliest time anything is due. No I/O."""

from bisect import bisect_left, bisect_right
from operator import itemgetter
from typing import NamedTuple

from ops.keeper.buckets.lifecycle_due import NOW
from placement.metastore.interface import prefix_end

SIZE_BYTES_MAX = 32 << 10
"""Above this size, the ranges of one kind of record are joined into about half as many."""
_RANGE_OVERHEAD_BYTES = 18
_FAMILY_SIZE_BYTES = 10
_start_of = itemgetter(0)


class DueRange(NamedTuple):
    """The keys from `start` to the next range's start. `records` is as of their last scan."""

    start: bytes
    due_ms: int
    records: int = 0


class DueRanges:
    """The ranges by family, which is the key prefix of one kind of record in the bucket.

    Keys that no scan has covered are due now.
    """

    def __init__(self, families: dict[bytes, list[DueRange]] | None = None) -> None:
        self.families = families or {}
        self.is_changed = False

    def _ranges_of(self, key: bytes) -> list[DueRange]:
        family = key[:_FAMILY_SIZE_BYTES]
        return self.families.setdefault(family, [DueRange(family, NOW)])

    def due_ms(self, key: bytes) -> int:
        ranges = self._ranges_of(key)
        return ranges[bisect_right(ranges, key, key=_start_of) - 1].due_ms

    def next_due(self, family: bytes, start: bytes, now_ms: int) -> tuple[bytes, bytes] | None:
        """Return the first run of due keys at or after `start`, as [start, end), or None."""
        ranges, end = self._ranges_of(family), prefix_end(family)
        if start >= end:
            return None
        rest = iter(ranges[bisect_right(ranges, start, key=_start_of) - 1 :])
        first = next((one for one in rest if one.due_ms <= now_ms), None)
        if first is None:
            return None
        return max(first.start, start), next((r.start for r in rest if r.due_ms > now_ms), end)

    def lower(self, key: bytes, due_ms: int) -> None:
        """Make the range that holds `key` due at `due_ms`, unless it is due earlier."""
        ranges = self._ranges_of(key)
        at = bisect_right(ranges, key, key=_start_of) - 1
        if due_ms < ranges[at].due_ms:
            ranges[at], self.is_changed = ranges[at]._replace(due_ms=due_ms), True

    def replace(self, scanned: DueRange, end: bytes) -> None:
        """Replace what is known about the keys from the start of `scanned` up to `end`."""
        ranges = self._ranges_of(scanned.start)
        new = [scanned]
        last = bisect_right(ranges, end, key=_start_of)
        if end < prefix_end(ranges[0].start):
            rest = ranges[last - 1]
            left = rest.records - scanned.records if rest.start >= scanned.start else 0
            new.append(rest if rest.start == end else DueRange(end, rest.due_ms, max(left, 0)))
        first = bisect_left(ranges, scanned.start, key=_start_of)
        if ranges[first:last] != new:
            ranges[first:last], self.is_changed = new, True

    def shrink(self) -> None:
        """Join neighboring ranges into ranges of similar size, where there are too many."""
        for family, ranges in self.families.items():
            size_bytes = sum([len(one.start) + _RANGE_OVERHEAD_BYTES for one in ranges])
            if size_bytes > SIZE_BYTES_MAX:
                wanted = max(len(ranges) * SIZE_BYTES_MAX // size_bytes // 2, 1)
                # The last range is the part that a first scan has yet to read.
                self.families[family] = [*_join(ranges[:-1], wanted), ranges[-1]]


def _join(ranges: list[DueRange], wanted: int) -> list[DueRange]:
    least = sum([one.records + 1 for one in ranges]) // wanted
    joined: list[DueRange] = []
    for one in ranges:
        if joined and (last := joined[-1]).records < least:
            records = last.records + one.records + 1
            joined[-1] = DueRange(last.start, min(last.due_ms, one.due_ms), records)
        else:
            joined.append(one)
    return joined
