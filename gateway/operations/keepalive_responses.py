"""Keeps the connection alive during long operations by sending the headers early, then spaces.

Clients time out on a silent connection, the AWS SDK for C++ after only 3 seconds. S3 does the same,
which is why a 200 response can contain an error. Source: S3 API Reference, CopyObject and
CompleteMultipartUpload.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from gateway.context import Context
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import UNSIZED, S3Response
from gateway.s3.xml import DECLARATION, XML_HEADERS
from placement.buffer import Buffer

KEEPALIVE_SECONDS: Final = 1.0
"""How long to wait before sending the response headers, and between runs of spaces."""
_PADDING: Final = b" " * 64
"""Keep-alive whitespace. It is long because curl rounds its transfer rate down."""

In = TypeVar("In")
Out = TypeVar("Out")
Headers = list[tuple[str, str]]
AnnounceHeaders = Callable[[Headers], None]
"""A callback through which a handler provides its response headers before it starts slow work.

The headers common to all XML responses are added separately.
"""


class PendingResult(NamedTuple):
    """The response headers and the running task of an operation that has not finished yet."""

    headers: Headers
    result: "asyncio.Task[Any]"


def with_keepalive(
    handle: Callable[[Context, In, AnnounceHeaders], Coroutine[Any, Any, Out]],
) -> Callable[[Context, In], Awaitable[Out | PendingResult]]:
    """Wrap a handler so that it returns `PendingResult` if slow, letting the response start."""

    async def run(context: Context, params: In) -> Out | PendingResult:
        head: asyncio.Future[Headers] = asyncio.get_running_loop().create_future()

        def announce(headers: Headers) -> None:
            if not head.done():
                head.set_result(headers)

        work = asyncio.ensure_future(handle(context, params, announce))
        await _wait_for_first_or_timeout(work, timeout_seconds=KEEPALIVE_SECONDS)
        if not work.done():
            await _wait_for_first_or_timeout(work, head)
        if work.done():
            return work.result()
        # Retrieve the exception, since the result is never read if the client disconnects.
        work.add_done_callback(lambda done: done.cancelled() or done.exception())
        return PendingResult(head.result(), work)

    return run


def encode_with_keepalive(
    encode: Callable[[Out], S3Response],
) -> Callable[[Out | PendingResult], S3Response]:
    """Wrap an operation's encoder so that it streams spaces for a `PendingResult`."""

    def run(result: Out | PendingResult) -> S3Response:
        if isinstance(result, PendingResult):
            headers = [*XML_HEADERS, *result.headers]
            return S3Response(200, headers, KeepaliveStream(result, encode))
        return encode(result)

    return run


class KeepaliveStream:
    """A response stream that sends spaces until the operation's XML result is ready.

    The request pipeline sets `error_response`, which converts an exception to an error response.
    """

    error_response: Callable[[Exception], S3Response]

    def __init__(self, pending: PendingResult, encode: Callable[[Any], S3Response]) -> None:
        self.size_bytes = UNSIZED
        self._pending = pending
        self._encode = encode

    async def chunks(self) -> AsyncIterator[Sequence[Buffer]]:
        """Yield the XML declaration, which must come first, then spaces, then the result."""
        declaration, work = DECLARATION.encode(), self._pending.result
        try:
            yield [declaration]
            while not work.done():
                yield [_PADDING]
                await _wait_for_first_or_timeout(work, timeout_seconds=KEEPALIVE_SECONDS)
            document = self._final_response().body
            assert isinstance(document, bytes)
            yield [document.removeprefix(declaration)]
        finally:
            await _wait_for_first_or_timeout(
                work
            )  # finish the work even if the client has disconnected

    def _final_response(self) -> S3Response:
        try:
            response = self._encode(self._pending.result.result())
            if not set(self._pending.headers) <= set(response.headers):
                # A concurrent write changed the version ID that the headers announced.
                raise S3Error(ErrorCode.SERVICE_UNAVAILABLE)
        except Exception as error:
            return self.error_response(error)
        return response


async def _wait_for_first_or_timeout(
    work: "asyncio.Task[Any]", *others: "asyncio.Future[Any]", timeout_seconds: float | None = None
) -> None:
    """Wait until the first future finishes or the timeout expires. Cancellation cancels `work`."""
    try:
        await asyncio.wait(
            (work, *others), timeout=timeout_seconds, return_when=asyncio.FIRST_COMPLETED
        )
    except asyncio.CancelledError:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)
        raise
