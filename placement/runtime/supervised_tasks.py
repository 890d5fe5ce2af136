"""Supervises tasks: background ones that restart after an unexpected error, and groups that end together."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar

from placement.runtime.clock import Clock

PAUSE_SECONDS = 0.5
log = logging.getLogger("ostraka.tasks")

T = TypeVar("T")


def supervised(work: Callable[[], Awaitable[None]], clock: Clock, name: str) -> asyncio.Task[None]:
    """Do `work`, which does not end by itself. If a fault of ours ends it, that is told, and it begins
    anew."""

    async def go_on() -> None:
        while True:
            try:
                await work()
            except (Exception, asyncio.CancelledError):
                if is_given_up():
                    raise
                log.exception("%s: a fault of ours; it begins anew", name)
            await clock.sleep(PAUSE_SECONDS)

    return asyncio.create_task(go_on(), name=name)


async def end(task: asyncio.Task[Any]) -> None:
    """Cancel a task and wait for it. What ended it before is not raised here."""
    task.cancel()
    await asyncio.wait((task,))


async def gather_all(works: Iterable[Awaitable[T]]) -> list[T]:
    """What they return. Unlike `asyncio.gather` it leaves none running: when all have ended, it raises what the
    first of them failed with."""
    found: list[T] = []
    for outcome in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        found.append(outcome)
    return found


def is_given_up() -> bool:
    """Whether the task that runs is being cancelled: else a CancelledError came from within a call,
    and whoever let it pass would end without a word."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
