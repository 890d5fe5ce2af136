"""Runs the S3 port: uvicorn handles sockets, TLS and draining, our protocol class the rest."""

import asyncio
import contextlib
import functools
import math
import socket
from collections.abc import Generator
from typing import Any, NoReturn, cast

import uvicorn

from gateway.http.connection_acceptor import ConnectionAcceptor
from gateway.http.connection_balancing import ConnectionBalancer
from gateway.http.message import Application, Finished, Overloaded
from gateway.http.protocol import HttpProtocol
from gateway.http.settings import HttpSettings
from gateway.http.trusted_proxies import TrustedProxies
from gateway.http.worker_state import WorkerState
from placement.runtime.clock import Clock, Randomness
from placement.runtime.tls import server_context

_CANCELLED_SECONDS = 2.0
"""How long cancelled requests may take to clean up."""


class PatientServer(uvicorn.Server):
    """uvicorn that waits for its end, instead of looking for it ten times a second."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        """Answer what is open, then end."""
        self.should_exit = True
        self._stopped.set()

    async def main_loop(self) -> None:
        """Once a second uvicorn renews the date that it sends."""
        while not await self.on_tick(0):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    await self._stopped.wait()


class _Server(PatientServer):
    """uvicorn that accepts connections by our `ConnectionAcceptor`, leaves signals to the worker, and tells
    when it is up."""

    def __init__(
        self,
        config: uvicorn.Config,
        worker: WorkerState,
        neighbours: ConnectionBalancer | None,
        started: asyncio.Event | None,
    ) -> None:
        super().__init__(config)
        self._worker = worker
        self._neighbours = neighbours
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
            make_room=worker.make_room,
            neighbours=self._neighbours,
            proxies=worker.proxies,
        )
        worker.departed = acceptor.tell
        acceptor.open()
        self.servers = [cast("asyncio.Server", acceptor)]
        if self._started_event is not None:
            self._started_event.set()

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        yield


async def serve_http(
    listener: socket.socket,
    application: Application,
    *,
    tls_cert: str | None,
    tls_key: str | None,
    shutdown: asyncio.Event,
    drain_seconds: float,
    settings: HttpSettings,
    clock: Clock,
    randomness: Randomness,
    finished: Finished | None = None,
    overloaded: Overloaded | None = None,
    neighbours: ConnectionBalancer | None = None,
    started: asyncio.Event | None = None,
    proxies: TrustedProxies | None = None,
) -> None:
    """Serve on a listening socket until `shutdown` is set, then drain and return.

    The socket is closed here (in this process only), and so are `neighbours`, the other workers of the
    port, with which connections are shared. Requests that are not answered within
    `drain_seconds` are cancelled and their connections cut. OSError or ssl.SSLError when the
    certificate or key cannot be used. `started` is set once connections are accepted. `proxies` are
    believed when they tell whom they bring.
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
    config = _config(tls_cert, tls_key, drain_seconds)
    serve_renewed(config)
    server = _Server(config, worker, neighbours, started)
    worker.start()
    watcher = asyncio.create_task(_stop_when(shutdown, server, worker))
    try:
        await server.serve(sockets=[listener])
    finally:
        watcher.cancel()
        await _cut(worker)
        worker.stop()


def serve_renewed(config: uvicorn.Config) -> None:
    """Have the certificate read again when its files change; uvicorn reads them once. Raises OSError,
    ValueError for files that cannot be used."""
    if not config.ssl_certfile:
        return
    config.load()
    config.ssl = server_context(str(config.ssl_certfile), str(config.ssl_keyfile or ""))


def _config(tls_cert: str | None, tls_key: str | None, drain_seconds: float) -> uvicorn.Config:
    return uvicorn.Config(
        _never_called,
        http=asyncio.Protocol,  # `ConnectionAcceptor` makes ours; uvicorn's own would only be loaded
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
        ssl_certfile=tls_cert,
        ssl_keyfile=tls_key,
        timeout_graceful_shutdown=math.ceil(drain_seconds),
    )


async def _never_called(_scope: Any, _receive: Any, _send: Any) -> NoReturn:
    """Uvicorn wants an ASGI application; our protocol class calls ours instead."""
    raise AssertionError


async def _stop_when(shutdown: asyncio.Event, server: PatientServer, worker: WorkerState) -> None:
    await shutdown.wait()
    worker.draining = True
    server.stop()


async def _cut(worker: WorkerState) -> None:
    """Cut what the drain left, and let cancelled requests come to their end."""
    tasks = [connection.abort() for connection in list(worker.connections)]
    running = [task for task in tasks if task is not None and not task.done()]
    for task in running:
        task.cancel()
    if running:
        await asyncio.wait(running, timeout=_CANCELLED_SECONDS)
