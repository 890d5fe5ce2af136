"""Replication remotes and notification destinations, as the admin API shows them."""

from dataclasses import dataclass

from gateway.domain.notifications import destination_arn
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.settings.remotes import RemoteRecord


@dataclass(frozen=True, slots=True)
class RemoteView:
    """A remote store, without its secret key.

    Replication rules refer to its buckets by `arn`, with BUCKET replaced by a name. Only the
    account `account_id` may use it, or every account if that is empty.
    """

    name: str
    arn: str
    url: str
    region: str
    access_key: str
    created_ms: int
    account_id: str


@dataclass(frozen=True, slots=True)
class DestinationView:
    """A notification destination, without its secret. Buckets' rules refer to it by `arn`."""

    name: str
    arn: str
    url: str
    has_authorization: bool
    created_ms: int


def remote_view(record: RemoteRecord) -> RemoteView:
    return RemoteView(
        record.name,
        f"arn:aws:s3:::{record.name}/BUCKET",
        record.url,
        record.region,
        record.access_key,
        record.created_ms,
        record.account_id,
    )


def destination_view(record: DestinationRecord) -> DestinationView:
    return DestinationView(
        record.name,
        destination_arn(record.name),
        record.url,
        bool(record.authorization),
        record.created_ms,
    )
