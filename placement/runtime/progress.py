"""Lets long-running code show that it advances, to whichever background job has called it.

The listener is part of the task's context, so tasks that a job starts report to that job too.
"""

from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")
_listener: ContextVar[Callable[[], None] | None] = ContextVar("progress_listener", default=None)


def listen_for_progress(listener: Callable[[], None]) -> None:
    """Call `listener` at each `note_progress` of the current task, and of tasks that it starts."""
    _listener.set(listener)


def note_progress() -> None:
    """Record that the current job has finished a piece of work. Never call this for a retry.

    Work that can take minutes must call this, or its job is reported as stalled.
    """
    if (listener := _listener.get()) is not None:
        listener()


async def note_each(items: AsyncIterable[T]) -> AsyncIterator[T]:
    """Yield the items, and note progress for each."""
    async for item in items:
        note_progress()
        yield item
