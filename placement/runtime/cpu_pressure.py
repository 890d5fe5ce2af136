"""Measures CPU pressure: the fraction of its runnable time that a thread waits for a processor."""

import time
from collections.abc import Callable
from pathlib import Path

SAMPLE_INTERVAL_SECONDS = 0.1
AVERAGED_SAMPLES = 4
"""Approximate number of samples in the moving average."""
BUSY_CPU_PRESSURE = 0.2
"""The CPU pressure above which the machine counts as short of CPU."""
BUSY_CPU_USAGE = 0.7
"""The fraction of time that a thread may run before it counts as short of CPU."""

CpuPressure = Callable[[], float]
"""A function that returns the current CPU pressure, from 0 to 1."""


def no_cpu_pressure() -> float:
    """Report zero CPU pressure. Simulations use this because their time is virtual."""
    return 0.0


class CpuPressureMeter:
    """Measures the CPU pressure on the creating thread over roughly the last half second.

    The result is 0 if the kernel provides no statistics. See "/proc/<pid>/schedstat" in Linux's
    Documentation/scheduler/sched-stats.rst.
    """

    def __init__(self, schedstat: Path = Path("/proc/thread-self/schedstat")) -> None:
        self._schedstat = schedstat.resolve()  # "thread-self" depends on the calling thread.
        self._sampled_at = time.monotonic()
        self._ran, self._waited = self._read()
        self._share = 0.0
        self._usage = 0.0

    def __call__(self) -> float:
        """Return the CPU pressure, reading the kernel's statistics at most ten times per second."""
        now = time.monotonic()
        if (passed := now - self._sampled_at) >= SAMPLE_INTERVAL_SECONDS:
            self._sampled_at = now
            ran, waited = self._read()
            if runnable_ns := ran - self._ran + waited - self._waited:
                newest = (waited - self._waited) / runnable_ns
                self._share += (newest - self._share) / AVERAGED_SAMPLES
            self._usage += ((ran - self._ran) / 1e9 / passed - self._usage) / AVERAGED_SAMPLES
            self._ran, self._waited = ran, waited
        return self._share

    def is_cpu_busy(self) -> bool:
        """Return whether the thread often waits for a processor, or is rarely idle itself."""
        return self() > BUSY_CPU_PRESSURE or self._usage > BUSY_CPU_USAGE

    def _read(self) -> tuple[int, int]:
        """Return the nanoseconds that the thread has spent running and waiting to run."""
        try:
            ran, waited, _ = self._schedstat.read_text().split()
        except OSError, ValueError:
            return 0, 0
        return int(ran), int(waited)
