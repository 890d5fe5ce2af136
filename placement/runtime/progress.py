"""Lets long-running code show that it advances, to whichever background job has called it.

The listener is part of the task's context, so tasks that a job starts report to that job too.
"""

from collections.abc import AsyncIterable, AsyncIterator
from contextvars import ContextVar
from typing import Protocol


class ProgressListener(Protocol):
    """Receives the calls of this module's functions."""

    def note_progress(self) -> None: ...

    def note_failure(self, error: BaseException) -> None: ...


_listener: ContextVar[ProgressListener | None] = ContextVar("progress_listener", default=None)


def listen_for_progress(listener: ProgressListener) -> None:
    """Send `listener` the notes of the current task, and of the tasks that it starts."""
    _listener.set(listener)


def note_progress() -> None:
    """Record that the current job has finished a piece of work. Never call this for a retry.

    Work that can take minutes must call this, or its job is reported as stalled.
    """
    if (listener := _listener.get()) is not None:
        listener.note_progress()


def note_failure(error: BaseException) -> None:
    """Record that the current job has skipped a piece of work, so that the rest can continue.

    A job that does so in every pass is reported as stalled. Do not call this for a user's mistake.
    """
    if (listener := _listener.get()) is not None:
        listener.note_failure(error)


async def note_each[T](items: AsyncIterable[T]) -> AsyncIterator[T]:
    """Yield the items, and note progress for each."""
    async for item in items:
        note_progress()
        yield item
