"""What operations on a bucket and its settings share: their input, and finding or changing the bucket."""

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
    """Input of everything that needs no more than a bucket."""

    bucket: str
    principal: Principal


def bucket_named(request: S3Request) -> BucketNamed:
    """Decode the bucket and the caller."""
    assert request.bucket is not None
    return BucketNamed(request.bucket, get_principal(request))


def required_document(request: S3Request) -> bytes:
    """The document of a request that is nothing without one. Raises MissingRequestBodyError."""
    if not request.document:
        raise S3Error(ErrorCode.MISSING_REQUEST_BODY)
    return request.document


async def find_bucket(context: Context, named: BucketNamed) -> BucketEntry:
    """The bucket as it is now. Raises NoSuchBucket, NotBucketOwner, AccessDenied."""
    return await context.metadata.bucket(named.bucket, named.principal)


async def change_bucket(
    context: Context, named: BucketNamed, change: Callable[[BucketRecord], BucketRecord]
) -> BucketEntry:
    """Replace the bucket's record by what `change` makes of it; the bucket as it is then. Raises BucketBusy,
    what `change` raises, and as `find_bucket`."""
    return await context.metadata.change_bucket(named.bucket, named.principal, change)


async def set_in_bucket(context: Context, named: BucketNamed, **fields: Any) -> None:
    """Give these fields of the bucket's record new values. Raises as `change_bucket`."""
    await change_bucket(context, named, lambda record: msgspec.structs.replace(record, **fields))
