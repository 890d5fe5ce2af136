"""Changes an object's record without touching its bytes."""

from collections.abc import Callable

import msgspec

from gateway.access.authorization import access_denied, is_action_allowed
from gateway.context import Context
from gateway.domain.notifications import EventCause
from gateway.domain.replication import (
    CHANGED_HEADER,
    Attribute,
    AttributeChange,
    parse_changed_header,
)
from gateway.metadata.buckets.replica_state import is_change_outdated
from gateway.metadata.entries import BucketEntry
from gateway.metadata.objects.imported_versions import require_imported, with_tags_and_lock_digest
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.versions import ObjectTarget, find_version
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.message import S3Request


def decode_attribute_change(request: S3Request, attribute: Attribute) -> AttributeChange:
    """Describe a request that sets an attribute. Raises InvalidArgument."""
    text = request.headers.get(CHANGED_HEADER)
    if text is None:
        return AttributeChange(attribute)
    if (changed_ms := parse_changed_header(text)) is None:
        raise invalid_argument(CHANGED_HEADER, text, "The time of the change is not valid.")
    return AttributeChange(attribute, changed_ms)


async def update_version_record(
    context: Context,
    target: ObjectTarget,
    change: Callable[[ObjectRecord], ObjectRecord],
    *,
    method: str = "PUT",
    cause: EventCause | None = None,
    attribute: AttributeChange | None = None,
    check: Callable[[ObjectRecord], None] | None = None,
) -> tuple[BucketEntry, ObjectRecord]:
    """Apply `change` to a version's record, and return the bucket and the updated record.

    The commit is conditional on the record that was read, so it never undoes a concurrent
    overwrite; the new object is changed instead. The blob group is unchanged, so no data is freed.
    A replicated change of an `attribute` is ignored if the version has a later one. Otherwise `check`
    gets the old record, and may raise.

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
        if attribute is not None and attribute.replicated_ms is not None:
            if not is_action_allowed(target.principal, entry, "s3:ReplicateObject", target.key):
                raise access_denied()
            if is_change_outdated(current.record, record, attribute):
                return entry, current.record
        if check is not None:
            check(current.record)
        if target.imported is not None:
            require_imported(target.imported.source, current.record)
            record = with_tags_and_lock_digest(record)
        amended = await context.metadata.versions.update(entry, current, record, cause, attribute)
        if amended is not None:
            return entry, amended.record
