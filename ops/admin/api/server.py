"""Runs an application on an admin port with uvicorn, TLS and the PROXY protocol."""

import asyncio
import contextlib
import socket
from collections.abc import Generator, Sequence
from typing import cast

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from gateway.http.connection_acceptor import ConnectionAcceptor
from gateway.http.proxy_protocol import NO_HEADER, ProxyHeader
from gateway.http.server import StoppableServer, enable_tls
from gateway.http.trusted_proxies import TrustedProxies
from ops.admin.api.probes import AdminApplication


class _ProxyAwareServer(StoppableServer):
    """Accepts connections as the S3 port does, so that a trusted proxy may send a PROXY header.

    Network load balancers send that header with their health checks too.
    """

    def __init__(self, config: uvicorn.Config, proxies: TrustedProxies | None) -> None:
        super().__init__(config)
        self._proxies = proxies

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup([])
        assert sockets is not None
        (listener,) = sockets
        acceptor = ConnectionAcceptor(
            listener,
            self._new_protocol,
            tls=self.config.ssl,
            connected=self.server_state.connections.__len__,
            make_room=lambda: False,
            balancer=None,
            proxies=self._proxies,
        )
        acceptor.open()
        self.servers = [cast("asyncio.Server", acceptor)]

    def _new_protocol(self, proxy_header: ProxyHeader = NO_HEADER) -> asyncio.Protocol:
        return _ProxyAwareProtocol(self.config, self.server_state, proxy_header.remote)

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        """Install no signal handlers, because the process's main function handles signals."""
        yield


class _ProxyAwareProtocol(HttpToolsProtocol):
    """Reports the client that a PROXY header names instead of the proxy, for the audit log."""

    def __init__(self, config: uvicorn.Config, state: ServerState, remote: str) -> None:
        super().__init__(config, state, {})
        self._remote = remote

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        if self._remote:
            self.client = (self._remote, 0)

    def on_headers_complete(self) -> None:
        """Accept a request without `Host`, as the health checks of some load balancers are."""
        if any(name == b"host" for name, _ in self.headers):
            super().on_headers_complete()
            return
        self.headers.append((b"host", b""))  # only for uvicorn's check
        super().on_headers_complete()
        self.headers.pop()


class AdminPortServer:
    """Serves an application on one listening socket."""

    def __init__(
        self,
        listener: socket.socket,
        app: AdminApplication,
        tls_cert: str = "",
        tls_key: str = "",
        trusted_proxies: Sequence[str] = (),
    ) -> None:
        self._listener = listener
        config = uvicorn.Config(
            app,
            lifespan="off",
            loop="none",
            http=HttpToolsProtocol,
            ws="none",
            log_config=None,
            access_log=False,
            server_header=False,
            timeout_graceful_shutdown=5,
        )
        enable_tls(config, tls_cert, tls_key)
        self._server = _ProxyAwareServer(
            config, TrustedProxies(trusted_proxies) if trusted_proxies else None
        )
        self.serving: asyncio.Task[None] = asyncio.get_running_loop().create_task(self._serve())

    async def _serve(self) -> None:
        await self._server.serve([self._listener])

    async def start(self) -> None:
        """Wait until the server accepts connections."""
        while not self._server.started and not self.serving.done():  # noqa: ASYNC110 - uvicorn has no event
            await asyncio.sleep(0.02)

    async def serve_until(self, stop: asyncio.Event) -> None:
        """Wait until `stop` is set or the server exits."""
        stopped = asyncio.create_task(stop.wait())
        try:
            await asyncio.wait({self.serving, stopped}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            stopped.cancel()

    async def stop(self) -> None:
        """Finish the open requests, then stop the server."""
        self._server.stop()
        await self.serving
