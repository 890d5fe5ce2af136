"""Unary gRPC calls against a scripted peer."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import hpack
import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st

from placement.metastore.etcd import frames
from placement.metastore.etcd.calls import UnaryGrpcClient, _Connection
from placement.metastore.etcd.errors import CallFailed, FailureKind, StatusCode, classify_failure
from placement.metastore.etcd.frames import (
    Frame,
    FrameError,
    HeaderReader,
    encode_frame,
    take_frames,
)
from tests.support.doubles.certificates import certificate_for_loopback

PATH = "/etcdserverpb.KV/Txn"


class Peer:
    """The server side of one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self._buffer = bytearray()
        self._frames: list[Frame] = []
        self.writer = writer
        self.headers = hpack.Encoder()

    async def greet(self, settings: dict[int, int] | None = None) -> None:
        assert await self.reader.readexactly(len(frames.PREFACE)) == frames.PREFACE
        self.writer.write(frames.encode_settings(settings or {}))

    async def next(self, *kinds: int) -> Frame:
        """Return the next frame that has one of the given types."""
        while True:
            while not self._frames:
                data = await self.reader.read(1 << 16)
                if not data:
                    raise EOFError
                self._buffer += data
                self._frames = take_frames(self._buffer)
            got = self._frames.pop(0)
            if got.kind in kinds:
                return got

    async def request(self) -> tuple[int, dict[str, str], bytes]:
        """Read a complete request and return its stream id, headers and message."""
        head = await self.next(frames.HEADERS)
        headers = {str(k): str(v) for k, v in hpack.Decoder().decode(head.payload)}
        body = b""
        while True:
            got = await self.next(frames.DATA)
            body += got.payload
            if got.flags & frames.END_STREAM:
                return head.stream, headers, frames.decode_message(body)

    def encode_response(
        self, stream: int, message: bytes, status: str = "0", error_message: str = ""
    ) -> bytes:
        body = frames.encode_message(message)
        size = frames.FRAME_SIZE_BYTES_DEFAULT
        return (
            self.head(stream, [(":status", "200"), ("content-type", "application/grpc")])
            + b"".join(
                encode_frame(frames.DATA, 0, stream, body[at : at + size])
                for at in range(0, len(body), size)
            )
            + self.head(
                stream, [("grpc-status", status), ("grpc-message", error_message)], last=True
            )
        )

    def head(self, stream: int, fields: list[tuple[str, str]], *, last: bool = False) -> bytes:
        flags = frames.END_HEADERS | (frames.END_STREAM if last else 0)
        return encode_frame(frames.HEADERS, flags, stream, self.headers.encode(fields))


Script = Callable[[Peer], Awaitable[None]]


@asynccontextmanager
async def scripted_server(*scripts: Script) -> AsyncIterator[UnaryGrpcClient]:
    """Yield a client of a server that runs one script per connection, in order of arrival."""
    left = list(scripts)
    running: list[asyncio.Task[None]] = []

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        running.append(task)
        try:
            await left.pop(0)(Peer(reader, writer))
        finally:
            writer.close()

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    calls = UnaryGrpcClient(f"127.0.0.1:{port}", None)
    try:
        yield calls
    finally:
        await calls.close()
        server.close()
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def whole() -> None:
        async with asyncio.timeout(20):
            await scenario()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(whole())


async def call_unary(
    calls: UnaryGrpcClient, message: bytes = b"question", seconds: float = 5.0
) -> bytes:
    return await calls.call(
        PATH, message, timeout_seconds=seconds, metadata=(("token", "t" * 300),)
    )


async def expect_failure(calls: UnaryGrpcClient, seconds: float = 5.0) -> CallFailed:
    with pytest.raises(CallFailed) as caught:
        await call_unary(calls, seconds=seconds)
    return caught.value


def test_call_follows_the_grpc_wire_format() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        for _ in range(3):
            stream, headers, message = await peer.request()
            assert headers[":method"] == "POST"
            assert headers[":scheme"] == "http"
            assert headers[":path"] == PATH
            assert headers[":authority"].startswith("127.0.0.1:")
            assert headers["content-type"] == "application/grpc"
            assert headers["te"] == "trailers"
            assert headers["token"] == "t" * 300
            assert "grpc-timeout" not in headers  # etcd would cancel a request in progress
            peer.writer.write(peer.encode_response(stream, message.upper()))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            for text in (b"question", b"", b"x" * 10_000):
                assert await call_unary(calls, text) == text.upper()

    run(scenario)


