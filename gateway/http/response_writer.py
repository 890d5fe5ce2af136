"""Writes complete or streamed responses to a connection, with backpressure."""

import asyncio
import logging
import os
import socket
from collections.abc import Sequence

from gateway.http.admission import AdmissionControl
from gateway.http.error_responses import INTERNAL_ERROR
from gateway.http.message import HttpRequest
from gateway.s3.errors import ClientDisconnected, ErrorCode
from gateway.s3.message import ENDLESS, UNSIZED, DataUnreadable, DeclinableBuffers, ResponseStream
from placement.buffer import Buffer, split_buffers
from placement.runtime.system_calls import limit_unsent_bytes, unacknowledged_bytes

logger = logging.getLogger("ostraka.http")

_BODY_JOINED_TO_HEAD_BYTES_MAX = 64 * 1024
"""Largest body that is joined to its head. Larger ones are written separately, uncopied."""
_DEFERRED_SEND_BYTES_MAX = 4096
"""Size below which a response stays buffered until the end of the event loop iteration.

Sending it earlier would wake a client, which could take the CPU while other responses are still
pending.
"""
_FULL_SOCKET_QUEUE_BYTES = 4096
"""Bytes given to a non-TLS transport when its socket is full, to get a callback once it drains."""
_TLS_SLICE_BYTES = 256 * 1024
"""How much is encrypted at once. The transport keeps at most one slice for a stalled client."""
_HIGH_LOAD_REQUEST_THRESHOLD = 64
"""Above this many concurrent requests, TLS writes and kernel send queues are kept smaller."""
_HIGH_LOAD_TLS_SLICE_BYTES = 32 * 1024
_HIGH_LOAD_KERNEL_UNSENT_BYTES = 1024 * 1024
"""Limit on a socket's send queue under load. By default, a stalled client can hold 4 MiB."""
_WRITEV_BUFFERS_MAX = 1024
_LAST_CHUNK = b"0\r\n\r\n"


