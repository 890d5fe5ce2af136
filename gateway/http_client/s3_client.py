"""An S3 client for remote stores, with persistent connections. Callers interpret the responses."""

import contextlib
import hashlib
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, cast
from urllib.parse import quote

from gateway.http_client.client import (
    REQUEST_ERRORS,
    USER_AGENT,
    Connection,
    HttpClient,
    Origin,
    Request,
    Response,
)
from gateway.http_client.download import StreamedResponse
from gateway.s3.signature import UNSIGNED_PAYLOAD
from gateway.s3.signing import SigningCredentials, authorization_header, presign_target
from gateway.s3.sigv4 import format_sigv4_timestamp
from placement.buffer import Buffer
from placement.runtime.clock import Clock

CONNECT_TIMEOUT_SECONDS: Final = 10.0
STALL_TIMEOUT_SECONDS: Final = 60.0
"""A request fails if no byte is sent or received for this long."""
RESPONSE_SIZE_BYTES_MAX: Final = 1 << 20


class RemoteRequestError(Exception):
    """A request to a remote store got no complete response. It may still have been executed."""


class RemoteResponse(NamedTuple):
    """A remote store's response. Header names are lowercase, and values are decoded as Latin-1."""

    status: int
    headers: dict[str, str]
    body: bytes


def presigned_url(
    url: str,
    credentials: SigningCredentials,
    clock: Clock,
    bucket: str,
    key: str,
    query: Sequence[tuple[str, str]] = (),
    *,
    seconds: int,
    stable_seconds: int = 1,
) -> str:
    """Return a presigned URL that lets anyone GET an object from the store for `seconds`.

    The time of signing is rounded down to `stable_seconds`, so that the URL stays the same.
    """
    target, host = _request_target(bucket, key, query), Origin.from_url(url).authority
    now = clock.machine_ns() // 10**9
    timestamp = _format_timestamp(now - now % stable_seconds)
    return url + presign_target(credentials, "GET", target, host, timestamp, seconds)


class S3Client:
    """A client for the S3 store at `url`, which must have no path. Call `close` when done."""

    def __init__(
        self,
        url: str,
        credentials: SigningCredentials,
        clock: Clock,
        *,
        pinned_certificate: str = "",
        tls: ssl.SSLContext | None = None,
        stall_seconds: float = STALL_TIMEOUT_SECONDS,
        response_size_bytes_max: int = RESPONSE_SIZE_BYTES_MAX,
        is_direct: bool = False,
    ) -> None:
        """Create a client that accepts successful responses up to `response_size_bytes_max`.

        `pinned_certificate` is the file of a pinned server certificate. `tls` overrides it.
        """
        self._origin = Origin.from_url(url)
        self._credentials = credentials
        self._clock = clock
        self._http = HttpClient(
            timeout_seconds=stall_seconds,
            body_size_bytes_max=response_size_bytes_max,
            connect_seconds=CONNECT_TIMEOUT_SECONDS,
            pinned_certificate=pinned_certificate,
            tls=tls,
            is_direct=is_direct,
        )

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Sequence[tuple[str, str]] = (),
        headers: Mapping[str, str] | None = None,
        body: AsyncIterator[Buffer] | bytes = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        """Sign and send a request. Raise RemoteRequestError if it gets no response.

        Header names must be lowercase and values Latin-1. Redirects are returned, not followed.

        If `body` is an iterator, `size_bytes` is its total size. It may reuse a buffer once the
        next piece is requested, and a generator is closed afterward. Its exceptions propagate, and
        the store then never receives the complete body.
        """
        async with contextlib.AsyncExitStack() as stack:
            if isinstance(body, AsyncGenerator):
                stack.push_async_callback(body.aclose)
            if not isinstance(body, bytes) and size_bytes == 0:
                async for piece in body:
                    _require_size(len(piece), 0)
                body = b""
            target = _request_target(bucket, key, query)
            with _translate_errors():
                request = self._sign(method, target, headers or {}, body, size_bytes)
                connection = await stack.enter_async_context(self._http.exchange(request))
            if not isinstance(body, bytes) and not connection.response.status:
                await _send_body(connection, body, size_bytes)
            return await _read_response(connection)

    @contextlib.asynccontextmanager
    async def download(
        self, bucket: str, key: str, query: Sequence[tuple[str, str]], headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[RemoteResponse, AsyncIterator[bytes]]]:
        """Send a GET, and provide its response and the pieces of its body.

        Only an error response has a `body`. The request and the iterator raise RemoteRequestError.
        """
        async with contextlib.AsyncExitStack() as stack:
            with _translate_errors():
                request = self._sign("GET", _request_target(bucket, key, query), headers, b"", 0)
                exchange = self._http.exchange(request, StreamedResponse)
                connection = await stack.enter_async_context(exchange)
                response = cast("StreamedResponse", connection.response)
                if response.status >= 300:
                    await connection.read_body()

            async def pieces() -> AsyncGenerator[bytes]:
                with _translate_errors():
                    while piece := await response.next_piece():
                        yield piece

            async with contextlib.aclosing(pieces()) as body:
                yield _remote_response(response), body

    def close(self) -> None:
        """Close the idle connections."""
        self._http.close()

    def _sign(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: AsyncIterator[Buffer] | bytes,
        size_bytes: int,
    ) -> Request:
        signed = {
            **headers,
            "host": self._origin.authority,
            "x-amz-date": _timestamp(self._clock),
            "x-amz-content-sha256": (
                hashlib.sha256(body).hexdigest() if isinstance(body, bytes) else UNSIGNED_PAYLOAD
            ),
        }
        if self._credentials.session_token:
            signed["x-amz-security-token"] = self._credentials.session_token
        signed.pop("accept-encoding", None)  # proxies rewrite it, as Google's does
        sent = {
            **headers,
            **signed,
            "authorization": authorization_header(self._credentials, method, target, signed),
            "user-agent": headers.get("user-agent", USER_AGENT),
        }
        if isinstance(body, bytes):
            return Request(method, self._origin, target, sent, body)
        return Request(method, self._origin, target, sent, streamed_size_bytes=size_bytes)


