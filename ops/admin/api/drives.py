"""Admin routes for the drives of a store and their places."""

from collections.abc import Callable
from typing import Any

from fastapi import FastAPI
from fastapi.params import Depends

from ops.admin.drive_map import DriveChange, DriveMap


def drive_map_routes(app: FastAPI, drives: Callable[[], DriveMap], guard: list[Depends]) -> None:
    """Add the routes."""

    @app.get("/api/v1/drives", dependencies=guard)
    async def told() -> dict[str, Any]:
        return await drives().told()

    @app.post("/api/v1/drive-plans", dependencies=guard)
    async def plan(asked: DriveChange) -> dict[str, Any]:
        return await drives().plan(asked)

    @app.post("/api/v1/drive-changes", dependencies=guard)
    async def change(asked: DriveChange) -> dict[str, Any]:
        return await drives().change(asked)
