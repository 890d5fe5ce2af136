"""Admin routes for notification destinations and replication remotes."""

from pydantic import BaseModel, Field

from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.api.routing import Backend, signed_router
from ops.admin.destinations import DestinationView
from ops.admin.remotes import RemoteView

router = signed_router("targets")


class CreateDestinationRequest(BaseModel, extra="forbid"):
    """The request body that creates a notification destination."""

    name: str = Field(min_length=1, max_length=80)
    url: str = Field(min_length=1, max_length=2048)
    authorization: str = ""  # validated later, because a rejection here would echo the secret
    replace: bool = False


class CreateRemoteRequest(BaseModel, extra="forbid"):
    """The request body that creates a replication remote.

    The service validates the fields, because a rejection here would echo the body with its secret
    key.
    """

    name: str = ""
    url: str = ""
    access_key: str = ""
    secret_key: str = ""
    region: str = REGION_DEFAULT
    account: str = ""
    replace: bool = False


@router.get("/destinations")
async def list_destinations(backend: Backend) -> list[DestinationView]:
    """List the destinations of event notifications."""
    return await backend.destinations.list()


@router.post("/destinations", status_code=201)
async def create_destination(backend: Backend, new: CreateDestinationRequest) -> DestinationView:
    """Create or replace a destination of event notifications."""
    return await backend.destinations.create(
        new.name, new.url, new.authorization, replace=new.replace
    )


@router.delete("/destinations/{name}", status_code=204)
async def delete_destination(backend: Backend, name: str) -> None:
    """Delete a destination and its queued events."""
    await backend.destinations.delete(name)


@router.get("/remotes")
async def list_remotes(backend: Backend) -> list[RemoteView]:
    """List the remote stores that buckets can replicate to."""
    return await backend.remotes.list()


@router.post("/remotes", status_code=201)
async def create_remote(backend: Backend, new: CreateRemoteRequest) -> RemoteView:
    """Create or replace a replication remote."""
    return await backend.remotes.create(
        new.name,
        new.url,
        new.access_key,
        new.secret_key,
        new.region,
        account=new.account,
        replace=new.replace,
    )


@router.delete("/remotes/{name}", status_code=204)
async def delete_remote(backend: Backend, name: str) -> None:
    """Delete a replication remote."""
    await backend.remotes.delete(name)
