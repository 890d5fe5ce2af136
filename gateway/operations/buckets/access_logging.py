"""PutBucketLogging and GetBucketLogging. `gateway.bucket_logs` writes the logs.

Source: S3 API Reference, PutBucketLogging.
"""

import msgspec

from gateway.access.delivery_permissions import LOGGING_SERVICE, require_delivery_permission
from gateway.context import Context
from gateway.domain.bucket_logging import LoggingTarget
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.operation import Operation, get_principal
from gateway.operations.bucket_settings import BucketSetting, find_bucket, set_bucket_fields
from gateway.s3.documents.logging import logging_elements, parse_logging
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response


async def _put_logging(context: Context, request: S3Request) -> None:
    fields = parse_logging(request.document)  # None disables logging
    destination = None if fields is None else LoggingTarget(**fields)
    entry = await find_bucket(context, request)
    if destination is not None:
        target_entry = await _read_target_bucket(context, entry.record.owner, destination.bucket)
        require_delivery_permission(
            get_principal(request), LOGGING_SERVICE, entry, target_entry, destination.prefix
        )

    await set_bucket_fields(context, request, logging=destination)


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


def _render_logging(entry: BucketEntry) -> S3Response:
    destination = entry.record.logging
    elements = [] if destination is None else logging_elements(msgspec.structs.asdict(destination))
    return xml_response("BucketLoggingStatus", elements)


_LOGGING = BucketSetting("logging")
OPERATIONS: tuple[Operation, ...] = (
    _LOGGING.put("PutBucketLogging", "s3:PutBucketLogging", _put_logging),
    _LOGGING.get("GetBucketLogging", "s3:GetBucketLogging", _render_logging),
)