def test_responses_may_arrive_out_of_order_and_fragmented() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        requests = [await peer.request() for _ in range(4)]
        error_message = b"".join(
            peer.encode_response(stream, message * 9000)
            for stream, _, message in reversed(requests)
        )
        for at in range(0, len(error_message), 7919):
            peer.writer.write(error_message[at : at + 7919])
            await peer.writer.drain()
            await asyncio.sleep(0)
        for byte in peer.encode_response((await peer.request())[0], b"slow"):
            peer.writer.write(bytes((byte,)))
            await asyncio.sleep(0.0005)
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            requests = [b"a", b"bb", b"ccc", b"dddd"]
            responses = await asyncio.gather(*(call_unary(calls, text) for text in requests))
            assert responses == [text * 9000 for text in requests]
            assert await call_unary(calls) == b"slow"

    run(scenario)


def test_flow_control_windows_are_respected() -> None:
    """A message can exceed both windows, and a call with a closed window does not block others."""

    async def script(peer: Peer) -> None:
        await peer.greet({frames.INITIAL_WINDOW_SIZE: 1000})
        first = (await peer.next(frames.HEADERS)).stream
        got = await peer.next(frames.DATA)
        assert (got.stream, len(got.payload)) == (first, 1000)
        second, _, message = await peer.request()
        assert second != first
        peer.writer.write(peer.encode_response(second, message))
        body, window = got.payload, 65_535 - 1000 - 13
        while not got.flags & frames.END_STREAM:
            peer.writer.write(frames.encode_window_update(first, 30_000))
            allowed = 30_000
            if window < allowed:
                peer.writer.write(frames.encode_window_update(0, 100_000))
                window += 100_000
            while allowed and not got.flags & frames.END_STREAM:
                got = await peer.next(frames.DATA)
                assert got.stream == first
                allowed -= len(got.payload)
                window -= len(got.payload)
                assert allowed >= 0
                assert window >= 0
                body += got.payload
        peer.writer.write(peer.encode_response(first, b"%d" % len(frames.decode_message(body))))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            large = asyncio.create_task(call_unary(calls, bytes(400_000)))
            await asyncio.sleep(0.05)
            assert await call_unary(calls) == b"question"
            assert await large == b"400000"

    run(scenario)


def test_connection_receive_window_is_replenished() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        opened = frames.read_uint31((await peer.next(frames.WINDOW_UPDATE)).payload)
        assert opened > 1 << 29
        for _ in range(2):
            stream, _, _ = await peer.request()
            peer.writer.write(peer.encode_response(stream, b"ok"))

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            assert [await call_unary(calls), await call_unary(calls)] == [b"ok", b"ok"]

    run(scenario)


def test_etcd_error_is_reported_with_its_message() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        stream, _, _ = await peer.request()
        error_message = "etcdserver: duplicate key given in txn request"
        only = [
            (":status", "200"),
            ("content-type", "application/grpc"),
            ("grpc-status", "3"),
            ("grpc-message", error_message),
        ]
        peer.writer.write(peer.head(stream, only, last=True))
        stream, _, _ = await peer.request()
        peer.writer.write(peer.head(stream, [(":status", "502")], last=True))
        stream, _, _ = await peer.request()
        peer.writer.write(peer.encode_response(stream, b"", "14", "100%25 lost"))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            refused = await expect_failure(calls)
            assert refused.status is StatusCode.INVALID_ARGUMENT
            assert classify_failure(refused) is FailureKind.REJECTED
            assert "502" in (await expect_failure(calls)).details
            lost = await expect_failure(calls)
            assert (lost.status, lost.details) == (StatusCode.UNAVAILABLE, "100% lost")

    run(scenario)


def test_goaway_marks_unstarted_calls_as_not_applied() -> None:
    async def leaving(peer: Peer) -> None:
        await peer.greet()
        first, _, _ = await peer.request()
        await peer.request()
        peer.writer.write(encode_frame(frames.GOAWAY, 0, 0, first.to_bytes(4) + bytes(4)))
        peer.writer.write(peer.encode_response(first, b"begun"))
        await peer.next(frames.PING)

    async def coming(peer: Peer) -> None:
        await peer.greet()
        stream, _, _ = await peer.request()
        peer.writer.write(peer.encode_response(stream, b"new connection"))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(leaving, coming) as calls:
            begun, not_begun = await asyncio.gather(
                call_unary(calls), call_unary(calls), return_exceptions=True
            )
            assert begun == b"begun"
            assert isinstance(not_begun, CallFailed)
            assert classify_failure(not_begun) is FailureKind.NOT_APPLIED
            assert await call_unary(calls) == b"new connection"

    run(scenario)


