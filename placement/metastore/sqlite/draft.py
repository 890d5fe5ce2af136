"""Builds a new file for the embedded metastore next to the current one, then swaps it in.

Nothing reads the draft until it is complete, so it is written in one transaction and flushed only
at the end. The old file is kept under another name. A crash leaves either the old file or no file,
and in the second case the next start builds it again.
"""

import contextlib
import itertools
import os
import sqlite3
import time
from collections.abc import Iterable, Sequence
from operator import add
from typing import Self

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import KeyValue
from placement.metastore.sqlite.check import sum_stored_checksums
from placement.metastore.sqlite.commit_log import LogRecord, TermId, records_to_resend
from placement.metastore.sqlite.damage import DAMAGE_MARKER_SUFFIX
from placement.metastore.sqlite.file import flush_path, sync_directory
from placement.metastore.sqlite.log_state import LogState
from placement.metastore.sqlite.reading import FILE_CHECK_SECONDS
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
"""A key and its new value. The value is None if the key is deleted."""

_ROWS_PER_INSERT = 50
"""The number of rows per INSERT statement. Each statement costs as much as two rows."""
_SUFFIXES = ("-wal", "-shm", "")
"""The files of a database. The WAL comes first, or SQLite could apply it to a new file."""


class MetadataDraft:
    """A new metadata file under construction. Methods raise MetastoreUnavailable.

    As a context manager, it drops the file unless that was finished.
    """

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

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.drop()

    def apply(self, changes: Iterable[KeyChange], revision: int) -> None:
        """Apply puts and deletes in order, recording them all at `revision`."""
        self._revision = revision
        last = dict(changes)
        deleted = [key for key, value in last.items() if value is None]
        for key in deleted:
            del last[key]
        seed = checksum_seed(revision, revision, 1, 0)
        checksums = map(digest, map(add, last, last.values(), strict=True), itertools.repeat(seed))
        fields = list(
            itertools.chain.from_iterable(zip(last, last.values(), checksums, strict=True))
        )
        row = f"(?, ?, {revision}, {revision}, 1, 0, ?)"
        at_once = 3 * _ROWS_PER_INSERT
        whole = len(fields) - len(fields) % at_once
        try:
            if deleted:
                self._connection.executemany(DELETE_ROW, [(key,) for key in deleted])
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
        return SqliteReader(self._connection).get(key)

    def store_log_term_and_backlog(self, place: TermId, records: Sequence[LogRecord]) -> None:
        """Store the current log section's id, and the log `records` that too few drives hold."""
        log_state = LogState(self._connection)
        log_state.set_term(place)
        log_state.write_term()
        for record in records_to_resend(records):
            log_state.add_to_backlog(record)

    def finish(self, old_path: str) -> None:
        """Replace the metadata file with the draft, moving any existing file to `old_path`.

        When this returns, no reader in any process starts another read of the old file.
        """
        try:
            header = read_header(self._connection)
            assert header is not None
            sums = encode_sums(sum_stored_checksums(self._connection))
            write_header(self._connection, header._replace(revision=self._revision, sums=sums))
            self._connection.execute("COMMIT")
            self._connection.close()
            flush_path(self._draft, os.O_RDWR)
            move_database(self._path, old_path)
            os.rename(self._draft, self._path)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path + DAMAGE_MARKER_SUFFIX)
            sync_directory(self._path)
        except (sqlite3.Error, OSError) as error:
            raise MetastoreUnavailable(f"cannot write {self._path}: {error}") from error
        time.sleep(FILE_CHECK_SECONDS)

    def drop(self) -> None:
        self._connection.close()
        with contextlib.suppress(OSError):
            remove_database(self._draft)


def move_database(path: str, new_path: str) -> None:
    """Rename a database and its WAL, replacing any database at the new path. Raises OSError."""
    if not any(os.path.exists(path + suffix) for suffix in _SUFFIXES):
        return
    remove_database(new_path)
    for suffix in _SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            os.rename(path + suffix, new_path + suffix)
    sync_directory(path)


def remove_database(path: str) -> None:
    """Delete a database and its WAL. Raises OSError."""
    for suffix in _SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path + suffix)
