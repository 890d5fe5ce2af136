"""The S3 client for remote stores, tested against scripted servers."""

import asyncio
import contextlib
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
import uvloop

from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse, S3Client
from gateway.s3.signing import SigningCredentials
from placement.runtime.clock import SystemClock
from tests.support.doubles.certificates import certificate_for_loopback

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
NO = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
PIECE = b"p" * (1 << 20)
CREDENTIALS = SigningCredentials("AKIA", "olive-secret", "us-east-1")

Script = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


LOOPS: list[Callable[[], asyncio.AbstractEventLoop]] = [uvloop.new_event_loop]


@pytest.fixture(autouse=True, params=[asyncio.new_event_loop, uvloop.new_event_loop])
def loop_kind(request: pytest.FixtureRequest) -> None:
    """Run each test on both event loops, because a process may use either."""
    LOOPS[0] = request.param


@pytest.fixture
def trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """Return a server TLS context whose certificate the system trusts."""
    certificate, key = certificate_for_loopback(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    return context


def run_on_loop[T](coroutine: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=LOOPS[0]) as runner:
        return runner.run(coroutine)


class ScriptedServer:
    """A server that runs one script per connection and repeats the last script."""

    def __init__(self, *scripts: Script) -> None:
        self.scripts = list(scripts)
        self.connections = 0
        self.tasks: set[asyncio.Task[None] | None] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        script = self.scripts[min(self.connections, len(self.scripts) - 1)]
        self.connections += 1
        self.tasks.add(asyncio.current_task())
        try:
            with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                await script(reader, writer)
            writer.close()
            await asyncio.sleep(5)
        finally:
            writer.transport.abort()

    async def end(self) -> None:
        """Close everything that the server left open."""
        for task in self.tasks:
            assert task is not None
            task.cancel()
        await asyncio.gather(*filter(None, self.tasks), return_exceptions=True)
        await asyncio.sleep(0)


async def head_of(reader: asyncio.StreamReader) -> bytes:
    return await reader.readuntil(b"\r\n\r\n")


async def body_of(reader: asyncio.StreamReader, head: bytes) -> bytes:
    fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:-2])
    return await reader.readexactly(int(fields.get(b"content-length", b"0")))


def respond_with(*pieces: bytes) -> Script:
    """Return a script that reads each request completely and sends these pieces."""

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await head_of(reader)
            if b"expect: 100-continue" in head:
                writer.write(CONTINUE)
            await body_of(reader, head)
            for piece in pieces:
                writer.write(piece)
                await asyncio.sleep(0)

    return script


@contextlib.asynccontextmanager
async def client_for(
    store: ScriptedServer,
    stall_seconds: float = 5.0,
    context: ssl.SSLContext | None = None,
    credentials: SigningCredentials = CREDENTIALS,
) -> AsyncIterator[S3Client]:
    scheme = "http" if context is None else "https"
    listening = await asyncio.start_server(store.serve, "127.0.0.1", 0, limit=1 << 22, ssl=context)
    port = listening.sockets[0].getsockname()[1]
    client = S3Client(
        f"{scheme}://127.0.0.1:{port}", credentials, SystemClock(), stall_seconds=stall_seconds
    )
    try:
        yield client
    finally:
        client.close()
        listening.close()
        await store.end()


async def pieces(*given: bytes) -> AsyncIterator[bytes]:
    for piece in given:
        yield piece


async def reused(size_bytes: int) -> AsyncIterator[memoryview]:
    """Yield the same buffer repeatedly, as the buffer pool does."""
    memory = bytearray(1 << 20)
    for number in range(size_bytes >> 20):
        memory[:] = bytes([number]) * len(memory)
        yield memoryview(memory)
        memory[:] = b"x" * len(memory)


def fetch(*scripts: Script, stall_seconds: float = 5.0, body: bytes = b"") -> RemoteResponse:
    async def run() -> RemoteResponse:
        async with client_for(ScriptedServer(*scripts), stall_seconds) as client:
            return await client.request("GET", "b", "k", body=body)

    return run_on_loop(run())


