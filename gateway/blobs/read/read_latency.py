"""Tracks read latency, to decide when to hedge a read."""

HEDGE_SECONDS_MIN = 0.05
HEDGE_SECONDS_MAX = 1.0
HEDGE_FACTOR = 6.0
"""Multiple of the average latency after which a spare shard is requested too."""


class ReadLatency:
    """The moving average of the time that this process takes to fetch one batch of stripes."""

    def __init__(self) -> None:
        self._seconds = HEDGE_SECONDS_MIN / HEDGE_FACTOR

    def add(self, seconds: float) -> None:
        self._seconds += (seconds - self._seconds) / 16

    @property
    def hedge_delay_seconds(self) -> float:
        """How long to wait for a shard before also requesting a spare one."""
        return min(max(self._seconds * HEDGE_FACTOR, HEDGE_SECONDS_MIN), HEDGE_SECONDS_MAX)
