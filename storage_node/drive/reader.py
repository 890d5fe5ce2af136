"""Reads shards from a drive: inline if they are in the page cache, otherwise in a thread."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import TypeVar

from placement.buffer import Buffer, FileRange
from placement.runtime.system_calls import is_cached
from storage_node.drive.counters import DriveCounters
from storage_node.drive.health import DriveHealth
from storage_node.drive.segments import segment_path
from storage_node.formats.layout import shard_file_path
from storage_node.index.index import IndexEntry
from storage_node.index.shard_location import Pread, ShardMismatch, locate_span, read_envelope
from storage_node.interface import ShardId
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import FileLayer

T = TypeVar("T")

OPEN_FILES_MAX = 64
INLINE_READ_SIZE_BYTES_MAX = 1152 << 10
"""The largest cached read that runs on the event loop, which is faster than using a thread.

It covers one step of a download, with its checksums and the file's footer.
"""

CachedRead = Callable[["ShardReader", ShardId, IndexEntry, int, int], T]
"""A `ShardReader` method that serves a read only if the data is in the page cache."""


class ShardReader:
    """Reads the shards of one drive. Reads raise OSError and ShardMismatch."""

    def __init__(
        self,
        files: FileLayer,
        root: str,
        health: DriveHealth,
        counters: DriveCounters,
        calls: BlockingCallRunner,
        close_fd: Callable[[int], None],
    ) -> None:
        """Create a reader. `calls` needs its own threads, so that queued reads do not delay
        writes.
        """
        self._files = files
        self._root = root
        self._health = health
        self._counters = counters
        self._calls = calls
        self.fds = FdCache(files, OPEN_FILES_MAX, close=close_fd)
        """The cached descriptors. Code that replaces or removes a file must drop its path."""

    def path_of(self, shard: ShardId, entry: IndexEntry) -> str:
        if entry.segment:
            return segment_path(self._root, entry.segment)
        return shard_file_path(self._root, shard)

    async def read(
        self,
        shard: ShardId,
        entry: IndexEntry,
        offset: int,
        length: int,
        *,
        is_partial: bool = False,
    ) -> Buffer:
        """Read a byte range of a shard. Raises FileNotFoundError if its file was removed.

        `is_partial` saves the seek to a shard file's footer. The caller must then finish with
        another read of the shard, which checks that the file is the right one.
        """
        span = locate_span(self.path_of(shard, entry), shard, entry, offset, length)
        if is_partial and not entry.segment:
            span = span.without_identity_check()
        self._counters.gets += 1
        self._counters.read_bytes += span.length
        return await self._read_file(span.path, span.read, is_sequential=not entry.segment)

    def try_read(
        self, shard: ShardId, entry: IndexEntry, offset: int, length: int
    ) -> Buffer | None:
        """Read a byte range of a shard from the page cache, or return None if that would block."""
        span = locate_span(self.path_of(shard, entry), shard, entry, offset, length)
        data = self._read_cached(span.path, span.read)
        if data is not None:
            self._counters.gets += 1
            self._counters.read_bytes += span.length
        return data

    def try_find_cached(
        self, shard: ShardId, entry: IndexEntry, offset: int, length: int
    ) -> FileRange | None:
        """Like `try_read`, but return where a shard file's bytes are instead of copying them."""
        span = locate_span(self.path_of(shard, entry), shard, entry, offset, length)
        fd = -1 if entry.segment else self.fds.get_unless_deleted(span.path)
        if fd < 0 or not is_cached(fd, span.offset, span.length):
            return None
        if self._files.pread_cached(fd, len(span.proof), span.proof_at) != span.proof:
            return None  # an ordinary read tells damage from a footer that is not cached
        self._counters.gets += 1
        self._counters.read_bytes += span.length
        return FileRange(fd, span.offset, span.length)

    async def read_envelope(self, shard: ShardId, entry: IndexEntry) -> bytes:
        """Read a shard's envelope and verify its checksum."""
        return await self._read_file(
            self.path_of(shard, entry), lambda pread: read_envelope(shard, entry, pread)
        )

    async def read_envelopes(
        self, shards: Sequence[tuple[ShardId, IndexEntry]], is_time_up: Callable[[], bool]
    ) -> list[bytes]:
        """Return the envelopes of the first shards, until the time is up or one is unreadable.

        From the first cache miss on, one thread reads them all, because a call to a thread costs
        more CPU time than a read from an SSD. Use `read_envelope` to learn why a shard is unreadable.
        """
        found: list[bytes] = []
        with suppress(OSError, ShardMismatch):
            for shard, entry in shards:
                read = partial(read_envelope, shard, entry)
                if (envelope := self._read_cached(self.path_of(shard, entry), read)) is None:
                    return found + await self._calls(
                        "a read",
                        lambda: self._read_uncached_envelopes(shards[len(found) :], is_time_up),
                    )
                found.append(envelope)
                if is_time_up():
                    break
        return found

    def _read_uncached_envelopes(
        self, shards: Sequence[tuple[ShardId, IndexEntry]], is_time_up: Callable[[], bool]
    ) -> list[bytes]:
        found: list[bytes] = []
        with suppress(OSError, ShardMismatch):
            for path, in_file in groupby(shards, lambda one: self.path_of(*one)):
                fd = self._files.open(path, os.O_RDONLY)
                try:
                    for shard, entry in in_file:
                        envelope = read_envelope(shard, entry, partial(self._files.pread, fd))
                        assert envelope is not None, "a blocking read always returns data"
                        found.append(envelope)
                        if is_time_up():
                            return found
                finally:
                    self._files.close(fd)
        return found

    def close(self) -> None:
        self.fds.close()

    async def _read_file(
        self, path: str, read: Callable[[Pread], T | None], *, is_sequential: bool = False
    ) -> T:
        cached = self._read_cached(path, read)
        if cached is not None:
            return cached

        def work(fd: int) -> T:
            result = read(partial(self._files.pread, fd))
            assert result is not None, "a blocking read always returns data"
            return result

        data = await self.fds.read_in_thread(self._calls, path, work, is_sequential=is_sequential)
        if self._health.has_failed:  # the disk may be about to be unmounted
            self.fds.drop(path)
        return data

    def _read_cached(self, path: str, read: Callable[[Pread], T]) -> T | None:
        fd = self.fds.get_unless_deleted(path)
        if fd < 0:
            return None

        def pread(length: int, at: int) -> Buffer | None:
            if length > INLINE_READ_SIZE_BYTES_MAX:
                return None
            return self._files.pread_cached(fd, length, at)

        return read(pread)
