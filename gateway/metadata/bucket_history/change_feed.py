"""The change feed of a bucket: its cursors, the pages that clients receive, and long polling."""

import asyncio
import base64
import struct
from collections.abc import Collection
from contextlib import aclosing, suppress
from typing import Any, Final, NamedTuple

import msgspec

from gateway.domain.versions import format_version_id
from gateway.metadata.bucket_history.changes import BucketChanges, ChangeBatch
from gateway.metadata.bucket_history.past_states import require_history
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import (
    BucketHistoryExpired,
    ChangesNotNumbered,
    CursorExpired,
    CursorInvalid,
)
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import Change, ChangeKind, PendingChanges
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import decode
from gateway.s3.headers import format_iso8601
from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.membership import records as membership
from placement.metastore.interface import Metastore, prefix_end
from placement.runtime.clock import Clock

CHANGES_MAX: Final = 1000
"""Maximum number of changes that one read examines, or that a long poll skips before it ends."""
_WATCH_START_SECONDS: Final = 0.25
_NUMBERING_PAUSES_SECONDS: Final = (0.25, 0.5, 1.0)
_TIMESTAMP_SKEW_US_MAX: Final = 60_000_000
"""The most by which a change's timestamp is expected to precede those of earlier commits."""
_CURSOR_STRUCT: Final = struct.Struct(">B8sQQQQ")
_CURSOR_VERSION: Final = 1
_EVENT_NAME_BY_CHANGE_KIND: Final = {
    ChangeKind.PUT: "Put",
    ChangeKind.UPDATE: "Update",
    ChangeKind.DELETE: "Delete",
    ChangeKind.PUT_VERSION: "PutVersion",
    ChangeKind.DELETE_VERSION: "DeleteVersion",
}


class Cursor(NamedTuple):
    """A position in a bucket's change feed. `number` is the number of the next change.

    `previous_us` is the time of the change before it, or 0 if that is unknown. It reveals metadata
    restored by external tools, which reuses change numbers without changing `incarnation`.
    """

    bucket_id: bytes
    started_us: int
    incarnation: int
    number: int
    previous_us: int


def format_cursor(cursor: Cursor) -> str:
    """Return a cursor as text that needs no escaping in a URL and never starts with a hyphen."""
    packed = _CURSOR_STRUCT.pack(_CURSOR_VERSION, *cursor)
    return base64.urlsafe_b64encode(packed).decode().rstrip("=")


def parse_cursor(text: str) -> Cursor:
    """Parse the result of `format_cursor`. Raises CursorInvalid."""
    with suppress(ValueError, struct.error):
        cursor = Cursor(*_CURSOR_STRUCT.unpack(base64.urlsafe_b64decode(text + "=="))[1:])
        if format_cursor(cursor) == text and cursor.number < 1 << 63:
            return cursor
    raise CursorInvalid("the cursor is malformed; use one that the change feed returned")


class FeedChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """A change to one key. `size` and `etag` are absent for a Delete and for a delete marker."""

    event: str
    key: str
    time: str
    size: int | None = None
    etag: str | None = None
    version_id: str | None = None
    delete_marker: bool = False
    requester: str = ""
    settings: tuple[str, ...] = ()


class FeedPage(msgspec.Struct, frozen=True):
    """Changes in commit order and the cursor after them. If `more` is true, others follow now."""

    changes: list[FeedChange]
    cursor: str
    more: bool


class FeedReadResult(NamedTuple):
    """A page of the feed, and the revision of the metadata store at which it was read."""

    page: FeedPage
    revision: int


class RawFeedPage(NamedTuple):
    """A page of the change feed as stored records, before it is formatted for the client."""

    changes: list[Change]
    cursor: Cursor
    more: bool
    revision: int = 0
    """The metadata revision after which to watch for new changes. A backward scan has none."""


class ChangeFilter(NamedTuple):
    """Selects changes by key, time and requester. Only administrators may see requesters."""

    prefix: bytes = b""
    since_us: int | None = None
    until_us: int | None = None
    by: Collection[str] = ()
    shows_requesters: bool = False

    def matches(self, change: Change) -> bool:
        """Return whether a change passes the filter. Settings changes need `since_us` set."""
        if change.key:
            is_included = change.key.startswith(self.prefix)
        else:
            is_included = bool(change.settings) and self.since_us is not None
        return (
            is_included
            and change.time_us >= (self.since_us or 0)
            and (self.until_us is None or change.time_us <= self.until_us)
            and (not self.by or change.requester in self.by)
        )


