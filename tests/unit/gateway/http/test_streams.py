"""Streamed response bodies."""

import asyncio
from collections.abc import AsyncGenerator, Sequence

import pytest

from gateway.http.message import HttpRequest
from gateway.s3.message import ENDLESS, UNSIZED, DataUnreadable, S3Response
from placement.buffer import Buffer
from tests.support.doubles.http_doubles import Application, Connection, settle

GET = b"GET /b/g HTTP/1.1\r\nHost: h\r\n\r\n"


class FakeStream:
    """A stream that reuses one buffer and counts how many pieces were requested."""

    is_paced = False

    def __init__(self, count: int, *, fail_at: int = -1, size_bytes: int | None = None) -> None:
        self.size_bytes = 4 * count if size_bytes is None else size_bytes
        self.count, self.fail_at = count, fail_at
        self.error: Exception = RuntimeError("a shard is missing")
        self.requested = 0
        self.closed = False

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        try:
            for index in range(self.count):
                self.requested += 1
                if index == self.fail_at:
                    raise self.error
                yield [b"%02d" % index, memoryview(b"ab")]
        finally:
            self.closed = True


async def test_stream_is_read_only_when_the_transport_is_drained() -> None:
    stream = FakeStream(3)
    connection = Connection(respond_with(stream))
    connection.transport.stuck = True
    await connection.feed(GET)
    assert stream.requested == 1
    connection.transport.unstick()
    await settle()
    head, _, body = bytes(connection.transport.sent).partition(b"\r\n\r\n")
    assert b"Content-Length: 12" in head
    assert body == b"00ab01ab02ab"
    assert connection.log[0].bytes_out == 12


def respond_with(stream: FakeStream) -> Application:
    async def respond(request: HttpRequest) -> S3Response:
        return S3Response(200, body=stream)

    return respond


@pytest.mark.parametrize("stream", [FakeStream(3, fail_at=1), FakeStream(3, size_bytes=13)])
async def test_failed_or_short_stream_aborts_the_connection(stream: FakeStream) -> None:
    connection = Connection(respond_with(stream))
    await connection.feed(GET)
    assert connection.transport.aborted
    assert stream.closed
    assert connection.log[0].error_code == "InternalError"


def test_unreadable_stream_data_is_not_logged_as_a_bug(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        stream = FakeStream(3, fail_at=1)
        stream.error = DataUnreadable("lost")
        connection = Connection(respond_with(stream))
        await connection.feed(GET)
        assert connection.transport.aborted
        (request,) = connection.log
        assert (request.error_code, request.had_unreadable_data) == ("ServiceUnavailable", True)

    asyncio.run(scenario())
    assert [(line.levelname, line.exc_info) for line in caplog.records] == [("WARNING", None)]


async def test_endless_stream_stops_on_disconnect_and_on_shutdown() -> None:
    class Endless(FakeStream):
        async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
            try:
                yield [b"first"]
                while True:
                    self.requested += 1
                    yield []
                    await asyncio.sleep(0)
            finally:
                self.closed = True

    stream = Endless(0, size_bytes=ENDLESS)
    connection = Connection(respond_with(stream))
    await connection.feed(GET)
    head, _, body = bytes(connection.transport.sent).partition(b"\r\n\r\n")
    assert b"Content-Length" not in head
    assert head.endswith(b"Connection: close")
    assert body == b"first"
    assert stream.requested
    ends = [stream.closed]
    connection.protocol.shutdown()
    await settle()
    assert [*ends, stream.closed] == [False, True]
    assert connection.transport.aborted


@pytest.mark.parametrize(
    ("request_head", "sent"),
    [
        (GET, b"Transfer-Encoding: chunked\r\n\r\n4\r\n00ab\r\n4\r\n01ab\r\n0\r\n\r\n"),
        (b"GET /b/g HTTP/1.0\r\n\r\n", b"Connection: close\r\n\r\n00ab01ab"),
    ],
)
async def test_stream_of_unknown_length_signals_its_end(request_head: bytes, sent: bytes) -> None:
    connection = Connection(respond_with(FakeStream(2, size_bytes=UNSIZED)))
    await connection.feed(request_head)
    assert connection.transport.sent.endswith(sent)
    assert b"Content-Length" not in connection.transport.sent
    assert connection.transport.closed == (b"close" in sent)
    assert connection.log[0].bytes_out == 8


async def test_a_stream_is_closed_when_its_client_leaves() -> None:
    stream = FakeStream(3)
    connection = Connection(respond_with(stream))
    connection.transport.stuck = True
    await connection.feed(GET)
    connection.transport.abort()
    await settle()
    assert stream.closed
    assert connection.log[0].error_code == "ClientDisconnected"
