"""Admin routes for notification destinations."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Annotated, Any

from fastapi import Depends, FastAPI, Request
from pydantic import BaseModel, Field

from ops.admin.destinations import DestinationsOfStore


class NewDestination(BaseModel, extra="forbid"):
    """Body of POST /api/v1/destinations."""

    name: str = Field(min_length=1, max_length=80)
    url: str = Field(min_length=1, max_length=2048)
    authorization: str = ""  # judged later: what is refused here is shown in the answer
    replace: bool = False


def destination_routes(
    app: FastAPI,
    destinations: Callable[[], DestinationsOfStore],
    signed: Callable[[Request], Awaitable[None]],
) -> None:
    """Add them to the application."""
    guard = [Depends(signed)]

    @app.get("/api/v1/destinations", dependencies=guard)
    async def list_destinations() -> list[dict[str, Any]]:
        return [asdict(each) for each in await destinations().list()]

    @app.post("/api/v1/destinations", dependencies=guard, status_code=201)
    async def create_destination(new: NewDestination) -> dict[str, Any]:
        made = await destinations().create(
            new.name, new.url, new.authorization, replace=new.replace
        )
        return asdict(made)

    @app.delete("/api/v1/destinations/{name}", dependencies=guard, status_code=204)
    async def delete_destination(name: Annotated[str, ...]) -> None:
        await destinations().delete(name)
