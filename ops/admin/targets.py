"""Replication remotes and notification destinations in the admin API, and the formats of events."""

from dataclasses import dataclass

import msgspec

from gateway.domain.notifications import EventFormat, destination_arn, has_uncertain_format
from gateway.domain.replication import ResyncScope
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.buckets.notifications import pack_notifications, unpack_notifications
from gateway.metadata.buckets.replication import start_backfill
from gateway.metadata.records import BucketRecord
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.settings.remotes import RemoteRecord
from gateway.metadata.store import Metadata
from ops.admin.errors import AdminError
from ops.admin.feature_support import require_feature_on_running_nodes
from ops.build import Feature
from ops.keeper.tolerant_reads import try_decode
from ops.store.clients import Clients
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


class StartedResync(msgspec.Struct, frozen=True):
    """A resync that has been queued. `destination` is REMOTE/BUCKET."""

    bucket: str
    destination: str


async def start_resync(clients: Clients, bucket: str, destination: str) -> list[StartedResync]:
    """Resync a bucket to one destination, or to all for "". Raises NoSuchBucket or AdminError."""
    entry = await clients.metadata.buckets.read_unchecked(bucket)
    enabled = entry.replication.enabled_destinations if entry.replication else {}
    chosen = {each: name for each, name in enabled.items() if destination in ("", name)}
    if not chosen:
        message = (
            f"Bucket {bucket} has no enabled replication rule for {destination or 'any destination'}."
            " `aws s3api get-bucket-replication` shows its rules."
        )
        raise AdminError(404, "NoSuchEntity", message, "no_replication_rule", bucket=bucket)
    # A keeper of an earlier release would run an ordinary scan instead.
    await require_feature_on_running_nodes(clients, Feature.FINISHED_UPGRADE, "a resync")
    for each in chosen:
        queue, now_ms = keys.replication_queue_prefix(entry.bucket_id, each), clients.clock.now_ms()
        await start_backfill(clients.metastore, queue, bucket, now_ms, ResyncScope.ALL)
    return [StartedResync(bucket, name) for name in chosen.values()]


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
