"""Runs one task per delivery target with back-off, so that a slow target delays no other."""

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, Final

from placement.errors import PlacementError
from placement.runtime.clock import Clock

PAUSE_SECONDS: Final = (1.0, 60.0)
"""After the first round that failed, and at most."""
LOOK_SECONDS: Final = 1.0
"""How long the slowest are waited for before the others are looked after again."""
ASIDE_MAX: Final = 64
"""Rounds that go on beside later ones of their targets."""


@dataclass(slots=True)
class _Pause:
    seconds: float
    until: float


class TargetWorkers:
    """Those of one duty, by the name of who takes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pauses: dict[str, _Pause] = {}
        self._tasks: dict[str, asyncio.Task[bool]] = {}
        self._aside: list[tuple[str, asyncio.Task[bool]]] = []

    def may_begin(self, name: str) -> bool:
        """Whether none is under way there, and no pause."""
        pause = self._pauses.get(name)
        is_pausing = pause is not None and self._clock.monotonic() < pause.until
        return name not in self._tasks and not is_pausing

    def begin(self, name: str, work: Coroutine[Any, Any, bool]) -> None:
        """`work` tells whether it left more to be done at once."""
        self._tasks[name] = asyncio.create_task(work)

    def step_aside(self, name: str) -> bool:
        """What is under way there takes long: it goes on, and another may begin. False: not now, since there
        are too many such."""
        if name not in self._tasks or len(self._aside) >= ASIDE_MAX:
            return False
        self._aside.append((name, self._tasks.pop(name)))
        return True

    async def wait(self) -> bool:
        """Until one has ended, or a moment; whether there is more to do at once, or something is under
        way that others wait for. Raises what a round failed with."""
        try:
            if self._tasks:
                await asyncio.wait(
                    self._tasks.values(),
                    timeout=LOOK_SECONDS,
                    return_when=asyncio.FIRST_COMPLETED,
                )
        except asyncio.CancelledError:
            await self.close()
            raise
        return self._ended() or bool(self._tasks)

    async def close(self) -> None:
        """Break off what is under way: whoever comes next does it again."""
        tasks = (*self._tasks.values(), *(each for _, each in self._aside))
        self._tasks.clear()
        self._aside.clear()
        for each in tasks:
            each.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def went_well(self, name: str) -> None:
        """The next pause there is short again."""
        self._pauses.pop(name, None)

    def pause(self, name: str, *, progressed: bool) -> bool:
        """A round failed there; whether it is the first one to. It `progressed` when something got
        through all the same."""
        first, longest = PAUSE_SECONDS
        before = self._pauses.get(name)
        seconds = first if before is None or progressed else min(2 * before.seconds, longest)
        self._pauses[name] = _Pause(seconds, self._clock.monotonic() + seconds)
        return before is None

    def _ended(self) -> bool:
        ended = [(name, each) for name, each in self._tasks.items() if each.done()]
        for name, _ in ended:
            del self._tasks[name]
        ended += [(name, each) for name, each in self._aside if each.done()]
        self._aside = [(name, each) for name, each in self._aside if not each.done()]
        failures: list[BaseException] = []
        for name, each in ended:
            failure = RuntimeError("broken off") if each.cancelled() else each.exception()
            if failure is None:
                continue
            failures.append(failure)
            if not isinstance(failure, PlacementError):  # else it fares as the others do
                self.pause(name, progressed=False)
        if failures:
            raise failures[0]
        return any(each.result() for _, each in ended)
