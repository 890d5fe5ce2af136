"""What the part tables of long objects name. Each is read once, until they are forgotten."""

from array import array
from bisect import bisect_left

from gateway.metadata.records import BlobRef, RecordError
from gateway.objects.errors import ObjectsError
from gateway.objects.interface import Objects
from gateway.objects.manifest import decode_parts

_START_SIZE_BYTES = 8


class PartTables:
    """Of a blob's name, which is random, only the start is kept: an object may have 10,000 parts."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._starts: dict[bytes, array[int] | None] = {}

    def forget(self) -> None:
        """Read them anew when they are asked for."""
        self._starts.clear()

    async def names(self, table: BlobRef, blob: bytes) -> bool:
        """Whether the table names the blob. One that cannot be read may name any."""
        if table.blob not in self._starts:
            self._starts[table.blob] = await self._read(table)
        starts = self._starts[table.blob]
        if starts is None:
            return True
        place = bisect_left(starts, _start_of(blob))
        return place < len(starts) and starts[place] == _start_of(blob)

    async def _read(self, table: BlobRef) -> "array[int] | None":
        try:
            parts = decode_parts(await self._objects.read_bytes(table))
        except (ObjectsError, RecordError):
            return None
        return array("Q", sorted(_start_of(part.data.blob) for part in parts))


def _start_of(blob: bytes) -> int:
    return int.from_bytes(blob[:_START_SIZE_BYTES], "big")
