"""An S3 client for other stores, with persistent connections. Callers interpret the answers."""

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, NamedTuple
from urllib.parse import quote

from gateway.http_client.client import (
    CONNECTION_CLOSED,
    FAILURES,
    USER_AGENT,
    Answer,
    Connection,
    Connections,
    Place,
    connect,
)
from gateway.s3.headers import is_header_name, is_header_value
from gateway.s3.message import Buffer
from gateway.s3.signature import UNSIGNED_PAYLOAD
from gateway.s3.signing import SigningCredentials, authorization_header, presign_target
from placement.runtime.clock import Clock

CONNECT_SECONDS: Final = 10.0
STALL_SECONDS: Final = 60.0
"""How long no byte may go either way."""
ANSWER_SIZE_BYTES_MAX: Final = 1 << 20
_CONTINUE_SECONDS: Final = 1.0
"""How long a store may take to ask for a body. Some never do, and wait for it."""


class RemoteFailed(Exception):
    """There was no answer, or not all of it. The request may have been carried out."""


class RemoteAnswer(NamedTuple):
    """Names of headers are lower case, their text is latin-1."""

    status: int
    headers: dict[str, str]
    body: bytes


def presigned_url(
    url: str,
    signatory: SigningCredentials,
    clock: Clock,
    bucket: str,
    key: str,
    query: Sequence[tuple[str, str]] = (),
    *,
    seconds: int,
) -> str:
    """An address in the store at `url` with which anybody may get the object for so long."""
    target, host = _target(bucket, key, query), _authority(Place.of(url))
    return url + presign_target(signatory, "GET", target, host, _timestamp(clock), seconds)


@dataclass(slots=True)
class _Request:
    """`pieces` are sent when the store asks for them; other bodies go with the head."""

    head: bytes
    is_for_head: bool
    pieces: AsyncIterator[Buffer] | None
    size_bytes: int
    is_begun: bool = False


