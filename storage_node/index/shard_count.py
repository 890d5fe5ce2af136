"""Counts the shards of an index: of one that does not tell their number, since an earlier version wrote it,
or to see after a power cut whether it has as many as it tells.

SQLite has to read every row for that. So it is done beside the drive's work, and half of the time the disk
is left alone.
"""

import os
import sqlite3
from functools import partial

from placement.runtime.clock import Clock
from storage_node.index.index import IndexDamaged, ShardIndex, open_reader
from storage_node.io.offload import Offload

PAGE_SHARDS = 2000
READ_SIZE_BYTES = 4 << 20


class ShardCounter:
    """The shards of an index as it is when this is made: later changes are not seen."""

    def __init__(self, index: ShardIndex) -> None:
        """Raises IndexDamaged. No write-back may be under way."""
        self._expected = index.written_count
        self._index = index
        self._fd: int | None = None
        self._read_bytes = 0
        self._connection = open_reader(index.path)
        self._after = b""
        self._found = 0
        self._stopping = False
        try:
            self._connection.execute("BEGIN")
            self._connection.execute("SELECT 1 FROM shards LIMIT 1").fetchone()
        except sqlite3.Error as error:
            self._connection.close()
            raise IndexDamaged(str(error)) from error

    async def run(self, offload: Offload, clock: Clock) -> int | None:
        """How many there are more than the index knew of; None when it was stopped. Raises
        IndexDamaged."""
        try:
            for step in (self._prefetch_next, self._count_page):
                while not self._stopping:
                    began = clock.monotonic()
                    if await offload(step):
                        break
                    await clock.sleep(clock.monotonic() - began)
            return None if self._stopping else self._found - self._expected
        finally:
            # An open reader keeps the index's log from beginning anew.
            self._connection.close()

    def stop(self) -> None:
        """Come to an end with the present page. Not by cancelling: a thread may be reading."""
        self._stopping = True

    def _prefetch_next(self) -> bool:
        """Whether all of the file was read. Its rows come in another order, in which a hard disk would seek for
        each page that is not in memory."""
        if self._fd is None:
            self._fd = os.open(self._index.path, os.O_RDONLY)
            self._index.call_after_close(partial(os.close, self._fd))
        size = len(os.pread(self._fd, READ_SIZE_BYTES, self._read_bytes))
        self._read_bytes += size
        return not size

    def _count_page(self) -> bool:
        """Whether that was the last page of rows."""
        try:
            found, last = self._connection.execute(
                "SELECT count(*), max(key) FROM"
                " (SELECT key FROM shards WHERE key > ? ORDER BY key LIMIT ?)",
                (self._after, PAGE_SHARDS),
            ).fetchone()
        except sqlite3.Error as error:
            raise IndexDamaged(str(error)) from error
        self._found += found
        self._after = last or b""
        return bool(found < PAGE_SHARDS)
