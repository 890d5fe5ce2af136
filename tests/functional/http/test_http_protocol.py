"""The HTTP port on real sockets under uvloop: TLS, Expect, stalls, streams, back-pressure, drain."""

import asyncio
import contextlib
import os
import resource
import socket
import ssl
from collections.abc import AsyncGenerator, Coroutine, Sequence
from pathlib import Path
from typing import Any

import pytest
import uvloop

from gateway.http.access_log import AccessLog
from gateway.http.message import HttpRequest
from gateway.http.settings import HttpSettings
from gateway.s3.errors import ClientDisconnected
from gateway.s3.message import DeclinableBuffers, S3Response
from placement.buffer import Buffer
from placement.runtime.clock import SystemClock
from tests.support.http_server import close, serving
from tests.support.waiting import eventually_async

GET = b"GET /b/k HTTP/1.1\r\nHost: h\r\n\r\n"


def run(scenario: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario)


async def echo(request: HttpRequest) -> S3Response:
    return S3Response(200, body=await request.body.read_all(1 << 26))


async def hello(request: HttpRequest) -> S3Response:
    return S3Response(200, [("ETag", '"e"')], body=b"hello")


def test_http_1_0_gets_a_response_and_the_connection_closes() -> None:
    async def scenario() -> None:
        async with serving(hello) as server:
            response = await server.exchange(b"GET / HTTP/1.0\r\n\r\n")
            assert response.startswith(b"HTTP/1.1 200 OK\r\n")
            assert b"\r\nConnection: close\r\n" in response
            assert response.endswith(b"\r\n\r\nhello")

    run(scenario())


def test_head_has_the_headers_of_get_without_the_body() -> None:
    async def scenario() -> None:
        async with serving(hello) as server:
            close_after = b"Host: h\r\nConnection: close\r\n\r\n"
            response = await server.exchange(b"HEAD / HTTP/1.1\r\n" + close_after)
            assert b"Content-Length: 5\r\n" in response
            assert response.endswith(b"\r\n\r\n")
            for name in (b"x-amz-request-id: ", b"x-amz-id-2: ", b"Date: ", b"Server: Ostraka"):
                assert name in response

    run(scenario())


def test_100_continue_is_sent_when_the_body_is_read() -> None:
    async def scenario() -> None:
        async with serving(echo) as server:
            reader, writer = await server.connect()
            writer.write(b"PUT / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\n")
            writer.write(b"Content-Length: 5\r\n\r\n")
            assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
            writer.write(b"hello")
            await reader.readuntil(b"\r\n\r\nhello")
            await close(writer)

    run(scenario())


