"""Writes responses to a connection: whole or streamed, with back-pressure."""

import asyncio
import fcntl
import logging
import sys
import termios
from collections.abc import Sequence

from gateway.http.error_responses import INTERNAL_ERROR
from gateway.http.message import HttpRequest
from gateway.s3.errors import ClientDisconnected, ErrorCode
from gateway.s3.message import ENDLESS, UNSIZED, Buffer, DataUnreadable, ResponseStream

logger = logging.getLogger("ostraka.http")

_JOIN_BYTES_MAX = 64 * 1024
"""Larger bodies are not copied behind their head."""
_GATHERED_BYTES_MAX = 4096
"""Smaller answers leave at the end of the loop's turn, one after another: a client that wakes may take the
processor from those who wait for theirs."""
_LAST_CHUNK = b"0\r\n\r\n"


class ResponseWriter:
    """Writes to one transport; `pause`, `resume` and `lose` are what the transport tells its
    protocol."""

    __slots__ = ("_gathers", "_handed_bytes", "_loop", "_lost", "_paused", "_transport", "_waiter")

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._paused = False
        self._lost = False
        self._waiter: asyncio.Future[None] | None = None
        self._handed_bytes = 0
        self._gathers = False

    def limit(self, *, secure: bool) -> None:
        """Set the transport's buffer limits. It may tell its protocol at once that bytes wait: those
        that end a handshake of TLS."""
        # Under TLS bytes are copied when encrypted, and a high mark of 0 would pause for ever.
        self._gathers = not secure
        self._transport.set_write_buffer_limits(high=1 if secure else _GATHERED_BYTES_MAX, low=0)

    def pause(self) -> None:
        """Bytes wait in the transport."""
        self._paused = True

    def resume(self) -> None:
        """The transport is empty."""
        self._paused = False
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def lose(self) -> None:
        """The connection is gone, or given up: nothing more can be sent."""
        self._lost = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(ClientDisconnected())

    def write(self, data: bytes) -> None:
        """Hand over bytes that are known to be few."""
        self._handed_bytes += len(data)
        self._transport.write(data)

    def write_whole(self, head: bytes, body: bytes) -> None:
        """Hand over a response, in one write."""
        self._handed_bytes += len(head) + len(body)
        if len(body) <= _JOIN_BYTES_MAX:
            self._transport.write(head + body)
        else:
            self._transport.writelines((head, body))

    @property
    def is_drained(self) -> bool:
        """Whether all that was written has left the transport, or is so little that it need not be waited for."""
        return not self._paused

    async def drained(self) -> None:
        """Return when the transport is empty; ClientDisconnected when it will never be."""
        if not self._paused:
            return
        if self._lost:
            raise ClientDisconnected
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    async def write_stream(
        self, request: HttpRequest, head: bytes, stream: ResponseStream, *, chunked: bool = False
    ) -> bool:
        """Hand over group by group, each as a chunk if `chunked`, the next when the transport is empty;
        False when the stream broke off, after which the connection must be cut."""
        if self._gathers:
            # Buffers of a stream are reused once the transport is empty, so "drained" must mean that.
            self._gathers = False
            self._transport.set_write_buffer_limits(high=0, low=0)
        chunks = stream.chunks()
        try:
            async for group in chunks:
                if self._lost:
                    return False
                if head or group:
                    request.bytes_out += self._write_group(head, group, chunked=chunked)
                    head = b""
                await self.drained()
        except ClientDisconnected:
            return False
        except DataUnreadable as error:
            logger.warning("request %s: the response broke off: %s", request.request_id, error)
            request.met_unreadable = True
            request.error_code = ErrorCode.SERVICE_UNAVAILABLE.code
            return False
        except Exception:
            logger.exception("request %s: the response broke off", request.request_id)
            request.error_code = INTERNAL_ERROR.code
            return False
        finally:
            close = getattr(chunks, "aclose", None)
            if close is not None:
                await close()
        if head:
            self.write(head)
        if chunked:
            self.write(_LAST_CHUNK)
        if stream.size_bytes not in (request.bytes_out, ENDLESS, UNSIZED):
            logger.error("request %s: the response has a wrong length", request.request_id)
            request.met_bug = True
            request.error_code = INTERNAL_ERROR.code
            return False
        return True

    def _write_group(self, head: bytes, group: Sequence[Buffer], *, chunked: bool) -> int:
        """The bytes of the group, without the head."""
        size = 0
        for buffer in group:
            size += memoryview(buffer).nbytes
        if chunked:
            head, group = head + b"%x\r\n" % size, [*group, b"\r\n"]
        self._handed_bytes += len(head) + size
        self._transport.writelines([head, *group] if head else group)
        return size

    def unsent_bytes(self) -> int:
        """What the kernel did not take yet."""
        return self._transport.get_write_buffer_size()

    def accepted_bytes(self) -> int:
        """What the client's kernel acknowledged: ours takes new bytes only in large steps."""
        queued = bytearray(4)
        descriptor = self._transport.get_extra_info("socket").fileno()
        if descriptor >= 0:
            fcntl.ioctl(descriptor, termios.TIOCOUTQ, queued)
        return self._handed_bytes - self.unsent_bytes() - int.from_bytes(queued, sys.byteorder)
