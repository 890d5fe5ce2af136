"""Request bodies made of what was read already: streams of stored bytes, and bodies begun before."""

from collections.abc import Sequence

from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Buffer, RequestBody, ResponseStream


class StreamBody:
    """A stream of stored bytes as the `RequestBody` of something new."""

    def __init__(self, stream: ResponseStream) -> None:
        self.size_bytes = stream.size_bytes
        self.trailers: dict[str, str] = {}
        self._groups = stream.chunks()
        self._pieces: list[memoryview] = []
        """Of the present group, the last one first."""

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer; fewer bytes only at the end."""
        filled = 0
        while filled < len(buffer):
            if not self._pieces:
                group: Sequence[Buffer] | None = await anext(self._groups, None)
                if group is None:
                    break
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
        """The whole of it, when nothing was read before; EntityTooLarge beyond the limit."""
        if self.size_bytes > limit_bytes:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
        data = bytearray(self.size_bytes)
        filled = await self.read_into(memoryview(data))
        assert filled == self.size_bytes
        return bytes(data)


class StartedBody:
    """A `RequestBody` whose first bytes were taken already: they come first again."""

    def __init__(self, start: bytearray, rest: RequestBody) -> None:
        self.size_bytes = rest.size_bytes
        self._start = memoryview(start)
        self._rest = rest

    @property
    def trailers(self) -> dict[str, str]:
        """Those of the rest."""
        return self._rest.trailers

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer, except at the end."""
        count = min(len(self._start), len(buffer))
        buffer[:count] = self._start[:count]
        self._start = self._start[count:]
        if count < len(buffer):
            count += await self._rest.read_into(buffer[count:])
        return count

    async def read_all(self, limit_bytes: int) -> bytes:
        """All of it, which the caller knows to fit."""
        return bytes(self._start) + await self._rest.read_all(limit_bytes - len(self._start))
