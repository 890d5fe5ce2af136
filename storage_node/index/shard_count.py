"""Counts the shards in an index in the background.

This is needed for an index from an earlier version, which stores no count, and after a power cut,
to check the stored count. SQLite must read every row, so the count pauses for half of the time to
leave the disk to clients.
"""

import os
import sqlite3
from functools import partial

from placement.runtime.clock import Clock
from storage_node.index.index import IndexDamaged, ShardIndex, open_reader
from storage_node.io.offload import BlockingExecutor

PAGE_SHARDS = 2000
READ_SIZE_BYTES = 4 << 20


class ShardCounter:
    """Counts the shards in a snapshot of an index, taken when the counter is created."""

    def __init__(self, index: ShardIndex) -> None:
        """Take a snapshot of the index, which must not be saving changes. Raises IndexDamaged."""
        self._expected = index.written_count
        self._index = index
        self._fd: int | None = None
        self._read_bytes = 0
        self._connection = open_reader(index.path)
        self._after = b""
        self._count = 0
        self._stopping = False
        try:
            self._connection.execute("BEGIN")
            self._connection.execute("SELECT 1 FROM shards LIMIT 1").fetchone()
        except sqlite3.Error as error:
            self._connection.close()
            raise IndexDamaged(str(error)) from error

    async def run(self, offload: BlockingExecutor, clock: Clock) -> int | None:
        """Return the actual minus the expected count, or None if stopped. Raises IndexDamaged."""
        try:
            for step in (self._prefetch_next, self._count_page):
                while not self._stopping:
                    began = clock.monotonic()
                    if await offload(step):
                        break
                    await clock.sleep(clock.monotonic() - began)
            return None if self._stopping else self._count - self._expected
        finally:
            # An open reader prevents SQLite from resetting the write-ahead log.
            self._connection.close()

    def stop(self) -> None:
        """Stop after the current page. Do not cancel `run` instead: a thread may be reading."""
        self._stopping = True

    def _prefetch_next(self) -> bool:
        """Read the next chunk of the index file into the page cache, and return whether the end was
        reached.

        Counting visits pages in key order, which would make a hard disk seek for each uncached
        page.
        """
        if self._fd is None:
            self._fd = os.open(self._index.path, os.O_RDONLY)
            self._index.call_after_close(partial(os.close, self._fd))
        size = len(os.pread(self._fd, READ_SIZE_BYTES, self._read_bytes))
        self._read_bytes += size
        return not size

    def _count_page(self) -> bool:
        try:
            count, last = self._connection.execute(
                "SELECT count(*), max(key) FROM"
                " (SELECT key FROM shards WHERE key > ? ORDER BY key LIMIT ?)",
                (self._after, PAGE_SHARDS),
            ).fetchone()
        except sqlite3.Error as error:
            raise IndexDamaged(str(error)) from error
        self._count += count
        self._after = last or b""
        return bool(count < PAGE_SHARDS)
