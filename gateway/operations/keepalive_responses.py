"""Keeps the connection alive during long operations by sending the headers early, then spaces.

Clients time out on a silent connection, the AWS SDK for C++ after only 3 seconds. S3 does the same,
which is why a 200 response can contain an error. Source: S3 API Reference, CopyObject and
CompleteMultipartUpload.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from gateway.context import Context
from gateway.operation import Handler
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.message import UNSIZED, S3Request, S3Response
from gateway.s3.xml import DECLARATION, XML_HEADERS
from placement.buffer import Buffer

KEEPALIVE_SECONDS: Final = 1.0
"""How long to wait before sending the response headers, and between runs of spaces."""
_PADDING: Final = b" " * 64
"""Keep-alive whitespace, long enough that curl does not round the transfer rate down to zero."""

Headers = list[tuple[str, str]]
EarlyHeadersCallback = Callable[[Headers], None]
"""A callback through which a handler provides its response headers before it starts slow work.

The headers common to all XML responses are added separately.
"""


def with_keepalive[In](
    decode: Callable[[S3Request], In],
    handle: Callable[[Context, In, EarlyHeadersCallback], Coroutine[Any, Any, S3Response]],
) -> Handler:
    """Return a handler that starts its response early if `handle` is slow.

    `handle` can outlive the handler, so `decode` must take all that it needs from the request.
    """

    async def run(context: Context, request: S3Request) -> S3Response:
        head: asyncio.Future[Headers] = asyncio.get_running_loop().create_future()

        def announce(headers: Headers) -> None:
            if not head.done():
                head.set_result(headers)

        work = _Work(partial(handle, context, decode(request), announce))
        await _wait_for_first_or_timeout(work.task, timeout_seconds=KEEPALIVE_SECONDS)
        if not work.task.done():
            await _wait_for_first_or_timeout(work.task, head)
        if work.task.done():
            return work.take_result()
        return S3Response(200, [*XML_HEADERS, *head.result()], KeepaliveStream(head.result(), work))

    return run


class _Work:
    """An operation that runs in a task of its own.

    The task does not keep the operation's exception. The frames in its traceback refer to the task,
    and that reference cycle would keep their buffers until the garbage collector runs.
    """

    def __init__(self, operation: Callable[[], Awaitable[S3Response]]) -> None:
        self._errors: list[Exception] = []
        self.task = asyncio.create_task(self._run(operation, self._errors))

    def take_result(self) -> S3Response:
        """Return the finished operation's response, or raise its exception. Call this only once."""
        response = self.task.result()
        if response is None:
            raise self._errors.pop()
        return response

    @staticmethod
    async def _run(
        operation: Callable[[], Awaitable[S3Response]], errors: list[Exception]
    ) -> S3Response | None:
        try:
            return await operation()
        except Exception as error:
            errors.append(error)
            del errors  # this frame is in the traceback, too
            return None


class KeepaliveStream:
    """A response stream that sends spaces until the operation's XML result is ready.

    The request pipeline sets `error_response`, which converts an exception to an error response.
    """

    is_paced = False

    error_response: Callable[[Exception], S3Response]

    def __init__(self, headers: Headers, work: _Work) -> None:
        self.size_bytes = UNSIZED
        self._headers = headers
        self._work = work

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield the XML declaration, which must come first, then spaces, then the result."""
        declaration, work = DECLARATION.encode(), self._work.task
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
            response = self._work.take_result()
            if not set(self._headers) <= set(response.headers):
                # A concurrent write changed the version ID that the headers announced.
                raise S3Error(ErrorCode.SERVICE_UNAVAILABLE)
        except ClientDisconnected:
            raise
        except Exception as error:
            return self.error_response(error)
        return response


async def _wait_for_first_or_timeout(
    work: asyncio.Task[Any], *others: asyncio.Future[Any], timeout_seconds: float | None = None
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
