"""The clock that tests control."""

import asyncio
from collections.abc import Callable
from typing import Literal

from placement.runtime.clock import Clock


class FakeClock(Clock):
    """A clock whose monotonic time is `seconds`, which the test sets.

    With `base`, the monotonic time is `seconds` ahead of that clock's. The time of day follows
    `seconds`, unless `wall_ns` supplies it. `on_sleep` selects what `sleep` does: advance `seconds`
    and return at once, only yield to other tasks, do both ("skip"), wait in real time, hang forever,
    or fail the test.
    """

    def __init__(
        self,
        seconds: float = 1000.0,
        *,
        on_sleep: Literal["advance", "yield", "skip", "wait", "hang", "fail"] = "advance",
        wall_ns: Callable[[], int] | None = None,
        base: Clock | None = None,
    ) -> None:
        self.seconds = seconds
        self.slept_seconds = 0.0
        """The sum of all requested sleeps."""
        self._on_sleep = on_sleep
        self._wall_ns = wall_ns
        self._base = base

    def now_ns(self) -> int:
        return self._wall_ns() if self._wall_ns else int(self.seconds * 1e9)

    def monotonic(self) -> float:
        return self.seconds + (self._base.monotonic() if self._base else 0)

    async def sleep(self, seconds: float) -> None:
        self.slept_seconds += seconds
        match self._on_sleep:
            case "advance":
                self.seconds += max(seconds, 0.0)
            case "yield":
                await asyncio.sleep(0)
            case "skip":
                self.seconds += max(seconds, 0.0)
                await asyncio.sleep(0)
            case "wait":
                await asyncio.sleep(seconds)
            case "hang":
                await asyncio.Future()
            case "fail":
                raise AssertionError(f"unexpected sleep of {seconds} s")
