"""An S3 client for remote stores, with persistent connections. Callers interpret the responses."""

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
"""A request fails if no byte is sent or received for this long."""
ANSWER_SIZE_BYTES_MAX: Final = 1 << 20
_CONTINUE_SECONDS: Final = 1.0
"""How long to wait for 100 Continue before sending the body. Some stores never send it."""


class RemoteFailed(Exception):
    """A request to a remote store got no complete response. It may still have been executed."""


class RemoteAnswer(NamedTuple):
    """A remote store's response. Header names are lowercase, and values are decoded as Latin-1."""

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
    """Return a presigned URL that lets anyone GET the object from the store at `url` for
    `seconds`.
    """
    target, host = _target(bucket, key, query), _authority(Place.of(url))
    return url + presign_target(signatory, "GET", target, host, _timestamp(clock), seconds)


@dataclass(slots=True)
class _Request:
    """A serialized request. An in-memory body is part of `head`; `pieces` is a streamed body that
    is sent after 100 Continue.
    """

    head: bytes
    is_for_head: bool
    pieces: AsyncIterator[Buffer] | None
    size_bytes: int
    is_begun: bool = False


class S3Client:
    """A client for the S3 store at `url`, which must have no path. Call `close` when done."""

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
        """`trusted` is the file of a pinned server certificate. A successful response larger than
        `answer_size_bytes_max` is an error.
        """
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
        """Sign and send a request, and return the response. Raise RemoteFailed if there is none.

        Header names must be lowercase and values Latin-1. Redirects are returned, not followed.

        If `body` is an iterator, `size_bytes` is its total size. It may reuse a buffer once the
        next piece is requested, and a generator is closed afterward. Its exceptions propagate, and
        the store then never receives the complete body.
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
        """Close the idle connections."""
        self._connections.close()

    def _request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: AsyncIterator[Buffer] | bytes,
        size_bytes: int,
    ) -> _Request:
        """Sign and serialize a request. Raise ValueError if a header is invalid."""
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
                # The store had closed this idle connection. Retry on another one.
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
            raise RemoteFailed(f"could not connect within {self._connect_seconds:.0f} s") from None

    async def _over(self, connection: Connection, request: _Request, answer: Answer) -> bool:
        """Send the request and receive the response. Return whether the connection can be
        reused.
        """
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
            return False  # The error status is enough, even without its body.
        if answer.status < 300 and (answer.is_cut or not is_sent):
            early = (
                "before it had received the body"
                if not is_sent
                else "with a body that is too large"
            )
            raise RemoteFailed(f"the store responded with {answer.status} {early}")
        return is_sent

    async def _send_pieces(
        self,
        connection: Connection,
        request: _Request,
        pieces: AsyncIterator[Buffer],
        answer: Answer,
    ) -> bool:
        """Stream the body, and return False if the store responded before it was complete.

        The last byte is held back until the iterator ends, so that the iterator can still fail the
        request.
        """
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
    """Wait briefly for 100 Continue. Return False if the store sent a final response instead."""
    with _failing(), contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_CONTINUE_SECONDS):
            await connection.until(lambda: answer.may_continue or answer.status)
    return not answer.status


@contextlib.contextmanager
def _failing() -> Iterator[None]:
    """Convert network errors to RemoteFailed. Do not wrap the body's iterator in this."""
    try:
        yield
    except FAILURES as error:
        raise RemoteFailed(f"{type(error).__name__}: {error}") from error


def _demand_size(size_bytes: int, expected: int) -> None:
    if size_bytes != expected:
        raise RemoteFailed(f"the body has {size_bytes} bytes or more, not {expected}")


def _target(bucket: str, key: str, query: Sequence[tuple[str, str]]) -> str:
    """Return the request target, encoded as it is signed. The segments "." and ".." are not
    normalized.
    """
    path = f"/{quote(bucket, safe='')}/{quote(key)}" if key else f"/{quote(bucket, safe='')}"
    words = [
        f"{quote(name, safe='')}={quote(value, safe='')}" if value else quote(name, safe="")
        for name, value in query
    ]
    return f"{path}?{'&'.join(words)}" if words else path


def _authority(place: Place) -> str:
    """Return the Host header for an origin, omitting the default port."""
    host = f"[{place.host}]" if ":" in place.host else place.host
    return (
        host if place.port == {"http": 80, "https": 443}[place.scheme] else f"{host}:{place.port}"
    )


def _timestamp(clock: Clock) -> str:
    return datetime.fromtimestamp(clock.now_ns() // 10**9, UTC).strftime("%Y%m%dT%H%M%SZ")
