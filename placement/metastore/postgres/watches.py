"""Serves watches from the writer's memory, and from the database's log when they are behind."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.metastore.interface import WatchBatch
from placement.metastore.postgres.batch import decode_changes
from placement.metastore.postgres.database import Database, range_bounds
from placement.metastore.recent_revisions import RecentRevisions, WatchDispatcher, event_of


class CommitLogWatches:
    """Serves watches of the changes after `revision`, until the metadata writer is interrupted."""

    def __init__(self, database: Database, revision: int, compacted_revision: int) -> None:
        self.recent = RecentRevisions(revision)
        self._database = database
        self._dispatcher = WatchDispatcher(self.recent, revision)
        self._compacted_revision = compacted_revision
        self._error: MetastoreUnavailable | None = None

    def advance(self, revision: int, compacted_revision: int) -> None:
        """Deliver the changes up to a revision that a standby has confirmed."""
        self._compacted_revision = compacted_revision
        self._dispatcher.advance(revision)

    def fail(self, error: MetastoreUnavailable) -> None:
        self._error = error
        self._dispatcher.fail(error)

    async def watch(
        self, key: bytes, range_end: bytes | None, start_revision: int, *, previous: bool
    ) -> AsyncIterator[WatchBatch]:
        """Yield a range's changes in batches. The first batch may be empty."""
        position, is_first = start_revision or self._dispatcher.revision + 1, True
        while True:
            if position > self.recent.floor:
                recent = self._dispatcher.watch(key, range_end, position, previous=previous)
                try:
                    async with aclosing(recent):  # type: ignore[type-var]
                        async for batch in recent:
                            if batch.events or is_first:
                                yield batch
                            position, is_first = batch.revision + 1, False
                except RevisionCompacted:
                    pass  # The watch has fallen behind the memory, and continues in the log.
            batch = await self._read_log(key, range_end, position, previous=previous)
            if batch.events or is_first:
                yield batch
            position, is_first = batch.revision + 1, False

    async def _read_log(
        self, key: bytes, range_end: bytes | None, position: int, *, previous: bool
    ) -> WatchBatch:
        """Read the next replicated changes from the commit log, from revision `position` on."""
        page = await self._database.read_log(position)
        if self._error is not None:
            raise self._error
        if position <= (floor := max(page.floor, self._compacted_revision)):
            raise RevisionCompacted(floor)
        revisions = [
            (revision, changes)
            for encoded in page.changes
            for revision, changes in decode_changes(encoded)
            if position <= revision <= self._dispatcher.revision
        ]
        if position <= self._dispatcher.revision and (not revisions or revisions[0][0] != position):
            raise MetastoreUnavailable(f"the database's log lacks revision {position}")
        start, end = range_bounds(key, range_end)
        events = tuple(
            event_of(change, revision, previous=previous)
            for revision, changes in revisions
            for change in changes
            if start <= change.key < end
        )
        return WatchBatch(revisions[-1][0] if revisions else position - 1, events)
