"""RPC over TCP: authentication, unauthenticated peers, priorities and unresponsive peers."""

import asyncio
import os
import signal
import ssl
import subprocess
import sys
from collections.abc import Coroutine
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from placement.errors import PeerUnavailable, ProtocolError
from placement.rpc import client as client_module
from placement.rpc import server as server_module
from placement.rpc.client import RpcClient
from placement.rpc.frames import (
    AUTHENTICATION_FEATURE,
    BACKGROUND_FLAG,
    FRAME_HEADER,
    HANDSHAKE_FRAME_SIZE_BYTES_MAX,
    LAST_PRIORITY,
    FrameKind,
    RequestNotSent,
    ResponseLost,
    encode_background_flags,
    encode_hello,
)
from placement.rpc.handshake import (
    ClusterKey,
    Handshake,
    Role,
    TcpEndpoint,
    format_address,
    node_server_name,
    parse_address,
)
from placement.rpc.server import Request, RpcServer
from placement.rpc.sockets import local_socket_name
from placement.runtime.tls import TlsFiles, client_context, server_context
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.signals import suspend
from tests.support.waiting import eventually_async

KEY = ClusterKey(bytes(range(32)))
OTHER_KEY = ClusterKey(bytes(32))
ECHO, NEVER = 1, 2


def run[T](scenario: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(scenario)


def frame(kind: int, header: bytes, payload: bytes = b"", size: int | None = None) -> bytes:
    total = len(header) + len(payload) if size is None else size
    return FRAME_HEADER.pack(total, 0, 0, kind, 0, len(header), 0) + header + payload


@asynccontextmanager
async def listening(seen: list[Request] | None = None, tls: ssl.SSLContext | None = None):
    def echo(request: Request) -> None:
        request.reply(bytes(request.header), (request.payload,))

    def never(request: Request) -> None:
        if seen is not None:
            seen.append(request)

    server = RpcServer({ECHO: echo, NEVER: never}, name="node")
    port = await server.listen_tcp("127.0.0.1", 0, KEY, tls)
    try:
        yield server, port
    finally:
        await server.close(drain_seconds=0.05)


def test_peers_with_the_same_key_can_communicate() -> None:
    async def scenario() -> None:
        async with listening() as (server, port):
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="gateway")
            reply = await client.call(ECHO, b"head", [bytes(3_000_000)])
            assert bytes(reply.header) == b"head"
            assert len(reply.payload) == 3_000_000
            assert [c.peer_name for c in server.connections] == ["gateway"]
            await client.close()

    run(scenario())


