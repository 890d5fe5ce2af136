"""Writes the file of an embedded metastore anew, beside the one that is there, and lets it take its place.

Nobody reads the draft before it is whole, so it is one transaction without a flush, and flushed in the end.
What was there is kept under another name. After a crash in between there is either the file from before, or
none: then whoever opens the store writes it again.
"""

import contextlib
import itertools
import os
import sqlite3
from collections.abc import Iterable, Sequence
from operator import add

from placement.errors import MetastoreUnavailable
from placement.metastore.commit_log import LogRecord, TermId, records_to_resend
from placement.metastore.interface import KeyValue
from placement.metastore.sqlite.check import read_sums
from placement.metastore.sqlite.damage import DAMAGE_MARKER_SUFFIX
from placement.metastore.sqlite.log_state import LogState
from placement.metastore.sqlite.rows import checksum_seed, digest, encode_sums
from placement.metastore.sqlite.tables import (
    DELETE_ROW,
    LOG_SCHEMA,
    SqliteReader,
    create_tables,
    read_header,
    write_header,
)

KeyChange = tuple[bytes, bytes | None]
"""A key and its value, None when it is deleted."""

_ROWS_PER_INSERT = 50
"""That one statement puts: a statement costs as much as two rows."""
_SUFFIXES = ("-wal", "-shm", "")
"""The log goes first: beside another file SQLite would take it for that one's."""


class MetadataDraft:
    """A new file. Methods raise MetastoreUnavailable."""

    def __init__(self, path: str, cluster_id: bytes) -> None:
        self._path = path
        self._draft = path + ".new"
        self._revision = 1
        try:
            remove_database(self._draft)
            self._connection = sqlite3.connect(
                self._draft, isolation_level=None, check_same_thread=False
            )
            os.chmod(self._draft, 0o600)
            self._connection.execute("PRAGMA journal_mode=OFF")
            self._connection.execute("PRAGMA synchronous=OFF")
            self._connection.execute("PRAGMA cache_size=-65536")
            create_tables(self._connection, cluster_id)
            self._connection.executescript(LOG_SCHEMA)
            self._connection.execute("BEGIN")
        except (sqlite3.Error, OSError) as error:
            raise MetastoreUnavailable(f"cannot write {self._draft}: {error}") from error

    def apply(self, changes: Iterable[KeyChange], revision: int) -> None:
        """Put and delete in this order, as if at that revision."""
        self._revision = revision
        last = dict(changes)
        gone = [key for key, value in last.items() if value is None]
        for key in gone:
            del last[key]
        seed = checksum_seed(revision, revision, 1, 0)
        checksums = map(digest, map(add, last, last.values()), itertools.repeat(seed))
        fields = list(
            itertools.chain.from_iterable(zip(last, last.values(), checksums, strict=True))
        )
        row = f"(?, ?, {revision}, {revision}, 1, 0, ?)"
        at_once = 3 * _ROWS_PER_INSERT
        whole = len(fields) - len(fields) % at_once
        try:
            if gone:
                self._connection.executemany(DELETE_ROW, [(key,) for key in gone])
            self._connection.executemany(
                f"INSERT OR REPLACE INTO kv VALUES {', '.join([row] * _ROWS_PER_INSERT)}",  # noqa: S608
                [fields[n : n + at_once] for n in range(0, whole, at_once)],
            )
            self._connection.executemany(
                f"INSERT OR REPLACE INTO kv VALUES {row}",  # noqa: S608
                [fields[n : n + 3] for n in range(whole, len(fields), 3)],
            )
        except sqlite3.Error as error:
            raise MetastoreUnavailable(f"cannot write {self._draft}: {error}") from error

    def get(self, key: bytes) -> KeyValue | None:
        """What the draft holds."""
        return SqliteReader(self._connection).get(key)

    def keep_log(self, place: TermId, records: Sequence[LogRecord]) -> None:
        """The store has a log, of which these records were applied, up to that term."""
        use = LogState(self._connection)
        use.set_term(place)
        use.write_term()
        for record in records_to_resend(records):
            use.add_to_backlog(record)

    def finish(self, old_path: str) -> None:
        """Take the place of the file that is there, if one is; that one is called `old_path` from now on."""
        try:
            facts = read_header(self._connection)
            assert facts is not None
            sums = encode_sums(read_sums(self._connection))
            write_header(self._connection, facts._replace(revision=self._revision, sums=sums))
            self._connection.execute("COMMIT")
            self._connection.close()
            _flush(self._draft, os.O_RDWR)
            move_database(self._path, old_path)
            os.rename(self._draft, self._path)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path + DAMAGE_MARKER_SUFFIX)
            _flush(os.path.dirname(self._path), os.O_RDONLY | os.O_DIRECTORY)
        except (sqlite3.Error, OSError) as error:
            raise MetastoreUnavailable(f"cannot write {self._path}: {error}") from error

    def drop(self) -> None:
        """Give it up."""
        self._connection.close()
        with contextlib.suppress(OSError):
            remove_database(self._draft)


def move_database(path: str, aside: str) -> None:
    """Give a database with its log another name; what had that name is removed. Raises OSError."""
    if not any(os.path.exists(path + suffix) for suffix in _SUFFIXES):
        return
    remove_database(aside)
    for suffix in _SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            os.rename(path + suffix, aside + suffix)
    _flush(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY)


def remove_database(path: str) -> None:
    """Remove a database with its log. Raises OSError."""
    for suffix in _SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path + suffix)


def _flush(path: str, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
