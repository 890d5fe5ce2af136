"""Helpers shared by bucket operations for decoding their input and reading or updating the
bucket.
"""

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
class BucketNamed:
    """The bucket that a request addresses, and the caller."""

    bucket: str
    principal: Principal


def bucket_named(request: S3Request) -> BucketNamed:
    assert request.bucket is not None
    return BucketNamed(request.bucket, get_principal(request))


def required_document(request: S3Request) -> bytes:
    """Return the request's XML body. Raises MissingRequestBodyError if it is empty."""
    if not request.document:
        raise S3Error(ErrorCode.MISSING_REQUEST_BODY)
    return request.document


async def find_bucket(context: Context, named: BucketNamed) -> BucketEntry:
    """Read the bucket's current entry. Raises NoSuchBucket, NotBucketOwner or AccessDenied."""
    return await context.metadata.bucket(named.bucket, named.principal)


async def change_bucket(
    context: Context, named: BucketNamed, change: Callable[[BucketRecord], BucketRecord]
) -> BucketEntry:
    """Apply `change` to the bucket's record and return the updated entry.

    Raises BucketBusy, or an error from `change` or `find_bucket`.
    """
    return await context.metadata.change_bucket(named.bucket, named.principal, change)


async def set_in_bucket(context: Context, named: BucketNamed, **fields: Any) -> None:
    """Set fields of the bucket's record. Raises the same errors as `change_bucket`."""
    await change_bucket(context, named, lambda record: msgspec.structs.replace(record, **fields))
