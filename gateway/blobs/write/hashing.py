"""Computes digests of bodies: small ones on the event loop, large ones in threads."""

import asyncio
import threading
from collections import deque
from concurrent.futures import Executor, Future
from typing import Protocol

INLINE_SIZE_BYTES_MAX = 256 << 10
"""Bodies up to this size are hashed and encoded on the event loop, which is cheaper than a thread
handoff.
"""


class Hashing(Protocol):
    """A body's digests, with MD5 separate from the rest so that two threads can update them."""

    def update_md5(self, buffer: memoryview) -> None:
        """Add the bytes to the MD5 digest, and to any digest that is computed in the same loop."""
        ...

    def update_other_digests(self, buffer: memoryview) -> None:
        """Add the bytes to all other digests."""
        ...


class NoHashing:
    """A `Hashing` that does nothing, for data whose digests are known or computed elsewhere."""

    def update_md5(self, buffer: memoryview) -> None: ...

    def update_other_digests(self, buffer: memoryview) -> None: ...


class SuffixHashing:
    """A `Hashing` that skips the first bytes of a body, and passes the rest to other digests."""

    def __init__(self, skipped_bytes: int, *digests: Hashing) -> None:
        self._digests = digests
        self._md5_skip_bytes = self._other_skip_bytes = skipped_bytes

    def update_md5(self, buffer: memoryview) -> None:
        rest = buffer[self._md5_skip_bytes :]
        self._md5_skip_bytes -= len(buffer) - len(rest)
        for each in self._digests if rest else ():
            each.update_md5(rest)

    def update_other_digests(self, buffer: memoryview) -> None:
        rest = buffer[self._other_skip_bytes :]
        self._other_skip_bytes -= len(buffer) - len(rest)
        for each in self._digests if rest else ():
            each.update_other_digests(rest)


class Md5Queue:
    """Computes the MD5 of one body's buffers in a thread, in the order of their arrival.

    MD5 limits the rate of an upload, so the thread goes from one buffer to the next without
    waiting for the event loop.
    """

    def __init__(self, digests: Hashing, threads: Executor) -> None:
        self._digests = digests
        self._threads = threads
        self._lock = threading.Lock()
        self._work: deque[tuple[memoryview, Future[None]]] = deque()
        """The buffer that is being hashed, followed by those that wait."""

    def submit(self, buffer: memoryview) -> Future[None]:
        """Queue a buffer. The returned future is done when no thread reads the buffer any more."""
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()  # a digest must not skip any bytes
        with self._lock:
            needs_thread = not self._work
            self._work.append((buffer, future))
        if needs_thread:
            self._threads.submit(self._hash_queued_buffers)
        return future

    def _hash_queued_buffers(self) -> None:
        has_work = True
        while has_work:
            buffer, future = self._work[0]
            try:
                self._digests.update_md5(buffer)
            except Exception as error:  # delivered through the future
                future.set_exception(error)
            else:
                future.set_result(None)
            with self._lock:
                self._work.popleft()
                has_work = bool(self._work)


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
    digests.update_other_digests(view)
