"""Answers to long work: status and headers go out before it is done, then blanks, then its document.

Clients give up when nothing comes for a while; the AWS SDK for C++ does so after 3 seconds. Source: API
Reference, CopyObject and CompleteMultipartUpload: white space keeps the connection from timing out, and
a 200 may hold an error.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from gateway.context import Context
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import UNSIZED, Buffer, S3Response
from gateway.s3.xml import DECLARATION, XML_HEADERS

PATIENCE_SECONDS: Final = 1.0
"""How long an answer may take until its head goes out, and between blanks."""
_BLANKS: Final = b" " * 64
"""So many at a time: curl measures bytes a second, and rounds down."""

In = TypeVar("In")
Out = TypeVar("Out")
Headers = list[tuple[str, str]]
Announce = Callable[[Headers], None]
"""Takes the headers of the answer, but for those of every document. From then on only long work is left
to do."""


class Late(NamedTuple):
    """Stands for a result that is still being made."""

    headers: Headers
    result: "asyncio.Task[Any]"


def in_time(
    handle: Callable[[Context, In, Announce], Coroutine[Any, Any, Out]],
) -> Callable[[Context, In], Awaitable[Out | Late]]:
    """An operation's `handle` that gives `Late` when the work takes long."""

    async def run(context: Context, asked: In) -> Out | Late:
        head: asyncio.Future[Headers] = asyncio.get_running_loop().create_future()

        def announce(headers: Headers) -> None:
            if not head.done():
                head.set_result(headers)

        work = asyncio.ensure_future(handle(context, asked, announce))
        await _wait(work, timeout_seconds=PATIENCE_SECONDS)
        if not work.done():
            await _wait(work, head)
        if work.done():
            return work.result()
        # A client that has left never asks for the document.
        work.add_done_callback(lambda done: done.cancelled() or done.exception())
        return Late(head.result(), work)

    return run


def encode_in_time(encode: Callable[[Out], S3Response]) -> Callable[[Out | Late], S3Response]:
    """The `encode` that belongs to `in_time`."""

    def run(result: Out | Late) -> S3Response:
        if isinstance(result, Late):
            headers = [*XML_HEADERS, *result.headers]
            return S3Response(200, headers, LateDocument(result, encode))
        return encode(result)

    return run


class LateDocument:
    """Implements `gateway.s3.message.ResponseStream`. `refuse` makes an answer of an error: the pipeline sets it."""

    refuse: Callable[[Exception], S3Response]

    def __init__(self, late: Late, encode: Callable[[Any], S3Response]) -> None:
        self.size_bytes = UNSIZED
        self._late = late
        self._encode = encode

    async def chunks(self) -> AsyncIterator[Sequence[Buffer]]:
        """The declaration comes first: XML allows no blanks before it."""
        declaration, work = DECLARATION.encode(), self._late.result
        try:
            yield [declaration]
            while not work.done():
                yield [_BLANKS]
                await _wait(work, timeout_seconds=PATIENCE_SECONDS)
            document = self._answer().body
            assert isinstance(document, bytes)
            yield [document.removeprefix(declaration)]
        finally:
            await _wait(work)  # also for a client that has left: what was begun comes to its end

    def _answer(self) -> S3Response:
        try:
            response = self._encode(self._late.result.result())
            if not set(self._late.headers) <= set(response.headers):
                # Somebody else wrote meanwhile, and it became another version than was said.
                raise S3Error(ErrorCode.SERVICE_UNAVAILABLE)
        except Exception as error:
            return self.refuse(error)
        return response


async def _wait(
    work: "asyncio.Task[Any]",
    *others: "asyncio.Future[Any]",
    timeout_seconds: float | None = None,
) -> None:
    """For the first to end. Who is cancelled meanwhile cancels the work."""
    try:
        await asyncio.wait(
            (work, *others), timeout=timeout_seconds, return_when=asyncio.FIRST_COMPLETED
        )
    except asyncio.CancelledError:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)
        raise
