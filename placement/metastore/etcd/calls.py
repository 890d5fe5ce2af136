"""Minimal gRPC clients for unary calls and for streams of responses, each on one HTTP/2 connection.

They use less CPU and memory than grpcio; decision 0015 has the measurements. A small request takes
one write. The clients implement flow control, settings, pings, GOAWAY and stream resets.

A unary request that has reached etcd is never cancelled, whether by a reset, a gRPC deadline or a
disconnect. Before version 3.5.5, etcd panics when a read-only transaction is cancelled (etcd issue
14110). A caller that times out just stops waiting, and its response is discarded on arrival.
"""

import asyncio
import contextlib
import functools
import math
import ssl
import weakref
from collections import deque
from collections.abc import Callable
from typing import cast

from placement.metastore.etcd import frames
from placement.metastore.etcd.errors import NOT_SENT_PREFIX, CallFailed, StatusCode, status_code
from placement.metastore.etcd.frames import Frame, FrameError

Metadata = tuple[tuple[str, str], ...]

STREAM_WINDOW = 1 << 20
PING_INTERVAL_SECONDS = 10.0
"""The interval between pings on a connection with open streams. etcd allows one every 5 s."""
PING_TIMEOUT_SECONDS = 3.0
_RECEIVE_WINDOW_BYTES = 1 << 30
_CACHED_HEADER_BLOCKS_MAX = 64
_STREAM_ID_MAX = (1 << 31) - 1
_CONNECT_TIMEOUT_SECONDS = 2.0
_LINGER_SECONDS = 30.0
"""How long an unresponsive connection stays open, so that a stalled etcd can finish requests."""
_CLOSE_TIMEOUT_SECONDS = 1.0
"""How long closing waits for the responses to abandoned requests."""
_PING_ACK_DELAY_SECONDS = 0.1
"""The delay before a ping from etcd is acknowledged, which limits how often etcd sends them."""
_BANDWIDTH_PING = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of the pings with which Go's gRPC decides whether to enlarge its windows."""


class _GrpcClient:
    """Connects to one etcd member on demand."""

    _receive_window = _RECEIVE_WINDOW_BYTES
    """The number of bytes that the peer may send on a stream before they are read."""

    def __init__(self, address: str, tls: ssl.SSLContext | None, server_name: str = "") -> None:
        self.address = address
        self._tls = tls
        self._server_name = server_name
        self._connection: _Connection | None = None
        self._opened: weakref.WeakSet[_Connection] = weakref.WeakSet()
        """All open connections, including replaced ones on which etcd is still finishing calls."""
        self._is_closed = False
        self.connection_count = 0
        """The number of connections opened so far. It grows if the member has restarted."""
        self._connecting = asyncio.Lock()
        self._header_block = functools.lru_cache(_CACHED_HEADER_BLOCKS_MAX)(
            functools.partial(frames.encode_request_headers, authority=address, tls=tls is not None)
        )

    async def close(self) -> None:
        """Close all connections. A connection that is still being opened is closed once it opens."""
        self._is_closed = True
        for connection in tuple(self._opened):
            await connection.close()

    async def _connect(self, timeout_seconds: float) -> _Connection:
        """Return a usable connection. Concurrent callers share one attempt to connect."""
        try:
            async with (
                asyncio.timeout(min(timeout_seconds, _CONNECT_TIMEOUT_SECONDS)),
                self._connecting,
            ):
                if self._connection is None or not self._connection.usable:
                    self._connection = await self._open()
                    self._opened.add(self._connection)
                    self.connection_count += 1
                if self._is_closed:
                    await self._connection.close()
                    raise CallFailed(StatusCode.UNAVAILABLE, "closed")
                return self._connection
        except (OSError, TimeoutError, CallFailed) as error:
            raise CallFailed(StatusCode.UNAVAILABLE, f"{NOT_SENT_PREFIX}; {error!r}") from error

    async def _open(self) -> _Connection:
        host, _, port = self.address.rpartition(":")
        host = host.strip("[]")
        connection = _Connection(self._receive_window)
        try:
            await asyncio.get_running_loop().create_connection(
                lambda: connection,
                host,
                int(port),
                ssl=self._tls,
                server_hostname=(self._server_name or host) if self._tls is not None else None,
            )
            await connection.ready
        except BaseException:
            # If canceled, the event loop would keep the socket until the peer ends the TLS session.
            connection.abort("the connection was not established")
            raise
        return connection


