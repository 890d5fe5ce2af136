"""Admin routes for requests as they finish."""

from collections.abc import Callable
from typing import Any

from fastapi import FastAPI
from fastapi.params import Depends

from gateway.http.request_watch import TraceFilter
from ops.admin.request_trace import RequestSights


def sight_routes(app: FastAPI, sights: Callable[[], RequestSights], signed: Any) -> None:
    """Add the routes. `watcher` is a name that who asks has made up."""
    guard: list[Depends] = [Depends(signed)]

    @app.get("/api/v1/requests", dependencies=guard)
    async def requests(
        watcher: str, bucket: str = "", prefix: str = "", status: str = "", slower_ms: float = 0.0
    ) -> dict[str, Any]:
        return await sights().requests(watcher[:64], TraceFilter(bucket, prefix, status, slower_ms))

    @app.get("/api/v1/request-counts", dependencies=guard)
    async def counts(watcher: str) -> dict[str, Any]:
        return await sights().counts(watcher[:64])
