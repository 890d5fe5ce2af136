"""Reads a page of a large range without making etcd count the rest of the range.

etcd visits every key of a range to count it, whatever the limit (treeIndex.Revisions). A page is
therefore read in parts with closer ends, all at one revision, until it is full. The ends come from
a histogram of the key space, which is built from the keys and counts that etcd has returned. A wrong
histogram affects only speed.

The first read of a range still counts all of it. That cannot be avoided: if the keys share an
unknown prefix, every range that the client can name contains either all of them or none.

Distances between keys treat a key as a fraction in base 256. A *scale* is the binary logarithm of a
distance, so 0 spans all keys and -8 spans the keys with the same first byte.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from placement.metastore.interface import KeyValue, Range, RangeResult
from placement.metastore.transactions import EVERYTHING_AFTER

REQUEST_COST_KEYS = 2000
"""The cost of one more request, as the number of keys that etcd can count in the same time."""
REQUESTS_PER_PAGE_MAX = 64
"""The maximum number of requests for one page. The last one reads to the end of the range."""
HISTOGRAM_INTERVALS_MAX = 32_768
"""The number of intervals at which the histogram of etcd's keys is discarded and relearned."""
_PAGE_END_GUESSES_MAX = 48
_GUESS_GROWTH_LOG2 = 3
"""When guessing where a page ends, each guess is at least 2 ** this times as far as the last."""
_WIDE_GAP_FACTOR_LOG2 = 9
"""A page has a wide gap if it spans 2 ** this times the distance that its key density suggests."""
_SPARE_KEYS = 64
"""How many extra keys a request's range may span, in case some expected keys were deleted."""
_LAST_KEY = b"\xff" * 2048
"""A key that stands for the end of an unbounded range."""

SnapshotReader = Callable[[Sequence[Range]], Awaitable[tuple[RangeResult, ...]]]
"""A function that reads several ranges in one request to etcd."""


class _Interval(NamedTuple):
    """Describes the keys between two neighboring bounds of the histogram.

    `size` is the estimated number of keys. `key_scale` is the distance between neighboring keys in
    the page that was read just before the interval. `jump_scales` are the distances that were
    covered by the last two pages that skipped keys or crossed a wide gap, as between two folders.
    """

    size: int
    key_scale: int = 0
    jump_scales: tuple[int, ...] = ()


_EMPTY_INTERVAL = _Interval(0)


