"""The page that shows operators S3 requests as they finish."""

from typing import Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.handlers import Routes, Show
from ops.console.store import Store

FILTERS: Final = ("bucket", "prefix", "status", "slower_ms")


class LivePages:
    """Handlers for the live request list. Each browser tab is a separate watcher."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (("GET", "/requests", self._page), ("GET", "/requests/new", self._new))

    async def _page(self, request: Request, store: Store) -> Response:
        asked = {name: request.query_params.get(name, "") for name in FILTERS}
        return self._show(request, "requests", asked=asked)

    async def _new(self, request: Request, store: Store) -> Response:
        """Return the requests that finished since this watcher last polled, as JSON for live.js."""
        asked = request.query_params
        query = tuple((name, asked[name]) for name in ("watcher", *FILTERS) if asked.get(name))
        return JSONResponse(await store.administer("GET", "v1/requests", query=query))
