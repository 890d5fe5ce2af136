"""Remembers when each run of the node began, so that the index can tell a shard's age.

An index entry holds its run and the seconds since that run began. The latest time that the clock
has ever implied for that beginning is saved, so a clock jump can only make a shard seem younger.
Shards of an unknown run have no age: those of an earlier release, and those that were replayed.
"""

from contextlib import suppress

from placement.runtime.clock import Clock
from storage_node.index.index import IndexFull, ShardIndex

_ROW_PREFIX = "run "
_TIME_SIZE_BYTES = 8
_ROUNDING_SECONDS = 3
"""Covers the rounding of both terms of a shard's time, and the drift that is not saved."""


class RunTimes:
    """Saves and reads the beginnings of runs in one drive's index. Methods raise IndexDamaged."""

    def __init__(self, index: ShardIndex, run: int, began: float, clock: Clock) -> None:
        self._index = index
        self._run, self._began = run, began
        self._clock = clock
        self._saved_seconds: int | None = None

    def save(self) -> None:
        """Save this run's beginning if it seems later now. Call this in the write-back thread."""
        seconds = int(self._clock.now_ms() / 1000 - (self._clock.monotonic() - self._began))
        if self._saved_seconds is not None and seconds <= self._saved_seconds + 1:
            return
        seconds = max(seconds, self._read(self._run) or 0)  # two runs may have the same token
        with suppress(IndexFull):  # the next write-back tries again
            self._index.set_meta(f"{_ROW_PREFIX}{self._run}", seconds.to_bytes(_TIME_SIZE_BYTES))
            self._saved_seconds = seconds

    def first_second_since(self, run: int, since_ms: int, now_ms: int) -> int:
        """Return the lowest `stored_seconds` of a shard that `run` may have stored since then.

        The times are those of the caller's clock. Either that clock or this node's may be wrong.
        """
        since_ms += min(self._clock.now_ms() - now_ms, 0)
        began = self._read(run)
        return 0 if began is None else since_ms // 1000 - began - _ROUNDING_SECONDS

    def _read(self, run: int) -> int | None:
        value = self._index.read_meta(f"{_ROW_PREFIX}{run}")
        if not isinstance(value, bytes) or len(value) != _TIME_SIZE_BYTES:
            return None
        return int.from_bytes(value)
