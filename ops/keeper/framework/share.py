"""One keeper's part of a job that is divided by ranges."""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence

from ops.keeper.framework.layout import RANGES_MAX, RangeLayout
from placement.metastore.interface import prefix_end

LAYOUT = RangeLayout(RANGES_MAX)
ALL_RANGES = range(RANGES_MAX)


class Share:
    """The ranges in which this keeper runs a divided job, and the counters of all keepers.

    The runner sets `ranges` before each step. When keepers join or leave, two of them may work in
    one range for a moment, so the job's steps must be safe to repeat concurrently.
    """

    def __init__(self, counters: Callable[[], Mapping[str, int]] = dict) -> None:
        """`counters` returns this keeper's figures, which are published to the other keepers."""
        self.ranges = ALL_RANGES
        self.counters = counters
        self.read_other_counters: Callable[[], Awaitable[Sequence[Mapping[str, int]]]] | None = None

    def key_span(self, prefix: bytes) -> tuple[bytes, bytes]:
        """Return the start and end of this share of the keys that are `prefix` and a random id."""
        first_bytes = LAYOUT.blob_id_first_bytes(self.ranges)
        start = prefix + bytes([first_bytes.start]) if self.ranges.start else prefix
        is_last = self.ranges.stop == RANGES_MAX
        return start, prefix_end(prefix) if is_last else prefix + bytes([first_bytes.stop])

    async def read_others(self) -> Counter[str]:
        """Sum the counters that the other keepers last published. Raises MetastoreUnavailable."""
        totals: Counter[str] = Counter()
        for counters in await self.read_other_counters() if self.read_other_counters else ():
            totals.update(counters)
        return totals
