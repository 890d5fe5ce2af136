"""Validates the storage class of a request and selects its scheme.

A class that Ostraka never supports is NotImplemented. A custom class for which the operator has
configured no scheme is InvalidStorageClass.
"""

from collections.abc import Mapping
from typing import Final

from gateway.blobs.content.manifest import blob_layouts
from gateway.context import Context
from gateway.domain.storage_classes import (
    STANDARD,
    StorageChoice,
    StorageClassHasNoScheme,
    already_has_scheme,
    choose_storage,
    unsupported_reason,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.s3.errors import ErrorCode, S3Error

STORAGE_CLASS: Final = "x-amz-storage-class"
_REQUESTED_CLASS_ERROR_ELEMENT: Final = "StorageClassRequested"
_DEFAULT_STORAGE: Final = StorageChoice()


def parse_storage_class(headers: Mapping[str, str]) -> str:
    """Parse a write's storage class, "" for STANDARD.

    Raises NotImplemented or InvalidStorageClass.
    """
    name = headers.get(STORAGE_CLASS)
    if name is None or name == STANDARD:
        return ""
    reason = unsupported_reason(name)
    if reason is not None:
        details = {"Header": STORAGE_CLASS, _REQUESTED_CLASS_ERROR_ELEMENT: name}
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, f"The storage class {reason}.", details=details)
    if not name:
        raise S3Error(
            ErrorCode.INVALID_STORAGE_CLASS, details={_REQUESTED_CLASS_ERROR_ELEMENT: name}
        )
    return name


def resolve_storage(context: Context, entry: BucketEntry, storage_class: str) -> StorageChoice:
    """Return the storage class and scheme for a new object. Raises InvalidStorageClass."""
    bucket_scheme = entry.record.scheme
    if not storage_class and bucket_scheme is None:
        return _DEFAULT_STORAGE
    try:
        return choose_storage(storage_class, bucket_scheme, context.objects.schemes)
    except StorageClassHasNoScheme:
        raise S3Error(
            ErrorCode.INVALID_STORAGE_CLASS, details={_REQUESTED_CLASS_ERROR_ELEMENT: storage_class}
        ) from None


async def source_uses_same_scheme(
    context: Context, storage: StorageChoice, source: ObjectRecord
) -> bool:
    """Return whether the source's blobs already use the copy's scheme. Raises BlobDamaged."""
    blobs = await blob_layouts(source, context.objects)
    return already_has_scheme(storage, source.scheme, blobs, context.objects.schemes)
