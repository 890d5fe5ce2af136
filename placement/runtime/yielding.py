"""Background work that yields: it rests after each step, and longer while clients are served."""

from collections.abc import Callable

from placement.runtime.clock import Clock
from placement.runtime.cpu_pressure import CpuPressure

REST_FACTOR = 8.0
"""Of the time that a step took: so it takes a ninth of the time."""
REST_SECONDS_MAX = 0.05
"""After a step that took long because the machine is busy, too."""
CALLS_A_SECOND = 20.0
"""Fewer come from processes that have nothing to do."""
LOOK_SECONDS = 0.1
CPU_PRESSURE = 0.2
"""Clients may be served by other processes of the machine."""


def nobody_calls() -> int:
    """Of a node that nobody reaches from outside."""
    return 0


class Yielding:
    """What background work of one process asks between its steps. `calls` counts what clients have
    asked of the process so far."""

    def __init__(self, clock: Clock, cpu_pressure: CpuPressure) -> None:
        self.calls: Callable[[], int] = nobody_calls
        self._clock = clock
        self._cpu_pressure = cpu_pressure
        self._counted = 0
        self._counted_at = clock.monotonic()
        self._busy = False

    async def rest(self, began: float) -> None:
        """After a step that began then, by the clock."""
        now = self._clock.monotonic()
        rest = min((now - began) * REST_FACTOR, REST_SECONDS_MAX)
        await self._clock.sleep(rest if self._clients_wait(now) else 0.0)

    def _clients_wait(self, now: float) -> bool:
        passed = now - self._counted_at
        if passed >= LOOK_SECONDS:
            calls = self.calls()
            self._busy = calls - self._counted > CALLS_A_SECOND * passed
            self._counted, self._counted_at = calls, now
        return self._busy or self._cpu_pressure() > CPU_PRESSURE