class KeyHistogram:
    """Estimates the number of keys in each part of etcd's key space, ignoring small ranges."""

    def __init__(self) -> None:
        self._starts = [b""]
        self._intervals = [_EMPTY_INTERVAL]

    def __len__(self) -> int:
        return len(self._starts)

    def plan_range_ends(self, begin: bytes, end: bytes, wanted: int) -> Iterator[bytes]:
        """Yield ever larger range ends to try until `wanted` keys are found. The last is `end`."""
        parts = 0
        skips = self._starts[bisect_right(self._starts, begin) - 1] < begin
        while begin < end:
            # The more requests a page has taken, the more counting is worth saving another one.
            affordable = 2 * wanted + _SPARE_KEYS + REQUEST_COST_KEYS * parts
            for stop in self._next_range_ends(begin, end, wanted, affordable, skips=skips):
                parts += 1
                begin = stop if parts < REQUESTS_PER_PAGE_MAX else end
                yield begin
                if begin == end:
                    return

    def _next_range_ends(
        self, begin: bytes, end: bytes, wanted: int, affordable: int, *, skips: bool
    ) -> Iterator[bytes]:
        """Return end keys to try for a page's range: one known to span few keys, or guesses."""
        starts = self._starts
        index = bisect_right(starts, begin) - 1
        expected = 0
        # An interval that extends beyond `end` says nothing about the number of keys before `end`.
        while index + 1 < len(starts) and starts[index + 1] <= end:
            start, stop, interval = starts[index], starts[index + 1], self._intervals[index]
            if expected >= wanted and expected + interval.size > affordable:
                return iter((start,))
            if interval.size > affordable + REQUEST_COST_KEYS:
                return _guess_page_ends(max(begin, start), stop, interval, wanted, skips=skips)
            if start >= begin:
                expected += interval.size
            index += 1
        return iter((starts[index] if expected >= wanted else end,))

    def record(self, begin: bytes, end: bytes, kvs: Sequence[KeyValue], count: int) -> None:
        """Record that [begin, end) contains `count` keys, of which `kvs` are the first."""
        starts, intervals = self._starts, self._intervals
        first, last = bisect_right(starts, begin) - 1, bisect_right(starts, end) - 1
        is_new_range = first == last and starts[first] < begin
        is_page_of_large_range = count > len(kvs) and intervals[first].size > REQUEST_COST_KEYS
        if is_new_range and count <= REQUEST_COST_KEYS and not is_page_of_large_range:
            return  # Small ranges are not worth remembering.
        if len(starts) >= HISTOGRAM_INTERVALS_MAX:
            starts[1:], intervals[:] = [], [_EMPTY_INTERVAL]
            first = last = 0
        head, tail = intervals[first], intervals[last]
        if first == last:  # The other keys of the interval may be on either side.
            head = tail = head._replace(size=max(head.size - count, 0))
        learned = {begin: _Interval(count)}
        if len(kvs) > 1 and (after := kvs[-1].key + b"\x00") <= end:
            key_scale, width = _log2_key_spacing(kvs), _log2_key_distance(begin, after)
            jump_scales = head.jump_scales or tail.jump_scales
            is_wide = width > key_scale + len(kvs).bit_length() + _WIDE_GAP_FACTOR_LOG2
            if is_wide and (head.key_scale or tail.key_scale):
                jump_scales = (*jump_scales[-1:], width)
            rest = _Interval(count - len(kvs), key_scale, jump_scales)
            learned = {begin: _Interval(len(kvs)), after: rest}
            if starts[last] < end:
                tail = rest._replace(size=tail.size)
        learned[end] = tail
        intervals[first] = head
        replaced = slice(bisect_left(starts, begin), last + 1)
        starts[replaced], intervals[replaced] = learned.keys(), learned.values()


