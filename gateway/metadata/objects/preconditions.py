"""Checks the preconditions of writes and deletes against the current record."""

from gateway.domain.conditions import (
    ConditionOutcome,
    ConditionResult,
    DeleteConditions,
    WriteConditions,
    evaluate_delete,
    evaluate_delete_of_missing,
    evaluate_write,
)
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry, etag_text
from gateway.metadata.errors import NoSuchKey, PreconditionFailed


def check_write_conditions(
    conditions: WriteConditions | None, record_key: bytes, previous: ObjectEntry | None
) -> None:
    """Check a write's preconditions against `previous`. Raises PreconditionFailed or NoSuchKey."""
    if conditions is None:
        return
    etag = None if previous is None else etag_text(previous.record)
    _raise_if_failed(evaluate_write(conditions, etag), record_key)


def check_delete_conditions(
    conditions: DeleteConditions, record_key: bytes, previous: ObjectEntry | None
) -> None:
    """Check a delete's preconditions against `previous`, which may be a delete marker.

    Raises PreconditionFailed or NoSuchKey.
    """
    if previous is None or previous.record.delete_marker:
        _raise_if_failed(evaluate_delete_of_missing(conditions), record_key)
    if previous is None:
        return
    result = evaluate_delete(
        conditions,
        etag=etag_text(previous.record),
        size_bytes=previous.record.size_bytes,
        modified_ms=previous.record.modified_ms,
    )
    _raise_if_failed(result, record_key)


def _raise_if_failed(result: ConditionResult, record_key: bytes) -> None:
    if result.outcome is ConditionOutcome.PROCEED:
        return
    if result.outcome is ConditionOutcome.NO_SUCH_KEY:
        raise NoSuchKey(keys.s3_key_of_record_key(record_key))
    raise PreconditionFailed(result.header)