@pytest.mark.parametrize(
    ("reply", "expected_kind"),
    [
        (lambda s: encode_frame(frames.RST_STREAM, 0, s, (7).to_bytes(4)), FailureKind.NOT_APPLIED),
        (lambda s: encode_frame(frames.RST_STREAM, 0, s, (2).to_bytes(4)), FailureKind.LOST),
        (lambda s: encode_frame(frames.DATA, frames.END_STREAM, s, b""), FailureKind.LOST),
        (lambda s: encode_frame(frames.PUSH_PROMISE, 0, s, bytes(8)), FailureKind.LOST),
        (lambda s: encode_frame(frames.CONTINUATION, 4, s, b"\x88"), FailureKind.LOST),
        (
            lambda s: (
                encode_frame(frames.HEADERS, 0, s, b"\x88")
                + encode_frame(frames.PING, 0, 0, bytes(8))
            ),
            FailureKind.LOST,
        ),
        (lambda s: encode_frame(frames.HEADERS, 0xD, s, b"\xff\xff\xff\xff\xff"), FailureKind.LOST),
        (lambda s: encode_frame(frames.HEADERS, 0xD, s, b"\x09\x88"), FailureKind.LOST),
        (lambda s: encode_frame(frames.DATA, 0, s, bytes(16_385)), FailureKind.LOST),
        (lambda s: encode_frame(frames.SETTINGS, 0, 0, b"12345"), FailureKind.LOST),
        (lambda s: frames.encode_settings({frames.MAX_FRAME_SIZE: 1}), FailureKind.LOST),
        (lambda s: frames.encode_settings({frames.INITIAL_WINDOW_SIZE: 1 << 31}), FailureKind.LOST),
        (lambda s: frames.encode_window_update(0, (1 << 31) - 1), FailureKind.LOST),
        (lambda s: encode_frame(frames.GOAWAY, 0, 0, b"12"), FailureKind.LOST),
        (lambda s: b"HTTP/1.1 400 Bad Request\r\n\r\n", FailureKind.LOST),
        (None, FailureKind.LOST),  # the peer closes the connection
    ],
)
def test_broken_call_has_unknown_outcome_unless_provably_not_applied(
    reply: Callable[[int], bytes] | None, expected_kind: FailureKind
) -> None:
    async def bad(peer: Peer) -> None:
        await peer.greet()
        stream, _, _ = await peer.request()
        if reply is not None:
            peer.writer.write(reply(stream))
            await peer.next(frames.PING)

    async def good(peer: Peer) -> None:
        await peer.greet()
        stream, _, _ = await peer.request()
        peer.writer.write(peer.encode_response(stream, b"again"))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(bad, good) as calls:
            assert classify_failure(await expect_failure(calls)) is expected_kind
            if reply is None or reply(1)[3] != frames.RST_STREAM:
                assert await call_unary(calls) == b"again"

    run(scenario)


def test_connection_to_a_silent_peer_is_abandoned_at_the_deadline() -> None:
    async def silent(peer: Peer) -> None:
        await peer.greet()
        await peer.request()
        await peer.next(frames.PING)

    async def slow(peer: Peer) -> None:
        await peer.greet()
        first, _, _ = await peer.request()
        peer.writer.write(encode_frame(frames.PING, 0, 0, b"8 bytes."))
        assert (await peer.next(frames.PING)) == Frame(frames.PING, frames.ACK, 0, b"8 bytes.")
        await asyncio.sleep(0.3)
        peer.writer.write(peer.encode_response(first, b"too late"))
        stream, _, _ = await peer.request()
        peer.writer.write(peer.encode_response(stream, b"in time"))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(silent, slow) as calls:
            first = await expect_failure(calls, seconds=0.1)
            assert first.status is StatusCode.DEADLINE_EXCEEDED
            assert classify_failure(first) is FailureKind.LOST
            # The peer responds on this connection, so the connection stays open.
            assert (await expect_failure(calls, seconds=0.2)).status is first.status
            assert await call_unary(calls) == b"in time"

    run(scenario)


