"""Keeps the last minutes of changes in the metadata file, so that they outlive the process.

Jobs that follow all changes continue from here after a restart or a burst of writes, instead of
reading all keys again (decision 0098). Each commit adds one row in its own SQLite transaction.

The history is optional. It counts only if its rows lead without a gap to the file's revision, so a
file that an earlier release has written since, or that was rebuilt, has none.
"""

import logging
import sqlite3
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

import msgspec

from placement.errors import RevisionCompacted
from placement.metastore.interface import Event, KeyValue, WatchBatch
from placement.metastore.recent_revisions import KeyChangeStates, event_of
from placement.metastore.sqlite.rows import RowDamaged, checksum_fields
from placement.metastore.transactions import EVERYTHING_AFTER

KEEP_SECONDS = 120.0
"""How long a change is kept while the store runs. Jobs save their positions every 30 seconds."""
SIZE_BYTES_MIN = 1 << 20
"""This much is kept regardless of age, because jobs save no positions while the drives rest."""
SIZE_BYTES_MAX = 256 << 20
_TRIM_INTERVAL_SECONDS = 1.0
_TRIM_INTERVAL_COMMITS = 32
_TRIM_ROWS_MAX = 4 * _TRIM_INTERVAL_COMMITS
_BATCH_CHANGES = 2000
_BATCH_SIZE_BYTES = 1 << 20

_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS changes(after INTEGER PRIMARY KEY, before INTEGER NOT NULL,"
    " end_bytes INTEGER NOT NULL, is_merged INTEGER NOT NULL, checksum BLOB, data BLOB NOT NULL)",
    "CREATE INDEX IF NOT EXISTS merged_changes ON changes(after) WHERE is_merged",
)
_SELECT = "SELECT after, before, end_bytes, is_merged, checksum, data FROM changes"
_SELECT_END = "SELECT after, end_bytes FROM changes ORDER BY after DESC LIMIT 1"
_LAST_EXPIRED = (
    "SELECT max(after) FROM (SELECT after, end_bytes FROM changes ORDER BY after LIMIT ?)"
    " WHERE end_bytes <= ? OR (end_bytes <= ? AND after <= ?)"
)

_log = logging.getLogger("ostraka.metadata")

RevisionChanges = tuple[int, Sequence[KeyChangeStates]]
_decoder = msgspec.msgpack.Decoder(list[tuple[int, list[tuple[KeyValue | None, KeyValue | None]]]])
_encoder = msgspec.msgpack.Encoder()


class HistoryGap(RevisionCompacted):
    """The history lacks changes up to the error's revision."""


class _Commit(NamedTuple):
    """The changes after revision `before` and up to `after`. `end_bytes` is a running total."""

    after: int
    before: int
    end_bytes: int
    is_merged: int
    checksum: bytes
    data: bytes

    def verified(self) -> _Commit:
        if self.checksum != checksum_fields(self.data, numbers=self[:4]):
            raise RowDamaged("a row of the history of changes fails its checksum")
        return self

    def revisions(self) -> Iterator[RevisionChanges]:
        for revision, states in _decoder.decode(self.data):
            changes = [
                KeyChangeStates(kv.key, before, after)
                for before, after in states
                if (kv := after or before) is not None
            ]
            yield revision, changes


