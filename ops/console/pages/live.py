"""The operator page with a live list of finished S3 requests. Each browser tab polls on its own."""

from typing import Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.handlers import Routes, render
from ops.console.store import StoreClient

routes = Routes()
FILTERS: Final = ("bucket", "prefix", "status", "slower_ms")


@routes.add("GET", "/requests")
async def _live_requests_page(request: Request, store: StoreClient) -> Response:
    filters = {name: request.query_params.get(name, "") for name in FILTERS}
    return render(request, "requests", filters=filters)


@routes.add("GET", "/requests/new")
async def _poll_finished_requests(request: Request, store: StoreClient) -> Response:
    """Return the requests that finished since this tab last polled, as JSON for live.js."""
    params = request.query_params
    query = tuple((name, params[name]) for name in ("watcher", *FILTERS) if params.get(name))
    return JSONResponse(await store.admin_request("GET", "v1/requests", query=query))
