"""Admin routes of the commands with which operators look after a store."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from fastapi import FastAPI
from fastapi.params import Depends

from ops.admin.doctor import Facts, findings_of
from ops.admin.metadata_copy import MetadataCopy
from placement.runtime.clock import SystemClock


def operator_routes(
    app: FastAPI,
    facts: Callable[[], Awaitable[Facts]],
    copy: Callable[[], MetadataCopy],
    signed: Any,
) -> None:
    """Add the routes."""
    guard: list[Depends] = [Depends(signed)]

    @app.get("/api/v1/doctor", dependencies=guard)
    async def doctor() -> dict[str, Any]:
        findings = findings_of(await facts())
        return {
            "findings": [msgspec.to_builtins(finding) for finding in findings],
            "now_seconds": SystemClock().now_ns() / 1e9,
        }

    @app.get("/api/v1/metadata-copy", dependencies=guard)
    async def metadata_copy() -> dict[str, Any]:
        return await copy().parts()

    @app.get("/api/v1/metadata-copy-part", dependencies=guard)
    async def metadata_copy_part(number: int, part: int) -> dict[str, Any]:
        return await copy().part(number, part)
