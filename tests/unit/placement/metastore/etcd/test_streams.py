"""Rare etcd conditions: streams that grpcio cancels, and an etcd that is out of space."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Awaitable
from typing import Any

import grpc.aio
import pytest

from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.etcd import EtcdMetastore, EtcdOptions
from placement.metastore.etcd import members as members_module
from placement.metastore.etcd.members import EtcdConnections, NoSpace, StreamMethod, UnaryMethod
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.metastore.etcd.watch import WatchRange, watch
from placement.metastore.interface import DeleteRange, Txn, TxnResult
from placement.runtime.clock import SystemClock, SystemRandomness


class InterruptedStream:
    """A stream that raises CancelledError although its caller did not cancel it."""

    def __init__(self, **_: Any) -> None:
        """Accept the arguments that grpcio passes when it creates a stream."""

    async def write(self, _: bytes) -> None:
        raise asyncio.CancelledError

    def cancel(self) -> None:
        pass


class RenewingStream(InterruptedStream):
    """A stream that renews every lease."""

    async def write(self, _: bytes) -> None:
        pass

    async def read(self) -> Any:
        return pb.LeaseKeepAliveResponse(ID=1, TTL=10)


class FakeChannel:
    """A channel whose streams all have the same class."""

    def __init__(self, kind: type[InterruptedStream]) -> None:
        self.kind = kind

    def stream(self, _: StreamMethod) -> type[InterruptedStream]:
        return self.kind

    async def close(self) -> None:
        pass


_SERVE = """
import asyncio, sys
import grpc.aio
async def main():
    options = [("grpc.http2.min_ping_interval_without_data_ms", 10), ("grpc.http2.max_ping_strikes", 0)]
    server = grpc.aio.server(options=options)
    async def watch(request, context):
        yield b""
        await asyncio.Event().wait()
    handlers = {"Watch": grpc.stream_stream_rpc_method_handler(watch)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("etcdserverpb.Watch", handlers)])
    print(server.add_insecure_port("127.0.0.1:0"), flush=True)
    await server.start()
    await asyncio.Event().wait()
asyncio.run(main())
"""


def test_watch_detects_a_hung_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pings continue while a watch is idle. The test runs at 100 times the normal speed."""
    quick = [
        (name, value // 100 if name.endswith(("keepalive_time_ms", "_timeout_ms")) else value)
        for name, value in members_module._CHANNEL_OPTIONS
    ]
    monkeypatch.setattr(members_module, "_CHANNEL_OPTIONS", quick)
    peer = subprocess.Popen([sys.executable, "-c", _SERVE], stdout=subprocess.PIPE)
    assert peer.stdout is not None

    async def scenario(port: int) -> None:
        options = EtcdOptions((f"http://127.0.0.1:{port}",))
        alone = EtcdConnections(options, clock=SystemClock(), randomness=SystemRandomness())
        stream = alone.preferred.channel.stream(StreamMethod.WATCH)()
        await stream.read()
        await asyncio.sleep(0.5)  # more pings than grpcio sends by default
        peer.send_signal(signal.SIGSTOP)
        with pytest.raises(grpc.aio.AioRpcError):
            async with asyncio.timeout(20):
                await stream.read()
        await alone.close()

    try:
        asyncio.run(scenario(int(peer.stdout.readline())))
    finally:
        peer.kill()
        peer.wait()
        peer.stdout.close()


def members(*streams: type[InterruptedStream]) -> EtcdConnections:
    """Return connections to one member per stream class. The first member is tried first."""
    urls = tuple(f"http://127.0.0.1:{port}" for port in range(1, len(streams) + 1))
    options = EtcdOptions(urls, timeout_seconds=0.3)
    made = EtcdConnections(options, clock=SystemClock(), randomness=SystemRandomness())
    made._members = [
        member._replace(channel=FakeChannel(kind))  # type: ignore[arg-type]
        for member, kind in zip(made._members, streams, strict=True)
    ]
    made._preferred = 0
    return made


def test_interrupted_call_is_retried_on_another_member() -> None:
    async def scenario() -> None:
        both = members(InterruptedStream, RenewingStream)
        assert (await both.stream_once(StreamMethod.KEEP_ALIVE, b"")).TTL == 10
        alone = members(InterruptedStream)
        with pytest.raises(MetastoreUnavailable, match="was interrupted"):
            await alone.stream_once(StreamMethod.KEEP_ALIVE, b"")
        for one in (both, alone):
            await one.close()

    asyncio.run(scenario())


def test_interrupted_watch_raises_an_error() -> None:
    async def scenario() -> None:
        alone = members(InterruptedStream)
        options = EtcdOptions(("http://127.0.0.1:1",), watch_resume_seconds=0.2)
        with pytest.raises(MetastoreUnavailable, match="was interrupted"):
            async for _ in watch(alone, options, SystemClock(), WatchRange(b"a"), 1):
                pass
        await alone.close()

    asyncio.run(scenario())


def test_cancellation_by_the_caller_propagates() -> None:
    class Hangs(InterruptedStream):
        async def write(self, _: bytes) -> None:
            await asyncio.sleep(60)

    async def scenario() -> None:
        alone = members(Hangs)
        call = asyncio.create_task(alone.stream_once(StreamMethod.KEEP_ALIVE, b""))
        await asyncio.sleep(0.01)
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        await alone.close()

    asyncio.run(scenario())


def test_deletes_are_sent_unbatched_while_etcd_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def write(_: UnaryMethod, message: bytes) -> pb.TxnResponse:
        """Behave like an etcd that is out of space (`costTxn` in server/storage/quota.go)."""
        request = pb.TxnRequest.FromString(message)
        if any(one.HasField("request_put") for one in (*request.success, *request.failure)):
            raise NoSpace("database space exceeded")
        deleted = pb.ResponseOp(response_delete_range=pb.DeleteRangeResponse(deleted=1))
        return pb.TxnResponse(succeeded=True, responses=[deleted])

    async def scenario() -> None:
        options = EtcdOptions(("http://127.0.0.1:1",))
        store = EtcdMetastore(options, clock=SystemClock(), randomness=SystemRandomness())
        monkeypatch.setattr(store._members, "write", write)

        def deletions() -> list[Awaitable[TxnResult]]:
            return [store.txn(Txn((), (DeleteRange(b"%d" % number),))) for number in range(3)]

        with pytest.raises(OutcomeUnknown, match="out of space"):
            await asyncio.gather(*deletions())
        assert all(done.succeeded for done in await asyncio.gather(*deletions()))
        await store.close()

    asyncio.run(scenario())
