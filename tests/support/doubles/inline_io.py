"""Stand-ins for a drive's flusher and threads that do their work at once, in the caller's thread."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeVar

from storage_node.io.files import FileLayer
from storage_node.io.flush import FlushGroup, _flush_one

T = TypeVar("T")


class InlineFlusher:
    """A flusher for the simulator that flushes synchronously, one file at a time."""

    def __init__(self, files: FileLayer) -> None:
        self._files = files

    def flush(self, data: Sequence[int], whole: Sequence[int] = ()) -> FlushGroup:
        flush = FlushGroup(len(data) + len(whole), asyncio.get_running_loop())
        for position, fd in enumerate([*data, *whole]):
            flush.end(position, _flush_one(self._files, fd, position >= len(data)))
        return flush

    def close(self) -> None: ...


class InlineBlockingExecutor:
    """Runs blocking calls synchronously in the caller's thread."""

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        try:
            future.set_result(work())
        except Exception as error:  # delivered through the future
            future.set_exception(error)
        return future

    def close(self) -> None: ...
