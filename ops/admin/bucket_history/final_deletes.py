"""Finds the deletes that emptied a bucket, by reading its changes backward."""

from collections.abc import AsyncIterator
from typing import Final

from gateway.metadata.bucket_history.changes import BucketChanges
from gateway.metadata.bucket_history.history_records import Change, ChangeKind
from gateway.metadata.entries import BucketEntry

PAUSE_US_MAX: Final = 3600 * 1_000_000
"""A longer pause between two deletes separates them into two runs."""
CHANGES_PER_STEP = 1000


def is_part_of_delete(change: Change, previous: Change | None) -> bool:
    """Return whether a change is a delete, or the older version that a delete made current."""
    if change.kind in (ChangeKind.DELETE, ChangeKind.DELETE_VERSION):
        return True
    return (
        previous is not None
        and previous.kind is ChangeKind.DELETE_VERSION
        and (previous.key, previous.instant) == (change.key, change.instant)
        and change.order < previous.order
    )


async def find_final_deletes_us(
    changes: BucketChanges, entry: BucketEntry, first_number: int
) -> int | None:
    """Return when the requester of the last delete joined the final run of deletes, if there is one.

    Deletes that others made before that were not part of emptying the bucket.
    """
    last: Change | None = None
    start_us = earliest_us = 0
    async for change, previous in _iter_backward(changes, entry, first_number):
        if not change.key:  # purged, or a change of settings
            continue
        if not is_part_of_delete(change, previous):
            break
        if last is None:
            last, start_us, earliest_us = change, change.time_us, change.time_us
        if earliest_us - change.time_us > PAUSE_US_MAX:
            break
        earliest_us = min(earliest_us, change.time_us)
        if change.requester == last.requester:
            start_us = earliest_us
    return None if last is None else start_us


async def _iter_backward(
    changes: BucketChanges, entry: BucketEntry, first_number: int
) -> AsyncIterator[tuple[Change, Change | None]]:
    """Yield the changes from the newest to `first_number`, each with the one before it."""
    end, later = await changes.end(entry), None
    while end > first_number:
        start = max(first_number, end - CHANGES_PER_STEP)
        step: list[Change] = []
        while (number := start + len(step)) < end:
            step += (await changes.after(entry, number, end - number)).changes
        for change in reversed(step):
            if later is not None:
                yield later, change
            later = change
        end = start
    if later is not None:
        yield later, None
