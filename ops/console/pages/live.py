"""The page with requests as they finish, for operators."""

from typing import Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.handlers import Routes, Show
from ops.console.store import Store

FILTERS: Final = ("bucket", "prefix", "status", "slower_ms")


class LivePages:
    """Shows them. Each page in a browser is a watcher of its own."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        """See Routes."""
        return (("GET", "/requests", self._page), ("GET", "/requests/new", self._new))

    async def _page(self, request: Request, store: Store) -> Response:
        asked = {name: request.query_params.get(name, "") for name in FILTERS}
        return self._show(request, "requests", asked=asked)

    async def _new(self, request: Request, store: Store) -> Response:
        """For live.js: those since it asked last."""
        asked = request.query_params
        query = tuple((name, asked[name]) for name in ("watcher", *FILTERS) if asked.get(name))
        return JSONResponse(await store.administer("GET", "v1/requests", query=query))
