"""Looks up many blobs in a drive's index without blocking the event loop.

Background jobs query whole pages of blobs. One SQL statement finds them all in a worker thread. It
uses a separate connection, because threads that share one wait for each other, and returns a single
row, so that the thread acquires the GIL only once.
"""

import asyncio
import sqlite3
from collections.abc import Collection
from typing import Any

from storage_node.index.index import (
    CORRUPTION_ERRORS,
    ENTRY_SIZE_BYTES,
    KEY_SIZE_BYTES,
    IndexDamaged,
    ShardIndex,
    open_reader,
)
from storage_node.io.offload import BlockingExecutor

LOOKUP_BLOBS_MAX = 128
"""The most blobs in one lookup. A hard disk may need a seek for each."""
_BLOB_SIZE_BYTES = 16
_ROW_SIZE_BYTES = KEY_SIZE_BYTES + ENTRY_SIZE_BYTES
# Parameter 1 holds the lowest and highest possible key of each blob. Parameter 2 is its length.
_SELECT_BLOB_ENTRIES = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 34 FROM n WHERE at + 34 <= ?2)
SELECT count(*), group_concat(hex(key) || hex(entry), '') FROM n CROSS JOIN shards
WHERE key BETWEEN substr(?1, at, 17) AND substr(?1, at + 17, 17)
"""
# Like _SELECT_BLOB_ENTRIES, but returns only keys. Entries are checked for their length.
_SELECT_BLOB_KEYS = _SELECT_BLOB_ENTRIES.replace(
    "hex(key) || hex(entry)", "iif(length(entry) = 28, hex(key), '')"
)
_SELECT_AFTER_KEY = """
SELECT count(*), group_concat(hex(key) || hex(entry), '')
FROM (SELECT key, entry FROM shards WHERE key > ? ORDER BY key LIMIT ?)
"""
_SELECT_KEYS_BETWEEN = """
SELECT count(*), group_concat(iif(length(entry) = 28, hex(key), ''), '')
FROM (SELECT key, entry FROM shards WHERE key >= ? AND key < ? ORDER BY key LIMIT ?)
"""
_SELECT_PAGE_END = (
    "SELECT count(*), max(key) FROM (SELECT key FROM shards WHERE key > ? ORDER BY key LIMIT ?)"
)
_SELECT_BY_SUFFIX = """
SELECT count(*), group_concat(hex(key) || hex(entry), '') FROM (
    SELECT key, entry FROM shards
    WHERE key > ?1 AND key <= ?2 AND (?4 = 0 OR substr(key, 17 - ?4, ?4) = ?3)
)
"""
_AFTER_ALL_KEYS = b"\xff" * (KEY_SIZE_BYTES + 1)

IndexRows = list[tuple[bytes, bytes]]


def encode_shard_key_bounds(blobs: Collection[bytes]) -> bytes:
    return b"".join([blob + b"\x00" + blob + b"\xff" for blob in sorted(blobs)])


def _apply_changes(keys: bytes, changes: dict[bytes, bytes]) -> bytes:
    """Add and remove the changed keys in a concatenation of sorted keys."""
    if not changes:
        return keys
    key_set = {keys[at : at + KEY_SIZE_BYTES] for at in range(0, len(keys), KEY_SIZE_BYTES)}
    key_set.difference_update(changes)
    return b"".join(sorted([*key_set, *(key for key, entry in changes.items() if entry)]))


class BlobLookup:
    """Runs bulk queries on one drive's index in a thread. Call it only from the event loop."""

    def __init__(self, index: ShardIndex, offload: BlockingExecutor) -> None:
        self._index = index
        self._offload = offload
        self._connection: sqlite3.Connection | None = None
        self._lock = asyncio.Lock()
        self.is_closed = False

    async def find(self, blobs: Collection[bytes]) -> dict[bytes, IndexRows]:
        """Return the (key, entry) pairs of the shards of up to `LOOKUP_BLOBS_MAX` blobs, by blob.
        Raises IndexDamaged.
        """
        bounds = encode_shard_key_bounds(blobs)
        async with self._lock:
            # Read the in-memory changes first. Otherwise a concurrent write-back could hide a
            # change from both reads.
            recent = self._index.unwritten_changes(blobs)
            rows = dict(
                await self._offload(lambda: self._read(_SELECT_BLOB_ENTRIES, bounds, len(bounds)))
            )
        rows.update(recent)
        by_blob: dict[bytes, IndexRows] = {blob: [] for blob in blobs}
        for key in sorted(rows):
            if key[:_BLOB_SIZE_BYTES] not in by_blob:
                raise IndexDamaged("its keys are out of order")
            if rows[key]:
                by_blob[key[:_BLOB_SIZE_BYTES]].append((key, rows[key]))
        return by_blob

    async def keys(self, blobs: Collection[bytes], bounds: bytes) -> bytes:
        """Return the concatenated shard keys of up to `LOOKUP_BLOBS_MAX` blobs.

        `bounds` is `encode_shard_key_bounds(blobs)`, which the caller computes once for all drives.
        Raises IndexDamaged.
        """
        async with self._lock:
            recent = self._index.unwritten_changes(blobs)  # must come first, as in `find`
            keys = await self._offload(
                lambda: self._query_concatenated_rows(
                    _SELECT_BLOB_KEYS, KEY_SIZE_BYTES, bounds, len(bounds)
                )
            )
        return _apply_changes(keys, recent)

    async def keys_between(self, start: bytes, end: bytes, limit: int) -> tuple[bytes, bytes]:
        """Return the concatenated keys of about `limit` shards with blob ids in [start, end).

        Also returns the id below which the result is complete. Raises IndexDamaged.
        """
        async with self._lock:
            recent = self._index.unwritten_changes_between(start, end)  # first, as in `find`
            keys = await self._offload(
                lambda: self._query_concatenated_rows(
                    _SELECT_KEYS_BETWEEN, KEY_SIZE_BYTES, start, end, limit
                )
            )
        if len(keys) < limit * KEY_SIZE_BYTES:
            return _apply_changes(keys, recent), end
        # The last blob may have more shards on this drive, so it is left for the next call.
        end = keys[-KEY_SIZE_BYTES:-1]
        while keys[-KEY_SIZE_BYTES:-1] == end:
            keys = keys[:-KEY_SIZE_BYTES]
        return _apply_changes(keys, {key: e for key, e in recent.items() if key < end}), end

    async def list_after(self, key: bytes, limit: int) -> IndexRows:
        """Return (key, entry) pairs after `key`, ignoring unsaved changes. Raises IndexDamaged."""
        async with self._lock:
            return await self._offload(lambda: self._read(_SELECT_AFTER_KEY, key, limit))

    async def page_after(
        self, key: bytes, limit: int, suffix: bytes
    ) -> tuple[IndexRows, bytes | None, int]:
        """Return those of about `limit` entries after `key` whose blob id ends with `suffix`.

        Also returns the last key passed, or None at the end, and the number of keys passed. Raises
        IndexDamaged.
        """

        def read() -> tuple[IndexRows, bytes, int]:
            count, last = self._query_row(_SELECT_PAGE_END, key, limit)
            end = last if count == limit else _AFTER_ALL_KEYS
            if not isinstance(end, bytes) or end <= key:
                raise IndexDamaged("its keys are out of order")
            return self._read(_SELECT_BY_SUFFIX, key, end, suffix, len(suffix)), end, count

        async with self._lock:
            recent = self._index.unwritten_changes_between(key + b"\x00", _AFTER_ALL_KEYS)
            stored, end, count = await self._offload(read)
        rows = dict(stored) | {
            one: entry for one, entry in recent.items() if one <= end and one[:-1].endswith(suffix)
        }
        found = sorted([row for row in rows.items() if row[1]])
        return found, None if end == _AFTER_ALL_KEYS else end, count

    def _read(self, statement: str, *parameters: object) -> IndexRows:
        data = self._query_concatenated_rows(statement, _ROW_SIZE_BYTES, *parameters)
        return [
            (data[at : at + KEY_SIZE_BYTES], data[at + KEY_SIZE_BYTES : at + _ROW_SIZE_BYTES])
            for at in range(0, len(data), _ROW_SIZE_BYTES)
        ]

    def _query_concatenated_rows(
        self, statement: str, size_bytes: int, *parameters: object
    ) -> bytes:
        """Run a query and return its rows concatenated. Each row must have `size_bytes` bytes."""
        count, text = self._query_row(statement, *parameters)
        data = bytes.fromhex(text or "")
        if len(data) != count * size_bytes:
            raise IndexDamaged("an index entry is malformed")
        return data

    def _query_row(self, statement: str, *parameters: object) -> Any:
        try:
            if self._connection is None:
                self._connection = open_reader(self._index.path)
            return self._connection.execute(statement, parameters).fetchone()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        finally:
            if self.is_closed:  # keep no file open on a disk that may be unmounted
                self._disconnect()

    async def close(self) -> None:
        """Close the connection. Lookups that are still queued leave no connection open."""
        async with self._lock:
            self.is_closed = True
            self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
