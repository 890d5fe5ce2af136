"""Helpers for asyncio tasks: restarting them after errors, cancelling them and awaiting groups."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Any

from placement.runtime.clock import Clock

RESTART_DELAY_SECONDS = 0.5
log = logging.getLogger("ostraka.tasks")


def start_restarting_task(
    work: Callable[[], Awaitable[None]], clock: Clock, name: str
) -> asyncio.Task[None]:
    """Run `work` in a task forever, logging unexpected errors and restarting it after a pause."""

    async def run_forever() -> None:
        while True:
            try:
                await work()
            except Exception, asyncio.CancelledError:
                if is_being_cancelled():
                    raise
                log.exception("%s: internal error; restarting the task", name)
            await clock.sleep(RESTART_DELAY_SECONDS)

    return asyncio.create_task(run_forever(), name=name)


async def cancel_and_wait(task: asyncio.Task[Any] | None) -> None:
    """Cancel a task, if there is one, and wait until it ends, without raising its exception."""
    if task is not None:
        task.cancel()
        await asyncio.wait((task,))


async def cancel_all[T](tasks: Collection[asyncio.Future[T]]) -> list[T | BaseException]:
    """Cancel the tasks, wait until they end, and return their results or exceptions."""
    for task in tasks:
        task.cancel()
    return await asyncio.gather(*tasks, return_exceptions=True)


async def wait_at_most(seconds: float, work: Awaitable[object]) -> None:
    """Await `work` in the current task, and cancel it without an error after `seconds`."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await work


async def gather_all[T](awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Wait for all awaitables and return their results. Unlike `asyncio.gather`, raise the first
    error only after all have finished."""
    results: list[T] = []
    for outcome in await asyncio.gather(*awaitables, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def run_until_first_ends(*works: Awaitable[object]) -> None:
    """Run all jobs until one ends, wait for the others to clean up, and raise its error.

    Raise RuntimeError if something else cancelled that job, which must not look like success.
    """
    tasks = [asyncio.ensure_future(work) for work in works]
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        outcomes = await cancel_all(tasks)
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome
    for task in ended:
        if task.cancelled():
            raise RuntimeError(f"a job was cancelled unexpectedly: {task!r}")


def is_being_cancelled() -> bool:
    """Return whether the current task is being cancelled. If it is not, a CancelledError came from
    something that it awaited, and propagating it would end the task silently."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
