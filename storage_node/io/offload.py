"""Runs disk work off the event loop: in threads, or inline in tests."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol, TypeVar

T = TypeVar("T")


class BlockingExecutor(Protocol):
    """An executor for calls that may block."""

    def __call__(self, work: Callable[[], T]) -> "asyncio.Future[T]": ...

    def close(self) -> None:
        """Wait for running calls and shut down."""
        ...


class ThreadBlockingExecutor:
    """Runs blocking calls in a pool of threads that are created on demand.

    With `waits=False`, `close` does not wait for running calls. That is safe only for reads.
    """

    def __init__(self, threads: int, *, waits: bool = True) -> None:
        self._threads = ThreadPoolExecutor(threads, "disk")
        self._waits = waits

    def __call__(self, work: Callable[[], T]) -> "asyncio.Future[T]":
        return asyncio.get_running_loop().run_in_executor(self._threads, work)

    def close(self) -> None:
        self._threads.shutdown(wait=self._waits, cancel_futures=True)


class InlineBlockingExecutor:
    """Runs blocking calls synchronously in the caller's thread, for tests."""

    def __call__(self, work: Callable[[], T]) -> "asyncio.Future[T]":
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        try:
            future.set_result(work())
        except Exception as error:  # delivered through the future
            future.set_exception(error)
        return future

    def close(self) -> None: ...
