"""Reads committed metadata from the SQLite file, in any process.

Every read ends its transaction before it returns, so no snapshot outlives a call. A transaction
becomes visible only once it is durable, so readers never see data that could be lost.

A rebuild replaces the file, and a reader that still has the old file open would miss later writes.
Readers therefore check the path at least every `FILE_CHECK_SECONDS`, and a rebuild waits that long
before it finishes. This also holds for a process that has not yet noticed the owner's restart.
"""

import os
import sqlite3
from collections.abc import Sequence
from contextlib import ExitStack, closing
from time import monotonic

from placement.errors import MetastoreUnavailable, RequestTooLarge
from placement.metastore.interface import (
    GUARD_ABSENT_RESULT,
    OPERATIONS_MAX,
    GuardedValue,
    KeyValue,
    PageWithGuardKey,
    Range,
    RangeResult,
    WatchBatch,
)
from placement.metastore.recent_revisions import RecentRevisions
from placement.metastore.sqlite.change_history import read_watch_batch
from placement.metastore.sqlite.damage import mark_damaged_if_corrupt
from placement.metastore.sqlite.rows import (
    RowDamaged,
    decode_rows,
    digest,
    row_damaged_error,
    verify_rows,
)
from placement.metastore.sqlite.tables import (
    SELECT_GUARDED,
    SELECT_KEYS,
    SELECT_REVISION,
    SELECT_VALUES,
    SqliteReader,
    connect_to_read,
    read_header,
    read_revision,
)
from placement.metastore.transactions import read_current_range, read_range

FILE_CHECK_SECONDS = 0.01
"""How long a reader trusts that its file has not been replaced."""
_NO_FILE = (0, 0)


