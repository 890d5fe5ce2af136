"""Adapters that present stored streams and partly read bodies as request bodies."""

from collections.abc import Sequence

from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import DecodedBody, ResponseStream
from placement.buffer import Buffer
from placement.runtime.progress import note_progress


class StreamBody:
    """Presents a stream of stored bytes as the `DecodedBody` of a new write."""

    def __init__(self, stream: ResponseStream) -> None:
        self.size_bytes = stream.size_bytes
        self.trailers: dict[str, str] = {}
        self.is_paced = stream.is_paced
        self._groups = stream.chunks()
        self._pieces: list[memoryview] = []
        """The unread buffers of the stream's current batch, in reverse order."""

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        filled = 0
        while filled < len(buffer):
            if not self._pieces:
                group: Sequence[Buffer] | None = await anext(self._groups, None)
                if group is None:
                    break
                note_progress()
                self._pieces = [memoryview(piece).cast("B") for piece in reversed(group)]
                continue
            piece = self._pieces.pop()
            taken = min(len(piece), len(buffer) - filled)
            buffer[filled : filled + taken] = piece[:taken]
            filled += taken
            if taken < len(piece):
                self._pieces.append(piece[taken:])
        return filled

    async def read_all(self, limit_bytes: int) -> bytes:
        """Return the entire unread body. Raises EntityTooLarge if it exceeds the limit."""
        if self.size_bytes > limit_bytes:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
        data = bytearray(self.size_bytes)
        filled = await self.read_into(memoryview(data))
        assert filled == self.size_bytes
        return bytes(data)


class ReplayingBody:
    """A request body that replays the bytes already read from another body, then the rest."""

    def __init__(self, start: bytearray, rest: DecodedBody) -> None:
        self.size_bytes = rest.size_bytes
        self.is_paced = rest.is_paced
        self._start = memoryview(start)
        self._rest = rest

    @property
    def trailers(self) -> dict[str, str]:
        return self._rest.trailers

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        count = min(len(self._start), len(buffer))
        buffer[:count] = self._start[:count]
        self._start = self._start[count:]
        if count < len(buffer):
            count += await self._rest.read_into(buffer[count:])
        return count

    async def read_all(self, limit_bytes: int) -> bytes:
        """Return the entire body, which the caller must know to be within the limit."""
        return bytes(self._start) + await self._rest.read_all(limit_bytes - len(self._start))


class JoinedBody:
    """A request body that consists of one body followed by another."""

    def __init__(self, first: DecodedBody, second: DecodedBody) -> None:
        self.size_bytes = first.size_bytes + second.size_bytes
        self.is_paced = second.is_paced
        self._first = first
        self._second = second

    @property
    def trailers(self) -> dict[str, str]:
        return self._second.trailers

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        count = await self._first.read_into(buffer)
        if count < len(buffer):
            count += await self._second.read_into(buffer[count:])
        return count

    async def read_all(self, limit_bytes: int) -> bytes:
        """Return the entire body, which the caller must know to be within the limit."""
        first = await self._first.read_all(limit_bytes)
        return first + await self._second.read_all(limit_bytes - len(first))
