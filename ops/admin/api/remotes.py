"""Admin routes for remote stores."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Annotated, Any

from fastapi import Depends, FastAPI, Request
from pydantic import BaseModel

from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.remotes import RemotesOfStore


class NewRemote(BaseModel, extra="forbid"):
    """Body of POST /api/v1/remotes. What is missing or wrong is judged later: what is refused here is
    shown in the answer, and with a missing name the whole body."""

    name: str = ""
    url: str = ""
    access_key: str = ""
    secret_key: str = ""
    region: str = REGION_DEFAULT
    account: str = ""
    replace: bool = False


def remote_routes(
    app: FastAPI,
    remotes: Callable[[], RemotesOfStore],
    signed: Callable[[Request], Awaitable[None]],
) -> None:
    """Add them to the application."""
    guard = [Depends(signed)]

    @app.get("/api/v1/remotes", dependencies=guard)
    async def list_remotes() -> list[dict[str, Any]]:
        return [asdict(each) for each in await remotes().list()]

    @app.post("/api/v1/remotes", dependencies=guard, status_code=201)
    async def create_remote(new: NewRemote) -> dict[str, Any]:
        made = await remotes().create(
            *(new.name, new.url, new.access_key, new.secret_key, new.region),
            account=new.account,
            replace=new.replace,
        )
        return asdict(made)

    @app.delete("/api/v1/remotes/{name}", dependencies=guard, status_code=204)
    async def delete_remote(name: Annotated[str, ...]) -> None:
        await remotes().delete(name)
