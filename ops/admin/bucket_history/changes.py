"""Reads a bucket's changes for the admin API, one by one or added up."""

import logging
from typing import Final

from gateway.metadata.bucket_history.change_feed import (
    CHANGES_MAX,
    ChangeFeed,
    ChangeFilter,
    Cursor,
    FeedPage,
    format_cursor,
    parse_cursor,
)
from gateway.metadata.bucket_history.past_states import require_history
from gateway.metadata.records import RecordError
from gateway.metadata.store import Metadata
from ops.admin.access_keys import read_owners
from ops.admin.bucket_history.activity import ActivityPage, Burst, count_changes
from ops.admin.bucket_history.errors import as_admin_errors
from placement.runtime.clock import Clock

LONG_POLL_SECONDS: Final = 1.0
"""How long a request waits for a change. It is short, so that it does not delay a shutdown."""
ACTIVITY_PAGE_SECONDS_MAX = 2.0
_TIME_SLOTS_PER_PAGE_MAX: Final = 5000
"""The number of time slots after which a page of bucket activity ends."""
_log = logging.getLogger("ostraka.admin")


class ChangeFeedService:
    """The changes of all buckets, with their requesters. All methods raise AdminError."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock

    async def changes(
        self, bucket: str, wanted: ChangeFilter, cursor: str | None, *, wait: bool
    ) -> FeedPage:
        """Return a page of changes. Without a cursor or a start time, return only a cursor."""
        with as_admin_errors():
            feed, start = await self._open_feed(bucket, wanted, cursor)
            page, revision = await feed.read(start, CHANGES_MAX)
            if wait and cursor is not None and not page.changes and not page.more:
                await feed.wait(revision, LONG_POLL_SECONDS)
                page, _ = await feed.read(parse_cursor(page.cursor), CHANGES_MAX)
        return page

    async def activity(
        self,
        bucket: str,
        wanted: ChangeFilter,
        cursor: str | None,
        slot_seconds: int,
        *,
        newest_first: bool = False,
    ) -> ActivityPage:
        """Return a page of change counts by requester and time interval, oldest or newest first."""
        slots: dict[tuple[int, str], Burst] = {}
        deadline = self._clock.monotonic() + ACTIVITY_PAGE_SECONDS_MAX
        wanted = wanted._replace(since_us=wanted.since_us or 0)
        with as_admin_errors():
            feed, position = await self._open_feed(bucket, wanted, None if newest_first else cursor)
            oldest = position.number if position else 0
            if newest_first:
                position = None if cursor is None else parse_cursor(cursor)
            while True:
                changes, position, more, _ = await (
                    feed.scan_back(position, oldest)
                    if newest_first
                    else feed.scan(position, CHANGES_MAX)
                )
                count_changes(slots, changes, slot_seconds * 1_000_000)
                if (
                    not more
                    or len(slots) >= _TIME_SLOTS_PER_PAGE_MAX
                    or self._clock.monotonic() >= deadline
                ):
                    following = format_cursor(position) if more else None
                    await self._add_owners(list(slots.values()))
                    return ActivityPage([slots[key] for key in sorted(slots)], following)

    async def _add_owners(self, slots: list[Burst]) -> None:
        try:
            owners = await read_owners(self._metadata, (each.requester for each in slots))
        except RecordError as error:  # a damaged identity must not hide the bucket's history
            _log.warning("cannot read the owners of access keys: %s", error)
            return
        for slot in slots:
            slot.owner = owners.get(slot.requester, "")

    async def _open_feed(
        self, bucket: str, wanted: ChangeFilter, cursor: str | None
    ) -> tuple[ChangeFeed, Cursor | None]:
        metadata = self._metadata
        entry = await metadata.buckets.read_unchecked(bucket)
        if wanted.since_us is not None:
            # Older changes may be about to expire, or belong to a history that was turned off.
            history = require_history(entry)
            earliest_us = max(history.started_us, self._clock.cutoff_us(history.keep_seconds))
            wanted = wanted._replace(since_us=max(wanted.since_us, earliest_us))
        feed = ChangeFeed(metadata.metastore, metadata.bucket_changes, self._clock, entry, wanted)
        if cursor is not None:
            return feed, parse_cursor(cursor)
        if wanted.since_us is None:
            return feed, None
        return feed, await feed.seek(
            await metadata.bucket_history.instant_at(entry, wanted.since_us - 1)
        )
