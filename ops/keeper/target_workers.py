"""Runs one task per delivery target with back-off, so that a slow target delays no other."""

import asyncio
import math
from collections.abc import Coroutine
from typing import Any, Final

import msgspec

from placement.errors import PlacementError
from placement.runtime.clock import Clock
from placement.runtime.progress import note_progress
from placement.runtime.supervised_tasks import cancel_all

BACKOFF_RANGE_SECONDS: Final = (1.0, 60.0)
"""The initial and the maximum back-off after a failed delivery to a target."""
ROUND_WAIT_SECONDS: Final = 1.0
"""How long `wait` blocks on running deliveries before the job can start others."""
_POLLS_OF_FAILING_TARGETS_PER_SECOND: Final = 10


class _BackoffState(msgspec.Struct):
    seconds: float
    until: float


class TargetWorkers:
    """Runs a job's delivery rounds, one task per target, with back-off after failures."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pauses: dict[str, _BackoffState] = {}
        self._tasks: dict[str, asyncio.Task[bool]] = {}

    def can_start_round(self, name: str) -> bool:
        """Return whether the target has no delivery in progress and is not backing off."""
        pause = self._pauses.get(name)
        is_pausing = pause is not None and self._clock.monotonic() < pause.until
        return name not in self._tasks and not is_pausing

    def begin(self, name: str, work: Coroutine[Any, Any, bool]) -> None:
        """Start delivering a batch to the target. `work` returns whether more is ready now."""
        self._tasks[name] = asyncio.create_task(work)

    async def wait(self) -> bool:
        """Wait briefly for a round to end. Return whether a round is running or more work is ready.

        Raises the error of a failed round.
        """
        try:
            if self._tasks:
                await asyncio.wait(
                    self._tasks.values(),
                    timeout=ROUND_WAIT_SECONDS,
                    return_when=asyncio.FIRST_COMPLETED,
                )
        except asyncio.CancelledError:
            await self.close()
            raise
        return self._collect_finished_rounds() or bool(self._tasks)

    async def close(self) -> None:
        """Cancel all deliveries and wait for them to end. The job's next leader repeats them."""
        tasks = tuple(self._tasks.values())
        self._tasks.clear()
        await cancel_all(tasks)

    def back_off(self, name: str, *, progressed: bool, seconds_max: float = math.inf) -> bool:
        """Back off after a failed round, and return whether this is the first consecutive failure.

        If the round `progressed`, the delay restarts at its minimum. `seconds_max` shortens the
        delay, unless so many targets are failing that polling them would be costly.
        """
        first, longest = BACKOFF_RANGE_SECONDS
        before = self._pauses.get(name)
        seconds = first if before is None or progressed else min(2 * before.seconds, longest)
        affordable = (len(self._pauses) + 1) / _POLLS_OF_FAILING_TARGETS_PER_SECOND
        pause = min(seconds, max(seconds_max, affordable))
        self._pauses[name] = _BackoffState(seconds, self._clock.monotonic() + pause)
        return before is None

    def plan_next_round(self, name: str, *, progressed: bool, seconds_max: float | None) -> None:
        """Back off for at most `seconds_max`, or end the back-off if that is None."""
        if seconds_max is None:
            self._pauses.pop(name, None)
        else:
            self.back_off(name, progressed=progressed, seconds_max=seconds_max)

    def _collect_finished_rounds(self) -> bool:
        ended = [(name, each) for name, each in self._tasks.items() if each.done()]
        for name, _ in ended:
            del self._tasks[name]
        failures: list[BaseException] = []
        for name, each in ended:
            failure = (
                RuntimeError("a delivery round was canceled")
                if each.cancelled()
                else each.exception()
            )
            if failure is None:
                note_progress()
                continue
            failures.append(failure)
            # a placement error is not specific to this target
            if not isinstance(failure, PlacementError):
                self.back_off(name, progressed=False)
        if failures:
            raise failures[0]
        return any(each.result() for _, each in ended)
