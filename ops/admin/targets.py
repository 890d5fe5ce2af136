"""Replication remotes and notification destinations in the admin API, and the formats of events."""

from dataclasses import dataclass

import msgspec

from gateway.domain.notifications import EventFormat, destination_arn, has_uncertain_format
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.buckets.notifications import pack_notifications, unpack_notifications
from gateway.metadata.records import BucketRecord
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.settings.remotes import RemoteRecord
from gateway.metadata.store import Metadata
from ops.admin.errors import AdminError
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.pages import iter_keys_with_prefix

_PAGE_BUCKETS = 100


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


class RuleFormat(msgspec.Struct, frozen=True):
    """The format of the events that one notification rule sends."""

    bucket: str
    rule: str
    format: str


async def find_uncertain_rules(metadata: Metadata) -> list[RuleFormat]:
    """Return the rules that send MinIO's format, although they may have sent AWS's in 0.2.0."""
    found: list[RuleFormat] = []
    async for kv in iter_keys_with_prefix(
        metadata.metastore, keys.BUCKETS, page_keys=_PAGE_BUCKETS
    ):
        name, record = (
            kv.key[len(keys.BUCKETS) :].decode(errors="replace"),
            try_decode(BucketRecord, kv),
        )
        # The keeper reports damaged records.
        if record is not None and record.notifications and not keys.is_deleted_bucket(name):
            rules = filter(has_uncertain_format, decode_bucket_entry(name, kv).notifications)
            found += (RuleFormat(name, rule.id, EventFormat.MINIO) for rule in rules)
    return found


async def set_rule_format(
    metadata: Metadata, bucket: str, rule_id: str, event_format: EventFormat
) -> RuleFormat:
    """Set the format of a rule's future events. Raises NoSuchBucket, BucketBusy or AdminError."""

    def change(record: BucketRecord) -> BucketRecord:
        rules = unpack_notifications(record.notifications, bucket)
        if all(rule.id != rule_id for rule in rules):
            message = (
                f"Bucket {bucket} has no notification rule with the ID {rule_id}."
                " `aws s3api get-bucket-notification-configuration` shows the IDs."
            )
            raise AdminError(404, "NoSuchEntity", message, "no_such_rule", bucket=bucket)
        changed = tuple(
            msgspec.structs.replace(rule, format=event_format.value) if rule.id == rule_id else rule
            for rule in rules
        )
        return msgspec.structs.replace(record, notifications=pack_notifications(changed))

    await metadata.buckets.change_unchecked(bucket, change)
    return RuleFormat(bucket, rule_id, event_format)
