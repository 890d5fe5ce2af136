"""Answers the liveness and readiness checks of an admin port, without FastAPI."""

import asyncio
import importlib
import json
import logging
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any, Final, NamedTuple

LIVE_PATH: Final = "/health/live"
READY_PATH: Final = "/health/ready"

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
AdminApplication = Callable[[Message, Receive, Send], Awaitable[None]]
"""An ASGI application."""


class ProbeResponse(NamedTuple):
    content: dict[str, str]
    status: int


LIVE_RESPONSE: Final = ProbeResponse({"status": "live"}, 200)
_NOT_LOADED_RESPONSE: Final = ProbeResponse(
    {"detail": "The admin API cannot be loaded. Try again, or see the store's log and restart it."},
    503,
)

_log = logging.getLogger("ostraka.admin")


def readiness_response(why_unready: str) -> ProbeResponse:
    if why_unready:
        return ProbeResponse({"detail": why_unready}, 503)
    return ProbeResponse({"status": "ready"}, 200)


class LazyAdminApplication:
    """Answers the two health checks itself, and builds the full application for any other request.

    Importing the admin API costs as much as the rest of a store's start, and a store in a test
    never needs it. `build` runs in a thread. If it fails, the request gets 503, and the next request
    tries again.
    """

    def __init__(
        self, why_unready: Callable[[], Awaitable[str]], build: Callable[[], AdminApplication]
    ) -> None:
        self._why_unready = why_unready
        self._build = build
        self._lock = asyncio.Lock()
        self._application: AdminApplication | None = None

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        route = scope.get("method"), scope["path"]
        if route == ("GET", LIVE_PATH):
            await _send_response(send, LIVE_RESPONSE)
        elif route == ("GET", READY_PATH):
            await _send_response(send, readiness_response(await self._why_unready()))
        elif (application := await self._try_load()) is None:
            await _send_response(send, _NOT_LOADED_RESPONSE)
        else:
            await application(scope, receive, send)

    async def _try_load(self) -> AdminApplication | None:
        async with self._lock:
            if self._application is None:
                try:
                    self._application = await asyncio.to_thread(self._build)
                except Exception:  # a half-installed library can raise anything
                    _log.exception("the admin API cannot be loaded")
                    importlib.invalidate_caches()  # Python remembers missing directories
            return self._application


async def _send_response(send: Send, response: ProbeResponse) -> None:
    body = json.dumps(response.content, separators=(",", ":")).encode()
    headers = [(b"content-length", b"%d" % len(body)), (b"content-type", b"application/json")]
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
