"""Event notification rules of a bucket: which changes are reported, and where.

Rules select event types and filter keys by prefix and suffix. No two rules may match the same event
for the same key. Source: S3 User Guide, "Amazon S3 Event Notifications".
"""

import re
from enum import StrEnum
from itertools import combinations
from typing import Final, NamedTuple

import msgspec

from gateway.domain.imports import ImportRequest
from gateway.domain.replication import ReplicaVersionStamp

_EVENT_TYPES_BY_FAMILY: Final[dict[str, tuple[str, ...]]] = {
    "ObjectCreated": ("Put", "Post", "Copy", "CompleteMultipartUpload"),
    "ObjectRemoved": ("Delete", "DeleteMarkerCreated"),
    "ObjectRestore": ("Post", "Completed", "Delete"),
    "Replication": (
        *("OperationFailedReplication", "OperationMissedThreshold"),
        *("OperationReplicatedAfterThreshold", "OperationNotTracked"),
    ),
    "LifecycleExpiration": ("Delete", "DeleteMarkerCreated"),
    "ObjectTagging": ("Put", "Delete"),
}
"""Event types by category, such as ObjectCreated. Some are accepted in rules but never occur."""
EVENTS: Final = frozenset(
    {
        *(
            f"s3:{family}:{kind}"
            for family, kinds in _EVENT_TYPES_BY_FAMILY.items()
            for kind in (*kinds, "*")
        ),
        *("s3:ReducedRedundancyLostObject", "s3:LifecycleTransition", "s3:IntelligentTiering"),
        "s3:ObjectAcl:Put",
    }
)
MINIO_EVENTS: Final = EVENTS | {
    *("s3:ObjectCreated:PutTagging", "s3:ObjectCreated:DeleteTagging"),
    *("s3:ObjectCreated:PutRetention", "s3:ObjectCreated:PutLegalHold"),
    *("s3:ObjectRemoved:NoOP", "s3:ObjectRemoved:DeleteAllVersions"),
    *("s3:ObjectAccessed:*", "s3:ObjectAccessed:Get", "s3:ObjectAccessed:Head"),
    *("s3:ObjectAccessed:GetRetention", "s3:ObjectAccessed:GetLegalHold"),
    *("s3:ObjectAccessed:Attributes", "s3:BucketCreated:*", "s3:BucketRemoved:*"),
    *("s3:ObjectTransition:*", "s3:ObjectTransition:Failed", "s3:ObjectTransition:Complete"),
    *("s3:Scanner:ManyVersions", "s3:Scanner:LargeVersions", "s3:Scanner:BigPrefix"),
    *("s3:Replication:OperationCompletedReplication", "s3:LifecycleDelMarkerExpiration:Delete"),
}
"""The event names accepted in rules with MinIO ARNs. MinIO's clients request some of the extra ones
by default, but they are never sent. Source: MinIO, internal/event/name.go.
"""
DESTINATION_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_-]{1,80}")
_ARN_SERVICE_BY_DESTINATION_KIND: Final = {
    "Queue": "sqs",
    "Topic": "sns",
    "CloudFunction": "lambda",
}
_ARN: Final = re.compile(
    r"arn:(?:aws[a-z-]*:(sqs|sns|lambda):[^:]*:[^:]*:(?:function:)?([^:]+)"
    r"|minio:(sqs):[^:]*:([^:]+):[a-z]+)"
)


class EventFormat(StrEnum):
    """The layout of the records that a notification rule sends."""

    AWS = "aws"
    MINIO = "minio"