class UnaryGrpcClient(_GrpcClient):
    """Sends unary gRPC calls to one etcd member."""

    async def call(
        self, path: str, message: bytes, *, timeout_seconds: float, metadata: Metadata
    ) -> bytes:
        """Send an encoded request and return the encoded response, or raise CallFailed."""
        connection = self._connection
        if connection is None or not connection.usable:
            connection = await self._connect(timeout_seconds)
        return await connection.call(
            self._header_block(path, metadata=metadata), message, timeout_seconds
        )


class StreamingGrpcClient(_GrpcClient):
    """Opens streams of responses from one etcd member, and detects by pings when it hangs."""

    _receive_window = STREAM_WINDOW

    def __init__(self, address: str, tls: ssl.SSLContext | None, server_name: str = "") -> None:
        super().__init__(address, tls, server_name)
        self._streams: weakref.WeakSet[ResponseStream] = weakref.WeakSet()

    async def open(self, path: str, message: bytes, *, metadata: Metadata) -> ResponseStream:
        """Send an encoded request, or raise CallFailed. The caller must cancel the stream."""
        connection = await self._connect(_CONNECT_TIMEOUT_SECONDS)
        stream = connection.open_stream(self._header_block(path, metadata=metadata), message)
        self._streams.add(stream)
        return stream

    async def close(self) -> None:
        """Cancel all streams, including those on a connection that the peer is closing."""
        for stream in tuple(self._streams):
            stream.cancel()
        await super().close()


class _Call:
    """The state of one call's HTTP/2 stream."""

    __slots__ = ("body", "future", "headers", "reads_at_start", "stream_id", "unsent", "window")
    last_data_frame_flags = frames.END_STREAM
    """The flags of the request's last DATA frame."""

    def __init__(self, stream_id: int, future: asyncio.Future[bytes], window: int) -> None:
        self.stream_id = stream_id
        self.future = future
        self.window = window
        self.unsent: memoryview | None = None
        self.body: list[bytes] = []
        self.headers: dict[str, str] = {}
        self.reads_at_start = 0

    def receive(self, frame: Frame) -> None:
        self.body.append(frames.unpadded_payload(frame))

    def succeed(self) -> None:
        """Handle the trailers of a response whose status is OK."""
        try:
            body = self.body[0] if len(self.body) == 1 else b"".join(self.body)
            self.future.set_result(frames.decode_message(body))
        except FrameError as error:
            self.future.set_exception(CallFailed(StatusCode.INTERNAL, str(error)))


class ResponseStream(_Call):
    """A gRPC call with one request and an endless series of responses. It ends only by failing."""

    last_data_frame_flags = 0

    def __init__(self, connection: _Connection, stream_id: int, window: int) -> None:
        super().__init__(stream_id, asyncio.get_running_loop().create_future(), window)
        self._connection = connection
        self._buffer = bytearray()
        self._unconfirmed_bytes = 0
        """The received bytes that the peer still counts against the stream's window."""
        self._has_news = asyncio.Event()
        self.future.add_done_callback(self._on_end)

    async def read(self) -> bytes:
        """Return the next encoded response. Raise CallFailed after the last one."""
        return await self.read_exactly(await self.read_message_size())

    async def read_message_size(self) -> int:
        """Return the size of the next response, which the caller must then read completely."""
        try:
            return frames.decode_message_size(await self.read_exactly(frames.MESSAGE_PREFIX_BYTES))
        except FrameError as error:
            raise CallFailed(StatusCode.INTERNAL, str(error)) from error

    async def read_exactly(self, size_bytes: int) -> bytes:
        """Return the next bytes of the stream. Raise CallFailed if it ends before them."""
        while len(self._buffer) < size_bytes:
            if self.future.done():
                return self.future.result()
            # The window reopens only when the reader needs more, which bounds the buffer.
            if self._unconfirmed_bytes >= STREAM_WINDOW // 2:
                self._connection.grant_flow_credit(self, self._unconfirmed_bytes)
                self._unconfirmed_bytes = 0
            self._has_news.clear()
            await self._has_news.wait()
        data = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return data

    def cancel(self) -> None:
        if not self.future.done():
            self.future.set_exception(CallFailed(StatusCode.UNAVAILABLE, "closed"))
        self._connection.reset_stream(self)

    def receive(self, frame: Frame) -> None:
        self._buffer += frames.unpadded_payload(frame)
        self._unconfirmed_bytes += len(frame.payload)
        self._has_news.set()

    def succeed(self) -> None:
        self.future.set_exception(CallFailed(StatusCode.UNAVAILABLE, "the stream ended"))

    def _on_end(self, future: asyncio.Future[bytes]) -> None:
        future.exception()  # Mark it as retrieved, because the reader may have left.
        self._has_news.set()


