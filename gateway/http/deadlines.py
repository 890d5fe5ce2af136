"""Detects connections that stay in one state too long without making progress. No I/O."""


class ProgressDeadline:
    """Tracks how long a connection has been in the same state without progress."""

    __slots__ = ("_last", "_progress_bytes_min", "_since")

    def __init__(self, progress_bytes_min: int) -> None:
        self._progress_bytes_min = progress_bytes_min
        self._last: tuple[object, int] | None = None
        self._since = 0.0

    def has_expired(
        self, now: float, state: object, progress_bytes: int, limit_seconds: float
    ) -> bool:
        """Return whether `state` has lasted `limit_seconds` without the minimum progress."""
        last = self._last
        if (
            last is None
            or last[0] != state
            or abs(progress_bytes - last[1]) >= self._progress_bytes_min
        ):
            self._last = (state, progress_bytes)
            self._since = now
            return False
        return now - self._since >= limit_seconds

    def since(self, state: object) -> float | None:
        """Return when `state` was first observed, or None if it is not the current state."""
        return self._since if self._last is not None and self._last[0] == state else None

    def reset(self) -> None:
        """Stop timing, because the connection is not waiting for the client."""
        self._last = None
