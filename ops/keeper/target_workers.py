"""Runs one task per delivery target with back-off, so that a slow target delays no other."""

import asyncio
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
DETACHED_ROUNDS_MAX: Final = 64
"""The most slow delivery batches that may keep running while their targets start later ones."""


class _BackoffState(msgspec.Struct):
    seconds: float
    until: float


class TargetWorkers:
    """Runs a job's delivery rounds, one task per target, with back-off after failures."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pauses: dict[str, _BackoffState] = {}
        self._tasks: dict[str, asyncio.Task[bool]] = {}
        self._detached: list[tuple[str, asyncio.Task[bool]]] = []

    def can_start_round(self, name: str) -> bool:
        """Return whether the target has no delivery in progress and is not backing off."""
        pause = self._pauses.get(name)
        is_pausing = pause is not None and self._clock.monotonic() < pause.until
        return name not in self._tasks and not is_pausing

    def begin(self, name: str, work: Coroutine[Any, Any, bool]) -> None:
        """Start delivering a batch to the target. `work` returns whether more is ready now."""
        self._tasks[name] = asyncio.create_task(work)

    def detach(self, name: str) -> bool:
        """Let the target's slow round continue in the background, so that another round can start.

        Return False if it has no round, or too many rounds are already detached.
        """
        if name not in self._tasks or len(self._detached) >= DETACHED_ROUNDS_MAX:
            return False
        self._detached.append((name, self._tasks.pop(name)))
        return True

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
        tasks = (*self._tasks.values(), *(each for _, each in self._detached))
        self._tasks.clear()
        self._detached.clear()
        await cancel_all(tasks)

    def reset_backoff(self, name: str) -> None:
        self._pauses.pop(name, None)

    def back_off(self, name: str, *, progressed: bool) -> bool:
        """Back off after a failed round, and return whether this is the first consecutive failure.

        If the round `progressed`, the delay restarts at its minimum.
        """
        first, longest = BACKOFF_RANGE_SECONDS
        before = self._pauses.get(name)
        seconds = first if before is None or progressed else min(2 * before.seconds, longest)
        self._pauses[name] = _BackoffState(seconds, self._clock.monotonic() + seconds)
        return before is None

    def _collect_finished_rounds(self) -> bool:
        ended = [(name, each) for name, each in self._tasks.items() if each.done()]
        for name, _ in ended:
            del self._tasks[name]
        ended += [(name, each) for name, each in self._detached if each.done()]
        self._detached = [(name, each) for name, each in self._detached if not each.done()]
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
