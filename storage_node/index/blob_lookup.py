"""Finds the shards of many blobs in a drive's index without holding up the event loop.

Duties ask for whole pages of blobs. One statement looks for all of them in a worker thread, through a
connection of its own: two threads that use one wait for each other. It answers in one row, so that the
thread asks for the interpreter once.
"""

import asyncio
import sqlite3
from collections.abc import Collection

from storage_node.index.index import (
    CORRUPTION_ERRORS,
    ENTRY_SIZE_BYTES,
    KEY_SIZE_BYTES,
    IndexDamaged,
    ShardIndex,
    open_reader,
)
from storage_node.io.offload import Offload

LOOKUP_BLOBS_MAX = 128
"""A hard disk may need a seek for each."""
_BLOB_SIZE_BYTES = 16
_ROW_SIZE_BYTES = KEY_SIZE_BYTES + ENTRY_SIZE_BYTES
# Parameter 1 holds the first and the last key that each blob may have, parameter 2 its length.
_FIND = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 34 FROM n WHERE at + 34 <= ?2)
SELECT count(*), group_concat(hex(key) || hex(entry), '') FROM n CROSS JOIN shards
WHERE key BETWEEN substr(?1, at, 17) AND substr(?1, at + 17, 17)
"""
# The same without the entries, of which only the form is looked at.
_KEYS = _FIND.replace("hex(key) || hex(entry)", "iif(length(entry) = 28, hex(key), '')")
_AFTER = """
SELECT count(*), group_concat(hex(key) || hex(entry), '')
FROM (SELECT key, entry FROM shards WHERE key > ? ORDER BY key LIMIT ?)
"""
_BY_SUFFIX = """
SELECT count(*), group_concat(hex(key) || hex(entry), '')
FROM (SELECT key, entry FROM shards WHERE substr(key, 17 - ?2, ?2) = ?1)
"""

IndexRows = list[tuple[bytes, bytes]]


def encode_key_ranges(blobs: Collection[bytes]) -> bytes:
    """The first and the last key that each of these blobs may have, in order."""
    return b"".join([blob + b"\x00" + blob + b"\xff" for blob in sorted(blobs)])


class BlobLookup:
    """That of one drive. Belongs to the loop's thread."""

    def __init__(self, index: ShardIndex, offload: Offload) -> None:
        self._index = index
        self._offload = offload
        self._connection: sqlite3.Connection | None = None
        self._lock = asyncio.Lock()
        self.is_closed = False

    async def find(self, blobs: Collection[bytes]) -> dict[bytes, IndexRows]:
        """(key, entry) of every shard of these blobs, at most `LOOKUP_BLOBS_MAX`, by blob. Raises
        IndexDamaged."""
        bounds = encode_key_ranges(blobs)
        async with self._lock:
            # Taken first: what is written back while the file is read could be missed in both.
            recent = self._index.unwritten_changes(blobs)
            rows = dict(await self._offload(lambda: self._read(_FIND, bounds, len(bounds))))
        rows.update(recent)
        found: dict[bytes, IndexRows] = {blob: [] for blob in blobs}
        for key in sorted(rows):
            if rows[key]:
                found[key[:_BLOB_SIZE_BYTES]].append((key, rows[key]))
        return found

    async def keys(self, blobs: Collection[bytes], bounds: bytes) -> bytes:
        """The keys of every shard of these blobs, at most `LOOKUP_BLOBS_MAX`, joined. `bounds` are those of the
        blobs: who asks several drives makes them once. Raises IndexDamaged."""
        async with self._lock:
            recent = self._index.unwritten_changes(blobs)  # first, as above
            keys = await self._offload(
                lambda: self._query_joined(_KEYS, KEY_SIZE_BYTES, bounds, len(bounds))
            )
        if not recent:
            return keys
        found = {keys[at : at + KEY_SIZE_BYTES] for at in range(0, len(keys), KEY_SIZE_BYTES)}
        found.difference_update(recent)
        return b"".join(sorted([*found, *(key for key, entry in recent.items() if entry)]))

    async def list_after(self, key: bytes, limit: int) -> IndexRows:
        """The next (key, entry) in order, as far as they are written back. Raises IndexDamaged."""
        async with self._lock:
            return await self._offload(lambda: self._read(_AFTER, key, limit))

    async def find_by_suffix(self, mark: bytes) -> IndexRows:
        """(key, entry) of all blobs whose ids end like that, as far as they are written back: looks at the
        whole index. Raises IndexDamaged."""
        async with self._lock:
            return await self._offload(lambda: self._read(_BY_SUFFIX, mark, len(mark)))

    def _read(self, statement: str, *parameters: object) -> IndexRows:
        data = self._query_joined(statement, _ROW_SIZE_BYTES, *parameters)
        return [
            (data[at : at + KEY_SIZE_BYTES], data[at + KEY_SIZE_BYTES : at + _ROW_SIZE_BYTES])
            for at in range(0, len(data), _ROW_SIZE_BYTES)
        ]

    def _query_joined(self, statement: str, size_bytes: int, *parameters: object) -> bytes:
        """What the statement finds, so many bytes for each row."""
        try:
            if self._connection is None:
                self._connection = open_reader(self._index.path)
            count, text = self._connection.execute(statement, parameters).fetchone()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        finally:
            if self.is_closed:  # the disk may be about to be taken out
                self._disconnect()
        data = bytes.fromhex(text or "")
        if len(data) != count * size_bytes:
            raise IndexDamaged("an entry has the wrong form")
        return data

    async def close(self) -> None:
        """Keep nothing open from now on, also for those who have yet to look."""
        async with self._lock:
            self.is_closed = True
            self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
