"""Accepts a port's connections, either directly or from another worker."""

import asyncio
import errno
import functools
import logging
import socket
import ssl
from collections.abc import Callable

from gateway.http.connection_balancing import ConnectionBalancer
from gateway.http.proxied_connections import peer_of, receive_proxy_header
from gateway.http.trusted_proxies import TrustedProxies

BACKLOG = 4096
ACCEPTS_MAX = 64
"""Maximum number of connections accepted per event loop iteration."""
PAUSE_SECONDS = 0.1
"""How long accepting pauses after the process runs out of descriptors or memory."""
LOOK_SECONDS = 0.25
"""How often a worker checks for offline workers, whose pending connections it then accepts."""

_SCARCE = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}

logger = logging.getLogger("ostraka.http")


class ConnectionAcceptor:
    """Accepts connections, completes their PROXY and TLS handshakes, and attaches a protocol to
    each. uvicorn uses it in place of an `asyncio.Server`.
    """

    def __init__(
        self,
        listener: socket.socket,
        protocol: Callable[..., asyncio.BaseProtocol],
        *,
        tls: ssl.SSLContext | None,
        connected: Callable[[], int],
        make_room: Callable[[], bool],
        neighbours: ConnectionBalancer | None,
        proxies: TrustedProxies | None = None,
    ) -> None:
        """`connected` returns the number of established connections, and `make_room` closes idle
        ones. Connections from `proxies` may start with a PROXY protocol header, which is passed to
        `protocol` as `proxy_header`.
        """
        self._listener = listener
        self._protocol = protocol
        self._tls = tls
        self._connected = connected
        self._make_room = make_room
        self._neighbours = neighbours
        self._proxies = proxies
        self._greeting: set[asyncio.Task[None]] = set()
        self._pause: asyncio.TimerHandle | None = None
        self._look: asyncio.TimerHandle | None = None
        self._standing_in: set[socket.socket] = set()
        """The listening sockets of offline workers on which this worker accepts."""
        self._loop = asyncio.get_running_loop()

    def open(self) -> None:
        """Start accepting connections."""
        self._listener.setblocking(False)
        self._listener.listen(BACKLOG)
        self._loop.add_reader(self._listener, self._accept, self._listener)
        if self._neighbours is not None:
            self._look_around(self._neighbours)
            self._loop.add_reader(self._neighbours.socket, self._take_over)

    def tell(self) -> None:
        """Publish this worker's connection count to the other workers."""
        if self._neighbours is not None:
            self._neighbours.tell(self._held())

    def close(self) -> None:
        """Stop accepting connections."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        if self._look is not None:
            self._look.cancel()
        self._stand_in(set())
        if self._neighbours is not None:
            self._loop.remove_reader(self._neighbours.socket)
            self._neighbours.leave()
            self._take_over()
            self._neighbours.close()
            self._neighbours = None

    async def wait_closed(self) -> None:
        """Cancel the handshakes in progress and wait for them to end."""
        for task in self._greeting:
            task.cancel()
        if self._greeting:
            await asyncio.wait(self._greeting)

    def _held(self) -> int:
        return self._connected() + len(self._greeting)

    def _look_around(self, neighbours: ConnectionBalancer) -> None:
        self.tell()  # This also clears a mark that wrongly shows this worker as offline.
        self._stand_in(neighbours.abandoned())
        self._look = self._loop.call_later(LOOK_SECONDS, self._look_around, neighbours)

    def _stand_in(self, listeners: set[socket.socket]) -> None:
        for listener in self._standing_in - listeners:
            self._loop.remove_reader(listener)
        for listener in listeners - self._standing_in:
            self._loop.add_reader(listener, self._accept, listener)
        self._standing_in = listeners

    def _accept(self, listener: socket.socket) -> None:
        neighbours = self._neighbours
        if neighbours is not None:
            self._take_over()  # Include handed-over connections in this worker's count.
        for _ in range(ACCEPTS_MAX):
            try:
                connection, _ = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                # The socket was shut down because the port is stopping.
                if error.errno == errno.EINVAL:
                    self._loop.remove_reader(listener)
                    return
                if error.errno not in _SCARCE:
                    raise
                logger.warning("cannot accept a connection: %s", error)
                self._make_room()
                self._stand_in(set())
                self._loop.remove_reader(self._listener)
                if self._pause is not None:
                    self._pause.cancel()
                self._pause = self._loop.call_later(
                    PAUSE_SECONDS,
                    self._loop.add_reader,
                    self._listener,
                    self._accept,
                    self._listener,
                )
                return
            if neighbours is None or not neighbours.pass_on(connection, self._held()):
                self._greet(connection)

    def _take_over(self) -> None:
        assert self._neighbours is not None
        while (connection := self._neighbours.passed_on()) is not None:
            self._greet(connection)

    def _greet(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        task = self._loop.create_task(self._connect(connection))
        self._greeting.add(task)
        task.add_done_callback(self._greeted)
        self.tell()

    def _greeted(self, task: asyncio.Task[None]) -> None:
        self._greeting.discard(task)
        self.tell()

    async def _connect(self, connection: socket.socket) -> None:
        protocol = self._protocol
        try:
            if self._proxies is not None and self._proxies.trusts(peer_of(connection)):
                header = await receive_proxy_header(connection)
                protocol = functools.partial(protocol, proxy_header=header)
            await self._loop.connect_accepted_socket(protocol, connection, ssl=self._tls)
        except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
            logger.debug("a client failed its PROXY or TLS handshake: %s", error)
            connection.close()
        except asyncio.CancelledError:  # The port is stopping.
            connection.close()
            raise