class _Connection(asyncio.Protocol):
    """An HTTP/2 connection and its pending calls."""

    def __init__(self, receive_window: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._receive_window = receive_window
        self._ping_timer: asyncio.TimerHandle | None = None
        self.ready: asyncio.Future[None] = self._loop.create_future()
        self.usable = False
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        self._calls: dict[int, _Call] = {}
        self._unsent: deque[_Call] = deque()
        self._next_stream = 1
        self._window = frames.WINDOW_DEFAULT
        self._stream_window = frames.WINDOW_DEFAULT
        self._frame_size = frames.FRAME_SIZE_BYTES_DEFAULT
        self._consumed = 0
        self._bytes_until_pong = math.inf
        self._closed: asyncio.Future[None] = self._loop.create_future()
        self._retired = False
        self._reader = frames.HeaderReader()
        self._block: tuple[int, int, bytes] | None = None
        self._read_count = 0
        self._frame_handlers: dict[int, Callable[[Frame], None]] = {
            frames.DATA: self._on_data,
            frames.HEADERS: self._on_headers,
            frames.CONTINUATION: self._on_headers,
            frames.RST_STREAM: self._on_reset,
            frames.SETTINGS: self._on_settings,
            frames.PING: self._on_ping,
            frames.GOAWAY: self._on_goaway,
            frames.WINDOW_UPDATE: self._on_window_update,
        }

    # --- sending ---

    async def call(self, block: bytes, message: bytes, timeout_seconds: float) -> bytes:
        """Send a request on a new stream and return the response, or raise CallFailed."""
        call = _Call(self._next_stream, self._loop.create_future(), self._stream_window)
        self._send_request(call, block, message)
        timer = self._loop.call_later(timeout_seconds, self._expire, call)
        try:
            return await call.future
        except asyncio.CancelledError:
            self._reset_stream_if_unsent(call)
            raise
        finally:
            timer.cancel()

    def open_stream(self, block: bytes, message: bytes) -> ResponseStream:
        stream = ResponseStream(self, self._next_stream, self._stream_window)
        self._send_request(stream, block, message)
        if self._ping_timer is None:
            self._ping_timer = self._loop.call_later(PING_INTERVAL_SECONDS, self._ping)
        return stream

    def grant_flow_credit(self, call: _Call, size_bytes: int) -> None:
        self._write(frames.encode_window_update(call.stream_id, size_bytes))

    def reset_stream(self, call: _Call) -> None:
        """Tell the peer that a call is cancelled, unless it has already ended."""
        if self._calls.pop(call.stream_id, None) is None:
            return
        with contextlib.suppress(ValueError):
            self._unsent.remove(call)
        self._write(
            frames.encode_frame(frames.RST_STREAM, 0, call.stream_id, frames.CANCEL.to_bytes(4))
        )
        self._close_if_done()

    def _send_request(self, call: _Call, block: bytes, message: bytes) -> None:
        call.reads_at_start = self._read_count
        self._next_stream += 2
        if self._next_stream >= _STREAM_ID_MAX:
            self.usable = False
        self._calls[call.stream_id] = call
        body = frames.encode_message(message)
        head = frames.encode_frame(frames.HEADERS, frames.END_HEADERS, call.stream_id, block)
        size = len(body)
        self._bytes_until_pong -= size
        if self._bytes_until_pong <= 0:
            self._bytes_until_pong = math.inf
            self._loop.call_later(_PING_ACK_DELAY_SECONDS, self._send_pong, _BANDWIDTH_PING)
        if size <= self._frame_size and size <= min(call.window, self._window) and not self._unsent:
            self._window -= size
            call.window -= size
            self._write(
                head
                + frames.encode_frame(frames.DATA, call.last_data_frame_flags, call.stream_id, body)
            )
        else:
            call.unsent = memoryview(body)
            self._unsent.append(call)
            self._write(head)
            self._send_pending_data()

    def _ping(self) -> None:
        """Check that the peer is alive. etcd rejects pings on a connection without streams."""
        if not self._calls:
            self._ping_timer = None
            return
        self._write(frames.encode_frame(frames.PING, 0, 0, bytes(8)))
        self._loop.call_later(PING_TIMEOUT_SECONDS, self._abort_if_silent, self._read_count)
        self._ping_timer = self._loop.call_later(PING_INTERVAL_SECONDS, self._ping)

    def _abort_if_silent(self, read_count: int) -> None:
        if self._read_count == read_count:
            self.abort("a ping was not acknowledged")

    def abort(self, reason: str) -> None:
        """Close the connection immediately, failing all pending calls with the given reason."""
        self._fail_all(CallFailed(StatusCode.UNAVAILABLE, reason))
        if self._transport is not None:
            self._transport.abort()

    async def close(self) -> None:
        """Fail all pending calls, and close once etcd has finished them or after a timeout."""
        self._fail_calls_and_close_later("closed", _CLOSE_TIMEOUT_SECONDS)
        await asyncio.shield(self._closed)

    def _fail_calls_and_close_later(self, reason: str, seconds: float) -> None:
        """Fail all calls, and close the connection after etcd's last response or after
        `seconds`.
        """
        self.usable = False
        self._retired = True
        for call in self._calls.values():
            if not call.future.done():
                call.future.set_exception(CallFailed(StatusCode.UNAVAILABLE, reason))
        for call in tuple(self._unsent):
            self._reset_stream_if_unsent(call)
        self._loop.call_later(seconds, self.abort, reason)
        self._close_if_done()

    def _close_if_done(self) -> None:
        # A TLS transport of asyncio that was closed twice cannot be aborted any more.
        transport = self._transport
        if self._retired and not self._calls and transport and not transport.is_closing():
            transport.close()

    def _expire(self, call: _Call) -> None:
        if call.future.done():
            return
        call.future.set_exception(CallFailed(StatusCode.DEADLINE_EXCEEDED, "the request timed out"))
        self._reset_stream_if_unsent(call)
        # Nothing has arrived since the call started, so the peer may be dead.
        if self._read_count == call.reads_at_start:
            self._fail_calls_and_close_later("the connection is silent", _LINGER_SECONDS)

    def _reset_stream_if_unsent(self, call: _Call) -> None:
        """Reset a call's stream, unless its request has already been sent completely."""
        if call in self._unsent:
            self.reset_stream(call)

    def _send_pending_data(self) -> None:
        while self._unsent and self._window > 0:
            call = self._unsent[0]
            remaining = call.unsent
            assert remaining is not None
            size = min(len(remaining), self._frame_size, self._window, call.window)
            if size <= 0:
                if len(self._unsent) == 1 or all(one.window <= 0 for one in self._unsent):
                    return
                self._unsent.rotate(-1)  # This stream's window is closed, but another one is open.
                continue
            last = size == len(remaining)
            self._window -= size
            call.window -= size
            flags = call.last_data_frame_flags if last else 0
            self._write(
                frames.encode_frame(frames.DATA, flags, call.stream_id, bytes(remaining[:size]))
            )
            call.unsent = remaining[size:]
            if last:
                self._unsent.popleft()

    def _write(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    # --- receiving ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._write(
            frames.PREFACE
            + frames.encode_settings(
                {frames.ENABLE_PUSH: 0, frames.INITIAL_WINDOW_SIZE: self._receive_window}
            )
            + frames.encode_window_update(0, _RECEIVE_WINDOW_BYTES)
        )

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail_all(CallFailed(StatusCode.UNAVAILABLE, f"the connection was lost: {exc}"))
        if not self._closed.done():
            self._closed.set_result(None)

    def data_received(self, data: bytes) -> None:
        self._read_count += 1
        self._buffer += data
        try:
            for frame in frames.take_frames(self._buffer):
                handle = self._frame_handlers.get(frame.kind)
                if self._block is not None and frame.kind != frames.CONTINUATION:
                    raise FrameError("a header block was interrupted by another frame")
                if handle is not None:
                    handle(frame)
                elif frame.kind == frames.PUSH_PROMISE:
                    raise FrameError("unexpected PUSH_PROMISE frame")
        except FrameError as error:
            self.abort(f"the peer violated the protocol: {error}")

    def _on_data(self, frame: Frame) -> None:
        self._consumed += len(frame.payload)
        if self._consumed >= _RECEIVE_WINDOW_BYTES // 2:
            self._write(frames.encode_window_update(0, self._consumed))
            self._consumed = 0
        call = self._calls.get(frame.stream)
        if call is None:
            return
        if not call.future.done():  # Otherwise the caller has stopped waiting.
            call.receive(frame)
        if frame.flags & frames.END_STREAM:
            raise FrameError("a response has no trailers")

    def _on_headers(self, frame: Frame) -> None:
        if frame.kind == frames.HEADERS:
            if self._block is not None:
                raise FrameError("a header block started inside another header block")
            stream_id, flags, block = frame.stream, frame.flags, frames.unpadded_payload(frame)
        elif self._block is None or self._block[0] != frame.stream:
            raise FrameError("unexpected CONTINUATION frame")
        else:
            stream_id, flags = self._block[0], self._block[1]
            block = self._block[2] + frame.payload
        if not frame.flags & frames.END_HEADERS:
            if len(block) > frames.FRAME_SIZE_BYTES_DEFAULT * 4:
                raise FrameError("a header block is too large")
            self._block = (stream_id, flags, block)
            return
        self._block = None
        headers = self._reader.read(block)
        call = self._calls.get(stream_id)
        if call is None:
            return
        if not flags & frames.END_STREAM:
            call.headers = headers
            return
        del self._calls[stream_id]
        if call.unsent is not None:
            # The response can arrive before the request is fully sent.
            with contextlib.suppress(ValueError):
                self._unsent.remove(call)
        if not call.future.done():
            self._complete(call, headers)
        self._close_if_done()

    def _complete(self, call: _Call, trailers: dict[str, str]) -> None:
        code, details = frames.parse_grpc_status(
            {**call.headers, **trailers} if call.headers else trailers
        )
        if code:
            call.future.set_exception(CallFailed(status_code(code), details))
        else:
            call.succeed()

    def _on_reset(self, frame: Frame) -> None:
        call = self._calls.pop(frame.stream, None)
        if call is None:
            return
        with contextlib.suppress(ValueError):
            self._unsent.remove(call)
        reason = frames.read_uint31(frame.payload)
        details = (
            f"{NOT_SENT_PREFIX}; refused" if reason == frames.REFUSED_STREAM else f"reset, {reason}"
        )
        if not call.future.done():
            call.future.set_exception(CallFailed(StatusCode.UNAVAILABLE, details))

    def _on_settings(self, frame: Frame) -> None:
        if frame.flags & frames.ACK:
            return
        values = frames.read_settings(frame.payload)
        window = values.get(frames.INITIAL_WINDOW_SIZE, self._stream_window)
        size = values.get(frames.MAX_FRAME_SIZE, self._frame_size)
        if window > frames.WINDOW_MAX or not (
            frames.FRAME_SIZE_BYTES_DEFAULT <= size <= frames.FRAME_SIZE_BYTES_MAX
        ):
            raise FrameError("a setting is out of range")
        for call in self._calls.values():
            call.window += window - self._stream_window
        self._stream_window, self._frame_size = window, size
        self._write(frames.encode_frame(frames.SETTINGS, frames.ACK, 0))
        if not self.ready.done():
            self.usable = True
            self.ready.set_result(None)
        self._send_pending_data()

    def _on_ping(self, frame: Frame) -> None:
        """Acknowledge a ping. For a bandwidth probe, wait until enough data has been sent.

        Go's gRPC estimates bandwidth by sending a ping with each response, and every ping is a
        separate packet that wakes this process. It has at most one ping outstanding, so the delay
        limits their rate.
        """
        if frame.flags & frames.ACK:
            return
        if frame.payload == _BANDWIDTH_PING:
            self._bytes_until_pong = frames.WINDOW_DEFAULT // 4
        else:
            self._loop.call_later(_PING_ACK_DELAY_SECONDS, self._send_pong, frame.payload)

    def _send_pong(self, payload: bytes) -> None:
        self._write(frames.encode_frame(frames.PING, frames.ACK, 0, payload))

    def _on_goaway(self, frame: Frame) -> None:
        """Accept no new calls, and fail those that the peer has not started as safe to retry."""
        self.usable, self._retired = False, True
        last = frames.read_uint31(frame.payload)
        for stream_id in [stream_id for stream_id in self._calls if stream_id > last]:
            call = self._calls.pop(stream_id)
            if not call.future.done():
                call.future.set_exception(
                    CallFailed(
                        StatusCode.UNAVAILABLE,
                        f"{NOT_SENT_PREFIX}; the member is closing the connection",
                    )
                )
        self._unsent = deque(call for call in self._unsent if call.stream_id <= last)
        self._close_if_done()

    def _on_window_update(self, frame: Frame) -> None:
        increment = frames.read_uint31(frame.payload)
        if not frame.stream:
            self._window += increment
            if self._window > frames.WINDOW_MAX:
                raise FrameError("the flow control window exceeds the maximum")
        elif (call := self._calls.get(frame.stream)) is not None:
            call.window += increment
        self._send_pending_data()

    def _fail_all(self, error: CallFailed) -> None:
        self.usable = False
        if not self.ready.done():
            self.ready.set_exception(error)
            self.ready.exception()  # Mark it as retrieved, because the caller may have timed out.
        calls, self._calls = self._calls, {}
        self._unsent.clear()
        for call in calls.values():
            if not call.future.done():
                call.future.set_exception(CallFailed(error.status, error.details))
