"""Finds the deletes that emptied a bucket, by reading its changes backward."""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from gateway.metadata.bucket_history.changes import BucketChanges
from gateway.metadata.entries import BucketEntry
from gateway.metadata.history_format.history_records import Change, ChangeKind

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


class FinalDeletes(NamedTuple):
    """When the requester of the last delete joined the final run of deletes.

    If others wrote during the run, no moment had all the objects. `by` then names the requesters
    whose changes to undo.
    """

    start_us: int
    by: frozenset[str] = frozenset()


async def find_final_deletes(
    changes: BucketChanges, entry: BucketEntry, first_number: int
) -> FinalDeletes | None:
    """Follow the deletes back to a pause, or to a write by the requester of the last one."""
    found, requester, earliest_us = None, "", 0
    deleters, writers = set[str](), set[str]()
    async for change, previous in _iter_backward(changes, entry, first_number):
        if not change.key:  # purged, or a change of settings
            continue
        if found is None:
            requester, earliest_us = change.requester, change.time_us
        is_delete, is_own = is_part_of_delete(change, previous), change.requester == requester
        if earliest_us - change.time_us > PAUSE_US_MAX or (is_own and not is_delete):
            break
        (deleters if is_delete else writers).add(change.requester)
        if is_own:
            earliest_us = min(earliest_us, change.time_us)
            found = FinalDeletes(earliest_us, frozenset(deleters - writers if writers else ()))
    return found


async def count_other_deletes(
    changes: BucketChanges, entry: BucketEntry, first_number: int, final: FinalDeletes
) -> int:
    """Count the deletes that undoing `final` leaves, from `PAUSE_US_MAX` before it on."""
    count = 0
    async for change, _ in _iter_backward(changes, entry, first_number):
        if change.time_us < final.start_us - PAUSE_US_MAX:
            break
        is_undone = change.time_us >= final.start_us and (
            not final.by or change.requester in final.by
        )
        count += bool(change.key) and change.kind is ChangeKind.DELETE and not is_undone
    return count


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