def test_a_wrong_key_is_one_clear_error_on_both_ends(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with listening() as (server, port):
            with pytest.raises(PeerUnavailable, match="the peer has a different cluster key"):
                await RpcClient.connect(
                    TcpEndpoint("127.0.0.1", port, OTHER_KEY), name="x", timeout_seconds=0.3
                )
            await eventually_async(lambda: not server.connections)

    run(scenario())
    messages = [record.getMessage() for record in caplog.records]
    assert sum("cannot connect" in words for words in messages) == 1
    assert any(
        "an unauthenticated peer closed: the peer has a different cluster key" in words
        for words in messages
    )


def test_peer_without_a_key_is_rejected_in_both_directions() -> None:
    with pytest.raises(ProtocolError, match="does not authenticate"):
        Handshake("a", Role.LISTENS, KEY).receive_hello(*encode_hello("b"))
    with pytest.raises(ProtocolError, match="requires a cluster key"):
        Handshake("a").receive_hello(*Handshake("b", Role.LISTENS, KEY).hello)
    with pytest.raises(ProtocolError, match="does not authenticate"):
        Handshake("a", Role.LISTENS, KEY).receive_hello(
            *encode_hello("b", AUTHENTICATION_FEATURE, b"short")
        )


def test_a_proof_is_good_for_one_connection_and_one_direction() -> None:
    dialer, listener = Handshake("d", Role.DIALS, KEY), Handshake("l", Role.LISTENS, KEY)
    _, dialers_proof = dialer.receive_hello(*listener.hello)
    _, listeners_proof = listener.receive_hello(*dialer.hello)
    assert dialers_proof is not None
    assert listeners_proof is not None
    assert dialer.verify_proof(listeners_proof).name == "l"
    assert listener.verify_proof(dialers_proof).name == "d"
    with pytest.raises(ProtocolError, match="a different cluster key"):
        dialer.verify_proof(dialers_proof)  # reflected
    again = Handshake("l", Role.LISTENS, KEY)
    again.receive_hello(*dialer.hello)
    with pytest.raises(ProtocolError, match="a different cluster key"):
        again.verify_proof(dialers_proof)  # replayed
    with pytest.raises(ProtocolError, match="not a hello"):
        Handshake("l", Role.LISTENS, KEY).verify_proof(dialers_proof)


def test_wrong_key_length_and_invalid_addresses_are_rejected() -> None:
    for wrong in (b"", bytes(31), bytes(33)):
        with pytest.raises(ValueError, match="32 bytes"):
            ClusterKey(wrong)
    assert "01" not in repr(KEY)
    assert parse_address("node-1:9100") == ("node-1", 9100)
    assert parse_address("[::1]:7") == ("::1", 7)
    assert format_address("::1", 7) == "[::1]:7"
    for odd in ("", "node", ":9100", "node:", "node:x", "node:70000", "::1:7", "node:-1"):
        with pytest.raises(ValueError, match="HOST:PORT"):
            parse_address(odd)


def _send_unauthenticated(data: bytes, caplog: pytest.LogCaptureFixture) -> str:
    """Send `data` as an unauthenticated peer and return what the listener logs."""

    async def scenario() -> None:
        async with listening() as (server, port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(data)
            async with asyncio.timeout(5):
                while await reader.read(4096):
                    pass
            await eventually_async(lambda: not server.connections)
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()

    run(scenario())
    return caplog.messages[-1]


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"GET / HTTP/1.1\r\nHost: node\r\n\r\n", "does not speak this protocol"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(60), "not speak this protocol"),
        (frame(FrameKind.HELLO, b"", size=HANDSHAKE_FRAME_SIZE_BYTES_MAX + 1), "not speak this"),
        (frame(FrameKind.HELLO, b"OSTRAKA"), "too short"),
        (frame(FrameKind.HELLO, b"OSTRAKB\x00" + bytes(12)), "does not speak this protocol"),
        (
            frame(FrameKind.HELLO, b"OSTRAKA\x00\x02\x00\x03\x00" + bytes(8)),
            "speaks versions 2 to 3 of this protocol, this end 1 to 1",
        ),
        (frame(FrameKind.CALL, b"x"), "first frame is not a hello"),
        (frame(FrameKind.PING, b""), "first frame is not a hello"),
        (frame(FrameKind.PROOF, bytes(32)), "first frame is not a hello"),
        (
            frame(FrameKind.HELLO, *encode_hello("x", AUTHENTICATION_FEATURE, bytes(32))) * 2,
            "second hello",
        ),
        (
            frame(FrameKind.HELLO, *encode_hello("x", AUTHENTICATION_FEATURE, bytes(32)))
            + frame(FrameKind.PROOF, bytes(32)),
            "a different cluster key",
        ),
    ],
)
def test_invalid_handshake_is_rejected_with_a_reason(
    data: bytes, words: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert words in _send_unauthenticated(data, caplog)


@settings(max_examples=40, deadline=None)
@given(st.lists(st.binary(max_size=200), max_size=5), st.booleans())
def test_unauthenticated_bytes_never_reach_a_handler(pieces: list[bytes], greet: bool) -> None:
    async def scenario() -> None:
        seen: list[Request] = []
        async with listening(seen) as (server, port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            if greet:
                writer.write(
                    frame(FrameKind.HELLO, *encode_hello("x", AUTHENTICATION_FEATURE, bytes(32)))
                )
            # The listener may close the connection at any time, and uvloop then raises
            # RuntimeError.
            with suppress(RuntimeError, ConnectionError):
                for piece in pieces:
                    writer.write(piece)
                    await asyncio.sleep(0)
                writer.write_eof()
            async with asyncio.timeout(5):
                with suppress(ConnectionError):
                    while await reader.read(4096):
                        pass
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()
            await eventually_async(lambda: not server.connections)
            assert not seen
            # The server still works.
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="g")
            assert bytes((await client.call(ECHO, b"still here")).header) == b"still here"
            await client.close()

    run(scenario())


def test_peer_that_sends_no_hello_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("placement.rpc.frame_streams.HANDSHAKE_TIMEOUT_SECONDS", 0.1)

    async def scenario() -> None:
        async with listening() as (server, port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            async with asyncio.timeout(5):
                with suppress(ConnectionError):
                    while await reader.read(4096):
                        pass
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()
            await eventually_async(lambda: not server.connections)

    run(scenario())


def test_unauthenticated_connections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "UNAUTHENTICATED_MAX", 3)

    async def scenario() -> None:
        async with listening() as (server, port):
            streams = [await asyncio.open_connection("127.0.0.1", port) for _ in range(6)]
            await eventually_async(lambda: len(server.connections) == 3)
            for _, writer in streams:
                writer.close()
                with suppress(ConnectionError):
                    await writer.wait_closed()

    run(scenario())


def test_priority_reaches_the_handler_in_flags_that_earlier_releases_ignore() -> None:
    async def scenario() -> None:
        seen: list[Request] = []
        async with listening(seen) as (_, port):
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="g")
            priorities = [None, *range(LAST_PRIORITY + 1)]
            calls = [client.call(NEVER, b"", priority=priority) for priority in priorities]
            await eventually_async(lambda: len(seen) == len(calls))
            assert [request.priority for request in seen] == priorities
            assert not any(request.is_job for request in seen)
            assert encode_background_flags(LAST_PRIORITY) == BACKGROUND_FLAG
            for call in calls:
                call.cancel()
            await client.close()

    run(scenario())


