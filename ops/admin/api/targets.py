"""Admin routes for notification destinations and replication remotes."""

from pydantic import BaseModel, Field

from gateway.domain.broker_addresses import broker_system_for_url
from gateway.domain.notifications import EventFormat
from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.api.rejections import translate_errors
from ops.admin.api.routing import Backend, signed_router
from ops.admin.targets import (
    DestinationView,
    RemoteView,
    RuleFormat,
    StartedResync,
    destination_view,
    remote_view,
    set_rule_format,
    start_resync,
)
from ops.keeper.notifications.brokers.clients import require_client_library

router = signed_router("targets")


class CreateDestinationRequest(BaseModel, extra="forbid"):
    """The request body that creates a notification destination."""

    name: str = Field(min_length=1, max_length=80)
    url: str = Field(min_length=1, max_length=2048)
    authorization: str = ""  # validated later, because a rejection here would echo the secret
    replace: bool = False


class SetEventFormatRequest(BaseModel, extra="forbid"):
    """The request body that sets the format of a notification rule's events."""

    rule: str = Field(min_length=1, max_length=255)
    format: EventFormat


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


class ResyncRequest(BaseModel, extra="forbid"):
    """The request body that starts a resync. `destination` is REMOTE/BUCKET, or "" for all."""

    destination: str = Field(default="", max_length=400)


@router.get("/destinations")
async def list_destinations(backend: Backend) -> list[DestinationView]:
    """List the destinations of event notifications."""
    return [destination_view(each) for each in await backend.clients.metadata.destinations.list()]


@router.post("/destinations", status_code=201)
async def create_destination(backend: Backend, new: CreateDestinationRequest) -> DestinationView:
    """Create or replace a destination of event notifications."""
    destinations = backend.clients.metadata.destinations
    with translate_errors(name=new.name):
        if system := broker_system_for_url(new.url):
            require_client_library(system)
        return destination_view(await destinations.create(**new.model_dump()))


@router.delete("/destinations/{name}", status_code=204)
async def delete_destination(backend: Backend, name: str) -> None:
    """Delete a destination and its queued events."""
    with translate_errors(name=name):
        await backend.clients.metadata.destinations.delete(name)


@router.put("/buckets/{name}/event-format")
async def set_event_format(backend: Backend, name: str, new: SetEventFormatRequest) -> RuleFormat:
    """Set the format of the events that one of a bucket's notification rules sends."""
    with translate_errors(bucket=name):
        return await set_rule_format(backend.clients.metadata, name, new.rule, new.format)


@router.get("/remotes")
async def list_remotes(backend: Backend) -> list[RemoteView]:
    """List the remote stores that buckets can replicate to."""
    return [remote_view(each) for each in await backend.clients.metadata.remotes.list()]


@router.post("/remotes", status_code=201)
async def create_remote(backend: Backend, new: CreateRemoteRequest) -> RemoteView:
    """Create or replace a replication remote."""
    metadata = backend.clients.metadata
    if new.account:
        with translate_errors(name=new.account):
            account_id = (await metadata.accounts.get_by_name_or_id(new.account)).account_id
    else:  # a replacement stays restricted to the same account
        known = await metadata.remotes.read(new.name)
        account_id = "" if known is None else known.account_id
    with translate_errors(name=new.name):
        fields = new.model_dump(exclude={"account"})
        return remote_view(await metadata.remotes.create(**fields, account_id=account_id))


@router.delete("/remotes/{name}", status_code=204)
async def delete_remote(backend: Backend, name: str) -> None:
    """Delete a replication remote."""
    with translate_errors(name=name):
        await backend.clients.metadata.remotes.delete(name)


@router.post("/buckets/{name}/replication/resync", status_code=202)
async def resync_bucket(backend: Backend, name: str, new: ResyncRequest) -> list[StartedResync]:
    """Start sending a bucket's destinations every version that they lack."""
    with translate_errors(bucket=name):
        return await start_resync(backend.clients, name, new.destination)
