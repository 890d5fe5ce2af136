"""Throttles work that reads only metadata, by pausing between its steps while CPU is short."""

from placement.runtime.clock import Clock
from placement.runtime.cpu_pressure import BUSY_CPU_PRESSURE, CpuPressure

PAUSE_FACTOR = 8.0
"""Length of a pause as a multiple of the step's duration, so the work gets a ninth of the time."""
PAUSE_SECONDS_MAX = 0.05
"""The longest pause. It is capped because a step may be slow only due to a busy machine."""


class BackgroundThrottle:
    """Pauses background work while other processes, which may serve clients, need the CPU."""

    def __init__(self, clock: Clock, cpu_pressure: CpuPressure) -> None:
        self._clock = clock
        self._cpu_pressure = cpu_pressure

    async def pause(self, began: float) -> None:
        """Pause after a step that started at monotonic time `began`, if CPU is short."""
        seconds = min((self._clock.monotonic() - began) * PAUSE_FACTOR, PAUSE_SECONDS_MAX)
        await self._clock.sleep(seconds if self._cpu_pressure() > BUSY_CPU_PRESSURE else 0.0)
