"""Rare etcd conditions: streams that hang, end or are not read, and an etcd that is out of space.

The peer of the streams is grpcio, an independent implementation of the protocol.
"""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.etcd import EtcdMetastore, EtcdOptions, calls, frames
from placement.metastore.etcd.calls import STREAM_WINDOW, ResponseStream, StreamingGrpcClient
from placement.metastore.etcd.errors import CallFailed, StatusCode
from placement.metastore.etcd.members import EtcdConnections, NoSpace, UnaryMethod
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.metastore.etcd.watch import WatchRange, watch
from placement.metastore.interface import DeleteRange, Txn, TxnResult
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.signals import suspend

_SERVE = """
import asyncio, itertools
import grpc.aio
async def main():
    options = [("grpc.http2.min_ping_interval_without_data_ms", 10), ("grpc.http2.max_ping_strikes", 0)]
    server = grpc.aio.server(options=options)
    cancelled = asyncio.Event()
    async def watch(requests, context):
        request = await anext(requests)
        if request == b"report cancellation":  # it may arrive before the yield below returns
            context.add_done_callback(lambda _: cancelled.set())
        yield b""
        if request.isdigit():
            for number in itertools.count():
                yield bytes([number % 256]) * int(request)
        elif request == b"fail":
            await context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        elif request == b"await cancellation":
            await cancelled.wait()
        elif request != b"end":
            await asyncio.Event().wait()
    handlers = {"Watch": grpc.stream_stream_rpc_method_handler(watch)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("etcdserverpb.Watch", handlers)])
    print(server.add_insecure_port("127.0.0.1:0"), flush=True)
    await server.start()
    await asyncio.Event().wait()
asyncio.run(main())
"""


class Peer(NamedTuple):
    """A gRPC server whose streams behave as their requests say."""

    process: subprocess.Popen[bytes]
    address: str

    def run(self, scenario: Callable[[StreamingGrpcClient], Awaitable[None]]) -> None:
        async def whole() -> None:
            client = StreamingGrpcClient(self.address, None)
            async with asyncio.timeout(20):
                await scenario(client)
            await client.close()

        asyncio.run(whole())


@pytest.fixture(scope="module")
def peer() -> Iterator[Peer]:
    with subprocess.Popen([sys.executable, "-c", _SERVE], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield Peer(process, f"127.0.0.1:{int(process.stdout.readline())}")
        finally:
            process.kill()


async def open_stream(client: StreamingGrpcClient, request: bytes) -> ResponseStream:
    stream = await client.open("/etcdserverpb.Watch/Watch", request, metadata=())
    assert await stream.read() == b""
    return stream


def test_watch_detects_a_hung_member(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pings continue while a watch is idle."""
    monkeypatch.setattr(calls, "PING_INTERVAL_SECONDS", 0.1)
    monkeypatch.setattr(calls, "PING_TIMEOUT_SECONDS", 0.5)

    async def scenario(client: StreamingGrpcClient) -> None:
        reading = asyncio.create_task((await open_stream(client, b"idle")).read())
        await asyncio.sleep(0.8)
        assert not reading.done()
        suspend(peer.process.pid)
        try:
            with pytest.raises(CallFailed, match="ping"):
                await reading
        finally:
            peer.process.send_signal(signal.SIGCONT)
        await open_stream(client, b"idle")

    peer.run(scenario)


@pytest.mark.parametrize("size_bytes", [10_000, 3 * STREAM_WINDOW])
def test_unread_stream_is_bounded_and_delays_no_other(peer: Peer, size_bytes: int) -> None:
    async def scenario(client: StreamingGrpcClient) -> None:
        unread, other = [await open_stream(client, b"%d" % size_bytes) for _ in range(2)]
        for stream in (other, unread):
            assert len(unread._buffer) <= STREAM_WINDOW
            for number in range(6 * STREAM_WINDOW // size_bytes):
                assert await stream.read() == bytes([number % 256]) * size_bytes

    peer.run(scenario)


@pytest.mark.parametrize(
    ("request_", "details"), [(b"end", "the stream ended"), (b"fail", "etcdserver: no leader")]
)
def test_end_of_a_stream_is_an_error(peer: Peer, request_: bytes, details: str) -> None:
    async def scenario(client: StreamingGrpcClient) -> None:
        stream = await open_stream(client, request_)
        with pytest.raises(CallFailed) as caught:
            await stream.read()
        assert (caught.value.status, caught.value.details) == (StatusCode.UNAVAILABLE, details)

    peer.run(scenario)


def test_cancellation_reaches_the_peer(peer: Peer) -> None:
    async def scenario(client: StreamingGrpcClient) -> None:
        witness = await open_stream(client, b"await cancellation")
        stream = await open_stream(client, b"report cancellation")
        reading = asyncio.create_task(stream.read())
        await asyncio.sleep(0)
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading
        stream.cancel()
        with pytest.raises(CallFailed, match="the stream ended"):
            await witness.read()

    peer.run(scenario)


def test_closing_the_client_ends_its_watches(peer: Peer) -> None:
    async def scenario(_: StreamingGrpcClient) -> None:
        options = EtcdOptions((f"http://{peer.address}",))
        members = EtcdConnections(options, clock=SystemClock(), randomness=SystemRandomness())
        batches = watch(members, options, SystemClock(), WatchRange(b"a"), 0)
        await anext(batches)
        waiting = asyncio.ensure_future(anext(batches))
        await asyncio.sleep(0)
        await members.close()
        with pytest.raises(MetastoreUnavailable, match="closed"):
            await waiting

    peer.run(scenario)


async def test_messages_are_reassembled_from_any_pieces() -> None:
    sent, stream = [b"", b"one", bytes(300)], ResponseStream(Mock(), 1, 0)

    async def receive() -> None:
        for byte in b"".join(map(frames.encode_message, sent)) + b"\x01\0\0\0\0":
            stream.receive(frames.Frame(frames.DATA, 0, 1, bytes([byte])))
            await asyncio.sleep(0)

    receiving = asyncio.create_task(receive())
    assert [await stream.read() for _ in sent] == sent
    with pytest.raises(CallFailed, match="compressed"):
        await stream.read()
    await receiving


async def test_deletes_are_sent_unbatched_while_etcd_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def write(_: UnaryMethod, message: bytes) -> pb.TxnResponse:
        """Behave like an etcd that is out of space (`costTxn` in server/storage/quota.go)."""
        request = pb.TxnRequest.FromString(message)
        if any(one.HasField("request_put") for one in (*request.success, *request.failure)):
            raise NoSpace("database space exceeded")
        deleted = pb.ResponseOp(response_delete_range=pb.DeleteRangeResponse(deleted=1))
        return pb.TxnResponse(succeeded=True, responses=[deleted])

    options = EtcdOptions(("http://127.0.0.1:1",))
    store = EtcdMetastore(options, clock=SystemClock(), randomness=SystemRandomness())
    monkeypatch.setattr(store._members, "write", write)

    def deletions() -> list[Awaitable[TxnResult]]:
        return [store.txn(Txn((), (DeleteRange(b"%d" % number),))) for number in range(3)]

    with pytest.raises(OutcomeUnknown, match="out of space"):
        await asyncio.gather(*deletions())
    assert all(done.succeeded for done in await asyncio.gather(*deletions()))
    await store.close()
