"""Runs the coroutines that start in one event loop iteration together, stage by stage.

The code that serves a request is far larger than a core's first-level caches. A request that runs
from start to end therefore finds all of its code cold. Running one stage for several requests, and
then the next stage, saves about a third of their CPU time.

The coroutines run without asyncio tasks, so they cannot wait for anything and cannot use timeouts.
A coroutine that needs either must first call `require_task`. Both `next_stage` and `require_task`
return immediately in a task, so the same code can be called from anywhere.
"""

import asyncio
import logging
import threading
import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Final

logger = logging.getLogger("ostraka.stages")

BATCH_SIZE_MAX: Final = 16
"""The most coroutines that run together. More would gain little, and their data would be evicted."""

_NEXT_STAGE: Final = object()
_NEEDS_TASK: Final = object()

_Job = tuple[Coroutine[Any, Any, None], Callable[[asyncio.Task[None]], None]]


class _ThreadState(threading.local):
    is_in_batch = False
    has_company = False
    """Whether the running batch has more than one coroutine."""


_state: Final = _ThreadState()


@types.coroutine
def next_stage() -> Generator[object, None, None]:
    """Let the other coroutines of the batch catch up. The event loop does not run meanwhile."""
    if _state.has_company:
        yield _NEXT_STAGE


@types.coroutine
def require_task() -> Generator[object, None, None]:
    """Leave the batch and continue in an asyncio task, unless the caller is already in one."""
    if _state.is_in_batch:
        yield _NEEDS_TASK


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
        if not self._waiting:
            loop = asyncio.get_running_loop()
            loop.call_soon(self._run_waiting, loop)
        self._waiting.append((coroutine, on_task))

    def _run_waiting(self, loop: asyncio.AbstractEventLoop) -> None:
        waiting, self._waiting = self._waiting, []
        _state.is_in_batch = True
        try:
            for start in range(0, len(waiting), BATCH_SIZE_MAX):
                batch = waiting[start : start + BATCH_SIZE_MAX]
                while batch:
                    _state.has_company = len(batch) > 1
                    batch = _run_stage(batch, loop)
        finally:
            _state.is_in_batch = _state.has_company = False


def _run_stage(batch: list[_Job], loop: asyncio.AbstractEventLoop) -> list[_Job]:
    """Run each coroutine to the end of its current stage, and return those that have more."""
    remaining = []
    for job in batch:
        coroutine, on_task = job
        try:
            signal = coroutine.send(None)
            while signal is not _NEXT_STAGE and signal is not _NEEDS_TASK:
                signal = coroutine.throw(RuntimeError("call require_task() before waiting"))
        except StopIteration:
            continue
        except (Exception, asyncio.CancelledError):
            logger.exception("%r failed", coroutine)
            continue
        if signal is _NEXT_STAGE:
            remaining.append(job)
        else:
            on_task(loop.create_task(coroutine))
    return remaining
