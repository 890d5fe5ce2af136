"""The RPC client: one multiplexed connection to a peer, with automatic reconnection."""

import asyncio
import logging
import math
import socket
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec

from placement.buffer import Buffer
from placement.errors import PeerUnavailable, ProtocolError
from placement.rpc.frame_streams import FramedProtocol
from placement.rpc.frames import (
    JOB_CALL_FLAG,
    FrameKind,
    Hello,
    RequestNotSent,
    ResponseLost,
    ResponseTimeout,
    decode_error,
    encode_background_flags,
)
from placement.rpc.handshake import Handshake, Role, TcpEndpoint, require_expected_node
from placement.rpc.sockets import configure_tcp, connect_to_own_user
from placement.rpc.tls_detection import encode_child_prefix
from placement.runtime.clock import Randomness, SystemRandomness, pause_until_tick
from placement.runtime.connection_prefix import with_prefix
from placement.runtime.tls_transport import connect_tls

_log = logging.getLogger("ostraka.rpc")

PENDING_CALLS_MAX = 16384
"""Maximum number of pending calls per connection."""
STREAM_ELEMENTS_MAX = 4096
STREAM_SIZE_BYTES_MAX = 64 << 20
_EXPIRY_CHECK_INTERVAL_SECONDS = 0.05
_BACKOFF_SECONDS_MIN = 0.02
_BACKOFF_SECONDS_MAX = 2.0
_LOCAL_REDIAL_SECONDS = 0.025
"""The pause between attempts on a Unix socket path. They are cheap, and need no backoff."""
DIAL_TIMEOUT_SECONDS = 5.0
"""Time limit for connecting and completing the handshake."""
PING_INTERVAL_SECONDS = 1.0
SILENT_CHECKS_BEFORE_PING = 2
"""A peer is pinged only after it has been silent for this many checks in a row."""
SILENCE_SECONDS_MAX = 6.0
"""A TCP peer that ignores pings for this long is considered dead or hung."""


class Reply(msgspec.Struct, frozen=True, gc=False):
    """The response to a call, or one element of a stream."""

    header: memoryview
    payload: memoryview


class ChildAddress(NamedTuple):
    """One of a server's child processes, and the name with which it must greet a client."""

    number: int
    name: str


class _Stream:
    """Buffers the elements of a stream until the consumer takes them."""

    __slots__ = ("elements", "ended", "error", "size_bytes", "waiter")

    def __init__(self) -> None:
        self.elements: deque[Reply] = deque()
        self.size_bytes = 0
        self.ended = False
        self.error: Exception | None = None
        self.waiter: asyncio.Future[None] | None = None

    def add(self, reply: Reply) -> bool:
        """Buffer an element. Return False if the consumer has fallen too far behind."""
        size = len(reply.header) + len(reply.payload)
        if (
            len(self.elements) >= STREAM_ELEMENTS_MAX
            or self.size_bytes + size > STREAM_SIZE_BYTES_MAX
        ):
            return False
        self.elements.append(reply)
        self.size_bytes += size
        self._wake()
        return True

    def finish(self, error: Exception | None) -> None:
        self.ended = True
        self.error = self.error or error
        self._wake()

    def _wake(self) -> None:
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)


