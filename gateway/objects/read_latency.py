"""Tracks read latency, to decide when to hedge a read."""

HEDGE_SECONDS_MIN = 0.05
HEDGE_SECONDS_MAX = 1.0
HEDGE_FACTOR = 6.0
"""A read is late after this multiple of the average latency, within the bounds above."""


class ReadLatency:
    """The moving average duration of a read step in this process."""

    def __init__(self) -> None:
        self._seconds = HEDGE_SECONDS_MIN / HEDGE_FACTOR

    def add(self, seconds: float) -> None:
        """Add the duration of one read step to the average."""
        self._seconds += (seconds - self._seconds) / 16

    @property
    def late_after_seconds(self) -> float:
        """How long to wait for a shard before also requesting a spare one."""
        return min(max(self._seconds * HEDGE_FACTOR, HEDGE_SECONDS_MIN), HEDGE_SECONDS_MAX)
