"""Runs a drive's blocking calls in threads, with a concurrency limit and a timeout.

A hung disk (a dead device, or a network file system without its server) never returns from a call,
which would block every other drive if the call ran on the event loop. Here it blocks only a few
threads, and a timeout fails the drive. Queueing time does not count while other calls are
completing: such a disk is merely busy, and failing it would shift its load to the other drives.
"""

import asyncio
import errno
from collections.abc import Callable
from typing import TypeVar

from storage_node.io.offload import BlockingExecutor

T = TypeVar("T")

CALLS_MAX = 4
"""The number of threads that one `BlockingCallRunner` may occupy. A drive has one instance for reads and
one for other calls.
"""


class BlockingCallRunner:
    """Runs one drive's blocking calls in threads, with timeouts. Use it only on the event loop."""

    def __init__(
        self, offload: BlockingExecutor, on_stalled: Callable[[str], None], call_seconds: float
    ) -> None:
        self._offload = offload
        self._on_stalled = on_stalled
        self._call_seconds = call_seconds
        self._slots = asyncio.Semaphore(CALLS_MAX)
        self._is_stalled = False
        self._last_progress_at = 0.0
        """The time at which a call last started or finished."""

    async def __call__(
        self, operation: str, work: Callable[[], T], discard: Callable[[T], None] | None = None
    ) -> T:
        """Run `work` in a thread and return its result.

        If the caller has stopped waiting, the result is passed to `discard` for cleanup. Raises
        TimeoutError (an OSError) if this call or an earlier one timed out.
        """
        if not self._is_stalled:
            await self._acquire_slot(operation)
        if self._is_stalled:
            raise OSError(errno.ETIMEDOUT, f"{operation} failed: the drive is stalled")
        loop = asyncio.get_running_loop()
        self._last_progress_at = loop.time()
        woken: asyncio.Future[None] = loop.create_future()

        def finish(_: object) -> None:
            self._last_progress_at = loop.time()
            self._slots.release()
            _wake(woken)

        running = self._offload(work)
        running.add_done_callback(finish)
        timer = loop.call_later(self._call_seconds, _wake, woken)
        ended = False
        try:
            await woken
            ended = running.done()
        finally:
            timer.cancel()
            if not ended:
                running.add_done_callback(lambda late: _discard_late_result(late, discard))
        if not ended:
            raise self._report_stall(operation)
        return running.result()

    def run_detached(self, work: Callable[[], object]) -> None:
        """Run `work` in the background and ignore its errors, for example to close a descriptor."""
        try:
            running = self._offload(work)
        except RuntimeError:  # the node is closed and its thread pool is shut down
            return
        running.add_done_callback(lambda ended: _discard_late_result(ended, None))

    async def _acquire_slot(self, operation: str) -> None:
        if not self._slots.locked():
            await self._slots.acquire()
            return
        loop = asyncio.get_running_loop()
        entering = loop.create_task(self._slots.acquire())
        try:
            while not entering.done():
                left_seconds = self._last_progress_at + self._call_seconds - loop.time()
                if left_seconds <= 0:
                    raise self._report_stall(operation)
                await asyncio.wait({entering}, timeout=left_seconds)
        except BaseException:
            if not entering.cancel():
                self._slots.release()
            raise
        if self._is_stalled:
            self._slots.release()

    def _report_stall(self, operation: str) -> OSError:
        self._is_stalled = True
        self._on_stalled(f"{operation} stalled")
        return OSError(errno.ETIMEDOUT, f"{operation} stalled")


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def _discard_late_result[T](late: asyncio.Future[T], discard: Callable[[T], None] | None) -> None:
    if not late.cancelled() and late.exception() is None and discard is not None:
        discard(late.result())
