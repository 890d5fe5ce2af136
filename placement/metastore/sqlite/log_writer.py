"""Writes the embedded metastore's log to the drives, and falls back to SQLite (decision 0058).

    DETACHED --attach--> BEHIND --the drives accept the backlog--> CURRENT
                           ^------ too few drives are available ------'

SQLite flushes every commit except in mode CURRENT. Its flushes are turned on before the first batch
that depends on them, and turned off only after the drives have the whole backlog.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Iterator
from enum import Enum, auto

from placement.errors import MetastoreUnavailable
from placement.metastore.sqlite.checkpoints import checkpoint
from placement.metastore.sqlite.commit_log import CommitLog, LogRecord, TermId, append_all
from placement.metastore.sqlite.damage import mark_damaged_if_corrupt
from placement.metastore.sqlite.database import LockedMetadataFile
from placement.runtime.sqlite_errors import is_out_of_space

_logger = logging.getLogger("ostraka.metadata")

RETRY_SECONDS = 5.0
"""How long to wait before relying on the drives again after they failed to store a record."""
TOO_FEW_DRIVES = (
    "too few drives accept the metadata log; until they do, metadata changes depend on the disk"
    " that holds the store's directory"
)


class CommitDurabilityMode(Enum):
    """Whether the drives or SQLite make a metadata commit durable."""

    DETACHED = auto()
    """The drives are not open, or the store has no log. SQLite flushes each commit."""
    BEHIND = auto()
    """The drives lack some log records. SQLite stores those and flushes each commit."""
    CURRENT = auto()
    """The drives have every record, so SQLite commits without flushing."""


class DriveLogWriter:
    """Tracks whether the log on the drives is up to date, and brings it up to date."""

    def __init__(self, database: LockedMetadataFile, on_fatal: Callable[[str], None]) -> None:
        """Create a writer that calls `on_fatal` with a reason if an error makes the store
        unusable.
        """
        self._database = database
        self._state = database.log_state
        self._on_fatal = on_fatal
        self._now = asyncio.get_running_loop().time
        self._retry_at = 0.0
        self.log: CommitLog | None = None
        self.mode = CommitDurabilityMode.DETACHED

    @property
    def is_available(self) -> bool:
        """Return whether enough drives can take a record and no retry delay is running."""
        log = self.log
        return log is not None and log.drives >= log.copies and self._now() >= self._retry_at

    @property
    def copies(self) -> int:
        """Return the number of drives on which the next record must be stored."""
        log = self.log
        return 1 if log is None else max(1, min(log.copies, log.drives))

    def attach(self, log: CommitLog, term: TermId, revision: int) -> None:
        """Start a new section (`term`) of `log` at `revision`. Raises MetastoreUnavailable."""
        connection = self._database.connection
        try:
            self._state.begin()
            self._state.begin_term(term)
            # The file decides where the previous term ended, before the drives learn of it.
            connection.execute("PRAGMA synchronous=FULL")
            connection.execute("BEGIN IMMEDIATE")
            self._state.write_term()
            self._state.add_initial_record(revision)
            connection.execute("COMMIT")
            checkpoint(connection)
        except sqlite3.Error as error:
            raise MetastoreUnavailable(f"cannot write {self._database.path}: {error}") from error
        self.log, self.mode = log, CommitDurabilityMode.BEHIND

    def fall_back_to_sqlite_flushes(self) -> None:
        """Make SQLite flush its commits, because too few drives are available."""
        _logger.error(TOO_FEW_DRIVES)
        self._database.connection.execute("PRAGMA synchronous=FULL")
        self.mode = CommitDurabilityMode.BEHIND

    def back_off(self) -> None:
        self._retry_at = self._now() + RETRY_SECONDS

    def send_backlog(
        self, revision: int, done: Callable[[bool], None], *, is_short: bool = False
    ) -> None:
        """Send the drives their missing log records, then the current section's start record.

        `done` is called with whether enough drives stored them. `is_short` means that too few
        drives are online, and is set on the records.
        """
        assert self.log is not None
        append_all(self.log, self._read_backlog(revision, 0 if is_short else self.log.copies), done)

    def _read_backlog(self, revision: int, copies: int) -> Iterator[LogRecord]:
        try:
            yield from self._state.records_to_send(revision, copies)
        except sqlite3.Error as error:
            mark_damaged_if_corrupt(self._database.path, error)
            self._on_fatal(f"cannot read the metadata log's backlog: {error}")

    def finish_catching_up(self) -> None:
        """Delete the stored log records that the drives now have, and stop SQLite's flushes."""
        database, connection = self._database, self._database.connection
        try:
            connection.execute("BEGIN IMMEDIATE")
            self._state.write_term()
            self._state.clear_backlog()
            connection.execute("COMMIT")
            checkpoint(connection)
            connection.execute("PRAGMA synchronous=NORMAL")
        except sqlite3.Error as error:
            if not is_out_of_space(error, database.path):
                self._on_fatal(f"cannot clear the metadata log's backlog: {error}")
                return
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            database.disk_space.mark_full(error)
            self.back_off()  # the backlog is sent again later
            return
        self._state.mark_term_durable()
        self.mode = CommitDurabilityMode.CURRENT

    def cancel_last_record(self, revision: int, then: Callable[[], None]) -> None:
        """Make recovery ignore the log record after `revision`, and call `then` afterward."""
        assert self.log is not None
        self._state.start_next_term()
        record = self._state.term_start_record(revision, self.log.copies)
        # If too few drives accept this, the file records the term with its next transaction.
        self.log.append(record, (), lambda _: then(), everywhere=True)
