"""Posts messages to webhooks over persistent connections."""

import asyncio
import contextlib
from typing import Final, NamedTuple

from gateway.http_client.client import OVERLOAD_STATUSES, REQUEST_ERRORS, HttpClient, Request

TIMEOUT_SECONDS: Final = 10.0
"""Time limit for connecting, sending and receiving the response headers."""
_RESPONSE_BODY_TIMEOUT_SECONDS: Final = 0.5
"""Time limit for the response body, which is read only so that the connection can be reused."""
_RESPONSE_SIZE_BYTES_MAX: Final = 64 << 10
_REJECTION_STATUSES: Final = frozenset({400, 409, 413, 422, 500})
"""The statuses that can depend on the message. Others, such as 401 and 502, apply to all messages."""


class DeliveryFailed(Exception):
    """The webhook was unreachable or returned an error. It may still have received the message."""


class ReceiverOverloaded(DeliveryFailed):
    """The webhook asked for fewer requests."""


class MessageRejected(DeliveryFailed):
    """The webhook has rejected this message, and may well accept others."""


class Webhook(NamedTuple):
    """A webhook's URL and the value of its Authorization header, which may be empty."""

    url: str
    authorization: str = ""

    def __repr__(self) -> str:
        return f"Webhook({self.url!r})"


class WebhookClient:
    """Posts JSON messages to webhooks. A process shares one instance and its connection pool."""

    def __init__(self) -> None:
        self._http = HttpClient(
            timeout_seconds=TIMEOUT_SECONDS, body_size_bytes_max=_RESPONSE_SIZE_BYTES_MAX
        )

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
            kind = ReceiverOverloaded if status in OVERLOAD_STATUSES else DeliveryFailed
            kind = MessageRejected if status in _REJECTION_STATUSES else kind
            raise kind(f"the webhook responded with status {status}")

    def close(self) -> None:
        """Close the idle connections."""
        self._http.close()

    async def _post(self, webhook: Webhook, message: bytes) -> int:
        headers = {"Content-Type": "application/json"}
        if webhook.authorization:
            headers["Authorization"] = webhook.authorization
        request = Request.to_url("POST", webhook.url, headers, message)
        async with self._http.exchange(request) as connection:
            with contextlib.suppress(*REQUEST_ERRORS):
                async with asyncio.timeout(_RESPONSE_BODY_TIMEOUT_SECONDS):
                    await connection.read_body()
            return connection.response.status
