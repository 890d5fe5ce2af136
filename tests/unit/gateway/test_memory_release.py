"""Reference counting alone frees the memory of a request.

Objects in reference cycles accumulate until the garbage collector runs (see
`ops.processes.startup.GC_THRESHOLD`). If they hold bodies, that can be a hundred megabytes.
"""

import asyncio
import gc
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from gateway.access.authorization import RequestAuthorizer
from gateway.app import Gateway
from gateway.blobs.read.reader import BlobReader
from gateway.http.message import HttpRequest
from gateway.http_client.client import REQUEST_ERRORS, HttpClient, Request, Response
from gateway.http_client.download import StreamedResponse
from gateway.metrics import RequestCounts
from gateway.operations import keepalive_responses
from gateway.operations.keepalive_responses import (
    EarlyHeadersCallback,
    KeepaliveStream,
    with_keepalive,
)
from gateway.operations.registry import OPERATIONS
from gateway.s3.chunked import AwsChunkedDecoder
from gateway.s3.errors import ClientDisconnected
from gateway.s3.message import S3Request, S3Response
from tests.support.doubles import object_store
from tests.support.doubles.authorization import (
    UnreadableBody,
    create_rig,
    send_request,
    set_bucket_policy,
)
from tests.support.doubles.chunked_bodies import DATA, FORMS, encode, payload_of
from tests.support.doubles.gateway_app import context_of, s3_request


@dataclass
class Survivors:
    """The number of objects of the given classes that outlived a block."""

    count: int = -1


@contextmanager
def count_survivors(*kinds: type) -> Iterator[Survivors]:
    """Count the objects that the block creates and leaves alive, with the collector disabled."""
    survivors = Survivors()
    gc.disable()
    gc.collect(0)  # from now on, the youngest generation holds only the block's objects
    try:
        yield survivors
        survivors.count = sum(1 for thing in gc.get_objects(0) if isinstance(thing, kinds))
    finally:
        gc.enable()


async def test_reader_with_cancelled_calls_is_freed() -> None:
    data = random.Random(1).randbytes(object_store.LARGE)
    async with object_store.running(object_store.three_nodes()) as f:
        stored = await f.write(data)
        for node in f.nodes.values():
            next(iter(node.drives.values())).slow_seconds = 0.5  # a spare responds first
        with count_survivors(BlobReader) as survivors:
            assert await f.read(stored) == data
            await asyncio.sleep(0)  # let the cancelled tasks finish
        assert f.nodes["n0"].calls.count("get") > 1
        assert survivors.count == 0


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("buffered", [True, False])
def test_chunked_body_is_freed(form: str, buffered: bool) -> None:
    async def read() -> None:
        payload = payload_of(encode(DATA[:9000], form), 9000, form, buffered=buffered)
        assert await payload.read_all(9000) == DATA[:9000]

    with count_survivors(AwsChunkedDecoder) as survivors:
        asyncio.run(read())
    assert survivors.count == 0


class CopyBuffer:
    """Stands for the buffers that a copy holds in its local variables."""


@pytest.mark.parametrize("failure", [ClientDisconnected, OSError])
@pytest.mark.parametrize("response", ["not started", "read", "never read"])
async def test_failed_copy_is_freed(
    failure: type[Exception], response: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keepalive_responses, "KEEPALIVE_SECONDS", 0.001)
    may_fail = asyncio.Event()

    async def copy(_context: object, _params: object, announce: EarlyHeadersCallback) -> S3Response:
        _buffer = CopyBuffer()
        async with asyncio.timeout(None) as _limit:  # refers to the task, as in `LargeWriter`
            if response != "not started":
                announce([])
                await may_fail.wait()
            raise failure

    async def serve(context: Any) -> None:
        stream = (await with_keepalive(id, copy)(context, s3_request("PUT"))).body
        assert isinstance(stream, KeepaliveStream)
        stream.error_response = lambda _: S3Response(500, [], b"<Error/>")
        may_fail.set()
        if response == "read":
            assert [group async for group in stream.chunks()][-1] == [b"<Error/>"]

    with count_survivors(CopyBuffer) as survivors:
        with suppress(failure):
            await serve(None)
        await asyncio.sleep(0.01)
    assert survivors.count == 0


async def test_authorized_request_is_freed() -> None:
    rig = await create_rig()
    await set_bucket_policy(rig)
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())

    async def send(method: str, target: bytes) -> int:
        http = HttpRequest(
            method,
            target,
            {"host": "h", "content-length": "0"},
            UnreadableBody(0),
            False,
            "",
            0.0,
            "id",
        )
        return (await send_request(gateway, http)).status

    with count_survivors(RequestAuthorizer, S3Request) as survivors:
        assert await send("GET", b"/bucket/pub/missing") == 403
        assert await send("PUT", b"/bucket/k") == 403
    assert survivors.count == 0


REPLIES = {
    "kept open": b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndata",
    "closed": b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\ndata",
    "cut off": b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ndata",
    "malformed": b"data",
    "missing": b"",
}


@pytest.mark.parametrize("reply", REPLIES)
@pytest.mark.parametrize("new_response", [None, StreamedResponse])
async def test_outgoing_request_and_its_response_are_freed(reply: str, new_response: Any) -> None:
    """A standby site receives every object in such responses, and an offsite copy sends them."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"body")
            writer.write(REPLIES[reply])
            if reply == "kept open":
                await reader.read()

    async def is_successful(client: HttpClient, url: str) -> bool:
        request = Request.to_url("PUT", url, {}, b"body")
        with suppress(*REQUEST_ERRORS):
            async with client.exchange(request, new_response) as connection:
                await connection.read_body()
                return True
        return False

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        client = HttpClient(timeout_seconds=30, body_size_bytes_max=100, is_direct=True)
        with closing(client), count_survivors(Request, Response) as survivors:
            assert await is_successful(client, url) == (reply in ("kept open", "closed"))
            await asyncio.sleep(0.01)
    assert survivors.count == 0
