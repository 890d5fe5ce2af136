"""The RPC server: a listening socket, its connections and their requests."""

import asyncio
import inspect
import logging
import os
import socket
import ssl
import stat
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from placement.buffer import Buffer, FileRange
from placement.errors import ProtocolError
from placement.rpc.frame_streams import FramedProtocol
from placement.rpc.frames import (
    BACKGROUND_FLAG,
    JOB_CALL_FLAG,
    ErrorCode,
    FrameKind,
    Hello,
    RemoteError,
    decode_priority,
    encode_error,
)
from placement.rpc.handshake import ClusterKey, Handshake, Role
from placement.rpc.tls_detection import TlsDetector
from placement.runtime.tls_transport import TlsTransport

_log = logging.getLogger("ostraka.rpc")

REQUESTS_MAX = 4096
"""The server stops reading from a connection that has this many pending requests."""
REQUESTS_SIZE_BYTES_MAX = 64 << 20
"""The server stops reading from a connection whose pending requests total this size."""
UNAUTHENTICATED_MAX = 256
"""Maximum number of connections in the handshake at once. Further connections are closed."""


class Request:
    """A request received by the RPC server.

    Respond once with `reply` or `fail`, or stream with `push` and finish with `end`. Call methods
    only on the event loop's thread. Responses are discarded after the peer cancels or disconnects.
    """

    __slots__ = (
        "_id",
        "_open",
        "_task",
        "connection",
        "deadline_ms",
        "header",
        "is_job",
        "on_cancel",
        "payload",
        "priority",
        "size_bytes",
        "verb",
    )

    def __init__(
        self,
        connection: Connection,
        request_id: int,
        verb: int,
        flags: int,
        deadline_ms: int,
        header: memoryview,
        payload: memoryview,
    ) -> None:
        self.connection = connection
        self.verb = verb
        self.header = header
        self.payload = payload
        self.priority = decode_priority(flags)
        """The priority of a background request, or None for any other request."""
        self.is_job = bool(flags & JOB_CALL_FLAG)
        self.deadline_ms = deadline_ms
        """The caller's timeout in milliseconds from when it sent the request, or 0 for no limit."""
        self.on_cancel: Callable[[], None] | None = None
        """Called once if the caller cancels the request or disconnects."""
        self.size_bytes = len(header) + len(payload)
        self._id = request_id
        self._open = True
        self._task: asyncio.Task[None] | None = None

    @property
    def is_from_client(self) -> bool:
        """Whether the request is client traffic, to which background work yields."""
        return self.priority is None and not self.is_job

    @property
    def open(self) -> bool:
        """Whether the caller still expects a response."""
        return self._open

    def reply(self, header: Buffer = b"", payload: Sequence[Buffer] = ()) -> None:
        """Send the response. The buffers must not change afterward."""
        self._finish(FrameKind.REPLY, header, payload)

    def reply_with_file(self, header: bytes, payload: FileRange) -> None:
        """Respond without copying the payload. The connection's `can_send_file` must be true."""
        if self._open:
            self._open = False
            self.connection.protocol.send_file(
                FrameKind.REPLY, self._id, self.verb, header, payload
            )
            self.connection.forget_request(self._id)

    def fail(self, code: int, message: str) -> None:
        """Respond with an error, which the caller receives as a `RemoteError`."""
        self._finish(FrameKind.ERROR, encode_error(code, message), ())

    def push(self, header: Buffer) -> None:
        """Send one element of a streamed response."""
        if self._open:
            self.connection.send(FrameKind.PUSH, self._id, self.verb, header, ())

    def end(self) -> None:
        self._finish(FrameKind.END, b"", ())

    def cancel(self) -> None:
        """Stop the handler and discard its response, because the caller has stopped waiting."""
        if not self._open:
            return
        self._open = False
        if self._task is not None:
            self._task.cancel()
        if self.on_cancel is not None:
            self.on_cancel()

    def run(self, work: Awaitable[None]) -> None:
        """Run a handler's awaitable in a task that the connection owns."""
        if inspect.iscoroutine(work):
            coroutine: Coroutine[Any, Any, None] = work
        else:
            coroutine = _await(work)
        self._task = asyncio.get_running_loop().create_task(coroutine)
        self.connection.track_task(self._task)
        self._task.add_done_callback(self._on_task_done)

    def fail_with_exception(self, error: BaseException) -> None:
        """Respond with the error that a handler raised."""
        if isinstance(error, RemoteError):
            self.fail(error.code, error.message)
        elif isinstance(error, asyncio.CancelledError):
            self.fail(ErrorCode.CANCELLED, "cancelled")
        else:
            _log.error("an RPC handler failed", extra={"verb": self.verb}, exc_info=error)
            self.fail(ErrorCode.INTERNAL, f"{type(error).__name__}: {error}")

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            self.fail_with_exception(asyncio.CancelledError())
        elif (error := task.exception()) is not None:
            self.fail_with_exception(error)

    def _finish(self, kind: FrameKind, header: Buffer, payload: Sequence[Buffer]) -> None:
        if self._open:
            self._open = False
            flags = 0 if self.priority is None else BACKGROUND_FLAG
            self.connection.send(kind, self._id, self.verb, header, payload, flags)
            self.connection.forget_request(self._id)


