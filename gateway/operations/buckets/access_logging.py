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
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    set_bucket_fields,
)
from gateway.s3.documents.logging import LoggingFields, logging_elements, parse_logging
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response


@dataclass(frozen=True, slots=True)
class PutLoggingInput:
    """Input of PutBucketLogging. A `logging` of None disables logging."""

    target: BucketTarget
    logging: LoggingFields | None


def _decode_put(request: S3Request) -> PutLoggingInput:
    return PutLoggingInput(decode_bucket_target(request), parse_logging(request.document))


async def _put(context: Context, params: PutLoggingInput) -> None:
    entry = await find_bucket(context, params.target)
    destination = None if params.logging is None else LoggingTarget(**params.logging)
    if destination is not None:
        target_entry = await _read_target_bucket(context, entry.record.owner, destination.bucket)
        require_delivery_permission(
            params.target.principal, LOGGING_SERVICE, entry, target_entry, destination.prefix
        )

    await set_bucket_fields(context, params.target, logging=destination)


async def _read_target_bucket(context: Context, owner: str, bucket: str) -> BucketEntry:
    """Read the target bucket for access logs, which must belong to the account `owner`.

    Raises InvalidTargetBucketForLogging.
    """
    try:
        entry = await context.metadata.buckets.read_unchecked(bucket)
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


async def _get(context: Context, params: BucketTarget) -> LoggingTarget | None:
    return (await find_bucket(context, params)).record.logging


def _encode(destination: LoggingTarget | None) -> S3Response:
    elements = [] if destination is None else logging_elements(msgspec.structs.asdict(destination))
    return xml_response("BucketLoggingStatus", elements)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketLogging",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("logging",)),
        permission="s3:PutBucketLogging",
        decode=_decode_put,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketLogging",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("logging",)),
        permission="s3:GetBucketLogging",
        decode=decode_bucket_target,
        handle=_get,
        encode=_encode,
    ),
)
