"""Runs disk work off the event loop: in threads, or inline in tests."""

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Protocol, TypeVar

T = TypeVar("T")

_CallQueue = SimpleQueue[tuple[Callable[[], Any], "asyncio.Future[Any]"] | None]
"""Calls with the futures for their results. None tells the threads to exit."""


class BlockingExecutor(Protocol):
    """An executor for calls that may block."""

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]: ...

    def close(self) -> None:
        """Wait for running calls and shut down."""
        ...


class ThreadBlockingExecutor:
    """Runs blocking calls in a pool of threads that are created on demand.

    A large PUT makes dozens of such calls, and `ThreadPoolExecutor` would need almost twice the
    CPU time for each. Use it from one thread only.

    With `waits=False`, `close` does not wait for running calls. That is safe only for reads.
    """

    def __init__(self, threads: int, *, waits: bool = True) -> None:
        self._threads_max = threads
        self._waits = waits
        self._threads: list[threading.Thread] = []
        self._calls: _CallQueue = SimpleQueue()
        self._idle: list[None] = []
        """One entry for each thread that has finished a call and has not been given another."""
        self._stop_threads = weakref.finalize(self, self._calls.put, None)

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Start `work`. Raises RuntimeError after `close`."""
        if not self._stop_threads.alive:
            raise RuntimeError("the disk threads are shut down")
        if self._idle:
            self._idle.pop()
        elif len(self._threads) < self._threads_max:
            thread = threading.Thread(
                target=_serve_calls, args=(self._calls, self._idle), name="disk", daemon=True
            )
            thread.start()
            self._threads.append(thread)
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._calls.put((work, future))
        return future

    def close(self) -> None:
        """Cancel the calls that have not started, and stop the threads."""
        if self._stop_threads.alive:
            with suppress(Empty):
                while call := self._calls.get_nowait():
                    _call_in_loop(call[1], call[1].cancel)
        self._stop_threads()
        if self._waits:
            for thread in self._threads:
                thread.join()


def _serve_calls(calls: _CallQueue, idle: list[None]) -> None:
    while call := calls.get():
        _run_call(*call, idle)
        del call  # an idle thread must not keep the call's buffers alive
    calls.put(None)


def _run_call[T](work: Callable[[], T], future: asyncio.Future[T], idle: list[None]) -> None:
    outcome: Any = None
    setter: Callable[[Any], None] = future.set_result
    try:
        if not future.cancelled():
            outcome = work()
    except BaseException as error:  # delivered through the future
        setter, outcome = future.set_exception, error
    idle.append(None)
    _call_in_loop(future, _resolve_future, future, setter, outcome)
    del future, setter, outcome  # an exception refers to this frame, which would form a cycle


def _resolve_future(
    future: asyncio.Future[Any], setter: Callable[[Any], None], outcome: object
) -> None:
    if not future.cancelled():
        setter(outcome)


def _call_in_loop(future: asyncio.Future[Any], *call: Any) -> None:
    with suppress(RuntimeError):  # the loop is closed, so nobody waits for the future
        future.get_loop().call_soon_threadsafe(*call)
