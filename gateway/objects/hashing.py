"""Computes digests of bodies: small ones on the event loop, large ones in threads."""

import asyncio
from concurrent.futures import Executor
from typing import Protocol

INLINE_SIZE_BYTES_MAX = 256 << 10
"""Bodies up to this size are hashed and encoded on the event loop, which is cheaper than a thread
handoff.
"""


class Hashing(Protocol):
    """A body's digests, with MD5 separate from the rest so that two threads can update them."""

    def update_md5(self, buffer: memoryview) -> None:
        """Add the bytes to the MD5 digest."""
        ...

    def update_rest(self, buffer: memoryview) -> None:
        """Add the bytes to every digest other than MD5."""
        ...


class NoHashing:
    """A `Hashing` that does nothing, for data whose digests are known or computed elsewhere."""

    def update_md5(self, buffer: memoryview) -> None: ...

    def update_rest(self, buffer: memoryview) -> None: ...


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
