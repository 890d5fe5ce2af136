"""The TLS layer of RPC connections, mostly against the event loop's own TLS as the peer."""

import asyncio
import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from placement.runtime import tls_transport
from placement.runtime.tls import TlsFiles, client_context, server_context
from placement.runtime.tls_transport import TlsTransport, connect_tls
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.waiting import eventually_async

HOST = "127.0.0.1"
Contexts = tuple[ssl.SSLContext, ssl.SSLContext]


class Recorder(asyncio.BufferedProtocol):
    """Records what it receives, by default through a buffer smaller than a TLS record."""

    def __init__(self, buffer_size: int = 10_000) -> None:
        self.transport: Any = None
        self.received = bytearray()
        self.lost: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.is_paused = False
        self._buffer = memoryview(bytearray(buffer_size))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set_result(exc)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.received += self._buffer[:nbytes]

    def pause_writing(self) -> None:
        self.is_paused = True

    def resume_writing(self) -> None:
        self.is_paused = False


@pytest.fixture(scope="module")
def contexts(tmp_path_factory: pytest.TempPathFactory) -> Contexts:
    certificate, key = certificate_for_loopback(tmp_path_factory.mktemp("tls"))
    return server_context(str(certificate), str(key)), client_context(TlsFiles(str(certificate)))


async def listen(accept: Callable[[], asyncio.BaseProtocol], **options: Any) -> tuple[Any, int]:
    listener = await asyncio.get_running_loop().create_server(accept, HOST, 0, **options)
    return listener, listener.sockets[0].getsockname()[1]


async def connect_pair(contexts: Contexts, own_side: str) -> tuple[Recorder, Recorder]:
    """Return the protocol on top of `TlsTransport`, and its peer on top of the loop's TLS."""
    # At a close, asyncio's TLS drops the bytes that do not fit into the protocol's buffer.
    own, peer = Recorder(), Recorder(2 << 20)
    if own_side == "client":
        listener, port = await listen(lambda: peer, ssl=contexts[0])
        await connect_tls(own, HOST, port, contexts[1])
    else:
        listener, port = await listen(lambda: TlsTransport(own, contexts[0]))
        loop = asyncio.get_running_loop()
        await loop.create_connection(lambda: peer, HOST, port, ssl=contexts[1])
    await eventually_async(lambda: own.transport and peer.transport)
    listener.close()
    return own, peer


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("own_side", ["client", "server"])
def test_bytes_arrive_in_order_and_before_the_close(
    contexts: Contexts, own_side: str, run: Any
) -> None:
    parts = [os.urandom(size) for size in (24, 0, 16_000, 500, 65_537, 3, 700_000, 16_384, 1)]

    async def scenario() -> None:
        own, peer = await connect_pair(contexts, own_side)
        peer.transport.writelines(parts)
        await eventually_async(lambda: own.received == b"".join(parts))
        own.transport.writelines(parts)
        own.transport.write(b"".join(parts))
        own.transport.close()
        assert await peer.lost is None
        assert await own.lost is None
        assert peer.received == b"".join(parts) * 2

    run(scenario())


def test_a_peer_that_stops_reading_pauses_the_writer(contexts: Contexts) -> None:
    async def scenario() -> None:
        own, peer = await connect_pair(contexts, "server")
        peer.transport.pause_reading()
        own.transport.write(bytes(16 << 20))
        await eventually_async(lambda: own.is_paused)
        peer.transport.resume_reading()
        await eventually_async(lambda: not own.is_paused and len(peer.received) == 16 << 20)
        peer.transport.close()
        assert await own.lost is None
        await peer.lost

    uvloop.run(scenario())


def test_a_damaged_record_closes_the_connection(contexts: Contexts) -> None:
    async def scenario() -> None:
        own, peer = await connect_pair(contexts, "server")
        record = b"\x17\x03\x03\x00\x40" + bytes(0x40)
        os.write(peer.transport.get_extra_info("socket").fileno(), record)
        assert isinstance(await own.lost, ssl.SSLError)
        assert not own.received
        await peer.lost

    uvloop.run(scenario())


def test_an_untrusted_certificate_is_rejected(contexts: Contexts, tmp_path: Path) -> None:
    other, _ = certificate_for_loopback(tmp_path)

    async def scenario() -> None:
        client, server = Recorder(), Recorder()
        listener, port = await listen(lambda: TlsTransport(server, contexts[0]))
        with pytest.raises(ssl.SSLCertVerificationError):
            await connect_tls(client, HOST, port, client_context(TlsFiles(str(other))))
        assert client.transport is server.transport is None
        listener.close()

    uvloop.run(scenario())


def test_a_peer_that_starts_no_handshake_is_disconnected(
    contexts: Contexts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_transport, "HANDSHAKE_TIMEOUT_SECONDS", 0.05)

    async def scenario() -> None:
        listener, port = await listen(lambda: TlsTransport(Recorder(), contexts[0]))
        reader, writer = await asyncio.open_connection(HOST, port)
        assert await reader.read() == b""
        writer.close()
        listener.close()

    uvloop.run(scenario())
