"""Heartbeats in shared memory, by which a supervisor detects a child whose event loop hangs."""

import mmap

from placement.runtime.clock import call_at_tick

HEARTBEAT_INTERVAL_SECONDS = 1.0


class Heartbeat:
    """One byte that a child increments and its supervisor watches. Create it before the fork."""

    def __init__(self, check_seconds: float) -> None:
        self._byte = mmap.mmap(-1, 1)
        self._check_seconds = check_seconds
        self._last_value = 0
        self._checked_at: float | None = None
        self._silent_seconds = 0.0

    def start(self) -> None:
        """In the child, send a heartbeat every second for as long as the event loop is
        responsive.
        """
        self._byte[0] = self._byte[0] % 255 + 1  # 0 means that the child has not started yet
        call_at_tick(HEARTBEAT_INTERVAL_SECONDS, self.start)

    def check(self, now: float) -> float:
        """In the supervisor, return the seconds since the last beat, or 0 before the first beat.

        Call this at least every `check_seconds`, with a monotonic time. A longer gap counts only as
        `check_seconds`: the supervisor or the whole machine was suspended, which says nothing about
        the child.
        """
        elapsed = 0.0 if self._checked_at is None else now - self._checked_at
        self._checked_at, value = now, self._byte[0]
        if value != self._last_value or value == 0:
            self._last_value, self._silent_seconds = value, 0.0
        else:
            self._silent_seconds += min(elapsed, self._check_seconds)
        return self._silent_seconds
