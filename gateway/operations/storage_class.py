"""Validates the storage class of a request and selects its scheme.

A class that Ostraka never supports is NotImplemented. A custom class for which the operator has
configured no scheme is InvalidStorageClass.
"""

from collections.abc import Mapping
from typing import Final

from gateway.context import Context
from gateway.domain.storage_classes import (
    STANDARD,
    ClassNotMapped,
    Kept,
    kept_as,
    stays_put,
    why_not_offered,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.objects.manifest import ways_stored
from gateway.s3.errors import ErrorCode, S3Error

STORAGE_CLASS: Final = "x-amz-storage-class"
_REQUESTED: Final = "StorageClassRequested"
_DEFAULT_STORAGE: Final = Kept()


def parse_storage_class(headers: Mapping[str, str]) -> str:
    """Parse a write's storage class, "" for STANDARD.

    Raises NotImplemented or InvalidStorageClass.
    """
    name = headers.get(STORAGE_CLASS)
    if name is None or name == STANDARD:
        return ""
    reason = why_not_offered(name)
    if reason is not None:
        details = {"Header": STORAGE_CLASS, _REQUESTED: name}
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, f"The storage class {reason}.", details=details)
    if not name:
        raise S3Error(ErrorCode.INVALID_STORAGE_CLASS, details={_REQUESTED: name})
    return name


def resolve_storage(context: Context, entry: BucketEntry, storage_class: str) -> Kept:
    """Return the storage class and scheme for a new object. Raises InvalidStorageClass."""
    bucket_scheme = entry.record.scheme
    if not storage_class and bucket_scheme is None:
        return _DEFAULT_STORAGE
    try:
        return kept_as(storage_class, bucket_scheme, context.objects.schemes)
    except ClassNotMapped:
        raise S3Error(
            ErrorCode.INVALID_STORAGE_CLASS, details={_REQUESTED: storage_class}
        ) from None


async def shares_scheme(context: Context, storage: Kept, source: ObjectRecord) -> bool:
    """Return whether the source's blobs already use the copy's scheme. Raises BlobDamaged."""
    blobs = await ways_stored(source, context.objects)
    return stays_put(storage, source.scheme, blobs, context.objects.schemes)
