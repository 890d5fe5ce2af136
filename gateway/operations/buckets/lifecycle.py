"""Lifecycle configurations: put, get and delete. The keeper applies them."""

import msgspec

from gateway.context import Context
from gateway.domain.lifecycle import LifecycleRule, Transition
from gateway.domain.storage_classes import TRANSITION_ORDER, unsupported_reason
from gateway.domain.transitions import (
    MINIMUM_SIZE_FOR_ALL_CLASSES,
    MINIMUM_SIZE_MODES,
    find_transition_error,
)
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.entries import BucketEntry
from gateway.operation import Operation
from gateway.operations.bucket_settings import BucketSetting, required_document, set_bucket_fields
from gateway.s3.documents.lifecycle import (
    LIFECYCLE_DOCUMENT_LIMIT_BYTES,
    LifecycleFields,
    malformed_lifecycle,
    parse_lifecycle,
    rule_element,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response

PACKED_SIZE_BYTES_MAX = 1 << 20
"""Maximum stored size of a lifecycle configuration.

This fits 1,000 rules with the longest prefixes. The rules are part of the bucket's record, and etcd
limits a request to 1.5 MiB.
"""
_ID_SIZE_BYTES = 16
_MINIMUM_SIZE_HEADER = "x-amz-transition-default-minimum-object-size"
_TRANSITION_FIELDS = ("transitions", "noncurrent_transitions")


def build_lifecycle_rule(fields: LifecycleFields) -> LifecycleRule:
    """Build a lifecycle rule from the fields parsed from its XML."""
    transitions = {
        name: tuple(Transition(**transition) for transition in fields.get(name, ()))
        for name in _TRANSITION_FIELDS
    }
    return LifecycleRule(**{**fields, **transitions})


def lifecycle_rule_to_fields(rule: LifecycleRule) -> LifecycleFields:
    """Convert a lifecycle rule to the fields that `rule_element` renders."""
    fields = msgspec.structs.asdict(rule)
    for name in _TRANSITION_FIELDS:
        fields[name] = tuple(msgspec.structs.asdict(transition) for transition in fields[name])
    return fields


def _build_rule(context: Context, fields: LifecycleFields, minimum: str) -> LifecycleRule:
    """Build and validate a lifecycle rule, generating an ID if it has none.

    Raises InvalidArgument, MalformedXML or NotImplemented.
    """
    rule_id = fields["id"] or context.randomness.token(_ID_SIZE_BYTES).hex()
    rule = build_lifecycle_rule({**fields, "id": rule_id, "transition_minimum": minimum})
    for transition in (*rule.transitions, *rule.noncurrent_transitions):
        _check_storage_class(context, transition.storage_class)
    reason = find_transition_error(rule)
    if reason is not None:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, reason)
    return rule


def _check_storage_class(context: Context, name: str) -> None:
    """Raise NotImplemented or MalformedXML unless objects can transition to this storage class."""
    reason = unsupported_reason(name)
    if reason is not None:
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, f"The storage class {reason}.")
    if name not in TRANSITION_ORDER and context.objects.schemes.for_class(name) is None:
        raise malformed_lifecycle(
            f"objects cannot transition to the storage class {name[:64]}. To create a class, run:"
            " ostraka admin scheme class set"
        )


async def _put_lifecycle(context: Context, request: S3Request) -> S3Response:
    document = required_document(request)
    minimum = request.headers.get(_MINIMUM_SIZE_HEADER, "")
    if minimum and minimum not in MINIMUM_SIZE_MODES:
        raise invalid_argument(
            _MINIMUM_SIZE_HEADER, minimum, "The default minimum object size is not valid."
        )
    rules = tuple(
        _build_rule(context, fields, minimum)
        for fields in parse_lifecycle(document, request.dialect)
    )
    packed = pack_lifecycle(rules)
    if len(packed) > PACKED_SIZE_BYTES_MAX:
        raise invalid_request("The lifecycle configuration is too large.")

    await set_bucket_fields(context, request, lifecycle=packed)
    # Terraform checks the default minimum transition size in the response.
    return S3Response(200, [(_MINIMUM_SIZE_HEADER, minimum or MINIMUM_SIZE_FOR_ALL_CLASSES)])


def _render_lifecycle(entry: BucketEntry) -> S3Response:
    if not (rules := entry.lifecycle):
        raise S3Error(ErrorCode.NO_SUCH_LIFECYCLE, details={"BucketName": entry.name})
    response = xml_response(
        "LifecycleConfiguration", [rule_element(lifecycle_rule_to_fields(r)) for r in rules]
    )
    response.headers.append(
        (_MINIMUM_SIZE_HEADER, rules[0].transition_minimum or MINIMUM_SIZE_FOR_ALL_CLASSES)
    )
    return response


_LIFECYCLE = BucketSetting("lifecycle", LIFECYCLE_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    _LIFECYCLE.operation(
        "PUT", "PutBucketLifecycleConfiguration", "s3:PutLifecycleConfiguration", _put_lifecycle
    ),
    _LIFECYCLE.get(
        "GetBucketLifecycleConfiguration", "s3:GetLifecycleConfiguration", _render_lifecycle
    ),
    _LIFECYCLE.delete("DeleteBucketLifecycle", "s3:PutLifecycleConfiguration", lifecycle=b""),
)
