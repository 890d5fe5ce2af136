"""A clock for tests of jobs that sleep."""

from placement.runtime.clock import SystemClock


class ManualClock(SystemClock):
    """A clock that advances only when the test sets it or a task sleeps."""

    def __init__(self) -> None:
        self.now = 1_000.0

    def now_ns(self) -> int:
        return int(self.now * 1e9)

    def monotonic(self) -> float:
        return self.now

    async def sleep(self, seconds: float) -> None:
        self.now += max(seconds, 0.0)
