"""Destinations of event notifications, named by the operator: webhooks and message brokers."""

import re
from typing import Final

from gateway.domain.broker_addresses import (
    BrokerAddressInvalid,
    broker_system_for_url,
    parse_broker_address,
    parse_broker_credentials,
)
from gateway.domain.notifications import DESTINATION_NAME_PATTERN
from gateway.metadata import keys
from gateway.metadata.errors import DestinationExists, DestinationInvalid, NoSuchDestination
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.settings.named_records import NamedRecord, NamedRecords
from gateway.metadata.settings.web_address import is_web_address
from gateway.metadata.transactions.retry import Transactions
from placement.metastore.interface import DeleteRange, Metastore, Txn, prefix_end
from placement.metastore.pages import iter_pages_with_prefix

DESTINATIONS_MAX: Final = 100
_AUTHORIZATION_HEADER_PATTERN: Final = re.compile(r"[\x21-\x7e][\x20-\x7e]{0,4095}")
_EVENTS_PER_DELETE: Final = 5000


class DestinationRecord(NamedRecord, frozen=True, kw_only=True):
    """A webhook or message broker that receives event notifications.

    `authorization` is encrypted. It holds a webhook's Authorization header, or a broker's
    USER:PASSWORD or token.
    """

    url: str
    created_ms: int
    authorization: bytes = b""


class Destinations(NamedRecords[DestinationRecord]):
    """Creates, reads and deletes notification destinations."""

    def __init__(
        self, metastore: Metastore, transactions: Transactions, credentials: CredentialFactory
    ) -> None:
        super().__init__(DestinationRecord, keys.DESTINATIONS, metastore, transactions)
        self._credentials = credentials

    async def create(
        self, name: str, url: str, authorization: str = "", *, replace: bool = False
    ) -> DestinationRecord:
        """Create a notification destination. Raises DestinationInvalid or DestinationExists.

        With `replace`, an existing destination is overwritten and its queued events go to the new
        address.
        """
        if DESTINATION_NAME_PATTERN.fullmatch(name) is None:
            raise DestinationInvalid(
                "a name must have 1 to 80 letters, digits, dashes and underscores"
            )
        _validate_address(url, authorization)
        if not await self._has_room(name, DESTINATIONS_MAX):
            raise DestinationInvalid(
                f"the limit of {DESTINATIONS_MAX} destinations is reached; delete one first"
            )
        key = keys.destination(name)
        sealed = self._credentials.seal(authorization.encode(), key) if authorization else b""
        record = DestinationRecord(
            name=name, url=url, created_ms=self._credentials.now_ms(), authorization=sealed
        )
        if not await self._put(record, replace=replace):
            raise DestinationExists(f"destination {name!r} already exists")
        return record

    async def delete(self, name: str) -> None:
        """Delete a destination and its queued events. Raises NoSuchDestination.

        Events from rules that still name it are dropped.
        """
        events = keys.event_queue_prefix(name)
        # A transaction can delete a limited number of keys, so a long queue goes in steps.
        async for page in iter_pages_with_prefix(
            self._metastore, events, page_keys=_EVENTS_PER_DELETE, keys_only=True
        ):
            if page.more:
                await self._metastore.txn(Txn((), (DeleteRange(events, page.kvs[-1].key),)))
        if not await self._delete(name, DeleteRange(events, prefix_end(events))):
            raise NoSuchDestination(f"there is no destination {name!r}")

    def decrypt_credentials(self, record: DestinationRecord) -> str:
        """Return a destination's decrypted credentials, or "". Raises SecretDecryptionFailed."""
        if not record.authorization:
            return ""
        return self._credentials.open(record.authorization, keys.destination(record.name)).decode()


def _validate_address(url: str, authorization: str) -> None:
    """Validate a destination's URL and credentials. Raises DestinationInvalid."""
    to_broker = bool(broker_system_for_url(url))
    if "@" in re.split(r"[/?#]", url.partition("://")[2], maxsplit=1)[0]:
        place = "credentials file" if to_broker else "Authorization header"
        raise DestinationInvalid(
            f"the address must not contain a user name or password; put them in the {place}"
        )
    if not to_broker and not is_web_address(url):
        raise DestinationInvalid(
            f"{url!r} is not an address of a webhook (http, https) or a broker"
            " (kafka, nats, amqp, redis, mqtt)"
        )
    if authorization and _AUTHORIZATION_HEADER_PATTERN.fullmatch(authorization) is None:
        raise DestinationInvalid(
            "the Authorization header or credentials must be one line of ASCII"
        )
    if to_broker:
        try:
            address = parse_broker_address(url)
            if authorization:
                parse_broker_credentials(address.system, authorization)
        except BrokerAddressInvalid as error:
            raise DestinationInvalid(str(error)) from error