class ChangeHistory:
    """Writes the history through the writer's connection. Methods raise sqlite3.Error."""

    def __init__(self, connection: sqlite3.Connection, revision: int) -> None:
        """Open the history of a file that is at `revision`, and discard it if it ends elsewhere."""
        self._connection = connection
        for statement in _SCHEMA:
            connection.execute(statement)
        self._end_bytes = 0
        self._ages: deque[tuple[float, int]] = deque()
        """Samples of the time and of `_end_bytes`."""
        self._expired_bytes = self._commits_since_trim = 0
        self.needed_after: int | None = None
        """The changes after this revision do not expire by age."""
        try:
            row = connection.execute(_SELECT_END).fetchone()
        except RowDamaged as error:
            _log.warning("%s; the history of changes is discarded", error)
            row = 0, 0
        if row is not None and row[0] == revision and isinstance(row[1], int):
            self._end_bytes = row[1]
        elif row is not None:
            self.clear()

    def clear(self) -> None:
        self._connection.execute("DELETE FROM changes")

    def append(
        self, before: int, revisions: Sequence[RevisionChanges], *, is_merged: bool = False
    ) -> None:
        """Add a commit's changes in the open transaction.

        `is_merged` means that they are the net result of several revisions, and that a job may have
        saved a position between those.
        """
        data = _encoder.encode(
            [(revision, [change[1:] for change in changes]) for revision, changes in revisions]
        )
        self._end_bytes += len(data)
        numbers = (revisions[-1][0], before, self._end_bytes, int(is_merged))
        self._connection.execute(
            "INSERT OR REPLACE INTO changes VALUES (?, ?, ?, ?, ?, ?)",
            (*numbers, checksum_fields(data, numbers=numbers), data),
        )

    def trim(self, now: float, revision: int) -> None:
        """Delete a few expired rows in the open transaction. Call this for every commit."""
        ages = self._ages
        self._commits_since_trim += 1
        if not ages or now - ages[-1][0] >= _TRIM_INTERVAL_SECONDS:
            ages.append((now, self._end_bytes))
        elif self._commits_since_trim < _TRIM_INTERVAL_COMMITS:
            return
        self._commits_since_trim = 0
        while ages and ages[0][0] <= now - KEEP_SECONDS:
            self._expired_bytes = ages.popleft()[1]
        limits = (
            self._end_bytes - SIZE_BYTES_MAX,
            min(self._expired_bytes, self._end_bytes - SIZE_BYTES_MIN),
            revision if self.needed_after is None else self.needed_after,
        )
        (last,) = self._connection.execute(_LAST_EXPIRED, (_TRIM_ROWS_MAX, *limits)).fetchone()
        if last is not None:
            self._connection.execute("DELETE FROM changes WHERE after <= ?", (last,))


def read_changes(
    connection: sqlite3.Connection, after: int, until: int
) -> Iterator[RevisionChanges]:
    """Yield the changes of the revisions after `after`, up to the commit that ends at `until`.

    Raises RevisionCompacted where the history has a gap, and sqlite3.Error.
    """
    for commit in _read_commits(connection, after, until):
        yield from (each for each in commit.revisions() if each[0] > after)


def _read_commits(connection: sqlite3.Connection, after: int, until: int) -> Iterator[_Commit]:
    query = f"{_SELECT} WHERE after > ? AND after <= ? ORDER BY after"
    try:
        with closing(connection.execute(query, (after, until))) as rows:
            for row in rows:
                commit = _Commit(*row).verified()
                if commit.before > after:
                    raise HistoryGap(commit.before)
                after = commit.after
                yield commit
    except RowDamaged as error:
        _log.warning("%s", error)
    if after < until:
        raise HistoryGap(until)


def is_served_from_history(key: bytes, range_end: bytes | None) -> bool:
    """Return whether a watch spans several families of keys.

    Only such a watch is worth a pass over all changes. The client of a narrower one reads its range
    again.
    """
    return range_end is not None and (range_end == EVERYTHING_AFTER or key[:1] != range_end[:1])


def read_watch_batch(
    connection: sqlite3.Connection,
    watched: tuple[bytes, bytes],
    after: int,
    until: int,
    *,
    previous: bool,
) -> WatchBatch:
    """Return the first changes to a key range after revision `after`, as a watch reports them.

    Raises RevisionCompacted and sqlite3.Error.
    """
    if previous:
        # Previous values are used for counting, which must not include a change twice.
        (merged,) = connection.execute("SELECT max(after) FROM changes WHERE is_merged").fetchone()
        if isinstance(merged, int) and merged > after:
            raise RevisionCompacted(merged)
    start, end = watched
    events: list[Event] = []
    count = size_bytes = 0
    with closing(_read_commits(connection, after, until)) as commits:  # type: ignore[type-var]
        for commit in commits:
            for revision, changes in commit.revisions():
                if revision <= after:
                    continue
                events += [
                    event_of(_as_first_version(change), revision, previous=previous)
                    for change in changes
                    if start <= change.key and (change.key < end or end == EVERYTHING_AFTER)
                ]
                count += len(changes)
            size_bytes += len(commit.data)
            if count >= _BATCH_CHANGES or size_bytes >= _BATCH_SIZE_BYTES:
                return WatchBatch(commit.after, tuple(events))
    return WatchBatch(until, tuple(events))


def _as_first_version(change: KeyChangeStates) -> KeyChangeStates:
    """Present the net result of creating and then replacing a key as its creation."""
    if change.before is None and change.after is not None and change.after.version > 1:
        return change._replace(after=msgspec.structs.replace(change.after, version=1))
    return change
