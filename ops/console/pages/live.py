"""The page that shows operators S3 requests as they finish."""

from typing import Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.handlers import Renderer, Routes
from ops.console.store import StoreClient

FILTERS: Final = ("bucket", "prefix", "status", "slower_ms")


class LiveRequestPages:
    """Handlers for the live list of S3 requests. Each browser tab polls independently."""

    def __init__(self, render: Renderer) -> None:
        self._render = render

    def routes(self) -> Routes:
        return (
            ("GET", "/requests", self._page),
            ("GET", "/requests/new", self._poll_finished_requests),
        )

    async def _page(self, request: Request, store: StoreClient) -> Response:
        filters = {name: request.query_params.get(name, "") for name in FILTERS}
        return self._render(request, "requests", filters=filters)

    async def _poll_finished_requests(self, request: Request, store: StoreClient) -> Response:
        """Return the requests that finished since this tab last polled, as JSON for live.js."""
        params = request.query_params
        query = tuple((name, params[name]) for name in ("watcher", *FILTERS) if params.get(name))
        return JSONResponse(await store.admin_request("GET", "v1/requests", query=query))