async def _send_body(
    connection: Connection, pieces: AsyncIterator[Buffer], size_bytes: int
) -> None:
    """Stream a request's body, until it ends or the store responds.

    The last byte is held back until the iterator ends, so that the iterator can still fail the
    request.
    """
    sent_size_bytes, last = 0, b""
    async for piece in pieces:
        if connection.response.status:
            return
        view = memoryview(piece)
        sent_size_bytes += view.nbytes
        if sent_size_bytes >= size_bytes and view.nbytes:
            _require_size(sent_size_bytes, size_bytes)
            last, view = bytes(view[-1:]), view[:-1]
        with _translate_errors():
            await connection.send(view)
    _require_size(sent_size_bytes, size_bytes)
    with _translate_errors():
        await connection.send(last)
    connection.owes_body = False


async def _read_response(connection: Connection) -> RemoteResponse:
    response = connection.response
    with _translate_errors():
        try:
            await connection.read_body()
        except REQUEST_ERRORS:
            if response.status < 300:  # an error status is enough, even without its body
                raise
    if response.status < 300 and (connection.owes_body or response.is_truncated):
        problem = (
            "before it had received the body"
            if connection.owes_body
            else "with a body that is too large"
        )
        raise RemoteRequestError(f"the store responded with {response.status} {problem}")
    return _remote_response(response)


def _remote_response(response: Response) -> RemoteResponse:
    return RemoteResponse(response.status, response.headers, bytes(response.body))


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert network errors to RemoteRequestError. Do not wrap the body's iterator in this."""
    try:
        yield
    except REQUEST_ERRORS as error:
        raise RemoteRequestError(f"{type(error).__name__}: {error}") from error


def _require_size(size_bytes: int, expected: int) -> None:
    if size_bytes != expected:
        raise RemoteRequestError(
            f"the body has the wrong size: expected {expected} bytes, but {size_bytes} were read"
        )


def _request_target(bucket: str, key: str, query: Sequence[tuple[str, str]]) -> str:
    """Return the request target as it is signed, without normalizing "." and ".." segments."""
    path = f"/{quote(bucket, safe='')}/{quote(key)}" if key else f"/{quote(bucket, safe='')}"
    parameters = [
        f"{quote(name, safe='')}={quote(value, safe='')}" if value else quote(name, safe="")
        for name, value in query
    ]
    return f"{path}?{'&'.join(parameters)}" if parameters else path


_format_timestamp = lru_cache(maxsize=1)(format_sigv4_timestamp)


def _timestamp(clock: Clock) -> str:
    return _format_timestamp(clock.machine_ns() // 10**9)
