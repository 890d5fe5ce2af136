"""Event notification configurations: put and get. Commits queue the events, and the keeper delivers
them.

Source: S3 API Reference, PutBucketNotificationConfiguration.
"""

from dataclasses import dataclass
from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.notifications import (
    Cause,
    NotificationRule,
    NotificationRules,
    destination_of,
    events_for,
    overlapping,
)
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.objects.event_queue import TEST_EVENT, tested
from gateway.metadata.records import BucketRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, change_cause
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    change_bucket,
    find_bucket,
    required_document,
)
from gateway.s3.documents.notification import (
    NOTIFICATION_DOCUMENT_LIMIT_BYTES,
    NotificationFields,
    parse_notifications,
    rule_element,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response
from placement.metastore.interface import Txn

PACKED_SIZE_BYTES_MAX: Final = 64 * 1024
"""Maximum stored size of the configuration, which is loaded with every read of the bucket."""
_ID_SIZE_BYTES: Final = 16
_UNIQUE_SIZE_BYTES: Final = 8
_SKIP: Final = "x-amz-skip-destination-validation"


@dataclass(frozen=True, slots=True)
class SetNotifications:
    """Input of PutBucketNotificationConfiguration. With `is_silent`, no test event is sent."""

    named: BucketNamed
    rules: list[NotificationFields]
    is_silent: bool
    cause: Cause


def _decode_put(request: S3Request) -> SetNotifications:
    return SetNotifications(
        bucket_named(request),
        parse_notifications(required_document(request)),
        request.headers.get(_SKIP, "").lower() == "true",
        change_cause(request, TEST_EVENT),
    )


def _rule(context: Context, fields: NotificationFields) -> NotificationRule:
    identity = fields["id"] or context.randomness.token(_ID_SIZE_BYTES).hex()
    rule = NotificationRule(**{**fields, "id": identity})
    for event in rule.events:
        if event not in events_for(rule.arn):
            raise invalid_argument(
                "Event", event, "A specified event is not supported for notifications."
            )
    return rule


async def _demand_destinations(context: Context, rules: NotificationRules) -> None:
    """Raise InvalidArgument unless every rule's destination exists."""
    for rule in rules:
        name = destination_of(rule)
        if name is None or not await context.metadata.destinations.has(name):
            raise invalid_argument(
                rule.arn,
                "The destination does not exist.",
                "Unable to validate the following destination configurations",
            )


async def _set(context: Context, asked: SetNotifications) -> None:
    await find_bucket(context, asked.named)
    rules = tuple(_rule(context, fields) for fields in asked.rules)
    if overlapping(rules):
        raise S3Error(
            ErrorCode.INVALID_ARGUMENT,
            "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if "
            "the prefixes are overlapping for the same event type.",
        )
    await _demand_destinations(context, rules)
    packed = pack_notifications(rules) if rules else b""
    if len(packed) > PACKED_SIZE_BYTES_MAX:
        raise S3Error(ErrorCode.INVALID_REQUEST, "The notification configuration is too large.")

    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, notifications=packed)

    entry = await change_bucket(context, asked.named, change)
    if not asked.is_silent:
        now_ms = context.metadata.now_ms()
        tests = [
            put
            for rule in entry.notifications
            for put in tested(
                entry, rule, asked.cause, now_ms, context.randomness.token(_UNIQUE_SIZE_BYTES)
            )
        ]
        if tests:
            await context.metadata.transactions.run(Txn((), tuple(tests)))


async def _get(context: Context, asked: BucketNamed) -> NotificationRules:
    return (await find_bucket(context, asked)).notifications


def _encode(rules: NotificationRules) -> S3Response:
    shown = [rule_element(msgspec.structs.asdict(rule)) for rule in rules]
    return xml_response("NotificationConfiguration", shown)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketNotificationConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("notification",)),
        permission="s3:PutBucketNotification",
        decode=_decode_put,
        handle=_set,
        encode=lambda _: S3Response(200),
        document_limit_bytes=NOTIFICATION_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketNotificationConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("notification",)),
        permission="s3:GetBucketNotification",
        decode=bucket_named,
        handle=_get,
        encode=_encode,
    ),
)