def test_many_large_responses_at_once_do_not_close_the_connection() -> None:
    async def scenario() -> None:
        seen: list[Request] = []
        async with listening(seen) as (_, port):
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="g")
            calls = [client.call(NEVER, b"", priority=0) for _ in range(24)]
            await eventually_async(lambda: len(seen) == len(calls))
            body = bytes(4 << 20)

            async def respond(request: Request) -> None:
                await request.connection.wait_until_writable()
                request.reply(b"", [body])

            await asyncio.gather(*[respond(request) for request in seen])
            assert {len(reply.payload) for reply in await asyncio.gather(*calls)} == {len(body)}
            await client.close()

    run(scenario())


def test_bytes_of_open_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "REQUESTS_SIZE_BYTES_MAX", 1 << 20)

    async def scenario() -> None:
        seen: list[Request] = []
        async with listening(seen) as (_, port):
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="g")
            calls = [client.call(NEVER, b"", [bytes(400_000)]) for _ in range(20)]
            await eventually_async(lambda: len(seen) >= 3)
            await asyncio.sleep(0.05)
            assert len(seen) <= 4
            completed = 0
            while completed < 20:
                await eventually_async(lambda: any(request.open for request in seen))
                for request in [r for r in seen if r.open]:
                    request.reply(b"")
                    completed += 1
            await asyncio.gather(*calls)
            await client.close()

    run(scenario())


def test_client_started_early_connects_when_the_peer_appears() -> None:
    async def scenario() -> None:
        async with listening() as (_, port):
            pass
        client = RpcClient.dial(TcpEndpoint("127.0.0.1", port, KEY), name="g")
        with pytest.raises(RequestNotSent):
            await client.call(ECHO, b"")
        server = RpcServer({ECHO: lambda request: request.reply(b"hi")}, name="node")
        await server.listen_tcp("127.0.0.1", port, KEY)
        await eventually_async(lambda: client.connected)
        assert bytes((await client.call(ECHO, b"")).header) == b"hi"
        await client.close()
        await server.close(drain_seconds=0.05)

    run(scenario())


def test_rpc_works_over_tls(tmp_path: Path) -> None:
    certificate, key = certificate_for_loopback(tmp_path)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(certificate, key)
    dialing = ssl.create_default_context(cafile=str(certificate))

    async def scenario() -> None:
        async with listening(tls=serving) as (_, port):
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY, dialing), name="g")
            reply = await client.call(ECHO, b"", [bytes(2_000_000)])
            assert len(reply.payload) == 2_000_000
            await client.close()
            with pytest.raises(PeerUnavailable):
                await RpcClient.connect(
                    TcpEndpoint("127.0.0.1", port, KEY), name="g", timeout_seconds=0.3
                )

    run(scenario())


def test_failed_tls_handshakes_do_not_block_other_connections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "UNAUTHENTICATED_MAX", 3)
    certificate, key = certificate_for_loopback(tmp_path)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(certificate, key)
    dialing = ssl.create_default_context(cafile=str(certificate))

    async def scenario() -> None:
        async with listening(tls=serving) as (server, port):
            for _ in range(4):  # like a load balancer's TCP health check
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.close()
            client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY, dialing), name="g")
            assert bytes((await client.call(ECHO, b"let in")).header) == b"let in"
            assert len(server.connections) == 1
            await client.close()

    run(scenario())


