"""The admin route for what a store was like over time."""

from collections.abc import Callable
from typing import Any

from fastapi import FastAPI
from fastapi.params import Depends

from ops.admin.history import History


def history_routes(app: FastAPI, history: Callable[[], History], guard: list[Depends]) -> None:
    """Add the route."""

    @app.get("/api/v1/history", dependencies=guard)
    async def told(span: str = "hour") -> dict[str, Any]:
        return await history().told(span)
