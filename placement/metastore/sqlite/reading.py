"""Reads committed metadata from the SQLite file, in any process.

Every read ends its transaction before it returns, so no snapshot outlives a call. SQLite shows a
transaction to others only once its WAL frames are synced: what is read is durable.
"""

import contextlib
import os
import sqlite3
from collections.abc import Sequence
from contextlib import ExitStack, closing

from placement.errors import MetastoreUnavailable, RequestTooLarge
from placement.metastore.history import History
from placement.metastore.interface import (
    OPERATIONS_MAX,
    UNGUARDED,
    GuardedScan,
    GuardedValue,
    KeyValue,
    Range,
    RangeResult,
)
from placement.metastore.sqlite.damage import note_damage
from placement.metastore.sqlite.rows import (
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
from placement.metastore.transactions import read_present, read_range


class CommittedReader:
    """One read-only connection. Methods raise MetastoreUnavailable when SQLite cannot read."""

    def __init__(self, path: str) -> None:
        """Raises MetastoreUnavailable when there is no store of a readable format."""
        self._path = path
        self._open()

    def _open(self) -> None:
        path = self._path
        with ExitStack() as undo:
            try:
                file = _file_id(path)
                connection = undo.enter_context(closing(connect_to_read(path)))
                facts = read_header(connection)
            except sqlite3.Error as error:
                note_damage(path, error)
                raise MetastoreUnavailable(f"cannot read {path}: {error}") from error
            if facts is None:
                raise MetastoreUnavailable(f"{path} holds no metadata")
            undo.pop_all()
        self._file = file
        self._connection = connection
        self._execute = connection.execute
        self._reader = SqliteReader(connection)

    @property
    def is_current_file(self) -> bool:
        """Whether the file that it reads still has its name."""
        return _file_id(self._path) == self._file

    def reopen_if_replaced(self) -> None:
        """Its owner was started anew, and may have written the file anew: read that one then. Raises
        MetastoreUnavailable; the next call tries again."""
        if not self.is_current_file:
            before = self._connection
            self._open()
            before.close()

    def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        """The named keys at one instant, with one statement."""
        count = len(keys)
        if count > OPERATIONS_MAX:
            raise RequestTooLarge(f"{count} keys where {OPERATIONS_MAX} are allowed")
        try:
            rows = self._execute(SELECT_KEYS[count], keys).fetchall()
            found = {kv.key: kv for kv in decode_rows(rows)}
            for key in keys if len(found) < count else ():
                if key not in found:
                    self._reader.check_gap(key)
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return tuple(map(found.get, keys))

    def get_guarded(self, key: bytes, guard: bytes) -> GuardedValue:
        """See `port.Guarded`."""
        try:
            # For bytes the module looks for an adapter first, which takes a tenth of the read.
            names = bytearray(key), bytearray(guard)
            rows = self._execute(SELECT_GUARDED, names).fetchall()
            if not rows:
                self._reader.check_gap(guard)
                return UNGUARDED
            guard_revision, value, revision, seed, checksum = rows[0]
            if revision is None:
                self._reader.check_gap(key)
            elif digest(key + value, seed) != checksum:
                raise row_damaged_error(key)
        except TypeError:
            raise self._handle_read_error(row_damaged_error(key)) from None
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return guard_revision, value, revision

    def scan_guarded(self, key: bytes, end: bytes, limit: int, guard: bytes) -> GuardedScan:
        """See `port.GuardedScan`."""
        try:
            self._execute("BEGIN")
            try:
                revision = self._execute(SELECT_REVISION, (guard,)).fetchone()
                if revision is None:
                    self._reader.check_gap(guard)
                    return GuardedScan(0, [], [], more=False)
                rows = self._execute(SELECT_VALUES, (key, end, limit + 1)).fetchall()
                keys, values = verify_rows(rows)
                self._reader.check_gap(key, keys[-1] if keys else key)
            finally:
                self._execute("ROLLBACK")
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        more = len(keys) > limit
        return GuardedScan(revision[0], keys[:limit], values[:limit], more)

    def read(
        self, requests: Sequence[Range], history: History | None = None
    ) -> tuple[RangeResult, ...]:
        """Several ranges at one instant. Those at an older revision need the owner's history."""
        if len(requests) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(requests)} ranges where {OPERATIONS_MAX} are allowed")
        if not all(request.key for request in requests):
            raise ValueError("a range names no key")
        try:
            self._execute("BEGIN")
            try:
                revision = read_revision(self._connection)
                if history is None:
                    return tuple(
                        [read_present(self._reader, request, revision) for request in requests]
                    )
                return tuple(
                    [
                        read_range(self._reader, history, request, revision, revision)
                        for request in requests
                    ]
                )
            finally:
                self._execute("ROLLBACK")
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error

    def used_bytes(self) -> int:
        """What of the file holds something; the rest is used again before the file grows."""
        try:
            pages = self._execute("PRAGMA page_count").fetchone()[0]
            free = self._execute("PRAGMA freelist_count").fetchone()[0]
            size = self._execute("PRAGMA page_size").fetchone()[0]
        except sqlite3.Error as error:
            raise self._handle_read_error(error) from error
        return int((pages - free) * size)

    def _handle_read_error(self, error: sqlite3.Error) -> MetastoreUnavailable:
        """What to raise. The file that was read may not be there any more: its owner has found it damaged, too,
        and written it anew."""
        if self.is_current_file:
            note_damage(self._path, error)
        else:
            with contextlib.suppress(MetastoreUnavailable):  # with the next read, then
                self.reopen_if_replaced()
        return MetastoreUnavailable(f"cannot read metadata: {error}")

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def _file_id(path: str) -> tuple[int, int]:
    """(0, 0): there is no file."""
    try:
        facts = os.stat(path)
    except FileNotFoundError:
        return 0, 0
    return facts.st_dev, facts.st_ino