@pytest.mark.parametrize("listener", ["same user", "other user", "none"])
def test_local_socket_is_used_only_if_the_same_user_listens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listener: str
) -> None:
    name, user = local_socket_name(str(tmp_path), "node:1"), os.geteuid()
    if listener == "other user":
        monkeypatch.setattr(os, "geteuid", lambda: user + 1)

    async def scenario() -> None:
        async with listening() as (server, port):
            if listener != "none":
                await server.listen_local(name, KEY)
            client = await RpcClient.connect(
                TcpEndpoint("127.0.0.1", port, KEY, None, name), name="g"
            )
            assert bytes((await client.call(ECHO, b"hello")).header) == b"hello"
            hosts = [c.protocol.peer_host for c in server.connections if c.is_authenticated]
            assert hosts == ["" if listener == "same user" else "127.0.0.1"]
            await client.close()

    run(scenario())


def test_local_socket_requires_the_cluster_key(tmp_path: Path) -> None:
    name = local_socket_name(str(tmp_path), "node:1")

    async def scenario() -> None:
        async with listening() as (server, port):
            await server.listen_local(name, OTHER_KEY)
            endpoint = TcpEndpoint("127.0.0.1", port, KEY, None, name)
            with pytest.raises(PeerUnavailable, match="different cluster key"):
                await RpcClient.connect(endpoint, name="g", timeout_seconds=0.2)

    run(scenario())


_SERVE = """
import asyncio, sys
from placement.rpc.handshake import ClusterKey
from placement.rpc.server import RpcServer
async def main():
    server = RpcServer({1: lambda request: request.reply(b"x")}, name="node")
    print(await server.listen_tcp("127.0.0.1", 0, ClusterKey(bytes(range(32)))), flush=True)
    await asyncio.Event().wait()
asyncio.run(main())
"""


def test_connection_to_a_hung_peer_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "PING_INTERVAL_SECONDS", 0.1)
    monkeypatch.setattr(client_module, "SILENCE_SECONDS_MAX", 0.45)
    peer = subprocess.Popen(
        [sys.executable, "-c", _SERVE], stdout=subprocess.PIPE, cwd=Path(__file__).parents[4]
    )
    assert peer.stdout is not None

    async def scenario(port: int) -> None:
        client = await RpcClient.connect(TcpEndpoint("127.0.0.1", port, KEY), name="g")
        await asyncio.sleep(0.8)
        assert client.connected
        suspend(peer.pid)
        with pytest.raises(ResponseLost, match="silent"):
            await client.call(ECHO, b"")
        os.kill(peer.pid, signal.SIGCONT)
        await eventually_async(lambda: client.connected)
        await client.close()

    try:
        run(scenario(int(peer.stdout.readline())))
    finally:
        peer.kill()
        peer.wait()
        peer.stdout.close()


def test_node_that_took_over_the_address_of_another_is_refused() -> None:
    async def scenario() -> None:
        async with listening() as (server, port):
            endpoint = TcpEndpoint("127.0.0.1", port, KEY, node="a:1")
            for name in ("node", node_server_name("a:1")):  # an earlier release, and this one
                server.name = name
                await (await RpcClient.connect(endpoint, name="x")).close()
            server.name = node_server_name("b:1")
            with pytest.raises(PeerUnavailable, match="node b:1 responds there instead"):
                await RpcClient.connect(endpoint, name="x", timeout_seconds=0.3)

    run(scenario())


def test_certificate_must_match_the_name_when_connecting_to_an_ip(tmp_path: Path) -> None:
    certificate, key = map(str, certificate_for_loopback(tmp_path))
    tls = client_context(TlsFiles(certificate))

    async def scenario() -> None:
        async with listening(tls=server_context(certificate, key)) as (_, port):
            other = TcpEndpoint("node.invalid", port, KEY, tls, ip="127.0.0.1")
            with pytest.raises(PeerUnavailable, match="Hostname mismatch"):
                await RpcClient.connect(other, name="x", timeout_seconds=0.3)

    run(scenario())


def test_cancelled_connect_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with listening() as (_, port):
            for steps in range(12):
                client = RpcClient.dial(TcpEndpoint("127.0.0.1", port, KEY), name="x")
                for _ in range(steps):
                    await asyncio.sleep(0)
                await client.close()

    run(scenario())
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []
