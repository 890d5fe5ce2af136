"""Request bodies and response streams that advance only as fast as their rate limits allow.

While a body waits for a limit, the connection waits for nothing from its client. The timeouts for
slow clients therefore do not run.
"""

from collections.abc import AsyncGenerator, Sequence
from typing import Final, Protocol

from gateway.http.message import BodyTooLargeError, RawBody
from gateway.s3.message import DeclinableBuffers, ResponseStream
from placement.buffer import Buffer, split_buffers

_READ_SIZE_BYTES: Final = 64 << 10


class ByteBudget(Protocol):
    """The limits on bytes that apply to one request."""

    @property
    def limits_bytes(self) -> bool:
        """Whether any limit applies so far. A bucket's applies once the request is authorized."""
        ...

    def try_take_bytes(self, size_bytes: int) -> bool:
        """Take tokens for a whole body, unless it must wait."""
        ...

    async def acquire_bytes(self, size_bytes_max: int) -> int:
        """Wait until the next slice of a body may be transferred, and return its size."""
        ...

    def give_back_bytes(self, size_bytes: int) -> None:
        """Return tokens for bytes that were not transferred after all."""
        ...

    def require_waiting_client(self) -> None:
        """Raise ClientDisconnected if a limit has delayed the request and its client has left."""
        ...


class PacedBody:
    """A `RawBody` that is read in slices. In between, TCP's flow control holds the client back."""

    __slots__ = ("_body", "_budget", "_read_bytes", "size_bytes")

    def __init__(self, body: RawBody, budget: ByteBudget) -> None:
        self.size_bytes = body.size_bytes
        self._body = body
        self._budget = budget
        self._read_bytes = 0

    @property
    def is_paced(self) -> bool:
        return self._budget.limits_bytes

    async def read_into(self, buffer: memoryview) -> int:
        if self.size_bytes is not None:
            buffer = buffer[: self.size_bytes - self._read_bytes]
        filled = 0
        while filled < len(buffer):
            granted = await self._budget.acquire_bytes(len(buffer) - filled)
            count = await self._body.read_into(buffer[filled : filled + granted])
            filled += count
            self._read_bytes += count
            if count < granted:
                self._budget.give_back_bytes(granted - count)
                break
        self._budget.require_waiting_client()
        return filled

    async def read_all(self, limit_bytes: int) -> bytes:
        data, piece = bytearray(), memoryview(bytearray(_READ_SIZE_BYTES))
        while count := await self.read_into(piece):
            data += piece[:count]
            if len(data) > limit_bytes:
                raise BodyTooLargeError
        return bytes(data)

    def take_if_received(self) -> bytes | None:
        if self.size_bytes is None:
            return None
        unread_bytes = self.size_bytes - self._read_bytes
        if not self._budget.try_take_bytes(unread_bytes):
            return None
        data = self._body.take_if_received()
        if data is None:
            self._budget.give_back_bytes(unread_bytes)
        else:
            self._read_bytes = self.size_bytes
        return data


class WholeBodyStream:
    """A `ResponseStream` of a body that is in memory."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes = len(data)
        self._data = data

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        yield (self._data,)


class PacedStream:
    """A `ResponseStream` that yields another stream of known length in slices.

    Whatever exceeds a slice is declined if possible. A waiting download then holds only data that
    the read budget can evict, like the download of a slow client.
    """

    is_paced = True

    def __init__(self, stream: ResponseStream, budget: ByteBudget) -> None:
        self.size_bytes = stream.size_bytes
        self._stream = stream
        self._budget = budget

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield the slices. The first group is empty, so that the response's head need not wait."""
        budget, groups = self._budget, self._stream.chunks()
        unsent_bytes, credit_bytes = self.size_bytes, 0
        try:
            async for group in groups:
                rest = group
                while rest:
                    front, rest = split_buffers(rest, credit_bytes)
                    piece = DeclinableBuffers(filter(len, front))
                    size_bytes = sum(map(len, front))
                    if isinstance(group, DeclinableBuffers):
                        group.decline(sum(map(len, rest)))
                        rest = ()
                        del front
                    yield piece
                    if isinstance(group, DeclinableBuffers):
                        group.declined_bytes += piece.declined_bytes
                    elif piece.declined_bytes:
                        rest = [*split_buffers(front, size_bytes - piece.declined_bytes)[1], *rest]
                    piece.clear()
                    credit_bytes -= size_bytes - piece.declined_bytes
                    unsent_bytes -= size_bytes - piece.declined_bytes
                    if unsent_bytes > 0 and not credit_bytes:
                        credit_bytes = await budget.acquire_bytes(unsent_bytes)
                    elif unsent_bytes <= 0:
                        break
        finally:
            budget.give_back_bytes(credit_bytes)
            await groups.aclose()
