"""Runs the gateway's HTTP server on a loopback socket, with short timeouts."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from gateway.http.connection_balancing import ConnectionBalancer
from gateway.http.message import FinishedCallback, HttpRequest
from gateway.http.server import serve_http
from gateway.http.settings import HttpSettings
from gateway.s3.message import S3Response
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.doubles.http_doubles import as_server_application

Application = Callable[[HttpRequest], Awaitable[S3Response]]
SHORT_TIMEOUTS = HttpSettings(
    head_seconds=1,
    idle_seconds=1.5,
    body_stall_seconds=1,
    write_stall_seconds=1,
    drain_seconds=1,
    linger_seconds=1,
)


class Server:
    """A running server, with its port and its shutdown event."""

    def __init__(self, port: int, shutdown: asyncio.Event, task: asyncio.Task[None]) -> None:
        self.port, self.shutdown, self.task = port, shutdown, task

    async def connect(
        self, context: ssl.SSLContext | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        name = "localhost" if context else None
        return await asyncio.open_connection(
            "127.0.0.1", self.port, ssl=context, server_hostname=name, limit=1 << 26
        )

    async def exchange(self, data: bytes, context: ssl.SSLContext | None = None) -> bytes:
        """Send bytes and return everything received until the server closes the connection."""
        reader, writer = await self.connect(context)
        writer.write(data)
        response = await asyncio.wait_for(reader.read(), 10)
        await close(writer)
        return response


async def close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


@contextlib.asynccontextmanager
async def serving(
    application: Application,
    *,
    settings: HttpSettings = SHORT_TIMEOUTS,
    tls: tuple[Path, Path] | None = None,
    finished: FinishedCallback | None = None,
    drain_seconds: float = 1,
    balancer: ConnectionBalancer | None = None,
) -> AsyncIterator[Server]:
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    shutdown, started = asyncio.Event(), asyncio.Event()
    task = asyncio.create_task(
        serve_http(
            listener,
            as_server_application(application),
            tls_cert=str(tls[0]) if tls else None,
            tls_key=str(tls[1]) if tls else None,
            shutdown=shutdown,
            drain_seconds=drain_seconds,
            settings=settings,
            clock=SystemClock(),
            randomness=SystemRandomness(),
            finished=finished,
            balancer=balancer,
            started=started,
        )
    )
    await asyncio.wait_for(started.wait(), 5)
    try:
        yield Server(port, shutdown, task)
    finally:
        shutdown.set()
        await asyncio.wait_for(task, 10)
