"""How long a batch of writes waits for more writers before it is sent.

A batch pays for its flushes, wake-ups and transaction once, however many writes it holds. Clients
that wrote at the same time do so again, because each sends its next request when it has its answer.
So a batch waits until it holds as many writes as the last ones did. PostgreSQL's `commit_delay` and
`commit_siblings` do the same with configured numbers; here the writers are counted.

Waiting trades latency for CPU time. Where processors are the bottleneck it shortens latency, too, so
the delay grows with CPU pressure.
"""

import asyncio
from collections.abc import Callable

from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure

BATCH_DELAY_SECONDS = 0.003
"""The longest delay on a machine with idle processors."""
CPU_PRESSURE_DELAY_SECONDS = 0.04
"""The longest delay under full CPU pressure; in between it is proportional."""
CALLERS_MIN = 3
"""Fewer callers than this never wait: two do better by taking turns."""


def expected_next(expected: int, members: int) -> int:
    """How many writes to expect after a batch of `members`: absent writers count half."""
    return max(members, (expected + members) // 2)


def batch_delay_seconds(cpu_pressure: float) -> float:
    """The longest time that a batch waits for missing writers."""
    return max(BATCH_DELAY_SECONDS, CPU_PRESSURE_DELAY_SECONDS * cpu_pressure)


class BatchDelay:
    """Calls `start` when a batch should be sent. Belongs to the event loop in which it is made."""

    __slots__ = ("_cpu_pressure", "_expected", "_loop", "_start", "_timer")

    def __init__(
        self, start: Callable[[], None], cpu_pressure: CpuPressure = no_cpu_pressure
    ) -> None:
        self._start = start
        self._cpu_pressure = cpu_pressure
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._expected = 1

    def waiting(self, members: int) -> None:
        """A batch of `members` could be sent now."""
        if members >= self._expected or self._expected < CALLERS_MIN:
            self._start()
        elif self._timer is None:
            delay = batch_delay_seconds(self._cpu_pressure())
            self._timer = self._loop.call_later(delay, self._delay_over)

    def sent(self, members: int) -> None:
        """A batch of `members` was sent."""
        self._expected = expected_next(self._expected, members)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _delay_over(self) -> None:
        # `start` may send nothing, if all callers have given up: the next ones wait anew.
        self._timer = None
        self._start()
