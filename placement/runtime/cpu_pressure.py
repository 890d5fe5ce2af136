"""CPU pressure: the share of its working time that a thread waits for a processor."""

import time
from collections.abc import Callable
from pathlib import Path

LOOK_SECONDS = 0.1
MEMORY_LOOKS = 4
"""About so many looks the answer remembers."""

CpuPressure = Callable[[], float]
"""Of the time in which a thread had work, the part in which it waited for a processor: 0 to 1."""


def no_cpu_pressure() -> float:
    """Nobody ever waits for a processor: for simulations, whose time has nothing to do with it."""
    return 0.0


class RunQueueDelay:
    """CPU pressure of the thread that made this, over the last half second or so; 0 where the
    kernel does not tell. Source: Linux, Documentation/scheduler/sched-stats.rst, "/proc/<pid>/schedstat"."""

    def __init__(self, account: Path = Path("/proc/thread-self/schedstat")) -> None:
        self._account = account.resolve()  # "thread-self" is whoever asks
        self._looked_at = time.monotonic()
        self._ran, self._waited = self._read()
        self._share = 0.0

    def __call__(self) -> float:
        """Looks at the account ten times a second at most."""
        now = time.monotonic()
        if now - self._looked_at >= LOOK_SECONDS:
            self._looked_at = now
            ran, waited = self._read()
            if had_work := ran - self._ran + waited - self._waited:
                newest = (waited - self._waited) / had_work
                self._share += (newest - self._share) / MEMORY_LOOKS
            self._ran, self._waited = ran, waited
        return self._share

    def _read(self) -> tuple[int, int]:
        """Nanoseconds of running and of waiting so far."""
        try:
            ran, waited, _ = self._account.read_text().split()
        except (OSError, ValueError):
            return 0, 0
        return int(ran), int(waited)
