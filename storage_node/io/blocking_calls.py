"""Runs a drive's blocking calls in threads: a few at a time, each with a deadline.

A disk that is stuck (a dead device, a network filesystem without its server) answers no call, and a
call from the loop's thread would hold up every other drive with it. Here it holds at most a few
threads, and the drive has failed when a call is late. Time in the queue does not count while calls end: then
the disk is busy, and to drop it for that would leave its work to the others.
"""

import asyncio
import errno
from collections.abc import Callable
from typing import TypeVar

from storage_node.io.offload import Offload

T = TypeVar("T")

CALLS_MAX = 4
"""Threads that one drive may hold with such calls: with reads, and as many with others."""


class BlockingCalls:
    """The door of one drive. Belongs to the loop's thread."""

    def __init__(
        self, offload: Offload, on_stalled: Callable[[str], None], call_seconds: float
    ) -> None:
        self._offload = offload
        self._on_stalled = on_stalled
        self._call_seconds = call_seconds
        self._slots = asyncio.Semaphore(CALLS_MAX)
        self._is_stalled = False
        self._last_progress_at = 0.0
        """When a call last began or ended."""

    async def __call__(
        self, what: str, work: Callable[[], T], unwanted: Callable[[T], None] | None = None
    ) -> T:
        """The result of `work`. One that comes when nobody waits any more goes to `unwanted`.

        Raises what `work` raises, and TimeoutError (an OSError) when it is late or something else
        of this drive was.
        """
        if not self._is_stalled:
            await self._acquire_slot(what)
        if self._is_stalled:
            raise OSError(errno.ETIMEDOUT, f"{what}: the drive stalls")
        self._last_progress_at = asyncio.get_running_loop().time()
        running = self._offload(work)
        running.add_done_callback(self._release_slot)
        ended = False
        try:
            done, _ = await asyncio.wait({running}, timeout=self._call_seconds)
            ended = bool(done)
        finally:
            if not ended:
                running.add_done_callback(lambda late: _dispose(late, unwanted))
        if not ended:
            raise self._stall(what)
        return running.result()

    def run_detached(self, work: Callable[[], object]) -> None:
        """Run it some time; nobody waits, and errors do not matter (closing of descriptors)."""
        try:
            running = self._offload(work)
        except RuntimeError:  # the node is closed, and its threads are gone
            return
        running.add_done_callback(lambda ended: _dispose(ended, None))

    async def _acquire_slot(self, what: str) -> None:
        if not self._slots.locked():
            await self._slots.acquire()
            return
        loop = asyncio.get_running_loop()
        entering = loop.create_task(self._slots.acquire())
        try:
            while not entering.done():
                left_seconds = self._last_progress_at + self._call_seconds - loop.time()
                if left_seconds <= 0:
                    raise self._stall(what)
                await asyncio.wait({entering}, timeout=left_seconds)
        except BaseException:
            if not entering.cancel():
                self._slots.release()
            raise
        if self._is_stalled:
            self._slots.release()

    def _release_slot(self, running: "asyncio.Future[T]") -> None:
        self._last_progress_at = running.get_loop().time()
        self._slots.release()

    def _stall(self, what: str) -> OSError:
        self._is_stalled = True
        self._on_stalled(f"{what} stalled")
        return OSError(errno.ETIMEDOUT, f"{what} stalled")


def _dispose(late: "asyncio.Future[T]", unwanted: Callable[[T], None] | None) -> None:
    if not late.cancelled() and late.exception() is None and unwanted is not None:
        unwanted(late.result())
