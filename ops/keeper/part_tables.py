"""Caches which blobs are the parts of each large multipart object, as its part table lists them."""

import asyncio
from array import array
from bisect import bisect_left
from collections import OrderedDict

from gateway.blobs.content.manifest import decode_parts
from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.metadata.records import BlobRef, RecordError

CACHED_PARTS_MAX = 8_000_000
"""The most parts whose ids are cached, which take 64 MB."""
_ID_PREFIX_SIZE_BYTES = 8
_TABLE_OVERHEAD_PARTS = 32


class PartTableCache:
    """Caches the blob ids in part tables, the blobs that list a large multipart object's parts.

    Only a prefix of each random id is kept, because an object may have 10,000 parts.
    """

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects
        self._tables: OrderedDict[bytes, array[int]] = OrderedDict()
        self._cached_parts = 0
        self._unreadable: set[bytes] = set()
        self._reading: dict[bytes, asyncio.Lock] = {}

    def retry_unreadable(self) -> None:
        """Forget which part tables could not be read, so that they are tried again."""
        self._unreadable.clear()

    async def lists_blob(self, table: BlobRef, blob: bytes) -> bool:
        """Return whether the part table lists the blob. An unreadable table may list any blob."""
        if table.blob not in self._tables:
            try:
                async with self._reading.setdefault(table.blob, asyncio.Lock()):
                    await self._load(table)
            finally:
                self._reading.pop(table.blob, None)
        starts = self._tables.get(table.blob)
        if starts is None:
            return True
        place = bisect_left(starts, _blob_id_prefix(blob))
        return place < len(starts) and starts[place] == _blob_id_prefix(blob)

    async def _load(self, table: BlobRef) -> None:
        if table.blob in self._tables or table.blob in self._unreadable:
            return
        try:
            parts = decode_parts(await self._objects.read_bytes(table))
        except ObjectsError, RecordError:
            self._unreadable.add(table.blob)
            return
        self._tables[table.blob] = array("Q", sorted(_blob_id_prefix(p.data.blob) for p in parts))
        self._cached_parts += len(parts) + _TABLE_OVERHEAD_PARTS
        while self._cached_parts > CACHED_PARTS_MAX:
            self._cached_parts -= len(self._tables.popitem(last=False)[1]) + _TABLE_OVERHEAD_PARTS


def _blob_id_prefix(blob: bytes) -> int:
    return int.from_bytes(blob[:_ID_PREFIX_SIZE_BYTES], "big")
