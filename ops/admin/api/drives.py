"""Admin routes for the drives of a store and their places."""

from collections.abc import Callable
from typing import Any

import msgspec
from fastapi import FastAPI
from fastapi.params import Depends

from ops.admin.drives.adoption import AdoptionRefused
from ops.admin.drives.models import DriveChange
from ops.admin.drives.service import DriveService
from ops.admin.errors import AdminError
from ops.errors import OperationFailed
from ops.store.directory import StoreDirectoryError
from placement.map_changes import MapChangeError


def drive_map_routes(
    app: FastAPI, drives: Callable[[], DriveService], guard: list[Depends]
) -> None:
    async def apply(request: DriveChange, *, dry_run: bool) -> Any:
        try:
            return msgspec.to_builtins(await drives().apply(request, dry_run=dry_run))
        except (MapChangeError, AdoptionRefused, StoreDirectoryError) as error:
            raise AdminError.from_coded(
                409, "DriveChangeRefused", error, "drive_unusable"
            ) from error
        except OperationFailed as error:
            raise AdminError.from_coded(
                503, "ServiceUnavailable", error, "store_unavailable"
            ) from error

    @app.get("/api/v1/drives", dependencies=guard)
    async def list_drives() -> Any:
        return msgspec.to_builtins(await drives().list_drives())

    @app.post("/api/v1/drive-plans", dependencies=guard)
    async def plan(request: DriveChange) -> Any:
        return await apply(request, dry_run=True)

    @app.post("/api/v1/drive-changes", dependencies=guard)
    async def change(request: DriveChange) -> Any:
        return await apply(request, dry_run=False)