def test_a_large_body_arrives_whole_plain_and_chunked() -> None:
    async def scenario() -> None:
        body = os.urandom(5_000_001)
        async with serving(echo) as server:
            reader, writer = await server.connect()
            writer.write(b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(body))
            writer.write(body)
            await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(len(body)) == body
            writer.write(b"PUT / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n")
            for start in range(0, len(body), 70_000):
                piece = body[start : start + 70_000]
                writer.write(b"%x\r\n%s\r\n" % (len(piece), piece))
            writer.write(b"0\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(len(body)) == body
            await close(writer)

    run(scenario())


def test_stalled_clients_are_disconnected() -> None:
    async def scenario() -> None:
        async with serving(echo) as server:
            idle, head, body = await asyncio.gather(
                server.exchange(b""),
                server.exchange(b"GET / HT"),
                server.exchange(b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nabc"),
            )
            assert idle == b""
            assert b"<Code>RequestTimeout</Code>" in head
            assert b"<Code>RequestTimeout</Code>" in body

    run(scenario())


def test_early_response_reaches_a_client_that_sends_a_large_body() -> None:
    async def scenario() -> None:
        async def refuse(request: HttpRequest) -> S3Response:
            return S3Response(403, body=b"denied")

        async with serving(refuse) as server:
            head = b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 4000000\r\n\r\n"
            response = await server.exchange(head + bytes(4_000_000))
            assert response.startswith(b"HTTP/1.1 403 Forbidden\r\n")
            assert response.endswith(b"\r\nConnection: close\r\n\r\ndenied")

    run(scenario())


class ReusedBufferStream:
    """A stream whose groups share one buffer, as pooled buffers do."""

    is_paced = False

    def __init__(self, groups: int, group_bytes: int) -> None:
        self.size_bytes = groups * group_bytes
        self.groups, self.group_bytes = groups, group_bytes
        self.groups_read = 0

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        buffer = bytearray(self.group_bytes)
        for index in range(self.groups):
            self.groups_read += 1
            buffer[:] = bytes([index % 251]) * self.group_bytes
            yield [memoryview(buffer)[:1000], memoryview(buffer)[1000:]]


async def read_reused(reader: asyncio.StreamReader, stream: ReusedBufferStream) -> None:
    await reader.readuntil(b"\r\n\r\n")
    for index in range(stream.groups):
        group = await reader.readexactly(stream.group_bytes)
        assert group == bytes([index % 251]) * stream.group_bytes


def test_buffers_of_a_stream_may_be_reused_also_under_tls(certificate: tuple[Path, Path]) -> None:
    async def scenario() -> None:
        for tls, group_bytes in ((None, 1 << 20), (None, 1500), (certificate, 1 << 20)):
            stream = ReusedBufferStream(40, group_bytes)

            async def respond(_: HttpRequest, stream: ReusedBufferStream = stream) -> S3Response:
                return S3Response(200, body=stream)

            context = ssl.create_default_context(cafile=str(certificate[0])) if tls else None
            async with serving(respond, tls=tls) as server:
                reader, writer = await server.connect(context)
                writer.write(GET)
                await asyncio.wait_for(read_reused(reader, stream), 20)
                await close(writer)

    run(scenario())


class OfferingStream:
    """Offers all of its remaining data as one group, from a buffer that tests can inspect."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes = len(data)
        self.buffer = bytearray(data)
        self.group = DeclinableBuffers()

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        left = self.size_bytes
        while left:
            self.group = DeclinableBuffers([memoryview(self.buffer)[-left:]])
            yield self.group
            left = self.group.declined_bytes


def test_stalled_connection_keeps_no_offered_buffer(certificate: tuple[Path, Path]) -> None:
    data = os.urandom(1_000_003) * 24

    async def scenario(tls: tuple[Path, Path] | None) -> None:
        stream = OfferingStream(data)

        async def respond(_: HttpRequest) -> S3Response:
            return S3Response(200, body=stream)

        context = ssl.create_default_context(cafile=str(certificate[0])) if tls else None
        async with serving(respond, tls=tls, settings=HttpSettings()) as server:
            reader, writer = await server.connect(context)
            transport: Any = writer.transport
            transport.pause_reading()
            writer.write(GET)
            await eventually_async(lambda: stream.group.declined_bytes > 0)
            stream.buffer.append(stream.buffer.pop())  # raises BufferError while a view exists
            transport.resume_reading()
            await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(len(data)) == data
            await close(writer)

    run(scenario(None))
    run(scenario(certificate))


def test_tls_client_that_sends_an_unwanted_body_gets_its_response(
    certificate: tuple[Path, Path],
) -> None:
    def upload(port: int) -> bytes:
        context = ssl.create_default_context(cafile=str(certificate[0]))
        plain = socket.create_connection(("127.0.0.1", port), 60)
        with context.wrap_socket(
            plain, server_hostname="localhost", suppress_ragged_eofs=False
        ) as client:
            head = b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 20000000\r\n\r\n"
            client.sendall(head + bytes(20_000_000))
            return b"".join(iter(client.recv, b""))

    async def scenario() -> None:
        settings = HttpSettings(linger_seconds=60)
        async with serving(hello, tls=certificate, settings=settings) as server:
            assert (await asyncio.to_thread(upload, server.port)).endswith(b"\r\n\r\nhello")

    run(scenario())


def test_stalled_reader_does_not_grow_memory_and_is_disconnected() -> None:
    async def scenario() -> None:
        stream = ReusedBufferStream(2000, 1 << 20)
        log: list[HttpRequest] = []

        async def respond(_: HttpRequest) -> S3Response:
            return S3Response(200, body=stream)

        async with serving(respond, finished=log.append) as server:
            client = socket.create_connection(("127.0.0.1", server.port))
            client.sendall(GET)
            before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            for _ in range(100):
                await asyncio.sleep(0.1)
                if log:
                    break
            grown_kibibytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before
            client.close()
            assert stream.groups_read < 30, "only the kernel's buffers may be filled"
            assert grown_kibibytes < 32 * 1024
            assert log[0].error_code == "ClientDisconnected"

    run(scenario())


def test_slow_but_steady_reader_gets_the_whole_body() -> None:
    async def scenario() -> None:
        stream = ReusedBufferStream(12, 1 << 20)
        loop = asyncio.get_running_loop()

        async def respond(_: HttpRequest) -> S3Response:
            return S3Response(200, body=stream)

        async with serving(respond) as server:
            with socket.socket() as client:
                # Each read empties this small buffer. TCP reports no progress for less than that.
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
                client.connect(("127.0.0.1", server.port))
                client.setblocking(False)
                await loop.sock_sendall(client, GET)
                received = 0
                for _ in range(16):
                    received += len(await loop.sock_recv(client, 1 << 20))
                    await asyncio.sleep(0.2)
                while received < stream.size_bytes:
                    piece = await loop.sock_recv(client, 1 << 20)
                    assert piece, "disconnected while still reading"
                    received += len(piece)

    run(scenario())


def test_tls_serves_and_keeps_the_connection(certificate: tuple[Path, Path]) -> None:
    async def scenario() -> None:
        seen: list[bool] = []

        async def secure(request: HttpRequest) -> S3Response:
            seen.append(request.secure)
            return await echo(request)

        context = ssl.create_default_context(cafile=str(certificate[0]))
        body = os.urandom(1_000_000)
        async with serving(secure, tls=certificate) as server:
            reader, writer = await server.connect(context)
            for _ in range(3):
                writer.write(b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 1000000\r\n\r\n" + body)
                await reader.readuntil(b"\r\n\r\n")
                assert await reader.readexactly(len(body)) == body
            await close(writer)
            response = await server.exchange(b"GET / HTTP/1.0\r\n\r\n", context)
            assert response.endswith(b"Connection: close\r\n\r\n")
        assert seen == [True] * 4

    run(scenario())


def test_plain_http_on_the_tls_port_and_tls_on_the_plain_port_fail_cleanly(
    certificate: tuple[Path, Path],
) -> None:
    async def scenario() -> None:
        async with serving(hello, tls=certificate) as server:
            assert b"HTTP" not in await server.exchange(GET)
        async with serving(hello) as server:
            with pytest.raises((ssl.SSLError, OSError)):
                await server.connect(ssl.create_default_context(cafile=str(certificate[0])))

    run(scenario())


def test_disconnect_during_the_body_raises_in_the_handler() -> None:
    async def scenario() -> None:
        disconnected = asyncio.Event()

        async def read(request: HttpRequest) -> S3Response:
            try:
                return await echo(request)
            except ClientDisconnected:
                disconnected.set()
                raise

        async with serving(read) as server:
            _, writer = await server.connect()
            writer.write(b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nabc")
            await asyncio.sleep(0.1)
            writer.transport.abort()
            await asyncio.wait_for(disconnected.wait(), 5)

    run(scenario())


def test_shutdown_finishes_requests_and_cuts_those_that_take_too_long() -> None:
    async def scenario() -> None:
        cancelled: list[bytes] = []

        async def slow(request: HttpRequest) -> S3Response:
            try:
                await asyncio.sleep(30 if request.target == b"/never" else 0.3)
            except asyncio.CancelledError:
                cancelled.append(request.target)
                raise
            return S3Response(200, body=b"done")

        async with serving(slow) as server:
            soon = asyncio.create_task(server.exchange(GET))
            never = asyncio.create_task(server.exchange(b"GET /never HTTP/1.1\r\nHost: h\r\n\r\n"))
            await asyncio.sleep(0.1)
            server.shutdown.set()
            assert (await soon).endswith(b"Connection: close\r\n\r\ndone")
            with contextlib.suppress(ConnectionError):
                assert await never == b""
            with pytest.raises(OSError, match=r".*"):
                await server.connect()
        assert cancelled == [b"/never"]

    run(scenario())


def test_the_access_log_has_a_line_for_each_request_and_no_secrets(tmp_path: Path) -> None:
    async def scenario() -> None:
        path = tmp_path / "access.log"
        log = AccessLog(path, clock=SystemClock())

        async def noted(request: HttpRequest) -> S3Response:
            request.operation, request.bucket = "PutObject", "b"
            request.key, request.access_key = 'a "key"\n é', "AKIA"
            return await echo(request)

        async with serving(noted, finished=log.write) as server:
            response = await server.exchange(
                b"PUT /b/k?X-Amz-Signature=secret HTTP/1.1\r\nHost: h\r\nConnection: close\r\n"
                b'User-Agent: a "b"\r\nContent-Length: 5\r\n\r\nhello'
            )
            await server.exchange(b"nonsense")
        log.reopen()
        await log.close()
        first, second = path.read_text().splitlines()
        fields = first.split(" ")
        assert fields[1] == "127.0.0.1"
        assert f"x-amz-request-id: {fields[2]}".encode() in response
        assert fields[3:10] == [
            "PutObject", "b", "a%20%22key%22%0A%20%C3%A9", "200", "-", "5", "5",
        ]  # fmt: skip
        assert float(fields[10]) >= float(fields[11]) > 0
        assert " ".join(fields[12:]) == 'AKIA "a %22b%22"'
        assert "secret" not in first
        assert second.split(" ")[3:8] == ["-", "-", "-", "400", "BadRequest"]

    run(scenario())


def test_a_rotated_access_log_is_opened_again(tmp_path: Path) -> None:
    async def scenario() -> None:
        path = tmp_path / "access.log"
        log = AccessLog(path, clock=SystemClock())
        async with serving(hello, finished=log.write) as server:
            await server.exchange(b"GET / HTTP/1.0\r\n\r\n")
            path.rename(tmp_path / "access.log.1")
            log.reopen()
            async with asyncio.timeout(5):
                while not path.exists():  # noqa: ASYNC110 - no further request is needed
                    await asyncio.sleep(0.01)
            await server.exchange(b"GET / HTTP/1.0\r\n\r\n")
        await log.close()
        assert len((tmp_path / "access.log.1").read_text().splitlines()) == 1
        assert len(path.read_text().splitlines()) == 1

    run(scenario())