class RpcClient:
    """One multiplexed RPC connection to a peer, which reconnects automatically.

    While the connection is down, calls fail with `RequestNotSent`. Calls that time out or are pending when
    it breaks fail with `ResponseLost`. Both are subclasses of `PeerUnavailable`.
    """

    def __init__(
        self, target: str | TcpEndpoint, *, name: str, randomness: Randomness | None = None
    ) -> None:
        """Create a client for a Unix socket path or TCP endpoint. Callers use `connect` or
        `dial`.
        """
        self.name = name
        self.on_connect: list[Callable[[], None]] = []
        self.on_disconnect: list[Callable[[], None]] = []
        self._target = target
        self._randomness = randomness or SystemRandomness()
        self._loop = asyncio.get_running_loop()
        self._protocol: FramedProtocol | None = None
        self._calls: dict[int, tuple[asyncio.Future[Reply], float]] = {}
        self._streams: dict[int, _Stream] = {}
        self._last_id = 0
        self._sweeping = False
        self._closed = False
        self._opening: asyncio.Future[None] | None = None
        self._reconnecting: asyncio.Task[None] | None = None
        self._redial = asyncio.Event()
        self._pinging: asyncio.TimerHandle | None = None
        self._silent_seconds = 0.0
        self.local_silence_seconds_max: float | None = None
        """Set this before connecting to have a peer on a Unix socket pinged too."""
        self._last_failure = ""
        self._socket: socket.socket | None = None
        self._prefix, self._child_name = b"", ""

    @classmethod
    async def over_socket(
        cls, connection: socket.socket, *, name: str, silence_seconds_max: float | None = None
    ) -> RpcClient:
        """Return a client for one end of a socket pair. It never reconnects.

        Raises OSError and ProtocolError.
        """
        client = cls(name, name=name)
        client._socket, client.local_silence_seconds_max = connection, silence_seconds_max
        await client._dial()
        return client

    def dial_child(self, child: ChildAddress) -> RpcClient:
        """Dial one of the peer's child processes, through the same port and with the same security.

        The new connection sends no pings while it is idle, because this one watches the peer.
        """
        return self.dial(self._target, name=self.name, randomness=self._randomness, child=child)

    @classmethod
    def dial(
        cls,
        target: str | TcpEndpoint,
        *,
        name: str,
        randomness: Randomness | None = None,
        child: ChildAddress | None = None,
    ) -> RpcClient:
        """Return a client that connects in the background. Calls fail until it is connected."""
        client = cls(target, name=name, randomness=randomness)
        if child is not None:
            client._prefix, client._child_name = encode_child_prefix(child.number), child.name
        client._reconnecting = client._loop.create_task(client._dial_until_open())
        return client

    @classmethod
    async def connect(
        cls,
        target: str | TcpEndpoint,
        *,
        name: str,
        timeout_seconds: float = 5,
        randomness: Randomness | None = None,
    ) -> RpcClient:
        """Return a connected client, retrying until the timeout, or raise PeerUnavailable."""
        client = cls(target, name=name, randomness=randomness)
        try:
            async with asyncio.timeout(timeout_seconds):
                await client._dial_until_open()
        except TimeoutError:
            await client.close()
            why = f": {client._last_failure}" if client._last_failure else ""
            raise PeerUnavailable(
                f"no response from {target} within {timeout_seconds} s{why}"
            ) from None
        return client

    @property
    def connected(self) -> bool:
        return self._protocol is not None

    def call(
        self,
        verb: int,
        header: Buffer,
        payload: Sequence[Buffer] = (),
        *,
        timeout_seconds: float = 30,
        priority: int | None = None,
        is_job: bool = False,
    ) -> asyncio.Future[Reply]:
        """Send a request and return a future for its reply.

        The future fails with RemoteError, RequestNotSent or ResponseLost, and cancelling it notifies the
        peer. The buffers must not change until it completes. A request with a `priority` is
        background work, which the peer may queue. An `is_job` request starts at once but does not
        count as client traffic. Raise ValueError if the request exceeds the frame size limit.

        A call with an infinite timeout runs no timer, so the peer may not learn of its cancellation.
        """
        future: asyncio.Future[Reply] = self._loop.create_future()
        protocol = self._protocol
        if protocol is None or len(self._calls) >= PENDING_CALLS_MAX:
            future.set_exception(self._not_sent_error())
            return future
        self._last_id = request_id = self._last_id + 1
        flags = JOB_CALL_FLAG if is_job else 0
        if priority is not None:
            flags |= encode_background_flags(priority)
        deadline_ms = int(min(timeout_seconds * 1000, 0xFFFFFFFF))
        if not protocol.send(FrameKind.CALL, request_id, verb, flags, deadline_ms, header, payload):
            future.set_exception(self._not_sent_error())
            return future
        self._calls[request_id] = (future, self._loop.time() + timeout_seconds)
        if not self._sweeping and timeout_seconds != math.inf:
            self._sweeping = True
            self._loop.call_later(_EXPIRY_CHECK_INTERVAL_SECONDS, self._expire_calls)
        return future

    async def stream(
        self, verb: int, header: Buffer, payload: Sequence[Buffer] = ()
    ) -> AsyncGenerator[Reply]:
        """Send a request and yield the peer's stream of replies. Closing the iterator cancels it.

        Raise RemoteError, RequestNotSent, or ResponseLost if the connection breaks or the consumer falls
        too far behind.
        """
        protocol = self._protocol
        if protocol is None:
            raise self._not_sent_error()
        self._last_id = request_id = self._last_id + 1
        stream = self._streams[request_id] = _Stream()
        try:
            if not protocol.send(FrameKind.CALL, request_id, verb, 0, 0, header, payload):
                raise self._not_sent_error()
            while True:
                while stream.elements:
                    reply = stream.elements.popleft()
                    stream.size_bytes -= len(reply.header) + len(reply.payload)
                    yield reply
                if stream.ended:
                    if stream.error is not None:
                        raise stream.error
                    return
                stream.waiter = self._loop.create_future()
                await stream.waiter
        finally:
            if self._streams.pop(request_id, None) is not None and not stream.ended:
                self._send_cancel(request_id)

    async def close(self) -> None:
        self._closed = True
        if self._reconnecting is not None:
            self._reconnecting.cancel()
            with suppress(asyncio.CancelledError):
                await self._reconnecting
        self._stop_pinging()
        protocol = self._protocol
        if protocol is not None:
            protocol.close()
            await asyncio.sleep(0)
            protocol.abort()
        self._fail_pending(PeerUnavailable("closed"))
        await asyncio.sleep(0)

    # --- connecting ---

    def redial(self) -> None:
        """End the pause between attempts to connect, because the peer is known to be back."""
        self._redial.set()

    async def _dial(self) -> None:
        """Connect and perform the handshake. Raise OSError or ProtocolError on failure."""
        self._opening = opening = self._loop.create_future()
        protocols: list[FramedProtocol] = []

        target = self._target
        key = target.key if isinstance(target, TcpEndpoint) else None
        handshake = Handshake(self.name, Role.DIALS, key, self._randomness)

        def build() -> FramedProtocol:
            protocol = FramedProtocol(
                handshake=handshake,
                receive=self._receive,
                opened=lambda hello: self._on_open(protocol, opening, hello),
                lost=lambda error: self._on_lost(protocol, opening, error),
            )
            protocols.append(protocol)
            return protocol

        try:
            if isinstance(target, TcpEndpoint):
                configure_tcp(await self._connect(target, build()))
            elif self._socket is not None:
                await self._loop.create_unix_connection(build, sock=self._socket)
            else:
                await self._loop.create_unix_connection(
                    lambda: with_prefix(self._prefix, build()), target
                )
            await opening
        except BaseException:
            opening.cancel()
            for protocol in protocols:
                protocol.abort()
            raise

    async def _connect(self, target: TcpEndpoint, protocol: FramedProtocol) -> asyncio.Transport:
        build = partial(with_prefix, self._prefix, protocol)
        if target.local_socket and (local := connect_to_own_user(target.local_socket)) is not None:
            transport, _ = await self._loop.create_unix_connection(build, sock=local)
            return transport
        if target.tls is not None:
            return await connect_tls(
                protocol, target.host, target.port, target.tls, target.ip, self._prefix
            )
        transport, _ = await self._loop.create_connection(
            build, target.ip or target.host, target.port
        )
        return transport

    async def _dial_until_open(self) -> None:
        delay = _BACKOFF_SECONDS_MIN
        while True:
            self._redial.clear()
            try:
                async with asyncio.timeout(DIAL_TIMEOUT_SECONDS):
                    await self._dial()
                self._last_failure = ""
                return
            except (OSError, ProtocolError) as error:  # TimeoutError is an OSError
                self._log_dial_failure(error)
            if isinstance(self._target, TcpEndpoint):
                try:
                    async with asyncio.timeout(delay * (0.5 + self._randomness.uniform())):
                        await self._redial.wait()
                    delay = _BACKOFF_SECONDS_MIN
                except TimeoutError:
                    delay = min(delay * 2, _BACKOFF_SECONDS_MAX)
            else:
                await asyncio.sleep(_LOCAL_REDIAL_SECONDS)

    def _log_dial_failure(self, error: Exception) -> None:
        """Log a failed attempt to connect. Only a new protocol error is logged as a warning."""
        message = str(error) or type(error).__name__
        if isinstance(error, ProtocolError) and message != self._last_failure:
            _log.warning("cannot connect to %s: %s", self._target, message)
        else:
            _log.debug("cannot connect to %s: %s", self._target, message)
        self._last_failure = message

    def _on_open(
        self, protocol: FramedProtocol, opening: asyncio.Future[None], hello: Hello
    ) -> None:
        if self._closed or opening.done():
            protocol.abort()
            return
        if isinstance(self._target, TcpEndpoint):
            require_expected_node(hello, self._target.node)
        if self._child_name and hello.name != self._child_name:
            raise ProtocolError(f"{hello.name} responds there instead of {self._child_name}")
        self._protocol = protocol
        opening.set_result(None)
        if isinstance(self._target, TcpEndpoint) or self.local_silence_seconds_max:
            self._silent_seconds = 0.0
            self._stop_pinging()
            self._pinging = self._loop.call_later(PING_INTERVAL_SECONDS, self._ping, protocol)
        for callback in self.on_connect:
            callback()

    def _on_lost(
        self, protocol: FramedProtocol, opening: asyncio.Future[None], error: Exception | None
    ) -> None:
        if not opening.done():
            opening.set_exception(
                error or ConnectionResetError("the peer closed the connection during the handshake")
            )
        if self._protocol is not protocol:
            return
        self._protocol = None
        self._stop_pinging()
        if isinstance(error, ProtocolError):
            _log.warning("connection to %s closed: %s", self._target, error)
        self._fail_pending(error)
        for callback in self.on_disconnect:
            callback()
        if not self._closed and self._socket is None:
            self._reconnecting = self._loop.create_task(self._dial_until_open())

    def _ping(self, protocol: FramedProtocol) -> None:
        """Ping a silent peer, or abort the connection if it has been silent for too long."""
        if protocol.received_data or (self._child_name and not self._calls):
            protocol.received_data, self._silent_seconds = False, 0.0
        else:
            self._silent_seconds += PING_INTERVAL_SECONDS
        if self._silent_seconds > (self.local_silence_seconds_max or SILENCE_SECONDS_MAX):
            protocol.abort(PeerUnavailable(f"the peer was silent for {self._silent_seconds:.0f} s"))
            return
        if self._silent_seconds >= SILENT_CHECKS_BEFORE_PING * PING_INTERVAL_SECONDS:
            protocol.send(FrameKind.PING, 0, 0, 0, 0, b"", ())
        pause = pause_until_tick(self._loop.time(), PING_INTERVAL_SECONDS)
        self._pinging = self._loop.call_later(pause, self._ping, protocol)

    def _stop_pinging(self) -> None:
        if self._pinging is not None:
            self._pinging.cancel()
            self._pinging = None

    def _fail_pending(self, error: Exception | None) -> None:
        calls, self._calls = self._calls, {}
        for future, _ in calls.values():
            if not future.done():
                future.set_exception(self._response_lost_error(error))
        for stream in self._streams.values():
            stream.finish(self._response_lost_error(error))

    def _not_sent_error(self) -> RequestNotSent:
        state = "busy" if self._protocol is not None else "not connected"
        return RequestNotSent(f"{self._target}: {state}")

    def _response_lost_error(self, error: Exception | None) -> ResponseLost:
        return ResponseLost(f"{self._target}: connection lost ({error or 'closed by the peer'})")

    # --- responses ---

    def _receive(
        self,
        kind: int,
        request_id: int,
        verb: int,
        flags: int,
        deadline_ms: int,
        header: memoryview,
        payload: memoryview,
    ) -> None:
        if kind == FrameKind.REPLY:
            call = self._calls.pop(request_id, None)
            if call is not None and not call[0].done():
                call[0].set_result(Reply(header, payload))
        elif kind == FrameKind.PUSH:
            stream = self._streams.get(request_id)
            if stream is not None and not stream.ended and not stream.add(Reply(header, payload)):
                stream.finish(ResponseLost("the consumer of a stream is too far behind"))
                self._send_cancel(request_id)
        elif kind == FrameKind.END:
            if (stream := self._streams.get(request_id)) is not None:
                stream.finish(None)
        elif kind == FrameKind.ERROR:
            error = decode_error(header)
            call = self._calls.pop(request_id, None)
            if call is not None and not call[0].done():
                call[0].set_exception(error)
            elif (stream := self._streams.get(request_id)) is not None:
                stream.finish(error)
        else:
            raise ProtocolError(f"the peer sent a frame of unexpected kind {kind}")

    def _send_cancel(self, request_id: int) -> None:
        if self._protocol is not None:
            self._protocol.send(FrameKind.CANCEL, request_id, 0, 0, 0, b"", ())

    def _expire_calls(self) -> None:
        """Drop calls that timed out or were cancelled, and tell the peer to cancel them."""
        now = self._loop.time()
        expired = [
            (request_id, future)
            for request_id, (future, deadline) in self._calls.items()
            if deadline <= now or future.done()
        ]
        for request_id, future in expired:
            del self._calls[request_id]
            if not future.done():
                future.set_exception(ResponseTimeout(f"{self._target}: the request timed out"))
            self._send_cancel(request_id)
        self._sweeping = any(deadline != math.inf for _, deadline in self._calls.values())
        if self._sweeping:
            self._loop.call_later(_EXPIRY_CHECK_INTERVAL_SECONDS, self._expire_calls)
