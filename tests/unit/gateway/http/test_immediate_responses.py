"""Responses that need no task: order, fairness and bounds."""

import asyncio
import logging
from collections.abc import Callable

import pytest

from gateway.http.message import HttpRequest
from gateway.http.settings import HttpSettings
from gateway.s3.message import S3Response
from placement.runtime.stages import BATCH_SIZE_MAX, next_stage
from tests.support.doubles.http_doubles import Connection, FakeTransport, settle

GET = b"GET /b/%d HTTP/1.1\r\nHost: h\r\n\r\n"
PUT = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 11\r\n\r\n"
MANY = 2000


def name(request: HttpRequest) -> S3Response:
    return S3Response(200, body=request.target + b"\n")


def names(transport: FakeTransport) -> list[bytes]:
    """Return the targets of the requests that got a response, in order."""
    return [line for line in bytes(transport.sent).split(b"\n") if line.startswith(b"/b/")]


def deliver(connection: Connection, data: bytes) -> None:
    """Deliver the data as a single read from the transport."""
    buffer = connection.protocol.get_buffer(65536)
    buffer[: len(data)] = data
    connection.protocol.buffer_updated(len(data))


async def test_immediate_response_is_sent_without_a_task() -> None:
    connection = Connection(name)
    deliver(connection, GET % 1)
    await asyncio.sleep(0)
    assert names(connection.transport) == [b"/b/1"]
    assert connection.statuses() == [200]
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize("piece", [1 << 20, 1, 3, 50])
async def test_pipelined_responses_are_in_order_for_any_split(piece: int) -> None:
    connection = Connection(name)
    await connection.feed(GET % 1 + PUT + b"hello world" + b"\r\n" + GET % 2, piece=piece)
    await settle()
    assert names(connection.transport) == [b"/b/1", b"/b/k", b"/b/2"]
    assert not connection.transport.closed


async def test_pipelined_requests_yield_to_other_connections() -> None:
    busy, other = Connection(name), Connection(name)
    deliver(busy, b"".join([GET % number for number in range(MANY)]))
    deliver(other, GET % 7)
    await asyncio.sleep(0)
    assert len(busy.log) == 1, "other connections run between pipelined requests"
    assert len(other.log) == 1
    for _ in range(2 * MANY):
        await asyncio.sleep(0)
    assert names(busy.transport) == [b"/b/%d" % number for number in range(MANY)]


async def test_half_closed_client_gets_all_pipelined_responses() -> None:
    connection = Connection(name)
    deliver(connection, GET % 1 + GET % 2 + GET % 3)
    assert connection.protocol.eof_received(), "the connection stays open for the responses"
    await settle()
    assert connection.transport.closed
    assert names(connection.transport) == [b"/b/1", b"/b/2", b"/b/3"]
    half = Connection(name)
    deliver(half, GET % 1 + (GET % 2)[:9])
    half.protocol.eof_received()
    await settle()
    assert half.transport.closed, "an incomplete request is dropped"
    assert names(half.transport) == [b"/b/1"]


async def test_next_request_waits_until_the_response_is_drained() -> None:
    connection = Connection(name)
    connection.transport.stuck = True
    await connection.feed(GET % 1 + GET % 2)
    assert connection.log == []
    connection.transport.unstick()
    await settle()
    assert names(connection.transport) == [b"/b/1", b"/b/2"]


@pytest.mark.parametrize("end", [FakeTransport.unstick, FakeTransport.close])
async def test_undrained_response_counts_against_the_request_limit(
    end: Callable[[FakeTransport], None],
) -> None:
    """Unsent responses stay in memory, so they must count against the admission limit."""
    connection = Connection(name, HttpSettings(requests_max=1))
    admission = connection.service.admission
    connection.transport.stuck = True
    await connection.feed(GET % 1)
    assert admission.requests == 1
    assert not admission.enter(0)
    end(connection.transport)
    await settle()
    assert admission.requests == 0


async def test_disconnect_before_the_response_is_drained_is_recorded() -> None:
    connection = Connection(name)
    connection.transport.stuck = True
    await connection.feed(GET % 1 + GET % 2)
    connection.transport.close()
    await settle()
    assert [request.error_code for request in connection.log] == ["ClientDisconnected"]


async def test_shutdown_between_requests_makes_the_next_one_the_last() -> None:
    connection = Connection(name)
    deliver(connection, GET % 1 + GET % 2 + GET % 3)
    await asyncio.sleep(0)
    connection.protocol.shutdown()
    await settle()
    assert names(connection.transport) == [b"/b/1", b"/b/2"]
    assert connection.transport.eof_written, "half-closed so that the client can read the response"


async def test_request_that_gets_its_task_after_shutdown_can_be_cancelled() -> None:
    async def wait_forever(request: HttpRequest) -> S3Response:
        return await asyncio.Future()

    connection = Connection(wait_forever)
    deliver(connection, GET % 1)
    connection.protocol.shutdown()
    await settle()
    (task,) = connection.state.tasks
    task.cancel()
    await settle()
    assert connection.transport.aborted
    assert connection.service.admission.requests == 0


async def test_burst_of_immediate_requests_is_not_rejected_as_overload() -> None:
    async def staged(request: HttpRequest) -> S3Response:
        await next_stage()
        return name(request)

    first = Connection(name, HttpSettings(requests_max=BATCH_SIZE_MAX))
    first.service.application = staged
    for number in range(3 * BATCH_SIZE_MAX):
        other = Connection(name)
        other.protocol._worker = first.service
        deliver(other, GET % number)
    await settle()
    assert first.statuses() == [200] * 3 * BATCH_SIZE_MAX


async def test_unread_bodies_are_discarded() -> None:
    connection = Connection(name)
    await connection.feed(PUT)
    assert names(connection.transport) == [b"/b/k"]
    await connection.feed(b"hello world" + GET % 1)
    assert names(connection.transport) == [b"/b/k", b"/b/1"]


def test_an_exception_or_unsafe_header_is_an_internal_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        def fail(request: HttpRequest) -> S3Response:
            raise KeyError("a bug")

        def inject(request: HttpRequest) -> S3Response:
            return S3Response(200, [("x-amz-meta-a", "b\r\nEvil: 1")])

        for application in (fail, inject):
            connection = Connection(application)
            await connection.feed(GET % 1)
            assert b"500 Internal Server Error" in connection.transport.sent
            assert b"a bug" not in connection.transport.sent
            assert b"Evil" not in connection.transport.sent
            assert connection.log[0].error_code == "InternalError"
            assert connection.log[0].had_internal_error
            assert not connection.transport.closed
            assert connection.service.admission.requests == 0

    with caplog.at_level(logging.ERROR):
        asyncio.run(scenario())
    assert "KeyError: 'a bug'" in caplog.text
