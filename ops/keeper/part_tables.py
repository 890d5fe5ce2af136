"""A cache of the blobs that are listed in the part tables of large multipart objects."""

from array import array
from bisect import bisect_left

from gateway.metadata.records import BlobRef, RecordError
from gateway.objects.errors import ObjectsError
from gateway.objects.interface import Objects
from gateway.objects.manifest import decode_parts

_START_SIZE_BYTES = 8


class PartTableCache:
    """Caches the blob ids in part tables.

    Only a prefix of each random id is kept, because an object may have 10,000 parts.
    """

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._starts: dict[bytes, array[int] | None] = {}

    async def lists_blob(self, table: BlobRef, blob: bytes) -> bool:
        """Return whether the part table lists the blob. An unreadable table may list any blob."""
        if table.blob not in self._starts:
            self._starts[table.blob] = await self._read(table)
        starts = self._starts[table.blob]
        if starts is None:
            return True
        place = bisect_left(starts, _blob_id_prefix(blob))
        return place < len(starts) and starts[place] == _blob_id_prefix(blob)

    async def _read(self, table: BlobRef) -> "array[int] | None":
        try:
            parts = decode_parts(await self._objects.read_bytes(table))
        except (ObjectsError, RecordError):
            return None
        return array("Q", sorted(_blob_id_prefix(part.data.blob) for part in parts))


def _blob_id_prefix(blob: bytes) -> int:
    return int.from_bytes(blob[:_START_SIZE_BYTES], "big")