class ResponseWriter:
    """Writes responses to one transport, whose flow control events the protocol forwards."""

    __slots__ = (
        "_admission",
        "_body_bytes",
        "_checked_waiter",
        "_gathers",
        "_is_kernel_limited",
        "_loop",
        "_lost",
        "_paused",
        "_secure",
        "_transport",
        "_waiter",
        "_written_bytes",
    )

    def __init__(
        self,
        transport: asyncio.Transport,
        loop: asyncio.AbstractEventLoop,
        admission: AdmissionControl,
    ) -> None:
        self._admission = admission
        self._secure = False
        self._is_kernel_limited = False
        self._transport = transport
        self._loop = loop
        self._paused = False
        self._lost = False
        self._waiter: asyncio.Future[None] | None = None
        self._checked_waiter: asyncio.Future[None] | None = None
        self._body_bytes = 0
        self._written_bytes = 0
        self._gathers = False

    def set_buffer_limits(self, *, secure: bool) -> None:
        """Set the transport's write buffer limits. This may pause writing immediately if the end of
        the TLS handshake is still buffered."""
        self._secure = secure
        self._gathers = True
        self._transport.set_write_buffer_limits(high=_DEFERRED_SEND_BYTES_MAX, low=0)

    def pause(self) -> None:
        """Record that the transport's buffer is above its limit."""
        self._paused = True

    def resume(self) -> None:
        """Record that the transport's buffer is empty, and wake a waiting writer."""
        self._paused = False
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def mark_connection_lost(self) -> None:
        """Record that the connection is closed or aborted, and fail a waiting writer."""
        self._lost = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(ClientDisconnected())

    def write(self, data: bytes) -> None:
        """Write a small amount of data without waiting."""
        self._written_bytes += len(data)
        self._transport.write(data)

    def write_whole(self, head: bytes, body: bytes) -> None:
        """Write a response's head and body in one call."""
        self._written_bytes += len(head) + len(body)
        if len(body) <= _BODY_JOINED_TO_HEAD_BYTES_MAX:
            self._transport.write(head + body)
        else:
            self._transport.writelines((head, body))

    @property
    def is_drained(self) -> bool:
        """Whether the transport's buffer is empty, or so small that there is no need to wait."""
        return not self._paused

    async def drain(self, body_bytes: int = 0) -> None:
        """Wait until the write buffer drains. Raise ClientDisconnected if the client is gone.

        `body_bytes` is the size of the whole body that stays in memory until then.
        """
        if not self._paused:
            return
        if self._lost:
            raise ClientDisconnected
        self._waiter = self._loop.create_future()
        self._body_bytes = body_bytes
        self._admission.unsent_body_bytes += body_bytes
        try:
            await self._waiter
        finally:
            self._waiter = self._checked_waiter = None
            self._admission.unsent_body_bytes -= body_bytes

    def check_stall(self) -> int | None:
        """Return the buffered body's size if sending was blocked since the last call, or None."""
        previous, self._checked_waiter = self._checked_waiter, self._waiter
        return None if previous is None or previous.done() else self._body_bytes

    async def write_stream(
        self, request: HttpRequest, head: bytes, stream: ResponseStream, *, chunked: bool = False
    ) -> bool:
        """Write a streamed response, waiting for each group of buffers to drain.

        With `chunked`, each group is one HTTP chunk. Return False if the response is incomplete, in
        which case the caller must abort the connection.
        """
        if self._gathers:
            # A stream reuses its buffers after each drain, so the transport must then be completely
            # empty.
            self._gathers = False
            self._transport.set_write_buffer_limits(high=0, low=0)
        chunks = stream.chunks()
        try:
            async for group in chunks:
                if self._lost:
                    return False
                if isinstance(group, DeclinableBuffers) and not chunked:
                    request.bytes_out += self._write_until_socket_is_full(head, group)
                elif head or group:
                    request.bytes_out += self._write_buffer_group(head, group, chunked=chunked)
                head = b""
                await self.drain()
        except ClientDisconnected:
            return False
        except DataUnreadable as error:
            logger.warning("request %s: the response was aborted: %s", request.request_id, error)
            request.had_unreadable_data = True
            request.error_code = ErrorCode.SERVICE_UNAVAILABLE.code
            return False
        except Exception:
            logger.exception("request %s: the response was aborted", request.request_id)
            request.error_code = INTERNAL_ERROR.code
            return False
        finally:
            await chunks.aclose()
        if head:
            self.write(head)
        if chunked:
            self.write(_LAST_CHUNK)
        if stream.size_bytes not in (request.bytes_out, ENDLESS, UNSIZED):
            logger.error(
                "request %s: the response body does not match its Content-Length",
                request.request_id,
            )
            request.had_internal_error = True
            request.error_code = INTERNAL_ERROR.code
            return False
        return True

    def _write_buffer_group(self, head: bytes, group: Sequence[Buffer], *, chunked: bool) -> int:
        """Write a group of buffers, preceded by `head`, and return the number of body bytes."""
        size = 0
        for buffer in group:
            size += memoryview(buffer).nbytes
        if chunked:
            head, group = head + b"%x\r\n" % size, [*group, b"\r\n"]
        self._written_bytes += len(head) + size
        self._transport.writelines([head, *group] if head else group)
        return size

    def _write_until_socket_is_full(self, head: bytes, group: DeclinableBuffers) -> int:
        """Write `head` and as many body bytes as the socket accepts, without queueing the rest.

        The transport gets only small copies, so a stalled client keeps none of the group's buffers
        alive. Return the number of body bytes written. Raises ClientDisconnected.
        """
        transport = self._transport
        if transport.is_closing():
            raise ClientDisconnected
        is_under_high_load = self._admission.requests > _HIGH_LOAD_REQUEST_THRESHOLD
        if is_under_high_load != self._is_kernel_limited:
            self._limit_kernel_queue(is_limited=is_under_high_load)
        size = sum(map(len, group))
        rest: Sequence[Buffer] = group
        if self._secure:
            slice_bytes = _HIGH_LOAD_TLS_SLICE_BYTES if is_under_high_load else _TLS_SLICE_BYTES
            if head:
                transport.write(head)
            while rest and not self._paused:
                front, rest = split_buffers(rest, slice_bytes)
                transport.writelines(front)
        else:
            rest = self._write_to_socket([head, *group] if head else group)
            if rest:
                front, rest = split_buffers(rest, len(head) + _FULL_SOCKET_QUEUE_BYTES)
                transport.write(b"".join(front))
        group.decline(sum(map(len, rest)))
        size -= group.declined_bytes
        self._written_bytes += len(head) + size
        return size

    def _write_to_socket(self, buffers: Sequence[Buffer]) -> Sequence[Buffer]:
        """Write directly to the socket if nothing is queued, and return the unsent buffers."""
        if self.unsent_bytes():
            return buffers
        descriptor = self._transport.get_extra_info("socket").fileno()
        try:
            written = os.writev(descriptor, buffers[:_WRITEV_BUFFERS_MAX])
        except BlockingIOError:
            return buffers
        except OSError as error:
            raise ClientDisconnected from error
        return split_buffers(buffers, written)[1]

    def _limit_kernel_queue(self, *, is_limited: bool) -> None:
        """Limit the unsent bytes in the socket, or restore the system's default."""
        self._is_kernel_limited = is_limited
        connection = self._transport.get_extra_info("socket")
        if connection.family != socket.AF_UNIX:
            limit_unsent_bytes(connection, _HIGH_LOAD_KERNEL_UNSENT_BYTES if is_limited else 0)

    def unsent_bytes(self) -> int:
        """Return the number of bytes still buffered in the transport."""
        return self._transport.get_write_buffer_size()

    def acknowledged_bytes(self) -> int:
        """Return the number of bytes that the client has acknowledged. This shows slow progress
        better than the transport's buffer, which the kernel empties only in large steps."""
        descriptor = self._transport.get_extra_info("socket").fileno()
        queued = unacknowledged_bytes(descriptor) if descriptor >= 0 else 0
        return self._written_bytes - self.unsent_bytes() - queued
