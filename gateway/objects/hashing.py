"""Computes digests of bodies: small ones on the event loop, large ones in threads."""

import asyncio
import threading
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Executor, Future
from dataclasses import dataclass, field
from typing import Protocol

from gateway.s3.checksums import Md5Lane

INLINE_SIZE_BYTES_MAX = 256 << 10
"""Bodies up to this size are hashed and encoded on the event loop, which is cheaper than a thread
handoff.
"""


class Hashing(Protocol):
    """A body's digests, with MD5 separate from the rest so that two threads can update them."""

    def update_md5(self, buffer: memoryview) -> None:
        """Add the bytes to the MD5 digest, and to any digest that is computed in the same loop."""
        ...

    def update_rest(self, buffer: memoryview) -> None:
        """Add the bytes to all other digests."""
        ...

    def md5_lane(self) -> Md5Lane | None:
        """Return a lane that can be updated instead of calling `update_md5`, if there is one."""
        ...


class NoHashing:
    """A `Hashing` that does nothing, for data whose digests are known or computed elsewhere."""

    def update_md5(self, buffer: memoryview) -> None: ...

    def update_rest(self, buffer: memoryview) -> None: ...

    def md5_lane(self) -> Md5Lane | None:
        return None


@dataclass(slots=True, eq=False)
class Md5Queue:
    """The buffers of one body that wait for `update_md5` or are being hashed, in order."""

    digests: Hashing
    lane: Md5Lane | None = field(init=False)
    work: deque[tuple[memoryview, Future[None]]] = field(default_factory=deque)

    def __post_init__(self) -> None:
        self.lane = self.digests.md5_lane()


class Md5Scheduler:
    """Computes the MD5 of a process's large bodies in threads, in pairs where possible."""

    def __init__(self, threads: Executor) -> None:
        self._unpaired = _Md5Group(threads, 1)
        self._paired = {has_sha256: _Md5Group(threads, 2) for has_sha256 in (False, True)}

    def submit(self, queue: Md5Queue, buffer: memoryview) -> Future[None]:
        """Queue a buffer. The returned future is done when no thread reads the buffer any more."""
        group = self._unpaired if queue.lane is None else self._paired[queue.lane.has_sha256]
        return group.submit(queue, buffer)


class _Md5Group:
    """Hashes bodies of one kind, with one thread for every `width` bodies that have work.

    With a width of two, a second body waits for the buffer that is being hashed, and then shares
    the thread. MD5 limits the rate of an upload, so a thread goes from one buffer to the next
    without waiting for the event loop.
    """

    def __init__(self, threads: Executor, width: int) -> None:
        self._threads = threads
        self._width = width
        self._lock = threading.Lock()
        self._waiting: deque[Md5Queue] = deque()
        self._bodies = 0
        """The number of bodies that are waiting or being hashed."""
        self._running = 0

    def submit(self, queue: Md5Queue, buffer: memoryview) -> Future[None]:
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()  # a digest must not skip any bytes
        with self._lock:
            if not queue.work:
                self._waiting.append(queue)
                self._bodies += 1
            queue.work.append((buffer, future))
            needs_thread = self._running * self._width < self._bodies
            self._running += needs_thread
        if needs_thread:
            self._threads.submit(self._run)
        return future

    def _run(self) -> None:
        queues: list[Md5Queue] = []
        while queues := self._exchange(queues):
            for queue, error in zip(queues, _hash_first_buffers(queues), strict=True):
                _, future = queue.work[0]
                if error is None:
                    future.set_result(None)
                else:
                    future.set_exception(error)

    def _exchange(self, finished: list[Md5Queue]) -> list[Md5Queue]:
        """Remove the buffers that a thread has hashed, and return its next bodies, or none to exit."""
        with self._lock:
            for queue in finished:
                queue.work.popleft()
                if queue.work:
                    self._waiting.append(queue)
                else:
                    self._bodies -= 1
            if (self._running - 1) * self._width >= self._bodies:
                self._running -= 1
                return []
            assert self._waiting, "the other threads cannot be holding all bodies"
            return [self._waiting.popleft() for _ in range(min(self._width, len(self._waiting)))]


def _hash_first_buffers(queues: list[Md5Queue]) -> Sequence[Exception | None]:
    """Hash the first buffer of one or two bodies, and return the error of each, if any."""
    first, second = queues[0], queues[-1]
    try:
        if first is second:
            first.digests.update_md5(first.work[0][0])
            return [None]
        assert first.lane is not None
        assert second.lane is not None
        return first.lane.update_with(first.work[0][0], second.lane, second.work[0][0])
    except Exception as error:  # delivered through the futures
        return [error] * len(queues)


async def hash_in_memory_body(
    digests: Hashing, data: bytes, threads: Executor | None = None
) -> None:
    """Hash a body that is in memory. A large body uses `threads` or the default executor."""
    if len(data) <= INLINE_SIZE_BYTES_MAX:
        _update_digests(digests, data)
    else:
        await asyncio.get_running_loop().run_in_executor(threads, _update_digests, digests, data)


def _update_digests(digests: Hashing, data: bytes) -> None:
    view = memoryview(data)
    digests.update_md5(view)
    digests.update_rest(view)