def _guess_page_ends(
    begin: bytes, end: bytes, interval: _Interval, wanted: int, *, skips: bool
) -> Iterator[bytes]:
    """Yield guesses for where a page of `wanted` keys from `begin` ends, ascending up to `end`.

    The first guesses assume that the keys stay as dense as they were, unless the read `skips` keys
    instead of continuing an earlier read. The next guesses assume a gap like the recent ones. The
    requests for all guesses cost no more than counting the interval would.
    """
    scale = interval.key_scale + wanted.bit_length() + 1
    scales = (
        [] if skips else list(range(scale, scale + _WIDE_GAP_FACTOR_LOG2 + 1, _GUESS_GROWTH_LOG2))
    )
    jump = min(interval.jump_scales, default=-8 * len(begin))
    scale = max(scales[-1] + _GUESS_GROWTH_LOG2 if scales else scale, jump)
    scales += range(scale, scale + _WIDE_GAP_FACTOR_LOG2, _GUESS_GROWTH_LOG2)
    # Spread the remaining guesses evenly over the scales up to the width of the interval.
    guesses = min(interval.size // REQUEST_COST_KEYS, _PAGE_END_GUESSES_MAX)
    widest = _log2_key_distance(begin, end)
    step = max((widest - scales[-1]) // max(guesses - len(scales), 1), _GUESS_GROWTH_LOG2)
    scales += range(scales[-1] + step, widest, step)
    for scale in scales[:guesses]:
        guess = _key_at_distance(begin, scale)
        if guess >= end:
            break
        yield guess
    yield end


def _log2_key_spacing(kvs: Sequence[KeyValue]) -> int:
    """Estimate the base-2 logarithm of the average distance between neighboring keys.

    `kvs` must be sorted and hold at least two keys. Each key is read as a fraction between 0 and 1.
    Only the denser half of `kvs` is used, because one jump, such as to the next folder, dwarfs all
    other gaps.
    """
    half = len(kvs) // 2
    lower = _log2_key_distance(kvs[0].key, kvs[half].key)
    upper = _log2_key_distance(kvs[-1 - half].key, kvs[-1].key)
    return min(lower, upper) - half.bit_length() + 1


def _log2_key_distance(low: bytes, high: bytes) -> int:
    size = max(len(low), len(high))
    return (_key_to_int(high, size) - _key_to_int(low, size)).bit_length() - 8 * size


def _key_at_distance(key: bytes, scale: int) -> bytes:
    """Return the key at the distance 2 ** `scale` after `key`, or `_LAST_KEY` if there is none."""
    size = max(len(key), -(scale // 8))
    number = _key_to_int(key, size) + (1 << 8 * size + scale)
    return _LAST_KEY if number >> 8 * size else number.to_bytes(size)


def _key_to_int(key: bytes, size: int) -> int:
    return int.from_bytes(key.ljust(size, b"\x00"))


class _PageRead:
    """The progress of reading one page in several requests. `part` is the next request, or None.

    One key more than the limit is read, to learn whether more follow.
    """

    def __init__(self, request: Range, histogram: KeyHistogram) -> None:
        self._request = request
        self._histogram = histogram
        self._end = _end_of(request)
        self._ends = histogram.plan_range_ends(request.key, self._end, request.limit + 1)
        self._kvs: list[KeyValue] = []
        self._position = request.key
        self.part: Range | None = self._next_part(request.revision)

    def _next_part(self, revision: int) -> Range:
        begin, self._position = self._position, next(self._ends)
        return msgspec.structs.replace(
            self._request,
            key=begin,
            range_end=self._request.range_end if self._position == self._end else self._position,
            limit=self._request.limit + 1 - len(self._kvs),
            revision=revision,
        )

    def add(self, result: RangeResult, revision: int) -> None:
        """Add the result of the request `self.part`. `revision` is that of the first request."""
        count = len(self._kvs) + result.count
        self._kvs += result.kvs
        if count > self._request.limit or self._position == self._end:
            self._histogram.record(self._request.key, self._position, self._kvs, count)
            self.part = None
        else:
            self.part = self._next_part(self._request.revision or revision)

    def result(self, revision: int) -> RangeResult:
        kvs, limit = self._kvs, self._request.limit
        return RangeResult(revision, tuple(kvs[:limit]), len(kvs) > limit, len(kvs))


def _end_of(request: Range) -> bytes:
    return _LAST_KEY if request.range_end == EVERYTHING_AFTER else request.range_end or b""


async def read_in_parts(
    read: SnapshotReader, histogram: KeyHistogram, requests: Sequence[Range]
) -> tuple[RangeResult, ...]:
    """Read ranges from one snapshot, narrowing those with a limit so that etcd counts fewer keys.

    Raises RevisionCompacted if the snapshot is compacted between two parts.
    """
    pages = {
        index: _PageRead(request, histogram)
        for index, request in enumerate(requests)
        if request.limit > 0 and not request.count_only and request.key < _end_of(request)
    }
    if not pages:
        return await read(requests)
    first_parts = list(requests)
    for index, page in pages.items():
        assert page.part is not None
        first_parts[index] = page.part
    results = list(await read(first_parts))
    revision = results[0].revision
    for index, page in pages.items():
        page.add(results[index], revision)
    while parts := {page: page.part for page in pages.values() if page.part is not None}:
        for page, result in zip(parts, await read(list(parts.values())), strict=True):
            page.add(result, revision)
    for index, page in pages.items():
        results[index] = page.result(revision)
    return tuple(results)
