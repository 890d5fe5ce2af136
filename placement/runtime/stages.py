"""Runs the coroutines that start in one event loop iteration together, stage by stage.

The code that serves a request is far larger than a core's first-level caches. A request that runs
from start to end therefore finds all of its code cold. Running one stage for several requests, and
then the next stage, saves about a third of their CPU time.

The coroutines run without asyncio tasks. One that waits for a future leaves its batch and continues
in a later one, but nothing can cancel that wait. Code that uses timeouts or task groups, or that
may wait indefinitely, must first call `require_task`. Both `next_stage` and `require_task` return
immediately in a task, so the same code can be called from anywhere.
"""

import asyncio
import logging
import threading
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final

logger = logging.getLogger("ostraka.stages")

BATCH_SIZE_MAX: Final = 16
"""The most coroutines that run together. More would gain little, and their data would be evicted."""

_NEXT_STAGE: Final = object()

_Job = tuple[Coroutine[Any, Any, None], Callable[[asyncio.Task[None]], None]]


class _ThreadState(threading.local):
    is_in_batch = False
    has_other_coroutines = False
    """Whether the running batch has more than one coroutine."""


_state: Final = _ThreadState()


@types.coroutine
def next_stage() -> Generator[object]:
    """Let the other coroutines of the batch catch up, without running the event loop."""
    if _state.has_other_coroutines:
        yield _NEXT_STAGE


@types.coroutine
def require_task() -> Generator[object]:
    """Move a coroutine that `StageRunner` runs into an asyncio task, if it is not in one."""
    if _state.is_in_batch:
        yield None


class StageRunner:
    """Collects coroutines and runs them in batches at the start of the next loop iteration."""

    def __init__(self) -> None:
        self._waiting: list[_Job] = []

    def start(
        self,
        coroutine: Coroutine[Any, Any, None],
        on_task: Callable[[asyncio.Task[None]], None],
    ) -> None:
        """Schedule a coroutine. If it gets a task, `on_task` must keep a reference to that task."""
        self._schedule((coroutine, on_task))

    def _schedule(self, job: _Job, _awaited: object = None) -> None:
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._run_waiting)
        self._waiting.append(job)

    def _run_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        _state.is_in_batch = True
        try:
            for start in range(0, len(waiting), BATCH_SIZE_MAX):
                batch = waiting[start : start + BATCH_SIZE_MAX]
                while batch:
                    _state.has_other_coroutines = len(batch) > 1
                    batch = self._run_stage(batch)
        finally:
            _state.is_in_batch = _state.has_other_coroutines = False

    def _run_stage(self, batch: list[_Job]) -> list[_Job]:
        """Run each coroutine to the end of its current stage, and return those that have more."""
        remaining = []
        for job in batch:
            coroutine, on_task = job
            try:
                signal = coroutine.send(None)
            except StopIteration:
                continue
            except Exception, asyncio.CancelledError:
                logger.exception("%r failed", coroutine)
                continue
            if signal is _NEXT_STAGE:
                remaining.append(job)
            elif signal is None:
                on_task(asyncio.create_task(coroutine))
            else:
                # Clear the flag as a task would, so that the future can be awaited again.
                signal._asyncio_future_blocking = False  # noqa: SLF001
                signal.add_done_callback(partial(self._schedule, job))
        return remaining
