"""Accepts a port's connections, either directly or from another worker."""

import asyncio
import errno
import functools
import logging
import socket
import ssl
from collections.abc import Callable

from gateway.http.connection_balancing import ConnectionBalancer
from gateway.http.proxied_connections import peer_ip_address, receive_proxy_header
from gateway.http.tls_connections import accept_tls
from gateway.http.trusted_proxies import TrustedProxies
from placement.runtime.clock import call_at_tick

BACKLOG = 4096
ACCEPTS_PER_ITERATION_MAX = 64
"""Maximum number of connections accepted per event loop iteration."""
ACCEPT_RETRY_DELAY_SECONDS = 0.1
"""How long accepting pauses after the process runs out of descriptors or memory."""
WORKER_CHECK_SECONDS = 0.25
"""How often a worker checks for offline workers, whose pending connections it then accepts."""
IDLE_WORKER_CHECK_SECONDS = 1.0
"""How often a worker checks for offline workers while no worker has a connection."""

_RESOURCE_ERRNOS = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}

logger = logging.getLogger("ostraka.http")


class ConnectionAcceptor:
    """Accepts connections, completes PROXY and TLS handshakes, and starts the HTTP protocol.

    uvicorn uses this class in place of an `asyncio.Server`.
    """

    def __init__(
        self,
        listener: socket.socket,
        protocol: Callable[..., asyncio.BaseProtocol],
        *,
        tls: ssl.SSLContext | None,
        connected: Callable[[], int],
        make_room: Callable[[], bool],
        balancer: ConnectionBalancer | None,
        proxies: TrustedProxies | None = None,
    ) -> None:
        """Create an acceptor. `connected` counts connections, and `make_room` closes idle ones.

        Connections from `proxies` may start with a PROXY protocol header, which is passed to
        `protocol` as `proxy_header`.
        """
        self._listener = listener
        self._protocol = protocol
        self._tls = tls
        self._connected = connected
        self._make_room = make_room
        self._balancer = balancer
        self._proxies = proxies
        self._handshakes: set[asyncio.Task[None]] = set()
        self._pause: asyncio.TimerHandle | None = None
        self._check_timer: asyncio.TimerHandle | None = None
        self._adopted_listeners: set[socket.socket] = set()
        """The listening sockets of offline workers, whose connections this worker accepts."""
        self._loop = asyncio.get_running_loop()

    def open(self) -> None:
        """Start accepting connections."""
        self._listener.setblocking(False)
        self._listener.listen(BACKLOG)
        self._loop.add_reader(self._listener, self._accept, self._listener)
        if self._balancer is not None:
            self._check_offline_workers(self._balancer)
            self._loop.add_reader(self._balancer.socket, self._receive_handed_over_connections)

    def publish_count(self) -> None:
        if self._balancer is not None:
            self._balancer.publish_count(self._connection_count())

    def close(self) -> None:
        """Stop accepting connections."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        if self._check_timer is not None:
            self._check_timer.cancel()
        self._adopt_listeners(set())
        if self._balancer is not None:
            self._loop.remove_reader(self._balancer.socket)
            self._balancer.leave()
            self._receive_handed_over_connections()
            self._balancer.close()
            self._balancer = None

    async def wait_closed(self) -> None:
        """Cancel the handshakes in progress and wait for them to end."""
        for task in self._handshakes:
            task.cancel()
        if self._handshakes:
            await asyncio.wait(self._handshakes)

    def _connection_count(self) -> int:
        return self._connected() + len(self._handshakes)

    def _check_offline_workers(self, balancer: ConnectionBalancer) -> None:
        self.publish_count()  # This also clears a mark that wrongly shows this worker as offline.
        self._adopt_listeners(balancer.offline_listeners())
        seconds = IDLE_WORKER_CHECK_SECONDS if balancer.is_port_idle else WORKER_CHECK_SECONDS
        self._check_timer = call_at_tick(seconds, lambda: self._check_offline_workers(balancer))

    def _adopt_listeners(self, listeners: set[socket.socket]) -> None:
        for listener in self._adopted_listeners - listeners:
            self._loop.remove_reader(listener)
        for listener in listeners - self._adopted_listeners:
            self._loop.add_reader(listener, self._accept, listener)
        self._adopted_listeners = listeners

    def _accept(self, listener: socket.socket) -> None:
        balancer = self._balancer
        if balancer is not None:
            self._receive_handed_over_connections()  # Include handed-over connections in this worker's count.
        for _ in range(ACCEPTS_PER_ITERATION_MAX):
            try:
                connection, _ = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                # The socket was shut down because the port is stopping.
                if error.errno == errno.EINVAL:
                    self._loop.remove_reader(listener)
                    return
                if error.errno not in _RESOURCE_ERRNOS:
                    raise
                logger.warning("cannot accept a connection: %s", error)
                self._make_room()
                self._adopt_listeners(set())
                self._loop.remove_reader(self._listener)
                if self._pause is not None:
                    self._pause.cancel()
                self._pause = self._loop.call_later(
                    ACCEPT_RETRY_DELAY_SECONDS,
                    self._loop.add_reader,
                    self._listener,
                    self._accept,
                    self._listener,
                )
                return
            if balancer is None or not balancer.hand_over(connection, self._connection_count()):
                self._start_handshake(connection)

    def _receive_handed_over_connections(self) -> None:
        assert self._balancer is not None
        while (connection := self._balancer.receive_handover()) is not None:
            self._start_handshake(connection)

    def _start_handshake(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        task = self._loop.create_task(self._connect(connection))
        self._handshakes.add(task)
        task.add_done_callback(self._on_handshake_done)
        self.publish_count()

    def _on_handshake_done(self, task: asyncio.Task[None]) -> None:
        self._handshakes.discard(task)
        self.publish_count()

    async def _connect(self, connection: socket.socket) -> None:
        protocol = self._protocol
        try:
            if self._proxies is not None and self._proxies.trusts(peer_ip_address(connection)):
                header = await receive_proxy_header(connection)
                protocol = functools.partial(protocol, proxy_header=header)
            handler = protocol()
            if self._tls is not None and isinstance(handler, asyncio.BufferedProtocol):
                await accept_tls(handler, connection, self._tls)
            else:  # uvicorn's protocol on the admin port needs the event loop's TLS
                await self._loop.connect_accepted_socket(lambda: handler, connection, ssl=self._tls)
        except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
            logger.debug("a client failed its PROXY or TLS handshake: %s", error)
            connection.close()
        except asyncio.CancelledError:  # The port is stopping.
            connection.close()
            raise
