"""Replication configurations: put, get and delete. The keeper applies them.

Source: S3 API Reference, PutBucketReplication.
"""

from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.replication import (
    DESTINATIONS_MAX,
    REMOTE_NAME_PATTERN,
    Replication,
    ReplicationRule,
    ReplicationTarget,
    destination_id,
    parse_destination_arn,
)
from gateway.domain.tags import OBJECT_TAGS_MAX, check_tags
from gateway.domain.versions import ENABLED
from gateway.metadata import keys
from gateway.metadata.buckets.replication import pack_replication, start_backfill
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation
from gateway.operations.bucket_settings import (
    BucketSetting,
    find_bucket,
    required_document,
    update_bucket_record,
)
from gateway.s3.addressing import is_legacy_bucket_name
from gateway.s3.documents.replication import (
    REPLICATION_DOCUMENT_LIMIT_BYTES,
    ReplicationFields,
    parse_replication,
    rule_element,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response

PACKED_SIZE_BYTES_MAX: Final = 64 * 1024
"""Maximum stored size of the configuration, which is loaded with every read of the bucket."""
_ID_SIZE_BYTES: Final = 16


def _build_rule(context: Context, fields: ReplicationFields) -> ReplicationRule:
    """Build a replication rule, validating its tags and generating an ID if it has none."""
    check_tags(fields["tags"], count_max=OBJECT_TAGS_MAX)
    rule_id = fields["id"] or context.randomness.token(_ID_SIZE_BYTES).hex()
    return ReplicationRule(**{**fields, "id": rule_id})


async def _check_destinations(
    context: Context, owner: str, rules: tuple[ReplicationRule, ...]
) -> None:
    """Check the number of destinations, and that `owner` may replicate to each remote store.

    Raises InvalidArgument, InvalidRequest or NotImplemented.
    """
    targets = {_parse_destination(rule.arn) for rule in rules}
    if len(targets) > 1 and any(rule.priority is None for rule in rules):
        raise invalid_request("Number of distinct destination bucket ARNs cannot exceed 1")
    if len(targets) > DESTINATIONS_MAX:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            f"Replication to more than {DESTINATIONS_MAX} destinations is not implemented.",
        )
    for name in sorted({target.remote for target in targets}):
        is_name = REMOTE_NAME_PATTERN.fullmatch(name) is not None
        remote = await context.metadata.remotes.read(name) if is_name else None
        if remote is None or not remote.allows_account(owner):
            raise invalid_request(
                f"No remote store {name!r} is configured for this account. The operator must add "
                "it first."
            )


def _parse_destination(arn: str) -> ReplicationTarget:
    """Parse a destination ARN, which must specify a remote store.

    Raises InvalidArgument or NotImplemented.
    """
    target = parse_destination_arn(arn)
    if target is None or not is_legacy_bucket_name(target.bucket):
        raise invalid_argument("Bucket", arn, "Invalid bucket ARN")
    if not target.remote:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            "Buckets can be replicated only to other stores that the operator has configured. Use "
            "an ARN of the form arn:aws:s3:::STORE/BUCKET.",
        )
    return target


async def _put_replication(context: Context, request: S3Request) -> None:
    role, parsed = parse_replication(required_document(request))
    current = await find_bucket(context, request)
    rules = tuple(_build_rule(context, fields) for fields in parsed)
    await _check_destinations(context, current.record.owner, rules)
    earlier = "" if current.replication is None else current.replication.legacy_destination
    packed = pack_replication(Replication(role=role, rules=rules, earlier=earlier))
    if len(packed) > PACKED_SIZE_BYTES_MAX:
        raise invalid_request("The replication configuration is too large.")

    def change(record: BucketRecord) -> BucketRecord:
        if record.versioning != ENABLED:
            raise invalid_request(
                "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
            )
        return msgspec.structs.replace(record, replication=packed)

    entry = await update_bucket_record(context, request, change)
    destinations = {rule.destination for rule in rules if rule.existing and rule.is_enabled}
    for each in sorted(destinations):
        queue = keys.replication_queue_prefix(entry.bucket_id, destination_id(each))
        await start_backfill(context.metadata.metastore, queue, entry.name, context.clock.now_ms())


def _render_replication(entry: BucketEntry) -> S3Response:
    if (replication := entry.replication) is None:
        raise S3Error(ErrorCode.NO_SUCH_REPLICATION, details={"BucketName": entry.name})
    rules = [rule_element(msgspec.structs.asdict(rule)) for rule in replication.rules]
    return xml_response("ReplicationConfiguration", [element("Role", replication.role), *rules])


_REPLICATION = BucketSetting("replication", REPLICATION_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    _REPLICATION.put("PutBucketReplication", "s3:PutReplicationConfiguration", _put_replication),
    _REPLICATION.get("GetBucketReplication", "s3:GetReplicationConfiguration", _render_replication),
    _REPLICATION.delete(
        "DeleteBucketReplication", "s3:PutReplicationConfiguration", replication=b""
    ),
)
