"""Estimates where a page of a large range ends, so that etcd need not scan the whole range.

etcd counts every key of a range regardless of the limit (treeIndex.Revisions), so one page out of a
million keys takes 0.2 s. Each page is therefore requested with a closer end, estimated from the key
density of the previous page. If that yields too few keys, the rest is read at the same revision
with a wider estimate. The first page of a range pays the full cost. A wrong estimate affects only
speed.
"""

from collections.abc import Sequence
from typing import NamedTuple

from placement.metastore.interface import KeyValue, Range
from placement.metastore.transactions import EVERYTHING_AFTER

LIMIT_MIN = 32
"""The smallest page size for which an end key is estimated. Smaller reads are usually short ranges
or existence checks.
"""
WIDTH_FACTORS = (2, 32, 1024, 1 << 20)
"""Multiples of the estimated page width that are tried in turn before the whole range."""
_LARGE_RANGE_PAGES = 8
"""Page ends are estimated only for ranges of at least this many pages."""
_RANGES_MAX = 1024
_DIGITS = 8


class _KeyDensity(NamedTuple):
    """The key density of a page: its keys share `depth` leading bytes, and the following bytes
    differ by `spread` per key on average."""

    depth: int
    spread: float


class PageEstimator:
    """Estimates where a page of keys ends from the key density of recently read ranges."""

    def __init__(self) -> None:
        self._known: dict[bytes, _KeyDensity] = {}

    def estimate_ends(self, request: Range) -> tuple[bytes, ...]:
        """Return estimates of the key at which the requested page ends, in ascending order, if
        any.
        """
        end = request.range_end
        known = self._known.get(end) if end and request.limit >= LIMIT_MIN else None
        if known is None or end is None or request.count_only:
            return ()
        size = known.depth + _DIGITS
        begin = int.from_bytes(request.key[:size].ljust(size, b"\x00"))
        ends = []
        for times in WIDTH_FACTORS:
            # An overflow carries into the shared prefix, such as the next directory or the next ten
            # thousand.
            beyond = begin + int(known.spread * request.limit * times) + 1
            if beyond >= 1 << 8 * size:
                break
            guess = beyond.to_bytes(size)
            if guess >= end != EVERYTHING_AFTER:
                break
            ends.append(guess)
        return tuple(ends)

    def learn(
        self, request: Range, kvs: Sequence[KeyValue], count: int, *, is_partial: bool
    ) -> None:
        """Update the density estimate from a page of a range that contains `count` keys."""
        end = request.range_end
        if not end or request.limit < LIMIT_MIN or request.count_only:
            return
        if not is_partial and count < request.limit * _LARGE_RANGE_PAGES:
            self._known.pop(end, None)
            return
        if len(kvs) < LIMIT_MIN:
            return
        first, last = kvs[0].key, kvs[-1].key
        depth = next(
            (at for at, (a, b) in enumerate(zip(first, last, strict=False)) if a != b), len(first)
        )
        spread = (_number(last[depth:]) - _number(first[depth:])) / (len(kvs) - 1)
        self._known.pop(end, None)
        if len(self._known) >= _RANGES_MAX:
            del self._known[next(iter(self._known))]
        self._known[end] = _KeyDensity(depth, spread)


def _number(key: bytes) -> int:
    return int.from_bytes(key[:_DIGITS].ljust(_DIGITS, b"\x00"))
