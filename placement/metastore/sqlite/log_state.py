"""Defines what the metadata file stores about the log on the drives: its current section (term) and the
backlog of unsent records.

The backlog holds the records that too few drives accepted, or that were made before the drives were
open. Such a record is stored in the same flushed SQLite transaction as its changes, and is sent to
the drives before any later record.
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import msgspec

from placement.metastore.interface import KeyValue
from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite.change_history import ChangeHistory
from placement.metastore.sqlite.check import check_rows
from placement.metastore.sqlite.commit_log import (
    RECORDS_PER_FLUSH,
    LogRecord,
    TermId,
    decode_record,
    encode_record,
    records_to_resend,
)
from placement.metastore.sqlite.file import repair_wal_after_crash
from placement.metastore.sqlite.rows import (
    PUT_ROW,
    RowChecksumTotals,
    RowDamaged,
    checksum_fields,
    encode_row,
    load_schema,
    raise_on_text_value,
)
from placement.metastore.sqlite.tables import (
    DELETE_ROW,
    LOG_SCHEMA,
    SqliteReader,
    delete_lease,
    put_lease,
    read_header,
    write_header,
)
from placement.metastore.sqlite.upgrade import upgrade_tables
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.paths import path_exists

INITIAL_RECORD_KEYS_MAX = 500
_NO_TERM = TermId(0, 0)
_SELECT_BACKLOG = (
    "SELECT before, record, checksum FROM unlogged WHERE before > ? ORDER BY before LIMIT ?"
)
# Each record ends at the revision where the next one starts.
_OBSOLETE_BACKLOG_SQL = (
    "FROM unlogged WHERE before < (SELECT max(before) FROM unlogged WHERE before <= ?)"
)
_COUNT_OBSOLETE_BACKLOG, _DELETE_OBSOLETE_BACKLOG = (
    f"SELECT count(*) {_OBSOLETE_BACKLOG_SQL}",
    f"DELETE {_OBSOLETE_BACKLOG_SQL}",
)


class LogPosition(NamedTuple):
    """The revision of a closed metadata file, and its log section (`place`), which is None without
    a log.
    """

    revision: int
    place: TermId | None


def read_log_position(path: str) -> LogPosition | None:
    """Return the revision and log section of the metadata file at `path`, or None if it is empty.

    If the store has no log on its drives, the file is left untouched, because its WAL may need
    repair first. Raises sqlite3.Error.
    """
    try:
        with closing(sqlite3.connect(f"{Path(path).as_uri()}?immutable=1", uri=True)) as connection:
            header = read_header(connection)
            if header is None or LogState(connection).place == _NO_TERM:
                return None if header is None else LogPosition(header.revision, None)
    except sqlite3.DatabaseError:
        # After an interrupted checkpoint, the file is consistent only together with its WAL.
        repair_wal_after_crash(path)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        header = read_header(connection)
        if header is None:
            return None
        place = LogState(connection).place
        return LogPosition(header.revision, None if place == _NO_TERM else place)


class MetadataFileState(NamedTuple):
    """A metadata file's position, the last revision known to be logged, and one key's value."""

    revision: int
    place: TermId
    logged: int
    value: bytes


def read_file_state(
    path: str, key: bytes, cluster_id: bytes, *, verifies: bool
) -> MetadataFileState | None:
    """Read a closed metadata file's log position and `key`, without changing the file or its WAL.

    Returns None if the file has no log on the drives or belongs to another store. `verifies` checks
    all rows first, which is slow. Raises sqlite3.Error, OSError and MetastoreUnavailable.
    """
    mode = "mode=ro"
    if not path_exists(Path(f"{path}-wal")):
        mode += "&immutable=1"  # even a read-only connection would create that file
    elif path_exists(Path(f"{path}-shm")):
        mode += "&readonly_shm=1"
    with closing(sqlite3.connect(f"{Path(path).as_uri()}?{mode}", uri=True)) as connection:
        connection.text_factory = raise_on_text_value
        load_schema(connection)
        header, log_state = read_header(connection), LogState(connection)
        if header is None or header.cluster_id != cluster_id or log_state.place == _NO_TERM:
            return None
        if verifies:
            check_rows(connection)
        logged = next((record.before for record in log_state.read_backlog()), header.revision)
        # Only the current format can hold the key.
        key_value = None if header.format_version == 1 else SqliteReader(connection).get(key)
        return MetadataFileState(
            header.revision, log_state.place, logged, b"" if key_value is None else key_value.value
        )


def apply_records(
    path: str, records: Sequence[LogRecord], newest: TermId, report_progress: Callable[[str], None]
) -> None:
    """Apply log records durably to a closed metadata file. Raises sqlite3.Error.

    `newest` is the latest term seen. Records that too few drives may have are added to the backlog.
    """
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        load_schema(connection)
        connection.execute("PRAGMA synchronous=FULL")
        header = upgrade_tables(connection, report_progress)
        sums = RowChecksumTotals(header.sums)
        log_state = LogState(connection)
        connection.execute("BEGIN IMMEDIATE")
        history, revision = ChangeHistory(connection, header.revision), header.revision
        for record in records:
            changes = apply_record(connection, sums, record)
            # A job saves a position inside a record only with a later record.
            is_merged = record.after > revision + 1 and record is not records[-1]
            history.append(revision, [(record.after, changes)], is_merged=is_merged)
            revision = record.after
        for record in records_to_resend(records):
            log_state.add_to_backlog(record)
        if records:
            write_header(
                connection, header._replace(revision=records[-1].after, sums=sums.encode())
            )
        log_state.set_term(newest)
        log_state.write_term()
        connection.execute("COMMIT")


def apply_record(
    connection: sqlite3.Connection, sums: RowChecksumTotals, record: LogRecord
) -> list[KeyChangeStates]:
    """Apply one log record in the open transaction and return its changes. Raises sqlite3.Error."""
    reader = SqliteReader(connection)
    changes = [KeyChangeStates(key, reader.get(key), None) for key in record.deletes]
    changes += [KeyChangeStates(kv.key, reader.get(kv.key), kv) for kv in record.puts]
    sums.apply(changes)
    connection.executemany(DELETE_ROW, [(key,) for key in record.deletes])
    connection.executemany(PUT_ROW, map(encode_row, record.puts))
    for lease, seconds in record.leases:
        if seconds:
            put_lease(connection, lease, seconds)
        else:
            delete_lease(connection, lease)
    return changes


class LogState:
    """Tracks the metadata log's current section (term) and the records that the drives lack.

    `has_log` is true if the store has a log on its drives. Methods that access the file raise
    sqlite3.Error.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self.place = _NO_TERM
        self.leases: list[tuple[int, int]] = []
        """The open transaction's lease changes, as (id, TTL). A TTL of 0 is a revocation."""
        self._leases_before: list[tuple[int, int]] = []
        self._is_term_unwritten = self._is_first = False
        self._follows = self._last = 0
        """The log term that the current one continues from, and that of the last committed
        record."""
        self._is_startup_term = False
        tables = connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'log_place'")
        self.has_log = tables.fetchone() is not None
        if self.has_log:
            self.place = _read_term(connection)

    def begin(self) -> None:
        """Create the log's tables if the store has no log yet."""
        self._is_first = self.place == _NO_TERM
        if not self.has_log:
            self._connection.executescript(f"BEGIN IMMEDIATE; {LOG_SCHEMA} COMMIT;")
            self.has_log = True

    def begin_startup_term(self, number: int, revision: int) -> None:
        """Start a separate section (term) of the log for changes made before the drives are open.

        The previous term may have left an unfinished batch on the drives that starts at the same
        revision.
        """
        if self.place == _NO_TERM:
            return
        self._last = self.place.term
        for record in self.read_backlog():
            if record.after == revision:
                self._last = record.term
        self.begin_term(self.place._replace(term=number))
        self._is_startup_term = True

    def begin_term(self, place: TermId) -> None:
        """Start a new section (term) of the log: `place`, or the next if `place` is not newer."""
        self._follows, self._is_startup_term = self._last, False
        self.set_term(max(place, self.place._replace(term=self.place.term + 1)))

    def set_term(self, place: TermId) -> None:
        """Set the log's current section (term). The next transaction writes it to the file."""
        self.place, self._is_term_unwritten = place, True

    def start_next_term(self) -> None:
        """Start a new log section, so that recovery ignores the last, uncommitted record."""
        self._follows = self._last
        self.set_term(self.place._replace(term=self.place.term + 1))

    def make_record(
        self,
        changed: dict[bytes, KeyValue | None],
        before: int,
        after: int,
        copies: int,
        needs: Sequence[bytes] = (),
        *,
        is_short: bool = False,
    ) -> LogRecord:
        """Build the log record for the open transaction."""
        return LogRecord(
            *self.place,
            before,
            after,
            copies,
            [kv for kv in changed.values() if kv is not None],
            [key for key, kv in changed.items() if kv is None],
            [*self._leases_before, *self.leases],
            needs,
            follows=self._follows if self._is_startup_term else 0,
            is_short=is_short,
        )

    def write_term(self) -> None:
        """Write the id of the log's current section in the open transaction, if it changed."""
        if self._is_term_unwritten:
            self._connection.execute(
                "INSERT OR REPLACE INTO log_place VALUES (0, ?, ?, ?)",
                (*self.place, checksum_fields(numbers=self.place)),
            )

    def on_commit(self, *, has_record: bool) -> None:
        """Update the saved log section id and the unlogged lease changes after a commit."""
        if has_record:
            self.mark_term_durable()
            self._leases_before = []
        else:
            self._leases_before += self.leases
        self.leases = []

    def mark_term_durable(self) -> None:
        """Note that the file and the drives both know the log's current term (its newest section)."""
        self._last = self.place.term
        self._is_term_unwritten = False

    def add_to_backlog(self, record: LogRecord) -> None:
        """Store a record that the drives still need, within the open transaction."""
        data = encode_record(record)
        self._connection.execute(
            "INSERT OR REPLACE INTO unlogged VALUES (?, ?, ?)",
            (record.before, data, checksum_fields(data, numbers=(record.before,))),
        )

    def read_backlog(self) -> Iterator[LogRecord]:
        """Yield the records that the drives still need, oldest first.

        They are read lazily, because they may not fit into memory. Each keeps its original term,
        because a later term may have started after it.
        """
        last = -1
        while self.has_log and (
            rows := self._connection.execute(_SELECT_BACKLOG, (last, RECORDS_PER_FLUSH)).fetchall()
        ):
            for last, data, checksum in rows:
                if checksum != checksum_fields(data, numbers=(last,)):
                    raise RowDamaged("a record in the metadata log's backlog fails its checksum")
                yield decode_record(data)

    def records_to_send(self, revision: int, copies: int = 0) -> Iterator[LogRecord]:
        """Yield the log records that the drives lack, then the current section's start record.

        Each is set to require `copies` copies. 0 means that too few drives are online, and sets
        `is_short`.
        """
        for record in chain(self.read_backlog(), [self.term_start_record(revision, copies)]):
            yield msgspec.structs.replace(record, copies=max(copies, 1), is_short=not copies)

    def count_backlog_up_to(self, revision: int) -> int:
        (count,) = self._connection.execute(_COUNT_OBSOLETE_BACKLOG, (revision,)).fetchone()
        return int(count)

    def delete_backlog_up_to(self, revision: int) -> None:
        """Delete backlog records that end at or before `revision`, in the open transaction."""
        self._connection.execute(_DELETE_OBSOLETE_BACKLOG, (revision,))

    def add_initial_record(self, revision: int) -> None:
        """Queue a log record of all keys for the drives, if the store's log is new and there are
        few keys.

        The log of a new store can then rebuild the metadata without a snapshot. Call this within a
        transaction.
        """
        if not self._is_first:
            return
        key_values = SqliteReader(self._connection).scan(
            b"", EVERYTHING_AFTER, INITIAL_RECORD_KEYS_MAX + 1
        )
        if len(key_values) <= INITIAL_RECORD_KEYS_MAX:
            self.add_to_backlog(LogRecord(*self.place, 0, revision, 1, key_values))

    def term_start_record(self, revision: int, copies: int) -> LogRecord:
        """Build the record that starts the log's current section (term). It changes no keys."""
        return LogRecord(*self.place, revision, revision, copies, follows=self._follows)

    def clear_backlog(self) -> None:
        """Delete the stored log records within the open transaction, once the drives have them."""
        self._connection.execute("DELETE FROM unlogged")


def _read_term(connection: sqlite3.Connection) -> TermId:
    header = read_header(connection)
    if header is None or header.format_version == 1:
        row = connection.execute("SELECT incarnation, term FROM log_place").fetchone()
        return TermId(*(row or _NO_TERM))
    row = connection.execute("SELECT incarnation, term, checksum FROM log_place").fetchone()
    if row is None:
        return _NO_TERM
    place = TermId(*row[:2])
    if row[2] != checksum_fields(numbers=place):
        raise RowDamaged("the row that stores the state of the metadata log fails its checksum")
    return place
