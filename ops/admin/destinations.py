"""Manages the destinations of event notifications for the admin API."""

from dataclasses import dataclass

from gateway.domain.broker_addresses import broker_system_for_url
from gateway.domain.notifications import destination_arn
from gateway.metadata.errors import DestinationExists, DestinationInvalid, NoSuchDestination
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.store import Metadata
from ops.admin.errors import AdminError
from ops.keeper.notifications.brokers.clients import BrokerLibraryMissing, require_client_library


@dataclass(frozen=True, slots=True)
class DestinationView:
    """A notification destination, without its secret. Buckets' rules refer to it by `arn`."""

    name: str
    arn: str
    url: str
    has_authorization: bool
    created_ms: int


class DestinationService:
    """Lists, creates and deletes notification destinations. All methods raise AdminError."""

    def __init__(self, metadata: Metadata) -> None:
        self._destinations = metadata.destinations

    async def list(self) -> list[DestinationView]:
        return [_to_view(record) for record in await self._destinations.list()]

    async def create(
        self, name: str, url: str, authorization: str, *, replace: bool
    ) -> DestinationView:
        try:
            system = broker_system_for_url(url)
            if system:
                require_client_library(system)
            record = await self._destinations.create(name, url, authorization, replace=replace)
            return _to_view(record)
        except (DestinationInvalid, BrokerLibraryMissing) as error:
            raise AdminError(
                400, "InvalidInput", str(error), "invalid_destination", name=name
            ) from error
        except DestinationExists as error:
            raise AdminError(
                409, "EntityAlreadyExists", str(error), "destination_exists", name=name
            ) from error

    async def delete(self, name: str) -> None:
        try:
            await self._destinations.delete(name)
        except NoSuchDestination as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_destination", name=name
            ) from error


def _to_view(record: DestinationRecord) -> DestinationView:
    return DestinationView(
        record.name,
        destination_arn(record.name),
        record.url,
        bool(record.authorization),
        record.created_ms,
    )
