"""Event notification configurations: put and get. The keeper delivers the events.

Source: S3 API Reference, PutBucketNotificationConfiguration.
"""

from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.notifications import (
    NotificationRule,
    NotificationRules,
    allowed_events_for_arn,
    has_overlapping_rules,
    rule_destination_name,
    with_recorded_format,
)
from gateway.metadata.buckets.notifications import pack_notifications, unpack_notifications
from gateway.metadata.objects.event_queue import TEST_EVENT, queue_test_event
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation, build_event_cause, get_bucket_name
from gateway.operations.bucket_settings import (
    BucketSetting,
    find_bucket,
    required_document,
    update_bucket_record,
)
from gateway.s3.documents.notification import (
    NOTIFICATION_DOCUMENT_LIMIT_BYTES,
    NotificationFields,
    parse_notifications,
    rule_element,
)
from gateway.s3.errors import invalid_argument, invalid_request, invalid_value
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response
from placement.metastore.interface import Txn

PACKED_SIZE_BYTES_MAX: Final = 64 * 1024
"""Maximum stored size of the configuration, which is loaded with every read of the bucket."""
_ID_SIZE_BYTES: Final = 16
_EVENT_ID_SIZE_BYTES: Final = 8
_SKIP_VALIDATION_HEADER: Final = "x-amz-skip-destination-validation"


def _build_rule(context: Context, fields: NotificationFields) -> NotificationRule:
    rule_id = fields["id"] or context.randomness.token(_ID_SIZE_BYTES).hex()
    rule = NotificationRule(**{**fields, "id": rule_id})
    for event in rule.events:
        if event not in allowed_events_for_arn(rule.arn):
            raise invalid_argument(
                "Event", event, "A specified event is not supported for notifications."
            )
    return rule


async def _check_destinations(context: Context, rules: NotificationRules) -> None:
    """Raise InvalidArgument unless every rule's destination exists."""
    for rule in rules:
        name = rule_destination_name(rule)
        if name is None or not await context.metadata.destinations.has(name):
            raise invalid_argument(
                rule.arn,
                "The destination does not exist.",
                "Unable to validate the following destination configurations",
            )


async def _put_notifications(context: Context, request: S3Request) -> None:
    parsed = parse_notifications(required_document(request))
    cause = build_event_cause(request, TEST_EVENT)
    await find_bucket(context, request)
    rules = tuple(_build_rule(context, fields) for fields in parsed)
    if has_overlapping_rules(rules):
        raise invalid_value(
            "Configuration is ambiguously defined. Cannot have overlapping "
            "suffixes in two rules if "
            "the prefixes are overlapping for the same event type."
        )
    await _check_destinations(context, rules)

    def change(record: BucketRecord) -> BucketRecord:
        previous = unpack_notifications(record.notifications, get_bucket_name(request))
        stored = tuple(with_recorded_format(rule, previous) for rule in rules)
        packed = pack_notifications(stored) if stored else b""
        if len(packed) > PACKED_SIZE_BYTES_MAX:
            raise invalid_request("The notification configuration is too large.")
        return msgspec.structs.replace(record, notifications=packed)

    entry = await update_bucket_record(context, request, change)
    if request.headers.get(_SKIP_VALIDATION_HEADER, "").lower() != "true":
        now_ms = context.metadata.now_ms()
        tests = [
            put
            for rule in entry.notifications
            for put in queue_test_event(
                entry, rule, cause, now_ms, context.randomness.token(_EVENT_ID_SIZE_BYTES)
            )
        ]
        if tests:
            await context.metadata.transactions.run(Txn((), tuple(tests)))


async def _get_notifications(context: Context, request: S3Request) -> S3Response:
    rules = (await find_bucket(context, request)).notifications
    elements = [rule_element(msgspec.structs.asdict(rule), request.dialect) for rule in rules]
    return xml_response("NotificationConfiguration", elements)


_NOTIFICATIONS = BucketSetting("notification", NOTIFICATION_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    _NOTIFICATIONS.put(
        "PutBucketNotificationConfiguration", "s3:PutBucketNotification", _put_notifications
    ),
    _NOTIFICATIONS.operation(
        "GET", "GetBucketNotificationConfiguration", "s3:GetBucketNotification", _get_notifications
    ),
)
