"""Decides which parts of a bucket's history may be deleted. No I/O."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

from gateway.metadata.history_format.history_records import (
    BucketSnapshotRecord,
    Change,
    ChangePage,
    HistoryHead,
)
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import BucketHistorySettings

CLOCK_ERROR_US_MAX = 3600 * 1_000_000
"""A time that is this far ahead comes from a wrong clock, and does not hold up expiry."""


def written_us(page: ChangePage, now_us: int) -> int:
    """Return when the keeper wrote a page, or 0 if its clock was wrong then."""
    return 0 if page.sequenced_us > now_us + CLOCK_ERROR_US_MAX else page.sequenced_us


def has_expired(page: ChangePage, cutoff: Instant, now_us: int) -> bool:
    """Return whether the window, which begins at `cutoff`, has passed all of a page's changes.

    The keeper's clock and those of the gateways must agree on that, so a clock that was behind does
    not shorten the history. A change's date is overruled only while it is still far in the future.
    """
    written = written_us(page, now_us)
    if written > cutoff.time_us:
        return False
    is_overdue = 0 < written <= cutoff.time_us - CLOCK_ERROR_US_MAX
    return all(
        change.instant <= cutoff or (is_overdue and change.time_us > now_us + CLOCK_ERROR_US_MAX)
        for change in page.changes
    )


def latest_date_us(head: HistoryHead, settings: BucketHistorySettings | None) -> int:
    """Return the latest date in a history. Only a wrong clock puts it in the future."""
    return max(
        head.expired_us,
        head.latest_date_us,
        # Earlier releases store only the time of the last generation.
        head.latest[1] if head.first_number < head.next_number else 0,
        0 if settings is None else settings.generation_started_us,
    )


def has_future_dates(
    head: HistoryHead, settings: BucketHistorySettings | None, now_us: int
) -> bool:
    return latest_date_us(head, settings) > now_us + CLOCK_ERROR_US_MAX


def is_discarded(page: ChangePage, start: Instant) -> bool:
    """Return whether all of a page's changes precede `start`, when history was last turned on."""
    return bool(page.changes) and all(
        each.generation < start.generation and each.time_us < start.time_us for each in page.changes
    )


def last_snapshot_before(change: Change, snapshots: Sequence[BucketSnapshotRecord]) -> int | None:
    """Return the generation of the last of the sorted snapshots that precedes a change.

    If the change is its key's first after any snapshot, it also is the first after that one.
    """
    at = bisect_right(snapshots, change.generation, key=attrgetter("generation"))
    return snapshots[at - 1].generation if at else None
