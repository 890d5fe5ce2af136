"""Posts messages to webhooks over persistent connections."""

import asyncio
import contextlib
from typing import Final, NamedTuple
from urllib.parse import SplitResult, urlsplit

from gateway.http_client.client import (
    CONNECTION_CLOSED,
    REQUEST_ERRORS,
    USER_AGENT,
    Connection,
    ConnectionPool,
    Origin,
    Response,
    connect,
)

TIMEOUT_SECONDS: Final = 10.0
"""Time limit for connecting, sending and receiving the response headers."""
_BODY_SECONDS: Final = 0.5
"""Time limit for the response body, which is read only so that the connection can be reused."""
_RESPONSE_SIZE_BYTES_MAX: Final = 64 << 10


class DeliveryFailed(Exception):
    """The webhook was unreachable or returned an error. It may still have received the message."""


class Webhook(NamedTuple):
    """A webhook's URL and the value of its Authorization header, which may be empty."""

    url: str
    authorization: str = ""

    def __repr__(self) -> str:
        return f"Webhook({self.url!r})"


class WebhookClient:
    """Posts JSON messages to webhooks. A process shares one instance and its connection pool."""

    def __init__(self) -> None:
        self._pool = ConnectionPool()

    async def post(self, webhook: Webhook, message: bytes) -> None:
        """Post a message. Raise DeliveryFailed unless the response has a 2xx status."""
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                status = await self._post(webhook, message)
        except TimeoutError:
            raise DeliveryFailed(f"no response within {TIMEOUT_SECONDS:.0f} s") from None
        except REQUEST_ERRORS as error:
            raise DeliveryFailed(f"{type(error).__name__}: {error}") from error
        if not 200 <= status < 300:
            raise DeliveryFailed(f"the webhook responded with status {status}")

    def close(self) -> None:
        """Close the idle connections."""
        self._pool.close()

    async def _post(self, webhook: Webhook, message: bytes) -> int:
        origin = Origin.from_url(webhook.url)
        request = _encode_head(urlsplit(webhook.url), webhook.authorization, len(message)) + message
        idle = self._pool.take_idle(origin)
        if idle is not None:
            with contextlib.suppress(*CONNECTION_CLOSED):  # the message may arrive twice
                return await self._exchange(idle, origin, request)
        return await self._exchange(await connect(origin), origin, request)

    async def _exchange(self, connection: Connection, origin: Origin, request: bytes) -> int:
        response = Response()
        try:
            connection.begin(response)
            await connection.send(request)
            await connection.wait_until(lambda: response.status)
            with contextlib.suppress(*REQUEST_ERRORS):
                async with asyncio.timeout(_BODY_SECONDS):
                    await connection.wait_until(lambda: _is_finished(response))
        finally:
            self._pool.release(origin, connection, response)
        return response.status


def _is_finished(response: Response) -> bool:
    return response.is_complete or response.size_bytes > _RESPONSE_SIZE_BYTES_MAX


def _encode_head(parts: SplitResult, authorization: str, size_bytes: int) -> bytes:
    path = f"{parts.path or '/'}?{parts.query}" if parts.query else parts.path or "/"
    lines = [
        f"POST {path} HTTP/1.1",
        f"Host: {parts.netloc}",
        f"User-Agent: {USER_AGENT}",
        "Content-Type: application/json",
        f"Content-Length: {size_bytes}",
    ]
    if authorization:
        lines.append(f"Authorization: {authorization}")
    return "\r\n".join((*lines, "", "")).encode()
