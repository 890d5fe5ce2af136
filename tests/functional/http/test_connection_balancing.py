"""New connections are balanced across the workers of a port."""

import asyncio
import contextlib
import os
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gateway.http.connection_acceptor import IDLE_WORKER_CHECK_SECONDS, WORKER_CHECK_SECONDS
from gateway.http.connection_balancing import (
    ConnectionBalancer,
    choose_worker,
    create_shared_connection_counts,
    mark_worker_offline,
)
from gateway.http.message import HttpRequest
from gateway.s3.message import S3Response
from tests.support.http_server import Server, close, serving
from tests.support.waiting import eventually_async

REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.mark.parametrize(
    ("held", "counts", "taker"),
    [
        (0, [0, 0], None),
        (1, [1, 0], 1),
        (1, [0, 1], 0),
        (2, [2, 3, 1], 2),
        (7, [7, 7], None),
        (17, [17, 16], None),  # the difference is too small for a handoff
        (19, [19, 16], 1),
    ],
)
def test_worker_with_fewer_connections_takes_the_next(
    held: int, counts: list[int], taker: int | None
) -> None:
    assert choose_worker(held, counts) == taker


@contextlib.asynccontextmanager
async def workers(
    folder: Path, tls: tuple[Path, Path] | None = None
) -> AsyncIterator[tuple[Server, Server]]:
    """Run two workers that share a connection balancer. Each responds with its own number."""
    counts = create_shared_connection_counts(2)

    def neighbours(number: int) -> ConnectionBalancer:
        return ConnectionBalancer(os.dup(counts), number, lambda n: f"{folder}/{n}.door")

    async def first(request: HttpRequest) -> S3Response:
        return S3Response(200, body=b"0")

    async def second(request: HttpRequest) -> S3Response:
        return S3Response(200, body=b"1")

    async with (
        serving(first, tls=tls, balancer=neighbours(0)) as one,
        serving(second, tls=tls, balancer=neighbours(1)) as other,
    ):
        yield one, other
    os.close(counts)


async def served_by(
    server: Server, connections: int, context: ssl.SSLContext | None = None
) -> Counter[str]:
    """Open several connections at once and count how many each worker serves."""
    streams = [await server.connect(context) for _ in range(connections)]
    counts: Counter[str] = Counter()
    for reader, writer in streams:
        writer.write(REQUEST)
        await reader.readuntil(b"\r\n\r\n")
        counts[(await reader.readexactly(1)).decode()] += 1
    for _, writer in streams:
        await close(writer)
    return counts


async def test_connections_accepted_by_one_worker_are_balanced(tmp_path: Path) -> None:
    async with workers(tmp_path) as (one, other):
        assert await served_by(one, 4) == {"0": 2, "1": 2}
        await asyncio.sleep(0.1)  # let the workers notice the closed connections
        assert await served_by(other, 9) in ({"0": 4, "1": 5}, {"0": 5, "1": 4})


async def test_tls_connections_are_balanced(
    tmp_path: Path,
    certificate: tuple[Path, Path],
) -> None:
    async with workers(tmp_path, certificate) as (one, _):
        context = ssl.create_default_context(cafile=str(certificate[0]))
        assert await served_by(one, 4, context) == {"0": 2, "1": 2}


async def test_stopped_worker_receives_no_connections(tmp_path: Path) -> None:
    async with workers(tmp_path) as (one, other):
        other.shutdown.set()
        await eventually_async(other.task.done)
        assert await served_by(one, 4) == {"0": 4}


async def test_connections_queued_for_an_offline_worker_are_accepted_by_another(
    tmp_path: Path,
) -> None:
    counts = create_shared_connection_counts(2)
    waits = socket.create_server(("127.0.0.1", 0))
    waits.setblocking(False)
    others = {1: waits.dup()}
    door = ConnectionBalancer(os.dup(counts), 0, lambda n: f"{tmp_path}/{n}.door", others)

    async def application(request: HttpRequest) -> S3Response:
        return S3Response(200, body=b"0")

    async def status_line(seconds: float = IDLE_WORKER_CHECK_SECONDS) -> bytes:
        reader, writer = await asyncio.open_connection(*waits.getsockname())
        writer.write(REQUEST)
        try:
            async with asyncio.timeout(seconds):
                return await reader.readuntil(b"\r\n")
        except TimeoutError:
            return b""
        finally:
            await close(writer)

    async with serving(application, balancer=door):
        assert not await status_line()
        mark_worker_offline(counts, 1)
        assert b"200" in await status_line(3 * IDLE_WORKER_CHECK_SECONDS)
        os.pwrite(counts, bytes(4), 4)  # mark the worker as online again
        await asyncio.sleep(2 * WORKER_CHECK_SECONDS)
        assert not await status_line()
    waits.close()
    os.close(counts)
