"""Request bodies, which pass bytes from the socket to the application."""

import asyncio
from typing import Protocol

from gateway.http.chunked import ChunkedDecoder
from gateway.http.message import BodyTooLargeError
from gateway.s3.errors import ClientDisconnected

_READ_SIZE_BYTES = 64 * 1024


class BodySource(Protocol):
    """The connection that a request body is received from."""

    def on_body_reader_waiting(self) -> None:
        """Send 100 Continue if it is due and resume reading, because a reader is waiting."""
        ...


class NoBody:
    """An empty request body, shared by all requests that have none."""

    is_paced = False

    size_bytes: int | None = 0

    async def read_into(self, buffer: memoryview) -> int:
        return 0

    async def read_all(self, limit_bytes: int) -> bytes:
        return b""

    def take_if_received(self) -> bytes | None:
        return b""


class RequestBody:
    """A request body that the connection fills and the application reads.

    While a reader waits for a body of known length, the socket writes directly into the reader's
    buffer (`waiting_reader_buffer`, `record_direct_receive`). Otherwise bytes are passed to `feed` and
    buffered.
    """

    is_paced = False

    __slots__ = (
        "_buffered",
        "_decoder",
        "_discarding",
        "_failed",
        "_filled_bytes",
        "_loop",
        "_missing_bytes",
        "_source",
        "_target",
        "_waiter",
        "complete",
        "received_bytes",
        "size_bytes",
    )

    def __init__(
        self, source: BodySource, size_bytes: int | None, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.size_bytes = size_bytes
        self.complete = size_bytes == 0
        """Whether the whole body has been received. Part of it may still be unread."""
        self.received_bytes = 0
        self._source = source
        self._loop = loop
        self._decoder = ChunkedDecoder() if size_bytes is None else None
        self._missing_bytes = size_bytes or 0
        self._buffered = b""
        self._target: memoryview | None = None
        self._filled_bytes = 0
        self._waiter: asyncio.Future[None] | None = None
        self._failed = False
        self._discarding = False

    # Called by the application.

    async def read_into(self, buffer: memoryview) -> int:
        assert self._waiter is None, "a body has one reader at a time"
        buffered = self._buffered
        count = min(len(buffered), len(buffer))
        if count:
            buffer[:count] = buffered[:count]
            self._buffered = buffered[count:]
        if count == len(buffer) or self.complete:
            return count
        if self._failed:
            raise ClientDisconnected
        self._target = buffer
        self._filled_bytes = count
        self._waiter = self._loop.create_future()
        self._source.on_body_reader_waiting()
        try:
            await self._waiter
        finally:
            # After a cancellation, too, nothing more may be written into the buffer.
            self._target = self._waiter = None
        return self._filled_bytes

    async def read_all(self, limit_bytes: int) -> bytes:
        if self.size_bytes is not None and self.size_bytes > limit_bytes:
            raise BodyTooLargeError
        now = self.take_if_received()
        if now is not None:
            if len(now) > limit_bytes:
                raise BodyTooLargeError
            return now
        if self.size_bytes is not None:
            whole = bytearray(len(self._buffered) + self._missing_bytes)
            await self.read_into(memoryview(whole))
            return bytes(whole)
        pieces = bytearray()
        piece = bytearray(min(_READ_SIZE_BYTES, limit_bytes + 1))
        while count := await self.read_into(memoryview(piece)):
            pieces += memoryview(piece)[:count]
            if len(pieces) > limit_bytes:
                raise BodyTooLargeError
        return bytes(pieces)

    def take_if_received(self) -> bytes | None:
        if not self.complete:
            return None
        buffered, self._buffered = self._buffered, b""
        return buffered

    # Called by the protocol.

    @property
    def waiting(self) -> bool:
        """Whether a reader is waiting for data from the client."""
        return self._waiter is not None

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes received but not yet read."""
        return len(self._buffered)

    @property
    def missing_bytes(self) -> int | None:
        """The number of bytes still to be received, or None for a chunked body."""
        return None if self._decoder is not None else self._missing_bytes

    def waiting_reader_buffer(self) -> memoryview | None:
        """Return the part of a waiting reader's buffer that the socket can write into, or None."""
        if self._target is None or self._decoder is not None:
            return None
        start = self._filled_bytes
        return self._target[start : start + self._missing_bytes]

    def record_direct_receive(self, count: int) -> None:
        """Record that the socket wrote `count` bytes into `waiting_reader_buffer`."""
        assert self._target is not None
        self.received_bytes += count
        self._filled_bytes += count
        self._missing_bytes -= count
        self.complete = not self._missing_bytes
        self._wake_reader_if_satisfied()

    def feed(self, data: bytes) -> bytes:
        """Consume bytes from the connection and return any that follow the end of the body.

        Raise InvalidHttpError if the chunked coding is invalid.
        """
        decoder = self._decoder
        surplus = b""
        if decoder is None:
            missing = self._missing_bytes
            if len(data) > missing:
                data, surplus = data[:missing], data[missing:]
            self._missing_bytes = missing - len(data)
            self.complete = not self._missing_bytes
        else:
            data = decoder.decode(data)
            if decoder.finished:
                self.complete = True
                surplus, decoder.surplus = decoder.surplus, b""
        self.received_bytes += len(data)
        if self._discarding:
            return surplus
        if self._target is None:
            self._buffered = self._buffered + data if self._buffered else data
            return surplus
        start = self._filled_bytes
        count = min(len(data), len(self._target) - start)
        self._target[start : start + count] = data[:count]
        self._buffered = data[count:]
        self._filled_bytes = start + count
        self._wake_reader_if_satisfied()
        return surplus

    def discard(self) -> None:
        """Drop the rest of the body, because nobody will read it."""
        self._discarding = True
        self._buffered = b""

    def fail(self) -> None:
        """Mark an incomplete body as failed, so that reads raise ClientDisconnected."""
        if self.complete:
            return
        self._failed = True
        self._buffered = b""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(ClientDisconnected())

    def _wake_reader_if_satisfied(self) -> None:
        assert self._target is not None
        if self._filled_bytes < len(self._target) and not self.complete:
            return
        # Release the reader's buffer now, so that later bytes go to `_buffered`.
        self._target = None
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
