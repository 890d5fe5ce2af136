"""Helpers with which bucket operations decode their input and read or update the bucket."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord
from gateway.operation import get_principal
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request


@dataclass(frozen=True, slots=True)
class BucketTarget:
    """The bucket that a request addresses, and the caller."""

    bucket: str
    principal: Principal


def decode_bucket_target(request: S3Request) -> BucketTarget:
    assert request.bucket is not None
    return BucketTarget(request.bucket, get_principal(request))


def required_document(request: S3Request) -> bytes:
    """Return the request's XML body. Raises MissingRequestBodyError if it is empty."""
    if not request.document:
        raise S3Error(ErrorCode.MISSING_REQUEST_BODY)
    return request.document


async def find_bucket(context: Context, target: BucketTarget) -> BucketEntry:
    """Read the bucket's current entry. Raises NoSuchBucket, NotBucketOwner or AccessDenied."""
    return await context.metadata.bucket(target.bucket, target.principal)


async def update_bucket_record(
    context: Context, target: BucketTarget, change: Callable[[BucketRecord], BucketRecord]
) -> BucketEntry:
    """Apply `change` to the bucket's record and return the updated entry.

    Raises BucketBusy, or an error from `change` or `find_bucket`.
    """
    return await context.metadata.change_bucket(target.bucket, target.principal, change)


async def set_bucket_fields(context: Context, target: BucketTarget, **fields: Any) -> None:
    """Set fields of the bucket's record. Raises the same errors as `update_bucket_record`."""
    await update_bucket_record(
        context, target, lambda record: msgspec.structs.replace(record, **fields)
    )