class NotificationRule(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One notification rule. `kind` is the destination's type: Queue, Topic or CloudFunction.

    This is a stored format: only append fields.
    """

    id: str
    kind: str
    arn: str
    events: tuple[str, ...]
    prefix: str | None = None
    suffix: str | None = None
    format: str = ""
    """An EventFormat, or "" if an earlier release stored the rule. The ARN then decides."""


NotificationRules = tuple[NotificationRule, ...]


SERVICE_PRINCIPAL: Final = "s3.amazonaws.com"
"""The principal reported in events that no client caused, such as lifecycle expiration."""


class EventCause(NamedTuple):
    """The request behind a change to an object, for notifications and replication.

    `event` has no "s3:" prefix, and for a removal is only the family. `principal` is the caller's
    id and `remote` its address. `replica` is set if the write replicates a version from another
    store, and `imported` if the request comes from `ostraka import`. `requester` is the name that
    bucket history records. A cause without an `event` is not notified.
    """

    event: str
    principal: str = ""
    remote: str = ""
    request_id: str = ""
    replica: ReplicaVersionStamp | None = None
    host_id: str = ""
    imported: ImportRequest | None = None
    requester: str = ""


def destination_arn(name: str) -> str:
    """Return the queue ARN by which a bucket's configuration refers to a destination."""
    return f"arn:aws:sqs:::{name}"


def rule_destination_name(rule: NotificationRule) -> str | None:
    """Return the destination name in a rule's ARN, or None if the ARN is invalid.

    The region and account are ignored, as is the target type in a MinIO ARN.
    """
    found = _ARN.fullmatch(rule.arn)
    if found is None or (found[1] or found[3]) != _ARN_SERVICE_BY_DESTINATION_KIND[rule.kind]:
        return None
    name = found[2] or found[4]
    return name if DESTINATION_NAME_PATTERN.fullmatch(name) else None


def is_minio_arn(arn: str) -> bool:
    """Return whether a destination is named as in MinIO."""
    return arn.startswith("arn:minio:")


def rule_format(rule: NotificationRule) -> EventFormat:
    is_minio = rule.format == EventFormat.MINIO if rule.format else is_minio_arn(rule.arn)
    return EventFormat.MINIO if is_minio else EventFormat.AWS


def has_uncertain_format(rule: NotificationRule) -> bool:
    """Return whether a rule sends MinIO's format, but may date from when it sent AWS's."""
    return not rule.format and is_minio_arn(rule.arn)


def with_recorded_format(rule: NotificationRule, previous: NotificationRules) -> NotificationRule:
    """Return a rule with the format of the rule that it continues, or else with that of its ARN.

    Clients put the whole configuration to change one rule, and scripts put it repeatedly without
    IDs. Neither may change what a consumer receives.
    """
    candidates = [old for old in previous if old.arn == rule.arn]
    selection = ({*rule.events}, rule.prefix or "", rule.suffix or "")
    continued = [old for old in candidates if old.id == rule.id] or [
        old
        for old in candidates
        if ({*old.events}, old.prefix or "", old.suffix or "") == selection
    ]
    chosen = continued[0].format if continued else rule_format(rule).value
    return msgspec.structs.replace(rule, format=chosen)


def allowed_events_for_arn(arn: str) -> frozenset[str]:
    """Return the event names that a rule with this destination ARN may use."""
    return MINIO_EVENTS if is_minio_arn(arn) else EVENTS


def find_notification_rule(
    rules: NotificationRules, event: str, key: str
) -> NotificationRule | None:
    """Return the rule that matches an event, such as "ObjectCreated:Put", for this key, or None."""
    names = {f"s3:{event}", f"s3:{event.partition(':')[0]}:*"}
    for rule in rules:
        if (
            not names.isdisjoint(rule.events)
            and key.startswith(rule.prefix or "")
            and key.endswith(rule.suffix or "")
        ):
            return rule
    return None


def has_overlapping_rules(rules: NotificationRules) -> bool:
    """Return whether two rules could match the same event for the same key."""
    return any(
        _prefixes_overlap(one.prefix or "", other.prefix or "")
        and _prefixes_overlap((one.suffix or "")[::-1], (other.suffix or "")[::-1])
        and not _expand_events(one.events).isdisjoint(_expand_events(other.events))
        for one, other in combinations(rules, 2)
    )


def _prefixes_overlap(one: str, other: str) -> bool:
    return one.startswith(other) or other.startswith(one)


def _expand_events(events: tuple[str, ...]) -> set[str]:
    """Expand wildcard event names into individual events."""
    return {
        single
        for event in events
        for single in (
            [
                event.replace("*", kind)
                for kind in _EVENT_TYPES_BY_FAMILY.get(event.split(":")[1], ("*",))
            ]
            if event.endswith("*")
            else [event]
        )
    }