def _to_feed_change(change: Change, *, is_versioned: bool, with_requester: bool) -> FeedChange:
    time = format_iso8601(change.time_us // 1000)
    requester = change.requester if with_requester else ""
    if change.settings:
        return FeedChange("Settings", "", time, requester=requester, settings=change.settings)
    has_data = change.kind is not ChangeKind.DELETE and not change.is_delete_marker
    has_version = is_versioned and (has_data or change.is_delete_marker)
    return FeedChange(
        _EVENT_NAME_BY_CHANGE_KIND[change.kind],
        change.key.decode(),
        time,
        change.size_bytes if has_data else None,
        change.etag if has_data else None,
        format_version_id(change.version_id) if has_version else None,
        change.is_delete_marker,
        requester,
    )


class ChangeFeed:
    """Reads the changes of one bucket that match a filter. Access is not checked."""

    def __init__(
        self,
        metastore: Metastore,
        changes: BucketChanges,
        clock: Clock,
        entry: BucketEntry,
        wanted: ChangeFilter,
    ) -> None:
        """Open the feed of a bucket that was just read. Raises BucketHistoryOff."""
        self._metastore = metastore
        self._changes = changes
        self._clock = clock
        self._entry = entry
        self._started_us = require_history(entry).started_us
        self._wanted = wanted

    async def seek(self, instant: Instant) -> Cursor:
        """Return a cursor that precedes all unexpired changes made after `instant`."""
        number = await self._changes.seek_change_number(self._entry, instant)
        number = max(number, await self._changes.start(self._entry))
        incarnation = await self._read_cluster_incarnation()
        return Cursor(self._entry.bucket_id, self._started_us, incarnation, number, 0)

    async def read(self, cursor: Cursor | None, limit: int) -> FeedReadResult:
        """Return up to `limit` changes after the cursor. Without one, return the current cursor.

        Raises CursorInvalid, CursorExpired, BucketHistoryOff, NoSuchBucket, or ChangesNotNumbered
        if the keeper is far behind.
        """
        changes, cursor, more, revision = await self.scan(cursor, limit)
        is_versioned, is_admin = bool(self._entry.record.versioning), self._wanted.shows_requesters
        described = [
            _to_feed_change(each, is_versioned=is_versioned, with_requester=is_admin)
            for each in changes
        ]
        return FeedReadResult(FeedPage(described, format_cursor(cursor), more), revision)

    async def scan(self, cursor: Cursor | None, limit: int) -> RawFeedPage:
        """Return up to `limit` changes after the cursor, as unformatted stored records."""
        for seconds in _NUMBERING_PAUSES_SECONDS:
            with suppress(ChangesNotNumbered):
                return await self._read(cursor, limit)
            await self._clock.sleep(seconds)
        return await self._read(cursor, limit)

    async def scan_back(self, cursor: Cursor | None, oldest: int) -> RawFeedPage:
        """Examine up to `CHANGES_MAX` changes before a cursor, or else the newest changes.

        The result has the cursor before them. `more` is false once that reaches the number `oldest`.
        """
        cursor = cursor or (await self.scan(None, 1)).cursor
        self._require_cursor_of_this_history(cursor, await self._read_cluster_incarnation())
        first = max(cursor.number - CHANGES_MAX, oldest)
        changes, start = await self._changes.between(self._entry, first, cursor.number)
        matching = list(filter(self._wanted.matches, changes))
        cursor = cursor._replace(number=first, previous_us=0)
        return RawFeedPage(matching, cursor, more=start == first > oldest)

    async def _read(self, cursor: Cursor | None, limit: int) -> RawFeedPage:
        incarnation = await self._read_cluster_incarnation()
        if cursor is None:
            number = await self._changes.end(self._entry)
            previous, batch = await self._read_with_prior_change(number, 1)
            previous_us = 0 if previous is None else previous.time_us
            cursor = Cursor(
                self._entry.bucket_id, self._started_us, incarnation, number, previous_us
            )
            return RawFeedPage([], cursor, False, batch.revision)
        self._require_cursor_of_this_history(cursor, incarnation)
        previous, batch = await self._read_with_prior_change(
            cursor.number, CHANGES_MAX if self._wanted.prefix else limit
        )
        if previous is not None and cursor.previous_us not in (0, previous.time_us):
            raise CursorExpired("the store's metadata was restored")
        matching: list[Change] = []
        examined = 0
        for change in batch.changes:
            if self._wanted.matches(change):
                if len(matching) == limit:
                    break
                matching.append(change)
            examined += 1
        if examined:
            last_us = batch.changes[examined - 1].time_us
            cursor = cursor._replace(number=cursor.number + examined, previous_us=last_us)
        more = batch.more or examined < len(batch.changes)
        if self._wanted.until_us is not None:
            earliest_us = min((change.time_us for change in batch.changes), default=0)
            # A date in the future says nothing about the changes that follow it.
            now_us = self._clock.now_ns() // 1000
            more = (
                more and not self._wanted.until_us + _TIMESTAMP_SKEW_US_MAX < earliest_us <= now_us
            )
        return RawFeedPage(matching, cursor, more, batch.revision)

    async def _read_cluster_incarnation(self) -> int:
        (found,) = await self._metastore.get_many([membership.CLUSTER])
        if found is None:
            return 0
        return membership.decode(membership.ClusterRecord, found.value).incarnation

    def _require_cursor_of_this_history(self, cursor: Cursor, incarnation: int) -> None:
        if cursor.bucket_id != self._entry.bucket_id:
            raise CursorInvalid(
                "the cursor belongs to another bucket, or to a deleted bucket of the same name"
            )
        if cursor.incarnation != incarnation:
            raise CursorExpired("the store's metadata was restored or migrated")
        if cursor.started_us != self._started_us:
            raise CursorExpired("the bucket's history was turned off and on")

    async def _read_with_prior_change(
        self, number: int, limit: int
    ) -> tuple[Change | None, ChangeBatch]:
        """Return change `number` - 1 (None if expired), and the changes from `number` on."""
        previous = None
        if number:
            with suppress(BucketHistoryExpired):
                batch = await self._changes.after(self._entry, number - 1, limit + 1)
                if not batch.changes:
                    raise CursorExpired("the store's metadata was restored")
                previous, *following = batch.changes
                if following or not batch.more:  # otherwise the previous change ended its page
                    return previous, batch._replace(changes=following)
        try:
            return previous, await self._changes.after(self._entry, number, limit)
        except BucketHistoryExpired:
            raise CursorExpired("the bucket's history no longer has that position") from None

    async def wait(self, revision: int, seconds: float, stop: asyncio.Event | None = None) -> None:
        """Wait until a change that the feed shows is committed after `revision`.

        The wait also ends after `seconds`, when `stop` is set, after `CHANGES_MAX` other changes,
        and when the watch fails. In every case the caller learns what happened by reading again.
        """
        watches = [
            asyncio.ensure_future(self._watch(revision + 1)),
            asyncio.ensure_future(self._watch_from_now_briefly()),
        ]
        tasks: list[asyncio.Future[Any]] = [
            *watches,
            asyncio.ensure_future(self._clock.sleep(seconds)),
            *(() if stop is None else (asyncio.ensure_future(stop.wait()),)),
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        for watch in watches:
            if watch.done():
                watch.result()

    async def _watch_from_now_briefly(self) -> None:
        """Watch new commits while the main watch catches up, which can take etcd 100 ms."""
        try:
            async with asyncio.timeout(_WATCH_START_SECONDS):
                await self._watch(0)
        except TimeoutError:
            await asyncio.Future()  # The other watch has begun, so leave the rest to it.

    async def _watch(self, start_revision: int) -> None:
        start, skipped = history_keys.pending_changes_prefix(self._entry.bucket_id), 0
        watch = self._metastore.watch(start, prefix_end(start), start_revision=start_revision)
        with suppress(MetastoreUnavailable, RevisionCompacted):
            async with aclosing(watch) as batches:  # type: ignore[type-var]
                async for batch in batches:
                    for event in batch.events:
                        if event.deleted:  # moved to a page
                            continue
                        changes = decode(PendingChanges, event.kv.value).changes
                        skipped += len(changes)
                        if skipped >= CHANGES_MAX or any(
                            self._wanted.matches(change) for change in changes
                        ):
                            return
