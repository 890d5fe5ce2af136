"""Lifecycle configurations: put, get and delete. The keeper applies them."""

from dataclasses import dataclass, field

import msgspec

from gateway.context import Context
from gateway.domain.lifecycle import LifecycleRule, LifecycleRules, Transition
from gateway.domain.storage_classes import WATERFALL, why_not_offered
from gateway.domain.transitions import ALL_CLASSES, MINIMUMS, why_refused
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    required_document,
    set_in_bucket,
)
from gateway.s3.documents.lifecycle import (
    LIFECYCLE_DOCUMENT_LIMIT_BYTES,
    LifecycleFields,
    parse_lifecycle,
    rule_element,
)
from gateway.s3.elements import malformed_xml
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response

PACKED_SIZE_BYTES_MAX = 1 << 20
"""Maximum stored size of a lifecycle configuration.

This fits 1,000 rules with the longest prefixes. The rules are part of the bucket's record, and etcd
limits a request to 1.5 MiB.
"""
_ID_SIZE_BYTES = 16
_MINIMUM = "x-amz-transition-default-minimum-object-size"
_MOVES = ("transitions", "noncurrent_transitions")


@dataclass(frozen=True, slots=True)
class SetLifecycle:
    """Input of PutBucketLifecycleConfiguration, and of DeleteBucketLifecycle (with no rules)."""

    named: BucketNamed
    rules: list[LifecycleFields] = field(default_factory=list)
    minimum: str = ""


def _decode_put(request: S3Request) -> SetLifecycle:
    document = required_document(request)
    minimum = request.headers.get(_MINIMUM, "")
    if minimum and minimum not in MINIMUMS:
        raise invalid_argument(_MINIMUM, minimum, "The default minimum object size is not valid.")
    return SetLifecycle(bucket_named(request), parse_lifecycle(document), minimum)


def lifecycle_rule(fields: LifecycleFields) -> LifecycleRule:
    """Build a lifecycle rule from the fields parsed from its XML."""
    moves = {name: tuple(Transition(**move) for move in fields.get(name, ())) for name in _MOVES}
    return LifecycleRule(**{**fields, **moves})


def lifecycle_fields(rule: LifecycleRule) -> LifecycleFields:
    """Convert a lifecycle rule to the fields that `rule_element` renders."""
    fields = msgspec.structs.asdict(rule)
    for name in _MOVES:
        fields[name] = tuple(msgspec.structs.asdict(move) for move in fields[name])
    return fields


def _rule(context: Context, fields: LifecycleFields, minimum: str) -> LifecycleRule:
    """Build and validate a lifecycle rule, generating an ID if it has none.

    Raises InvalidArgument, MalformedXML or NotImplemented.
    """
    identity = fields["id"] or context.randomness.token(_ID_SIZE_BYTES).hex()
    rule = lifecycle_rule({**fields, "id": identity, "transition_minimum": minimum})
    for move in (*rule.transitions, *rule.noncurrent_transitions):
        _demand_class(context, move.storage_class)
    reason = why_refused(rule)
    if reason is not None:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, reason)
    return rule


def _demand_class(context: Context, name: str) -> None:
    """Raise NotImplemented or MalformedXML unless objects can transition to this storage class."""
    reason = why_not_offered(name)
    if reason is not None:
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, f"The storage class {reason}.")
    if name not in WATERFALL and context.objects.schemes.for_class(name) is None:
        raise malformed_xml("StorageClass must be a class that objects can transition to")


async def _set(context: Context, asked: SetLifecycle) -> None:
    packed = b""
    if asked.rules:
        packed = pack_lifecycle(
            tuple(_rule(context, fields, asked.minimum) for fields in asked.rules)
        )
    if len(packed) > PACKED_SIZE_BYTES_MAX:
        raise S3Error(ErrorCode.INVALID_REQUEST, "The lifecycle configuration is too large.")

    await set_in_bucket(context, asked.named, lifecycle=packed)


async def _get(context: Context, asked: BucketNamed) -> LifecycleRules:
    entry = await find_bucket(context, asked)
    if not entry.lifecycle:
        raise S3Error(ErrorCode.NO_SUCH_LIFECYCLE, details={"BucketName": asked.bucket})
    return entry.lifecycle


def _encode(rules: LifecycleRules) -> S3Response:
    response = xml_response(
        "LifecycleConfiguration", [rule_element(lifecycle_fields(r)) for r in rules]
    )
    response.headers.append((_MINIMUM, rules[0].transition_minimum or ALL_CLASSES))
    return response


async def _put(context: Context, asked: SetLifecycle) -> str:
    await _set(context, asked)
    return asked.minimum


def _encode_put(minimum: str) -> S3Response:
    """Encode the response. Like AWS, include the default minimum size, which Terraform checks."""
    return S3Response(200, [(_MINIMUM, minimum or ALL_CLASSES)])


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketLifecycleConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("lifecycle",)),
        permission="s3:PutLifecycleConfiguration",
        decode=_decode_put,
        handle=_put,
        encode=_encode_put,
        document_limit_bytes=LIFECYCLE_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketLifecycleConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("lifecycle",)),
        permission="s3:GetLifecycleConfiguration",
        decode=bucket_named,
        handle=_get,
        encode=_encode,
    ),
    Operation(
        name="DeleteBucketLifecycle",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("lifecycle",)),
        permission="s3:PutLifecycleConfiguration",
        decode=lambda request: SetLifecycle(bucket_named(request)),
        handle=_set,
        encode=lambda _: S3Response(204),
    ),
)
