"""Runs the S3 port, with uvicorn for the life cycle and `HttpProtocol` for the connections."""

import asyncio
import contextlib
import functools
import math
import socket
import time
from collections.abc import Generator
from typing import Any, NoReturn, cast

import uvicorn

from gateway.http.connection_acceptor import ConnectionAcceptor
from gateway.http.connection_balancing import ConnectionBalancer
from gateway.http.message import Application, FinishedCallback, OverloadHandler
from gateway.http.protocol import HttpProtocol
from gateway.http.settings import HttpSettings
from gateway.http.trusted_proxies import TrustedProxies
from gateway.http.worker_state import WorkerState
from placement.runtime.clock import Clock, Randomness, pause_until_tick
from placement.runtime.tls import server_context

_CANCEL_TIMEOUT_SECONDS = 2.0
"""How long cancelled requests may take to clean up."""


class StoppableServer(uvicorn.Server):
    """A uvicorn server that waits for a shutdown event instead of polling every 0.1 s."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        """Start a graceful shutdown, in which pending requests are completed."""
        self.should_exit = True
        self._stopped.set()

    async def main_loop(self) -> None:
        """Wait for shutdown, letting uvicorn update its Date header once per second."""
        while not await self.on_tick(0):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_until_tick(time.monotonic(), 1.0)):
                    await self._stopped.wait()


class _Server(StoppableServer):
    """A uvicorn server that accepts through `ConnectionAcceptor`, installs no signal handlers and
    sets an event once it is listening."""

    def __init__(
        self,
        config: uvicorn.Config,
        worker: WorkerState,
        balancer: ConnectionBalancer | None,
        started: asyncio.Event | None,
    ) -> None:
        super().__init__(config)
        self._worker = worker
        self._balancer = balancer
        self._started_event = started

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup([])
        assert sockets is not None
        (listener,) = sockets
        worker = self._worker
        acceptor = ConnectionAcceptor(
            listener,
            functools.partial(HttpProtocol, worker, server_state=self.server_state),
            tls=self.config.ssl,
            connected=worker.connections.__len__,
            make_room=worker.close_idle_connections,
            balancer=self._balancer,
            proxies=worker.proxies,
        )
        worker.on_connection_closed = acceptor.publish_count
        acceptor.open()
        self.servers = [cast("asyncio.Server", acceptor)]
        if self._started_event is not None:
            self._started_event.set()

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        yield


async def serve_http(
    listener: socket.socket,
    application: Application,
    *,
    tls_cert: str | None,
    tls_key: str | None,
    shutdown: asyncio.Event,
    drain_seconds: float,
    leaving: asyncio.Event | None = None,
    settings: HttpSettings,
    clock: Clock,
    randomness: Randomness,
    finished: FinishedCallback | None = None,
    overloaded: OverloadHandler | None = None,
    balancer: ConnectionBalancer | None = None,
    started: asyncio.Event | None = None,
    proxies: TrustedProxies | None = None,
) -> None:
    """Serve HTTP on a listening socket until `shutdown` is set, then drain and return.

    This function closes its copy of the socket, and `balancer`, which balances connections with
    the port's other workers. Requests still running after `drain_seconds` are cancelled and their
    connections aborted. `started` is set once connections are accepted. `proxies` are trusted to
    report client addresses. Once `leaving` is set, responses close their connections, so that
    clients move to other servers before the shutdown. Raise OSError or ssl.SSLError if the
    certificate or key is unusable.
    """
    worker = WorkerState(
        application,
        settings=settings,
        clock=clock,
        randomness=randomness,
        finished=finished,
        overloaded=overloaded,
        proxies=proxies,
    )
    config = _build_uvicorn_config(drain_seconds)
    enable_tls(config, tls_cert, tls_key)
    server = _Server(config, worker, balancer, started)
    worker.start()
    watcher = asyncio.create_task(_stop_server_on_shutdown(shutdown, server, worker))
    closer = asyncio.create_task(_disable_keep_alive_on_shutdown(leaving or shutdown, worker))
    try:
        await server.serve(sockets=[listener])
    finally:
        watcher.cancel()
        closer.cancel()
        await _abort_connections(worker)
        worker.stop()


def enable_tls(config: uvicorn.Config, certificate: str | None, key: str | None) -> None:
    """Serve a certificate, if any, and reload it when it changes. Raises OSError or ValueError."""
    if certificate:
        config.load()
        config.ssl = server_context(str(certificate), str(key or ""))


def _build_uvicorn_config(drain_seconds: float) -> uvicorn.Config:
    return uvicorn.Config(
        _placeholder_asgi_app,
        http=asyncio.Protocol,  # A placeholder; `ConnectionAcceptor` creates the real protocol.
        ws="none",
        interface="asgi3",
        lifespan="off",
        loop="none",
        workers=1,
        proxy_headers=False,
        forwarded_allow_ips=[],
        server_header=False,
        date_header=False,
        access_log=False,
        log_config=None,
        timeout_graceful_shutdown=math.ceil(drain_seconds),
    )


async def _placeholder_asgi_app(_scope: Any, _receive: Any, _send: Any) -> NoReturn:
    """Stand in for the ASGI application that uvicorn requires. `HttpProtocol` never calls it."""
    raise AssertionError


async def _disable_keep_alive_on_shutdown(leaving: asyncio.Event, worker: WorkerState) -> None:
    await leaving.wait()
    worker.draining = True


async def _stop_server_on_shutdown(
    shutdown: asyncio.Event, server: StoppableServer, worker: WorkerState
) -> None:
    await shutdown.wait()
    worker.draining = True
    server.stop()


async def _abort_connections(worker: WorkerState) -> None:
    """Abort the connections left after draining, and wait briefly for their requests to end."""
    tasks = [connection.abort() for connection in list(worker.connections)]
    running = [task for task in tasks if task is not None and not task.done()]
    for task in running:
        task.cancel()
    if running:
        await asyncio.wait(running, timeout=_CANCEL_TIMEOUT_SECONDS)