@pytest.mark.parametrize(
    ("response", "body"),
    [
        (OK, b"ok"),
        (CONTINUE + OK, b"ok"),
        (b"HTTP/1.1 200 OK\r\n\r\nuntil it closes", b"until it closes"),
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
            b"ab",
        ),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
    ],
)
@pytest.mark.parametrize("is_whole", [True, False])
def test_responses_are_read_with_any_framing(response: bytes, body: bytes, is_whole: bool) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        for piece in (
            [response] if is_whole else [response[i : i + 1] for i in range(len(response))]
        ):
            writer.write(piece)
            await writer.drain()

    assert fetch(script).body == body


def test_headers_come_in_lower_case_and_repeated_ones_are_joined() -> None:
    response = fetch(
        respond_with(
            b"HTTP/1.1 301 Moved\r\nLocation: /x\r\nA: 1\r\na: 2\r\nContent-Length: 0\r\n\r\n"
        )
    )
    assert response == RemoteResponse(
        301, {"location": "/x", "a": "1, 2", "content-length": "0"}, b""
    )


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"", "without a complete response"),
        (b"\x00\xff all is well\n", "HttpParser"),
        (b"HTTP/1.1 101 Switching\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n", "protocol"),
        (b"HTTP/1.1 200 OK\r\nA: " + b"a" * 90_000, "headers are too long"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok", "closed"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "HttpParser"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1048577\r\n\r\n" + b"a" * 1048577, "too large"),
    ],
)
def test_incomplete_or_oversized_response_is_a_failure(response: bytes, reason: str) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        writer.write(response)
        await writer.drain()

    with pytest.raises(RemoteRequestError) as raised:
        fetch(script)
    assert reason in str(raised.value)
    assert str(raised.value).isprintable()


