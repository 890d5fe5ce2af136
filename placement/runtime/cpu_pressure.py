"""Measures CPU pressure: the fraction of its runnable time that a thread waits for a processor."""

import time
from collections.abc import Callable
from pathlib import Path

LOOK_SECONDS = 0.1
MEMORY_LOOKS = 4
"""Approximate number of samples in the moving average."""

CpuPressure = Callable[[], float]
"""A function that returns the current CPU pressure, from 0 to 1."""


def no_cpu_pressure() -> float:
    """Report zero CPU pressure. Simulations use this because their time is virtual."""
    return 0.0


class RunQueueDelay:
    """Measures the CPU pressure on the creating thread over roughly the last half second.

    The result is 0 if the kernel provides no statistics. See "/proc/<pid>/schedstat" in Linux's
    Documentation/scheduler/sched-stats.rst.
    """

    def __init__(self, account: Path = Path("/proc/thread-self/schedstat")) -> None:
        self._account = account.resolve()  # "thread-self" depends on the calling thread.
        self._looked_at = time.monotonic()
        self._ran, self._waited = self._read()
        self._share = 0.0

    def __call__(self) -> float:
        """Return the CPU pressure, reading the kernel's statistics at most ten times per second."""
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
        """Return the nanoseconds that the thread has spent running and waiting to run."""
        try:
            ran, waited, _ = self._account.read_text().split()
        except (OSError, ValueError):
            return 0, 0
        return int(ran), int(waited)