def test_fully_sent_request_is_never_canceled() -> None:
    """Canceling a request or closing its connection makes etcd older than 3.5.5 panic."""
    seen: list[int] = []

    async def script(peer: Peer) -> None:
        await peer.greet()
        begun = [(await peer.request())[0] for _ in range(2)]
        await asyncio.sleep(0.2)
        seen.extend(begun)
        for stream in begun:
            peer.writer.write(peer.encode_response(stream, b"too late"))
        with pytest.raises(asyncio.IncompleteReadError):
            seen.append((await peer.next(frames.RST_STREAM)).stream)

    async def hangs(peer: Peer) -> None:
        await peer.greet()
        stream, _, _ = await peer.request()
        await asyncio.sleep(0.3)
        peer.writer.write(peer.encode_response(stream, b"too late"))
        with pytest.raises(asyncio.IncompleteReadError):
            seen.append((await peer.next(frames.RST_STREAM)).stream)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            given_up, closed = [asyncio.create_task(call_unary(calls)) for _ in range(2)]
            await asyncio.sleep(0.1)
            given_up.cancel()
            await asyncio.wait([given_up])
            assert seen == []
            await calls.close()
            assert seen == [1, 3]
            with pytest.raises(CallFailed, match="closed"):
                await closed
        async with scripted_server(hangs) as calls:
            assert (await expect_failure(calls, seconds=0.1)).status is StatusCode.DEADLINE_EXCEEDED
            await asyncio.sleep(0.3)
        assert seen == [1, 3]

    run(scenario)


def test_partially_sent_request_is_canceled() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet({frames.INITIAL_WINDOW_SIZE: 0})
        given_up = (await peer.next(frames.HEADERS)).stream
        assert (await peer.next(frames.RST_STREAM)).stream == given_up
        peer.writer.write(frames.encode_settings({frames.INITIAL_WINDOW_SIZE: 100}))
        stream, _, _ = await peer.request()
        peer.writer.write(peer.encode_response(stream, b"other"))
        await peer.next(frames.PING)

    async def scenario() -> None:
        async with scripted_server(script) as calls:
            task = asyncio.create_task(call_unary(calls))
            await asyncio.sleep(0.05)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await call_unary(calls) == b"other"

    run(scenario)


def test_connection_failure_means_not_applied() -> None:
    async def hangs_up(peer: Peer) -> None:
        return

    async def scenario() -> None:
        async with scripted_server(hangs_up) as calls:
            assert classify_failure(await expect_failure(calls)) is FailureKind.NOT_APPLIED
        assert classify_failure(await expect_failure(calls)) is FailureKind.NOT_APPLIED

    run(scenario)


def test_all_callers_waiting_for_a_connection_time_out() -> None:
    """The kernel of a hung member accepts the connection, but the member never sends settings."""

    async def hangs(peer: Peer) -> None:
        await asyncio.sleep(10)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        async with scripted_server(hangs, hangs, hangs, hangs, hangs) as calls:
            began = loop.time()
            failures = await asyncio.gather(*(expect_failure(calls, seconds=0.3) for _ in range(5)))
            assert loop.time() - began < 0.9
            assert {classify_failure(one) for one in failures} == {FailureKind.NOT_APPLIED}

    run(scenario)


def test_abandoned_connection_attempt_leaks_no_connection() -> None:
    ended = asyncio.Event()

    async def hangs(peer: Peer) -> None:
        while await peer.reader.read(1 << 16):
            pass
        ended.set()

    async def scenario() -> None:
        async with scripted_server(hangs) as calls:
            task = asyncio.create_task(call_unary(calls))
            await asyncio.sleep(0.05)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            async with asyncio.timeout(1):
                await ended.wait()

    run(scenario)


def test_call_canceled_at_the_end_of_the_tls_handshake_leaks_no_socket(tmp_path, monkeypatch):
    certificate, key = certificate_for_loopback(tmp_path)
    server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_tls.load_cert_chain(certificate, key)
    server_tls.num_tickets = 0  # the client may be gone before they are sent
    connection_made, sockets = _Connection.connection_made, []

    async def scenario(listener: socket.socket) -> None:
        def cancel_call(connection, transport):
            connection_made(connection, transport)
            sockets.append(transport.get_extra_info("socket"))
            task.cancel()

        monkeypatch.setattr(_Connection, "connection_made", cancel_call)
        tls = ssl.create_default_context(cafile=certificate)
        calls = UnaryGrpcClient(f"127.0.0.1:{listener.getsockname()[1]}", tls)
        task = asyncio.create_task(call_unary(calls))
        silent_peer, _ = await asyncio.to_thread(listener.accept)
        with silent_peer:
            with pytest.raises(asyncio.CancelledError):
                await task
            await calls.close()
            await asyncio.sleep(0)
            assert [each.fileno() for each in sockets] == [-1]

    with server_tls.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as server:
        asyncio.run(scenario(server))


