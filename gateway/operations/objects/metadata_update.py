"""Changes an object's record without touching its bytes."""

from collections.abc import Callable

import msgspec

from gateway.context import Context
from gateway.domain.notifications import EventCause
from gateway.metadata.entries import BucketEntry
from gateway.metadata.objects.imported_versions import require_imported, with_tags_and_lock_digest
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.versions import ObjectTarget, find_version
from gateway.s3.errors import ErrorCode, S3Error


async def update_version_record(
    context: Context,
    target: ObjectTarget,
    change: Callable[[ObjectRecord], ObjectRecord],
    *,
    method: str = "PUT",
    cause: EventCause | None = None,
) -> tuple[BucketEntry, ObjectRecord]:
    """Apply `change` to a version's record, and return the bucket and the updated record.

    The commit is conditional on the record that was read, so it never undoes a concurrent
    overwrite; the new object is changed instead. The blob group is unchanged, so no data is freed.

    Raises NoSuchBucket, NotBucketOwner, OperationAborted, OutcomeUnknown, an error from
    `find_version`, or PreconditionFailed if an import would change a client's version.
    """
    cause = cause or EventCause("", requester=target.principal.requester)
    attempts = context.metadata.transactions.attempts(S3Error(ErrorCode.OPERATION_ABORTED))
    while await attempts.next():
        entry, current = await find_version(
            context, target.bucket, target.key, target.principal, target.version, changing=method
        )
        record = msgspec.structs.replace(
            change(current.record), commit_id=context.randomness.token(8)
        )
        if target.imported is not None:
            require_imported(target.imported.source, current.record)
            record = with_tags_and_lock_digest(record)
        amended = await context.metadata.versions.update(entry, current, record, cause)
        if amended is not None:
            return entry, amended.record
