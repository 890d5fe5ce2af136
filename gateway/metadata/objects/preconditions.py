"""Checks the preconditions of writes and deletes against the current record."""

from gateway.domain.conditions import (
    DeleteConditions,
    Judgement,
    Verdict,
    WriteConditions,
    judge_delete,
    judge_delete_of_none,
    judge_write,
)
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry, etag_text
from gateway.metadata.errors import NoSuchKey, PreconditionFailed


def demand_write(
    conditions: WriteConditions, record_key: bytes, previous: ObjectEntry | None
) -> None:
    """Check a write's preconditions against `previous`. Raises PreconditionFailed or NoSuchKey."""
    etag = None if previous is None else etag_text(previous.record)
    _demand(judge_write(conditions, etag), record_key)


def demand_delete(
    conditions: DeleteConditions, record_key: bytes, previous: ObjectEntry | None
) -> None:
    """Check a delete's preconditions against `previous`, which may be a delete marker.

    Raises PreconditionFailed or NoSuchKey.
    """
    if previous is None or previous.record.delete_marker:
        _demand(judge_delete_of_none(conditions), record_key)
    if previous is None:
        return
    judgement = judge_delete(
        conditions,
        etag=etag_text(previous.record),
        size_bytes=previous.record.size_bytes,
        modified_ms=previous.record.modified_ms,
    )
    _demand(judgement, record_key)


def _demand(judgement: Judgement, record_key: bytes) -> None:
    if judgement.verdict is Verdict.PROCEED:
        return
    if judgement.verdict is Verdict.NO_SUCH_KEY:
        raise NoSuchKey(keys.key_of_object(record_key))
    raise PreconditionFailed(judgement.header)
