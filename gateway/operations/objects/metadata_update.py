"""Changes an object's record without touching its bytes."""

from collections.abc import Callable

import msgspec

from gateway.context import Context
from gateway.domain.notifications import Cause
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.versions import ObjectNamed, find_version
from gateway.s3.errors import ErrorCode, S3Error

_RACES_MAX = 20


async def change_object(
    context: Context,
    named: ObjectNamed,
    change: Callable[[ObjectRecord], ObjectRecord],
    *,
    method: str = "PUT",
    cause: Cause | None = None,
) -> tuple[BucketEntry, ObjectRecord]:
    """Replace the record of the version that is named by what `change` makes of it; the bucket, and
    the record as it is now.

    The commit relies on the very record that was read, so that an overwrite which comes between is
    not undone: then the new object is changed instead. The group stays, hence no byte is freed.
    Raises NoSuchBucket, NotBucketOwner, OperationAborted, OutcomeUnknown, and what
    `object_versions.find_version` raises.
    """
    for _ in range(_RACES_MAX):
        entry, current = await find_version(
            context, named.bucket, named.key, named.principal, named.version, changing=method
        )
        record = msgspec.structs.replace(
            change(current.record), commit_id=context.randomness.token(8)
        )
        amended = await context.metadata.versions.amend(entry, current, record, cause)
        if amended is not None:
            return entry, amended.record
    raise S3Error(ErrorCode.OPERATION_ABORTED)