class S3Client:
    """For one store, whose `url` has no path. `close` it after the last question."""

    def __init__(
        self,
        url: str,
        signatory: SigningCredentials,
        clock: Clock,
        *,
        trusted: str = "",
        connect_seconds: float = CONNECT_SECONDS,
        stall_seconds: float = STALL_SECONDS,
        answer_size_bytes_max: int = ANSWER_SIZE_BYTES_MAX,
    ) -> None:
        """`trusted` is as that of `connect`. A longer answer is none."""
        self._place = Place.of(url)
        self._signatory = signatory
        self._clock = clock
        self._trusted = trusted
        self._connect_seconds = connect_seconds
        self._stall_seconds = stall_seconds
        self._answer_size_bytes_max = answer_size_bytes_max
        self._connections = Connections()

    async def ask(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Sequence[tuple[str, str]] = (),
        headers: Mapping[str, str] | None = None,
        body: AsyncIterator[Buffer] | bytes = b"",
        size_bytes: int = 0,
    ) -> RemoteAnswer:
        """One request, signed. Names of `headers` are lower case, their text is latin-1.

        A `body` that is an iterator has `size_bytes`. Each of its pieces may be used again once the next
        is asked for; a generator is closed in the end. What it raises is raised here, and then the store
        did not get all of the body. Redirects are answers like others. Raises RemoteFailed.
        """
        try:
            if not isinstance(body, bytes) and size_bytes == 0:
                async for piece in body:
                    _demand_size(len(piece), 0)
                body = b""
            target = _target(bucket, key, query)
            with _failing():
                request = self._request(method, target, headers or {}, body, size_bytes)
            return await self._ask(request)
        finally:
            if isinstance(body, AsyncGenerator):
                await body.aclose()

    def close(self) -> None:
        """Ends the connections that are kept."""
        self._connections.close()

    def _request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: AsyncIterator[Buffer] | bytes,
        size_bytes: int,
    ) -> _Request:
        """Raises ValueError for headers that cannot be sent."""
        at_once = body if isinstance(body, bytes) else None
        signed = {
            **headers,
            "host": _authority(self._place),
            "x-amz-date": _timestamp(self._clock),
            "x-amz-content-sha256": (
                UNSIGNED_PAYLOAD if at_once is None else hashlib.sha256(at_once).hexdigest()
            ),
        }
        if self._signatory.session_token:
            signed["x-amz-security-token"] = self._signatory.session_token
        sent = {
            **signed,
            "authorization": authorization_header(self._signatory, method, target, signed),
            "user-agent": USER_AGENT,
        }
        for name, value in sent.items():
            if not is_header_name(name) or not is_header_value(value):
                raise ValueError(f"{name!r} cannot be sent as a header")
        lines = [
            f"{method} {target} HTTP/1.1",
            *(f"{name}: {value}" for name, value in sent.items()),
        ]
        if at_once is None:
            lines += [f"content-length: {size_bytes}", "expect: 100-continue"]
        elif at_once or method in ("PUT", "POST"):
            lines.append(f"content-length: {len(at_once)}")
        head = "\r\n".join((*lines, "", "")).encode("latin-1") + (at_once or b"")
        pieces = None if isinstance(body, bytes) else body
        return _Request(head, method == "HEAD", pieces, size_bytes)

    async def _ask(self, request: _Request) -> RemoteAnswer:
        while True:
            kept = self._connections.kept(self._place)
            connection = kept or await self._connect()
            answer = Answer(
                body_size_bytes_max=self._answer_size_bytes_max, to_head=request.is_for_head
            )
            is_over = False
            try:
                is_over = await self._over(connection, request, answer)
                return RemoteAnswer(answer.status, answer.headers, bytes(answer.body))
            except RemoteFailed as error:
                was_closed = (
                    isinstance(error.__cause__, CONNECTION_CLOSED) and not answer.size_bytes
                )
                if kept is None or not was_closed or request.is_begun:
                    raise
                # Kept for longer than the store keeps it: another one.
            finally:
                if is_over:
                    self._connections.give_back(self._place, connection, answer)
                else:
                    connection.close()

    async def _connect(self) -> Connection:
        try:
            async with asyncio.timeout(self._connect_seconds):
                with _failing():
                    return await connect(self._place, self._trusted)
        except TimeoutError:
            raise RemoteFailed(f"no connection within {self._connect_seconds:.0f} s") from None

    async def _over(self, connection: Connection, request: _Request, answer: Answer) -> bool:
        """Whether the connection is ready for the next question."""
        stall_seconds = self._stall_seconds
        connection.begin(answer)
        with _failing():
            await connection.send(request.head, stall_seconds)
        is_sent = request.pieces is None or await self._send_pieces(
            connection, request, request.pieces, answer
        )
        try:
            with _failing():
                await connection.until(lambda: answer.is_complete or answer.is_cut, stall_seconds)
        except RemoteFailed:
            if answer.status < 300:
                raise
            return False  # what it refuses is known
        if answer.status < 300 and (answer.is_cut or not is_sent):
            early = "before it had the body" if not is_sent else "without an end"
            raise RemoteFailed(f"it answered {answer.status} {early}")
        return is_sent

    async def _send_pieces(
        self,
        connection: Connection,
        request: _Request,
        pieces: AsyncIterator[Buffer],
        answer: Answer,
    ) -> bool:
        """Whether the store wanted all of it. The last byte waits until the iterator has ended, and so
        has said that all of it was right."""
        if not await _wants_body(connection, answer):
            return False
        request.is_begun = True
        sent_size_bytes, last = 0, b""
        async for piece in pieces:
            if answer.status:
                return False
            view = memoryview(piece)
            sent_size_bytes += view.nbytes
            if sent_size_bytes >= request.size_bytes and view.nbytes:
                _demand_size(sent_size_bytes, request.size_bytes)
                last, view = bytes(view[-1:]), view[:-1]
            with _failing():
                await connection.send(view, self._stall_seconds)
        _demand_size(sent_size_bytes, request.size_bytes)
        with _failing():
            await connection.send(last, self._stall_seconds)
        return True


async def _wants_body(connection: Connection, answer: Answer) -> bool:
    """Also of a store that does not say so."""
    with _failing(), contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_CONTINUE_SECONDS):
            await connection.until(lambda: answer.may_continue or answer.status)
    return not answer.status


@contextlib.contextmanager
def _failing() -> Iterator[None]:
    """What the network raises, and nothing that a body raises, becomes RemoteFailed."""
    try:
        yield
    except FAILURES as error:
        raise RemoteFailed(f"{type(error).__name__}: {error}") from error


def _demand_size(size_bytes: int, expected: int) -> None:
    if size_bytes != expected:
        raise RemoteFailed(f"the body has {size_bytes} bytes or more, not {expected}")


def _target(bucket: str, key: str, query: Sequence[tuple[str, str]]) -> str:
    """Encoded as it is signed; "." and ".." are parts of a key like any other."""
    path = f"/{quote(bucket, safe='')}/{quote(key)}" if key else f"/{quote(bucket, safe='')}"
    words = [
        f"{quote(name, safe='')}={quote(value, safe='')}" if value else quote(name, safe="")
        for name, value in query
    ]
    return f"{path}?{'&'.join(words)}" if words else path


def _authority(place: Place) -> str:
    """As clients write it: without the port that everybody would take."""
    host = f"[{place.host}]" if ":" in place.host else place.host
    return (
        host if place.port == {"http": 80, "https": 443}[place.scheme] else f"{host}:{place.port}"
    )


def _timestamp(clock: Clock) -> str:
    return datetime.fromtimestamp(clock.now_ns() // 10**9, UTC).strftime("%Y%m%dT%H%M%SZ")
