"""Throttles background work by pausing between its steps while clients are being served."""

from collections.abc import Callable

from placement.runtime.clock import Clock
from placement.runtime.cpu_pressure import CpuPressure

PAUSE_FACTOR = 8.0
"""Length of a pause as a multiple of the step's duration, so the work gets a ninth of the time."""
PAUSE_SECONDS_MAX = 0.05
"""The longest pause. It is capped because a step may be slow only due to a busy machine."""
BUSY_CALLS_PER_SECOND = 20.0
"""The request rate above which a process counts as serving clients. Idle processes send fewer."""
SAMPLE_INTERVAL_SECONDS = 0.1
BUSY_CPU_PRESSURE = 0.2
"""The CPU pressure above which work is throttled too, since other processes may serve clients."""


def no_client_requests() -> int:
    """Return 0, the client request count of a node that has no RPC server."""
    return 0


class BackgroundThrottle:
    """Pauses background work while clients are active. `calls` returns the client request count."""

    def __init__(self, clock: Clock, cpu_pressure: CpuPressure) -> None:
        self.calls: Callable[[], int] = no_client_requests
        self._clock = clock
        self._cpu_pressure = cpu_pressure
        self._counted = 0
        self._counted_at = clock.monotonic()
        self._busy = False

    async def pause(self, began: float) -> None:
        """Pause after a step that started at monotonic time `began`, if clients are active."""
        now = self._clock.monotonic()
        seconds = min((now - began) * PAUSE_FACTOR, PAUSE_SECONDS_MAX)
        await self._clock.sleep(seconds if self._is_serving_clients(now) else 0.0)

    def _is_serving_clients(self, now: float) -> bool:
        passed = now - self._counted_at
        if passed >= SAMPLE_INTERVAL_SECONDS:
            calls = self.calls()
            self._busy = calls - self._counted > BUSY_CALLS_PER_SECOND * passed
            self._counted, self._counted_at = calls, now
        return self._busy or self._cpu_pressure() > BUSY_CPU_PRESSURE