class CommittedReader:
    """Reads committed metadata, read-only. SQLite errors raise MetastoreUnavailable."""

    def __init__(self, path: str) -> None:
        """Open the file. Raises MetastoreUnavailable if it is missing, empty or too new."""
        self._path = path
        self._check_file_at = 0.0
        self._open()
        self._owners_file = self._file
        """The device and inode of the file that the writing process was last known to use."""

    def _open(self) -> None:
        path = self._path
        with ExitStack() as undo:
            try:
                file = _file_id(path)
                connection = undo.enter_context(closing(connect_to_read(path)))
                header = read_header(connection)
            except sqlite3.Error as error:
                mark_damaged_if_corrupt(path, error)
                raise MetastoreUnavailable(f"cannot read {path}: {error}") from error
            if header is None:
                raise MetastoreUnavailable(f"{path} contains no metadata")
            undo.pop_all()
        self._file = file
        self._connection = connection
        self._execute = connection.execute
        self._reader = SqliteReader(connection)

    @property
    def is_current_file(self) -> bool:
        """Return whether the open file is still the one at its path."""
        return _file_id(self._path) == self._file

    def reopen_if_replaced(self) -> None:
        """Reopen the file if it was replaced. Call this only when the writing process is serving.

        Raises MetastoreUnavailable, in which case the next read tries again.
        """
        self._owners_file = _file_id(self._path)
        self._require_current_file()

    def _require_current_file(self) -> None:
        """Raise MetastoreUnavailable if another file is at the path and cannot be used yet.

        That file may be outdated until the owner has applied the log on the drives. While the path
        has no file, no other file can have received a write.
        """
        now = monotonic()
        file = _file_id(self._path)
        if file not in (self._file, _NO_FILE):
            if file != self._owners_file:
                raise MetastoreUnavailable("the metadata file was replaced and is not open yet")
            before = self._connection
            self._open()
            before.close()
        self._check_file_at = now + FILE_CHECK_SECONDS

    def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        count = len(keys)
        if count > OPERATIONS_MAX:
            raise RequestTooLarge(f"{count} keys exceed the limit of {OPERATIONS_MAX}")
        if monotonic() >= self._check_file_at:
            self._require_current_file()
        try:
            rows = self._execute(SELECT_KEYS[count], keys).fetchall()
            by_key = {kv.key: kv for kv in decode_rows(rows)}
            if len(by_key) < count:
                self._reader.verify_rows_around([key for key in keys if key not in by_key])
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return tuple(map(by_key.get, keys))

    def get_with_guard_revision(self, key: bytes, guard: bytes) -> GuardedValue:
        """Read a key together with the revision of the key `guard`, from one snapshot."""
        if monotonic() >= self._check_file_at:
            self._require_current_file()
        try:
            # For bytes, sqlite3 first searches for an adapter, which takes a tenth of the read's
            # time.
            names = bytearray(key), bytearray(guard)
            rows = self._execute(SELECT_GUARDED, names).fetchall()
            if not rows:
                self._reader.verify_neighboring_rows(guard)
                return GUARD_ABSENT_RESULT
            guard_revision, value, revision, seed, checksum = rows[0]
            if revision is None:
                self._reader.verify_neighboring_rows(key)
            elif digest(key + value, seed) != checksum:
                raise row_damaged_error(key)
        except TypeError:
            raise self._handle_read_error(row_damaged_error(key)) from None
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return guard_revision, value, revision

    def scan_with_guard_revision(
        self, key: bytes, end: bytes, limit: int, guard: bytes
    ) -> PageWithGuardKey:
        """Read a key range together with the revision of the key `guard`, from one snapshot."""
        if monotonic() >= self._check_file_at:
            self._require_current_file()
        try:
            self._execute("BEGIN")
            try:
                revision = self._execute(SELECT_REVISION, (guard,)).fetchone()
                if revision is None:
                    self._reader.verify_neighboring_rows(guard)
                    return PageWithGuardKey(0, [], [], more=False)
                rows = self._execute(SELECT_VALUES, (key, end, limit + 1)).fetchall()
                keys, values = verify_rows(rows)
                self._reader.verify_neighboring_rows(key, keys[-1] if keys else key)
            finally:
                self._execute("ROLLBACK")
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        more = len(keys) > limit
        return PageWithGuardKey(revision[0], keys[:limit], values[:limit], more)

    def read(
        self, requests: Sequence[Range], recent: RecentRevisions | None = None
    ) -> tuple[RangeResult, ...]:
        """Read several ranges from one snapshot. Reading older revisions requires `recent`."""
        if len(requests) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(requests)} ranges exceed the limit of {OPERATIONS_MAX}")
        if not all(request.key for request in requests):
            raise ValueError("a range has an empty key")
        if monotonic() >= self._check_file_at:
            self._require_current_file()
        try:
            self._execute("BEGIN")
            try:
                revision = read_revision(self._connection)
                if recent is None:
                    return tuple(
                        [
                            read_current_range(self._reader, request, revision)
                            for request in requests
                        ]
                    )
                return tuple(
                    [
                        read_range(self._reader, recent, request, revision, revision)
                        for request in requests
                    ]
                )
            finally:
                self._execute("ROLLBACK")
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error

    def read_history(
        self, watched: tuple[bytes, bytes], after: int, until: int, *, previous: bool
    ) -> WatchBatch:
        """Return the first saved changes after revision `after`. Raises RevisionCompacted."""
        try:
            return read_watch_batch(self._connection, watched, after, until, previous=previous)
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error

    def require_revision(self, revision: int) -> None:
        """Mark the file as damaged and raise MetastoreUnavailable if it is older than `revision`."""
        try:
            if read_revision(self._connection) < revision:
                raise RowDamaged("the file is older than its last commit")
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error

    def used_bytes(self) -> int:
        """Return the size of the file's used pages. Free pages are reused before the file grows."""
        try:
            pages = self._execute("PRAGMA page_count").fetchone()[0]
            free = self._execute("PRAGMA freelist_count").fetchone()[0]
            size = self._execute("PRAGMA page_size").fetchone()[0]
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return int((pages - free) * size)

    def _handle_read_error(self, error: sqlite3.Error) -> MetastoreUnavailable:
        """Mark the file as damaged if the error indicates that, and return the exception to raise."""
        if self.is_current_file:
            mark_damaged_if_corrupt(self._path, error)
        return MetastoreUnavailable(f"cannot read metadata: {error}")

    def close(self) -> None:
        self._connection.close()


def _file_id(path: str) -> tuple[int, int]:
    """Return the device and inode of `path`, or `_NO_FILE`. Raises MetastoreUnavailable."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return _NO_FILE
    except OSError as error:
        raise MetastoreUnavailable(f"cannot read {path}: {error}") from error
    return status.st_dev, status.st_ino
