"""Posting to webhooks: which responses count as success, and slow servers."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
import uvloop

from gateway.http_client import webhook
from gateway.http_client.webhook import DeliveryFailed, Webhook, WebhookClient
from tests.support.waiting import eventually_async

TAKEN = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


LOOPS: list[Callable[[], asyncio.AbstractEventLoop]] = [uvloop.new_event_loop]


@pytest.fixture(autouse=True, params=[asyncio.new_event_loop, uvloop.new_event_loop])
def loop_kind(request: pytest.FixtureRequest) -> None:
    """Run each test on both event loops, because a process may use either."""
    LOOPS[0] = request.param


def run_on_loop[T](coroutine: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=LOOPS[0]) as runner:
        return runner.run(coroutine)


class Server:
    """A server that records each request and responds with the same sequence of pieces."""

    def __init__(self, *pieces: bytes, closes: bool = False, pause_seconds: float = 0.0) -> None:
        self.pieces, self.closes, self.pause_seconds = pieces, closes, pause_seconds
        self.connections = 0
        self.requests: list[bytes] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                self.requests.append(head + await reader.readexactly(5))
                for piece in self.pieces:
                    writer.write(piece)
                    await writer.drain()
                    await asyncio.sleep(self.pause_seconds)
                if self.closes:
                    return
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()


@asynccontextmanager
async def posting(server: Server) -> AsyncIterator[Callable[[], Coroutine[Any, Any, None]]]:
    listening = await asyncio.start_server(server.serve, "127.0.0.1", 0)
    port = listening.sockets[0].getsockname()[1]
    webhooks = WebhookClient()
    try:
        to = Webhook(f"http://127.0.0.1:{port}/a?b=c", "Bearer olive")
        yield lambda: webhooks.post(to, b"hello")
    finally:
        webhooks.close()
        listening.close()


def outcome(server: Server) -> str:
    """Post a message and return the failure reason, or "" on success."""

    async def run() -> str:
        async with posting(server) as post:
            try:
                await post()
            except DeliveryFailed as error:
                return str(error)
            return ""

    return run_on_loop(run())


@pytest.mark.parametrize(
    "pieces",
    [
        (TAKEN,),
        tuple(TAKEN[i : i + 1] for i in range(len(TAKEN))),
        (b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 204 No Content\r\n\r\n"),
        (b"HTTP/1.1 202 Accepted\r\n\r\nuntil it closes",),
        (TAKEN + b"and more",),
    ],
)
def test_success_response_means_delivered(pieces: tuple[bytes, ...]) -> None:
    assert outcome(Server(*pieces, closes=True)) == ""


@pytest.mark.parametrize(
    ("pieces", "reason"),
    [
        ((b"HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n",), "302"),
        ((b"HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n",), "500"),
        ((b"\x00\xff\n2026-12-20 INFO all is well\n",), "HttpParser"),
        ((b"HTTP/1.1 200 OK\r\nA: ", *(b"a" * 9000 for _ in range(10))), "headers are too long"),
        ((), "without a complete response"),
    ],
)
def test_other_responses_mean_not_delivered(pieces: tuple[bytes, ...], reason: str) -> None:
    failure = outcome(Server(*pieces, closes=True))
    assert reason in failure
    assert failure.isprintable()


def test_connections_are_reused_until_closed() -> None:
    async def run() -> None:
        server = Server(TAKEN)
        async with posting(server) as post:
            for _ in range(3):
                await post()
            assert server.connections == 1
            server.closes = True
            for _ in range(3):
                await post()
            assert server.connections == 3
        head = server.requests[0].decode()
        assert head.startswith("POST /a?b=c HTTP/1.1\r\nHost: 127.0.0.1:")
        assert "\r\nAuthorization: Bearer olive\r\n" in head

    run_on_loop(run())


def test_hanging_webhooks_do_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        drips = Server(*(b"%c" % byte for byte in TAKEN), pause_seconds=2)
        async with posting(drips) as post_slow, posting(Server(TAKEN)) as post:
            posts = [asyncio.ensure_future(post_slow()) for _ in range(40)]
            await eventually_async(lambda: drips.connections == len(posts), 60)
            await post()
            assert not any(each.done() for each in posts)
            for each in posts:
                each.cancel()
            await asyncio.wait(posts)
            monkeypatch.setattr(webhook, "TIMEOUT_SECONDS", 0.3)
            with pytest.raises(DeliveryFailed, match="no response within"):
                await post_slow()

    run_on_loop(run())
