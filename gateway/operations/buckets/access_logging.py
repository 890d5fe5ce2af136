"""PutBucketLogging and GetBucketLogging. `gateway.bucket_logs` writes the logs.

Source: S3 API Reference, PutBucketLogging.
"""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.delivery_permissions import LOGGING_SERVICE, require_delivery_permission
from gateway.domain.bucket_logging import LoggingTarget
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    set_in_bucket,
)
from gateway.s3.documents.logging import LoggingFields, logging_elements, parse_logging
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response


@dataclass(frozen=True, slots=True)
class SetLogging:
    """Input of PutBucketLogging. A `logging` of None disables logging."""

    named: BucketNamed
    target: LoggingFields | None


def _decode_put(request: S3Request) -> SetLogging:
    return SetLogging(bucket_named(request), parse_logging(request.document))


async def _set(context: Context, asked: SetLogging) -> None:
    entry = await find_bucket(context, asked.named)
    target = None if asked.target is None else LoggingTarget(**asked.target)
    if target is not None:
        there = await _target(context, entry.record.owner, target.bucket)
        require_delivery_permission(
            asked.named.principal, LOGGING_SERVICE, entry, there, target.prefix
        )

    await set_in_bucket(context, asked.named, logging=target)


async def _target(context: Context, owner: str, bucket: str) -> BucketEntry:
    """Read the target bucket for access logs, which must belong to the account `owner`.

    Raises InvalidTargetBucketForLogging.
    """
    try:
        entry = await context.metadata.buckets.read_unasked(bucket)
    except NoSuchBucket:
        raise S3Error(
            ErrorCode.INVALID_LOGGING_TARGET,
            "The target bucket for logging does not exist",
            details={"TargetBucket": bucket},
        ) from None
    if entry.record.owner != owner:
        raise S3Error(
            ErrorCode.INVALID_LOGGING_TARGET,
            "The owner for the bucket to be logged and the target bucket must be the same.",
            details={"TargetBucket": bucket},
        )
    return entry


async def _get(context: Context, asked: BucketNamed) -> LoggingTarget | None:
    return (await find_bucket(context, asked)).record.logging


def _encode(target: LoggingTarget | None) -> S3Response:
    shown = [] if target is None else logging_elements(msgspec.structs.asdict(target))
    return xml_response("BucketLoggingStatus", shown)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketLogging",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("logging",)),
        permission="s3:PutBucketLogging",
        decode=_decode_put,
        handle=_set,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketLogging",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("logging",)),
        permission="s3:GetBucketLogging",
        decode=bucket_named,
        handle=_get,
        encode=_encode,
    ),
)