def test_connection_that_opens_after_close_is_closed() -> None:
    accepted, closed, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def greets_late(peer: Peer) -> None:
        accepted.set()
        await closed.wait()
        await peer.greet()
        with suppress(EOFError, ConnectionError):
            await peer.request()
            return
        ended.set()

    async def scenario() -> None:
        async with scripted_server(greets_late) as calls:
            failure = asyncio.create_task(expect_failure(calls))
            await accepted.wait()
            await calls.close()
            closed.set()
            assert classify_failure(await failure) is FailureKind.NOT_APPLIED
            await ended.wait()

    run(scenario)


def test_close_also_closes_a_replaced_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("placement.metastore.etcd.calls._CLOSE_TIMEOUT_SECONDS", 0.01)
    ended = asyncio.Event()

    async def silent(peer: Peer) -> None:
        await peer.greet()
        with suppress(EOFError, ConnectionError):
            await peer.next()
        ended.set()

    async def responds(peer: Peer) -> None:
        await peer.greet()
        stream, _, message = await peer.request()
        peer.writer.write(peer.encode_response(stream, message))

    async def scenario() -> None:
        async with scripted_server(silent, responds) as calls:
            await expect_failure(calls, seconds=0.1)
            assert await call_unary(calls) == b"question"
            assert not ended.is_set()
            await calls.close()
            async with asyncio.timeout(5):
                await ended.wait()

    run(scenario)


FRAMES = st.lists(
    st.builds(
        Frame,
        st.integers(0, 255),
        st.integers(0, 255),
        st.integers(0, (1 << 31) - 1),
        st.binary(max_size=40),
    ),
    max_size=6,
)


@given(FRAMES, st.lists(st.integers(1, 30), min_size=1, max_size=5))
def test_frame_parsing_does_not_depend_on_chunk_boundaries(
    sent: list[Frame], sizes: list[int]
) -> None:
    data = b"".join(encode_frame(*one) for one in sent)
    buffer, got, at, turn = bytearray(), list[Frame](), 0, 0
    while at < len(data):
        size = sizes[turn % len(sizes)]
        buffer += data[at : at + size]
        at, turn = at + size, turn + 1
        got += take_frames(buffer)
    assert got == sent
    assert not buffer


@given(st.integers(0, 255), st.binary(max_size=20), st.sampled_from([frames.DATA, frames.HEADERS]))
def test_padding_never_extends_beyond_the_frame(flags: int, payload: bytes, kind: int) -> None:
    try:
        inner = frames.unpadded_payload(Frame(kind, flags, 1, payload))
    except FrameError:
        assert flags & (frames.PADDED | frames.PRIORITY)
    else:
        assert inner in payload


TEXTS = st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=200)


@given(st.lists(st.dictionaries(TEXTS.filter(bool), TEXTS, max_size=4), max_size=5))
def test_header_blocks_are_decoded_with_the_dynamic_table(
    blocks: list[dict[str, str]],
) -> None:
    encoder, reader = hpack.Encoder(), HeaderReader()
    for headers in blocks:
        for _ in range(3):  # the second and third blocks come entirely from the table
            assert reader.read(encoder.encode(headers.items())) == headers


@given(st.binary(max_size=60))
def test_arbitrary_header_bytes_are_decoded_or_rejected(block: bytes) -> None:
    reader = HeaderReader()
    try:
        reader.read(block)
    except FrameError:
        return


@given(TEXTS, TEXTS, st.booleans())
def test_request_headers_round_trip(path: str, token: str, tls: bool) -> None:
    block = frames.encode_request_headers(path, "host:1", tls=tls, metadata=(("token", token),))
    found: list[Any] = list(hpack.Decoder().decode(block))
    assert found == [
        (":method", "POST"),
        (":scheme", "https" if tls else "http"),
        (":path", path),
        (":authority", "host:1"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("token", token),
    ]