def test_error_response_is_returned_even_if_truncated() -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        writer.write(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 9\r\n\r\nsl")

    assert fetch(script)[::2] == (503, b"sl")


def test_request_that_outlives_its_client_leaks_no_connection() -> None:
    """This happens when one of several concurrent requests fails and the others are abandoned."""

    async def run() -> None:
        received, closed, left = asyncio.Event(), asyncio.Event(), asyncio.Event()

        async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await head_of(reader)
            received.set()
            await closed.wait()
            writer.write(OK)
            assert await reader.read() == b""
            left.set()

        async with client_for(ScriptedServer(script)) as client:
            request = asyncio.create_task(client.request("GET", "b", "k"))
            await received.wait()
            client.close()
            closed.set()
            assert (await request).body == b"ok"
            async with asyncio.timeout(5):
                await left.wait()

    run_on_loop(run())


def test_connections_are_reused_until_closed() -> None:
    async def run() -> None:
        async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await body_of(reader, await head_of(reader))
            writer.write(OK)
            await head_of(reader)  # then closes without a response

        store = ScriptedServer(once, respond_with(OK))
        async with client_for(store) as client:
            for _ in range(4):
                assert (await client.request("PUT", "b", "k", body=b"12345")).status == 200
            assert store.connections == 2
            assert (await client.request("HEAD", "b", "k")).body == b""
            # A stray body after a HEAD response must not be parsed as the next response.
            assert (await client.request("GET", "b", "k")).body == b"ok"
            assert store.connections == 3

    run_on_loop(run())


def test_download_is_repeated_if_the_store_closed_the_idle_connection() -> None:
    async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        writer.write(OK)
        await head_of(reader)  # then closes without a response

    async def run() -> None:
        store = ScriptedServer(once)
        async with client_for(store) as client:
            for _ in range(2):
                async with client.download("b", "k", (), {}) as (_, body):
                    assert b"".join([piece async for piece in body]) == b"ok"
        assert store.connections == 2

    run_on_loop(run())


def test_request_that_outlives_its_client_leaves_no_connection_open() -> None:
    """A console page closes its client when one request fails, while the others continue."""

    async def run() -> None:
        closed = asyncio.Event()

        async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                await respond_with(OK)(reader, writer)
            finally:
                closed.set()

        async with client_for(ScriptedServer(script)) as client:
            client.close()
            assert (await client.request("GET", "b", "k")).status == 200
            async with asyncio.timeout(5):
                await closed.wait()

    run_on_loop(run())


@pytest.mark.parametrize("is_secure", [False, True])
def test_body_is_streamed_from_a_reused_buffer(is_secure: bool, trusted: ssl.SSLContext) -> None:
    size_bytes = 20 << 20
    bodies: list[bytes] = []

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await head_of(reader)
        assert b"x-amz-content-sha256: UNSIGNED-PAYLOAD\r\n" in head
        writer.write(CONTINUE)
        body = bytearray()
        while len(body) < size_bytes:
            body += await reader.read(1 << 20)
            await asyncio.sleep(0.001)
        bodies.append(bytes(body))
        writer.write(OK)

    async def run() -> None:
        async with client_for(
            ScriptedServer(slow), context=trusted if is_secure else None
        ) as client:
            response = await client.request(
                "PUT", "b", "k", body=reused(size_bytes), size_bytes=size_bytes
            )
            assert response.status == 200

    run_on_loop(run())
    assert bodies == [b"".join(bytes([number]) * (1 << 20) for number in range(20))]


def test_body_is_not_read_if_the_request_is_rejected_first() -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        writer.write(NO)
        assert await reader.read() == b""

    async def run() -> None:
        reads = 0

        async def body() -> AsyncIterator[bytes]:
            nonlocal reads
            reads += 1
            yield PIECE

        async with client_for(ScriptedServer(script)) as client:
            for _ in range(2):
                response = await client.request("PUT", "b", "k", body=body(), size_bytes=len(PIECE))
                assert response[::2] == (403, b"no")
        assert reads == 0

    run_on_loop(run())


def reject_and_reset(listening: socket.socket) -> None:
    """Read part of the body, send an error response, and close with the rest unread."""
    connection, _ = listening.accept()
    with connection:
        while b"\r\n\r\n" not in connection.recv(1 << 16, socket.MSG_PEEK):
            time.sleep(0.001)
        connection.recv(1 << 16)
        connection.sendall(CONTINUE)
        connection.recv(10)
        connection.sendall(NO)


@pytest.mark.parametrize("blocks", [True, False])
def test_error_response_is_read_after_a_reset_during_the_body(blocks: bool) -> None:
    """The response is also read if the reset arrives first and makes the next write fail."""
    closed = 0

    async def body() -> AsyncIterator[bytes]:
        nonlocal closed
        try:
            for _ in range(64):
                yield b"p" * 1000 if blocks else PIECE
                if blocks:
                    time.sleep(0.1)  # noqa: ASYNC251
        finally:
            closed += 1

    async def run(port: int) -> RemoteResponse:
        client = S3Client(f"http://127.0.0.1:{port}", CREDENTIALS, SystemClock())
        return await client.request("PUT", "b", "k", body=body(), size_bytes=64 << 20)

    with socket.create_server(("127.0.0.1", 0)) as listening:
        server = threading.Thread(target=reject_and_reset, args=(listening,))
        server.start()
        assert run_on_loop(run(listening.getsockname()[1]))[::2] == (403, b"no")
        server.join()
    assert closed == 1


def test_body_is_sent_if_100_continue_never_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.http_client.client._EXPECT_CONTINUE_TIMEOUT_SECONDS", 0.1)

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await body_of(reader, await head_of(reader)) == b"12345"
        writer.write(OK)

    async def run() -> None:
        async with client_for(ScriptedServer(script)) as client:
            assert (
                await client.request("PUT", "b", "k", body=pieces(b"12", b"345"), size_bytes=5)
            )[0] == 200

    run_on_loop(run())


@pytest.mark.parametrize(
    ("chunks", "size_bytes"),
    [((b"1234",), 5), ((b"12345", b"6"), 5), ((b"123456",), 5), ((), 5), ((b"1",), 0)],
)
def test_body_of_the_wrong_length_is_never_completed(
    chunks: tuple[bytes, ...], size_bytes: int
) -> None:
    whole: list[bytes] = []

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await head_of(reader)
            writer.write(CONTINUE)
            whole.append(await body_of(reader, head))
            writer.write(OK)

    async def run() -> None:
        async with client_for(ScriptedServer(script)) as client:
            assert (await client.request("GET", "b")).status == 200
            with pytest.raises(RemoteRequestError, match="bytes"):
                await client.request("PUT", "b", "k", body=pieces(*chunks), size_bytes=size_bytes)
            assert (
                await client.request("PUT", "b", "k", body=pieces(b"", b"1", b""), size_bytes=1)
            )[0] == 200
            assert (
                await client.request("PUT", "b", "k", body=pieces(b""), size_bytes=0)
            ).status == 200

    run_on_loop(run())
    assert whole == [b"", b"1", b""]


def test_body_error_propagates_and_leaves_the_upload_incomplete() -> None:
    whole: list[bytes] = []

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await head_of(reader)
        writer.write(CONTINUE)
        whole.append(await body_of(reader, head))

    async def run() -> None:
        async def damaged() -> AsyncIterator[bytes]:
            yield b"12345"
            raise ConnectionError("a drive")

        async with client_for(ScriptedServer(script)) as client:
            with pytest.raises(ConnectionError, match="a drive"):
                await client.request("PUT", "b", "k", body=damaged(), size_bytes=5)

    run_on_loop(run())
    assert whole == []


def test_only_transfers_without_progress_time_out() -> None:
    async def hangs(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await head_of(reader)
        writer.write(CONTINUE)
        await reader.read(1 << 20)
        await asyncio.sleep(30)

    async def drips(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await body_of(reader, await head_of(reader))
        for byte in OK:
            writer.write(bytes([byte]))
            await asyncio.sleep(0.05)

    async def run() -> None:
        async with client_for(ScriptedServer(drips, hangs), stall_seconds=0.3) as client:
            assert (await client.request("GET", "b")).status == 200
            client.close()
            for body, size_bytes in ((reused(64 << 20), 64 << 20), (pieces(b"1"), 1)):
                began = time.monotonic()
                with pytest.raises(RemoteRequestError, match="no data was transferred"):
                    await client.request("PUT", "b", "k", body=body, size_bytes=size_bytes)
                assert time.monotonic() - began < 5

    run_on_loop(run())


def test_unreachable_or_untrusted_server_is_a_failure(
    trusted: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with client_for(ScriptedServer(respond_with(OK)), context=trusted) as client:
            assert (await client.request("GET", "b")).status == 200
            client.close()
            monkeypatch.delenv("SSL_CERT_FILE")
            with pytest.raises(RemoteRequestError, match="certificate"):
                await client.request("GET", "b")
        with pytest.raises(RemoteRequestError, match="Connect"):
            await client.request("GET", "b")

    run_on_loop(run())


def test_header_injection_is_rejected() -> None:
    async def run() -> None:
        async with client_for(ScriptedServer(respond_with(OK))) as client:
            for headers in ({"a": "b\r\nc: d"}, {"a b": "c"}, {"a": "€"}):
                with pytest.raises(RemoteRequestError):
                    await client.request("GET", "b", headers=headers)
            assert "olive" not in repr(vars(client))
        store = ScriptedServer(respond_with(OK))
        for fields in (("AK\r\nc: d", "s", "r"), ("AK", "s", "r", "t\r\nc: d")):
            async with client_for(store, credentials=SigningCredentials(*fields)) as client:
                with pytest.raises(RemoteRequestError, match="cannot be sent"):
                    await client.request("GET", "b")

    run_on_loop(run())
