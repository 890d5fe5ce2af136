"""Simulated disk threads that can be suspended between system calls.

`DelayedOffload` runs each piece of work atomically. Here the event loop can run between any two
system calls, as in production, and a process that dies leaves its work half done. A thread runs
only while the loop waits for it, so a seed stays deterministic.
"""

import asyncio
import errno
import threading
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from storage_node.io.flush import FlushGroup
from tests.sim.disk import SimFiles
from tests.sim.loop import Process
from tests.support.doubles.inline_io import InlineBlockingExecutor

T = TypeVar("T")

_own = threading.local()


class _Killed(BaseException):
    """Unwinds a thread whose simulated process has died."""


class _DiskThread:
    """A thread that yields to the event loop before a random `share` of its disk calls."""

    def __init__(self, work: Callable[[], Any], process: Process, share: float) -> None:
        self._work = work
        self._process = process
        self._share = share
        self._go = threading.Semaphore(0)
        self._stopped = threading.Semaphore(0)
        self.result: Any = None
        self.error: Exception | None = None
        self.ended = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def resume(self) -> None:
        """Run the thread until it yields again or ends."""
        self._go.release()
        self._stopped.acquire()
        if self.ended:
            self._thread.join()

    def maybe_suspend(self) -> None:
        """Yield to the event loop at random. The thread calls this before each disk call."""
        if self._process.alive and self._process.random.random() < self._share:
            self._stopped.release()
            self._go.acquire()
        if not self._process.alive:
            raise _Killed

    def _run(self) -> None:
        self._go.acquire()
        _own.strand = self
        try:
            if self._process.alive:
                self.result = self._work()
        except _Killed:
            pass
        except Exception as error:  # passed to the caller
            self.error = error
        self.ended = True
        self._stopped.release()


class SuspendableFiles(SimFiles):
    """A file layer whose calls are the points at which a disk thread can be suspended."""

    def _step(self, operation: str, path: str) -> None:
        thread = getattr(_own, "strand", None)
        if thread is not None:
            thread.maybe_suspend()
        super()._step(operation, path)

    def settle_names(self, *folders: str) -> None:
        """Make directory entries durable, as a real filesystem does after a few seconds."""
        for directory in folders:
            top = self._find(directory)
            for inode in [top, *top.names.values()]:
                if inode.is_directory:
                    inode.stored_names = dict(inode.names)


class ThreadOffload(InlineBlockingExecutor):
    """Runs about half of all work inline, and the rest step by step in suspendable threads."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._threads: dict[_DiskThread, None] = {}
        process.on_death.append(self._unwind)

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        rng = self._process.random
        name = work.__qualname__
        is_rebuild = "._rebuild." in name
        if rng.random() < (0.2 if is_rebuild else 0.5) or "_open_slot" in name:
            return super().__call__(work)
        if is_rebuild:
            share, seconds = 0.1, 0.5
        else:
            share, seconds = rng.choice((0.3, 1.0)), rng.choice((0.0, 0.001, 0.01, 0.1))
        ended: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        thread = _DiskThread(work, self._process, share)
        self._threads[thread] = None
        self._later(seconds, self._resume, thread, ended, seconds)
        return ended

    def _later(self, seconds: float, call: Callable[..., None], *args: object) -> None:
        delay = seconds * self._process.random.random()
        asyncio.get_running_loop().call_later(delay, call, *args)

    def _resume(self, thread: _DiskThread, ended: asyncio.Future[Any], seconds: float) -> None:
        thread.resume()
        if thread.ended:
            del self._threads[thread]
            self._later(seconds, _deliver_result, thread, ended)
        else:
            self._later(seconds, self._resume, thread, ended, seconds)

    def _unwind(self) -> None:
        for thread in self._threads:  # each thread dies at the call where it is suspended
            thread.resume()
        self._threads.clear()


def _deliver_result(thread: _DiskThread, ended: asyncio.Future[Any]) -> None:
    if ended.done():
        return
    if thread.error is not None:
        ended.set_exception(thread.error)
    else:
        ended.set_result(thread.result)


class SlowFlusher:
    """A flusher that gives each flush its own random duration."""

    def __init__(self, files: SimFiles, process: Process) -> None:
        self._files = files
        self._process = process

    def flush(self, data: Sequence[int], whole: Sequence[int] = ()) -> FlushGroup:
        loop, rng = asyncio.get_running_loop(), self._process.random
        flush = FlushGroup(len(data) + len(whole), loop)
        for position, fd in enumerate([*data, *whole]):
            seconds = rng.choice((0.0, 0.001, 0.01, 0.1)) * rng.random()
            loop.call_later(seconds, self._end, flush, position, fd, position >= len(data))
        return flush

    def _end(self, flush: FlushGroup, position: int, fd: int, whole: bool) -> None:
        error = None
        try:
            (self._files.fsync if whole else self._files.fdatasync)(fd)
        except KeyError:
            error = OSError(errno.EBADF, "closed during the flush")
        except OSError as caught:
            error = caught
        flush.end(position, error)

    def close(self) -> None:
        """Do nothing: the flusher holds no resources."""