Handler = Callable[[Request], Awaitable[None] | None]
"""A request handler. It either returns None and responds now or later, or returns an awaitable that
the server runs as a task."""


class Connection:
    """The server's side of one peer's connection. Handlers can keep data in `state`. The `on_close`
    callbacks run once when the peer disconnects."""

    def __init__(
        self,
        server: RpcServer,
        key: ClusterKey | None = None,
        allowed_verbs: Collection[int] = (),
    ) -> None:
        self.allowed_verbs = allowed_verbs
        """The only verbs that the peer may call. If empty, it may call all."""
        self.state: dict[str, object] = {}
        self.on_close: list[Callable[[], None]] = []
        self.peer_name = ""
        self._server = server
        self._requests: dict[int, Request] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._requests_size_bytes = 0
        self._writable = asyncio.Event()
        self._writable.set()
        self._reading = True
        self.is_authenticated = False
        self.protocol = FramedProtocol(
            handshake=Handshake(server.name, Role.LISTENS, key),
            receive=self._receive,
            opened=self._on_open,
            lost=self._on_lost,
            congested=self._set_congested,
            admit=lambda: server.admit(self),
        )

    @property
    def server(self) -> RpcServer:
        return self._server

    @property
    def pending_request_count(self) -> int:
        return len(self._requests)

    @property
    def is_writable(self) -> bool:
        """Whether the peer has read most earlier responses."""
        return self._writable.is_set()

    @property
    def can_send_file(self) -> bool:
        """Whether a handler may call `reply_with_file` right now."""
        return self.protocol.can_send_file

    async def wait_until_writable(self) -> None:
        """Wait until the peer has read most earlier responses.

        A handler that may send many large responses at once calls this right before each `reply`.
        Otherwise they would overflow the send queue, which closes the connection.
        """
        self.protocol.flush()
        while not self._writable.is_set():
            await self._writable.wait()
            self.protocol.flush()

    def send(
        self,
        kind: FrameKind,
        request_id: int,
        verb: int,
        header: Buffer,
        payload: Sequence[Buffer],
        flags: int = 0,
    ) -> None:
        """Queue a frame, or abort the connection if the peer has let the send queue fill up."""
        try:
            sent = self.protocol.send(kind, request_id, verb, flags, 0, header, payload)
        except ValueError as error:
            failure = encode_error(ErrorCode.REPLY_TOO_LARGE, str(error))
            sent = self.protocol.send(FrameKind.ERROR, request_id, verb, 0, 0, failure, ())
        if not sent:
            self.protocol.abort(ProtocolError("the peer is not reading its responses"))

    def forget_request(self, request_id: int) -> None:
        """Stop counting a request whose last frame has been sent."""
        if (request := self._requests.pop(request_id, None)) is not None:
            self._requests_size_bytes -= request.size_bytes
        if not self._reading:
            self._update_flow_control()

    def track_task(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    @property
    def tasks(self) -> tuple[asyncio.Task[None], ...]:
        return tuple(self._tasks)

    def _on_open(self, hello: Hello) -> None:
        self.is_authenticated = True
        self.peer_name = hello.name
        self.protocol.enable_keepalive()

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
        if kind == FrameKind.CALL:
            if request_id in self._requests:
                raise ProtocolError("the peer used a request id twice")
            request = Request(self, request_id, verb, flags, deadline_ms, header, payload)
            self._requests[request_id] = request
            self._requests_size_bytes += request.size_bytes
            self._server.dispatch(request)
            if (
                len(self._requests) >= REQUESTS_MAX
                or self._requests_size_bytes >= REQUESTS_SIZE_BYTES_MAX
            ):
                self._update_flow_control()
        elif kind == FrameKind.CANCEL:
            cancelled = self._requests.pop(request_id, None)
            if cancelled is not None:
                self._requests_size_bytes -= cancelled.size_bytes
                cancelled.cancel()
                self._update_flow_control()
        else:
            raise ProtocolError(f"the peer sent a frame of unexpected kind {kind}")

    def _set_congested(self, congested: bool) -> None:
        if congested:
            self._writable.clear()
        else:
            self._writable.set()
        self._update_flow_control()

    def _update_flow_control(self) -> None:
        should_read = (
            self._writable.is_set()
            and len(self._requests) < REQUESTS_MAX
            and self._requests_size_bytes < REQUESTS_SIZE_BYTES_MAX
        )
        if should_read != self._reading:
            self._reading = should_read
            if should_read:
                self.protocol.resume_reading()
            else:
                self.protocol.pause_reading()

    def _on_lost(self, error: Exception | None) -> None:
        if isinstance(error, ProtocolError):
            _log.warning(
                "connection from %s closed: %s", self.peer_name or "an unauthenticated peer", error
            )
        requests, self._requests = self._requests, {}
        for request in requests.values():
            request.cancel()
        self._server.forget(self)
        for callback in self.on_close:
            callback()


class ChildServers(Protocol):
    """The servers in child processes that share a server's ports."""

    def hand_off(self, number: int, descriptor: int) -> None:
        """Give a child a copy of a new connection, which is not authenticated yet."""
        ...

    async def stop_serving(self) -> None:
        """Let the children finish their requests, and close their connections."""
        ...


class RpcServer:
    """Accepts RPC connections and dispatches each request to the handler for its verb."""

    def __init__(
        self, handlers: Mapping[int, Handler], *, name: str, children: ChildServers | None = None
    ) -> None:
        self.name = name
        self._children = children
        self._handlers = dict(handlers)
        self._connections: set[Connection] = set()
        self._listeners: list[asyncio.Server] = []
        self._paths: list[str] = []
        self._closing = False

    @property
    def connections(self) -> tuple[Connection, ...]:
        return tuple(self._connections)

    async def listen_unix(self, path: str, *, replaces: bool = False) -> None:
        """Listen on a Unix socket with mode 0600, replacing a stale socket file.

        Raise OSError on failure, or if another process is listening there. With `replaces`, take
        the path over from such a process, which may still be exiting.
        """
        _remove_stale_socket(path, replaces=replaces)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            mask = os.umask(0o177)
            try:
                listener.bind(path)
            finally:
                os.umask(mask)
            listener.setblocking(False)
            self._listeners.append(
                await asyncio.get_running_loop().create_unix_server(
                    self._accept, sock=listener, backlog=128
                )
            )
        except BaseException:
            listener.close()
            raise
        self._paths.append(path)

    async def listen_local(self, name: str, key: ClusterKey) -> None:
        """Listen on an abstract Unix socket for peers that have the cluster key. Raises OSError."""
        self._listeners.append(
            await asyncio.get_running_loop().create_unix_server(
                partial(self._accept, key), name, backlog=128
            )
        )

    async def listen_tcp(
        self,
        host: str,
        port: int,
        key: ClusterKey,
        tls: ssl.SSLContext | None = None,
        plain_verbs: Collection[int] = (),
    ) -> int:
        """Listen on TCP for peers that have the cluster key, and return the bound port.

        With `tls`, peers may call the `plain_verbs`, and no others, without TLS.
        """
        accept = partial(self._accept, key, tls, plain_verbs)
        listener = await asyncio.get_running_loop().create_server(accept, host, port, backlog=128)
        self._listeners.append(listener)
        chosen: int = listener.sockets[0].getsockname()[1]
        return chosen

    async def serve_socket(
        self,
        connection: socket.socket,
        key: ClusterKey | None = None,
        tls: ssl.SSLContext | None = None,
        plain_verbs: Collection[int] = (),
    ) -> None:
        """Serve a socket that is already connected, and take ownership of it. Raises OSError."""
        accept = partial(self._accept, key, tls, plain_verbs)
        await asyncio.get_running_loop().connect_accepted_socket(accept, connection)

    def _accept(
        self,
        key: ClusterKey | None = None,
        tls: ssl.SSLContext | None = None,
        plain_verbs: Collection[int] = (),
    ) -> asyncio.BufferedProtocol:
        def serve(is_tls: bool) -> asyncio.BufferedProtocol:
            if tls is None:
                return Connection(self, key).protocol
            assert key is not None
            if is_tls or not plain_verbs:
                return TlsTransport(Connection(self, key).protocol, tls)
            return Connection(self, key.for_plain_transfers(), plain_verbs).protocol

        if self._children is not None:
            return TlsDetector(serve, self._children.hand_off)
        return TlsDetector(serve) if tls and plain_verbs else serve(True)

    async def close(self, *, drain_seconds: float = 5) -> None:
        """Stop accepting, wait up to `drain_seconds` for requests, then close all connections."""
        self._closing = True
        for listener in self._listeners:
            listener.close()
        for path in self._paths:
            with suppress(OSError):
                os.unlink(path)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + drain_seconds
        if self._children is not None:
            await self._children.stop_serving()
        while loop.time() < deadline and any(c.pending_request_count for c in self._connections):  # noqa: ASYNC110 — polling is fine at shutdown
            await asyncio.sleep(0.01)
        tasks = [task for connection in self._connections for task in connection.tasks]
        for connection in tuple(self._connections):
            connection.protocol.close()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=drain_seconds)
        for _ in range(3):
            await asyncio.sleep(0)
        for connection in tuple(self._connections):
            connection.protocol.abort()

    def dispatch(self, request: Request) -> None:
        handler = self._handlers.get(request.verb)
        if handler is None:
            request.fail(ErrorCode.UNKNOWN_VERB, f"unknown verb {request.verb}")
            return
        if (allowed := request.connection.allowed_verbs) and request.verb not in allowed:
            request.fail(ErrorCode.TLS_REQUIRED, f"verb {request.verb} requires TLS")
            return
        if self._closing:
            request.fail(ErrorCode.CLOSING, "the server is stopping")
            return
        try:
            work = handler(request)
        except Exception as error:  # Any handler error becomes the caller's response.
            request.fail_with_exception(error)
            return
        if work is not None:
            request.run(work)

    def admit(self, connection: Connection) -> bool:
        """Register a connection, unless the server is closing or has too many handshakes."""
        unauthenticated = sum(not other.is_authenticated for other in self._connections)
        if self._closing or unauthenticated >= UNAUTHENTICATED_MAX:
            return False
        self._connections.add(connection)
        return True

    def forget(self, connection: Connection) -> None:
        self._connections.discard(connection)


async def _await(work: Awaitable[None]) -> None:
    await work


def _remove_stale_socket(path: str, *, replaces: bool) -> None:
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise FileExistsError(f"{path} exists and is not a socket")
    except FileNotFoundError:
        return
    if replaces:
        os.unlink(path)
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1)
        try:
            probe.connect(path)
        except ConnectionRefusedError, FileNotFoundError:
            with suppress(FileNotFoundError):
                os.unlink(path)
            return
    raise OSError(f"another process is listening on {path}")
