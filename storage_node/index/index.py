"""A drive's index of shard locations: SQLite, with recent changes in memory.

The index can always be rebuilt from the segments and files, so no write waits for its flushes; how far
it is believed when it is opened is told in index_trust.py. Changes gather in memory and are written in bulk, by one statement that takes all rows
in one blob: SQLite then works without holding up the event loop's thread.

Threads: `write_back` runs in a worker thread, one at a time; everything else in the loop's thread.
"""

import contextlib
import errno
import sqlite3
import struct
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from placement.runtime.sqlite_errors import is_out_of_space
from storage_node.formats.shard import ENVELOPE_SIZE_BYTES_MAX
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX

KEY_SIZE_BYTES = 17
_ENTRY = struct.Struct("<IIIQII")
ENTRY_SIZE_BYTES = _ENTRY.size
SCHEMA_VERSION = 1
DAMAGED_COUNT_MAX = 1 << 16
"""Marks kept in memory a drive; further reports wait until some are rebuilt."""

_FILE_SIZE_BYTES_MAX = 1 << 48

PENDING_RENAMES = "unnamed"
"""The name of the fact that says which large shards may lack their files: their keys, joined."""

DELETED = b""
"""Stands for a deleted shard among the recent changes."""

CORRUPTION_ERRORS = (sqlite3.Error, UnicodeDecodeError)
"""What a damaged database file makes of a statement; messages may quote its bytes."""

_SCHEMA = """
CREATE TABLE IF NOT EXISTS meta (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS shards (key BLOB PRIMARY KEY, entry BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS damaged (key BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS segments (
    segment INTEGER PRIMARY KEY, scanned INTEGER NOT NULL, dead_bytes INTEGER NOT NULL
);
"""
# Parameter 1 holds all rows in a row, parameter 2 its length; `n` counts through it.
_ADD = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 45 FROM n WHERE at + 45 <= ?2)
INSERT OR IGNORE INTO shards (key, entry)
SELECT substr(?1, at, 17), substr(?1, at + 17, 28) FROM n
"""
_REPLACE = _ADD.replace("OR IGNORE", "OR REPLACE")
_DELETE_SHARDS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 17 FROM n WHERE at + 17 <= ?2)
DELETE FROM shards WHERE key IN (SELECT substr(?1, at, 17) FROM n)
"""
_DELETE_MARKS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 17 FROM n WHERE at + 17 <= ?2)
DELETE FROM damaged WHERE key IN (SELECT substr(?1, at, 17) FROM n)
"""
_SET_META = "INSERT OR REPLACE INTO meta VALUES (?, ?)"
_COUNT = "shards"
"""The name of the fact that says how many there are."""
assert (KEY_SIZE_BYTES, ENTRY_SIZE_BYTES) == (17, 28), "the statements above name the sizes"


CONDEMNED = -1
"""In place of a segment's dead bytes: everything in it was copied, its file is being removed."""


class IndexFull(OSError):
    """There is no space to write to, on the disk or in a quota; the index itself is well, and is
    kept."""


class IndexDamaged(Exception):
    """SQLite cannot read the index: rebuild it."""


def _translate_error(error: Exception, path: str) -> IndexFull | IndexDamaged:
    """What an error of SQLite says about the index at `path`."""
    if is_out_of_space(error, path):
        return IndexFull(errno.ENOSPC, str(error))
    return IndexDamaged(str(error))


class IndexEntry(NamedTuple):
    """Where a shard lies: in `segment` (0: a file of its own) the record at `offset`.

    `run` and `stored_seconds` tell its age: seconds since that run of the node began.
    """

    segment: int
    offset: int
    envelope_length: int
    length: int
    run: int
    stored_seconds: int

    @property
    def is_plausible(self) -> bool:
        """Whether a shard can be that long. What is read there tells the rest."""
        if self.envelope_length > ENVELOPE_SIZE_BYTES_MAX:
            return False
        return self.length <= (
            SEGMENT_SHARD_SIZE_BYTES_MAX if self.segment else _FILE_SIZE_BYTES_MAX
        )


encode_entry = _ENTRY.pack


def decode_entry(data: bytes) -> IndexEntry:
    """Read a stored entry. Raises IndexDamaged."""
    if not isinstance(data, bytes) or len(data) != ENTRY_SIZE_BYTES:
        raise IndexDamaged("an entry has the wrong form")
    return IndexEntry._make(_ENTRY.unpack(data))


class SegmentStats(NamedTuple):
    """How far a segment's records are in the index, and how much of it is dead."""

    scanned: int
    dead_bytes: int


def _connect(path: str) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=10)
    try:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=OFF")
        connection.execute("PRAGMA cache_size=-4096")
        # Each checkpoint may wait for two flushes: seldom, then, and many pages at once.
        connection.execute("PRAGMA wal_autocheckpoint=8000")
        connection.execute("PRAGMA journal_size_limit=33554432")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def open_reader(path: str, timeout_seconds: float = 5.0) -> sqlite3.Connection:
    """Open a read-only connection, which does not block write-backs. Raises sqlite3.Error."""
    name = f"{Path(path).absolute().as_uri()}?mode=ro"
    return sqlite3.connect(
        name, timeout=timeout_seconds, uri=True, isolation_level=None, check_same_thread=False
    )


class ShardIndex:
    """Where each shard of a drive lies, and which are damaged."""

    def __init__(self, path: str) -> None:
        """Open or create; raises IndexDamaged and IndexFull."""
        self.path = path
        self._after_close = contextlib.ExitStack()
        opened: list[sqlite3.Connection] = []
        try:
            opened.append(_connect(path))
            self._writer = opened[0]
            self._writer.executescript(_SCHEMA)
            opened.append(_connect(path))
            self._reader = opened[1]
            version = self.meta("schema")
            if version is None:
                self.set_meta("schema", bytes([SCHEMA_VERSION]))
            elif version != bytes([SCHEMA_VERSION]):
                raise IndexDamaged("unknown schema of the index")
            self._read_count()
        except (*CORRUPTION_ERRORS, IndexDamaged, IndexFull) as error:
            for connection in opened:
                with contextlib.suppress(sqlite3.Error):
                    connection.close()
            if isinstance(error, CORRUPTION_ERRORS):
                raise _translate_error(error, self.path) from error
            raise
        self.has_ordered_writes = False
        """Whether SQLite orders its writes, so that no power cut damages the file."""
        self.damaged: dict[bytes, None] = {}
        self._stored = 0
        self._stored_change = 0
        self._recent_change = 0
        self._flushing_change = 0
        self._recent: dict[bytes, bytes] = {}
        self._flushing: dict[bytes, bytes] = {}
        self._marks: dict[bytes, bool] = {}
        self.reload()

    def _read_count(self) -> None:
        """SQLite counts rows by reading them all, so the file tells their number. One of an earlier
        version does not: until `adjust_count`, all that is known is whether there are any."""
        told = self.meta(_COUNT)
        self._recorded_count = None if told is None else int.from_bytes(told, "big")
        self.written_count = self._recorded_count or 0
        """Shards in the file, as far as it is known."""
        self.is_counted = told is not None
        if told is None:
            self.written_count = len(self._run("SELECT 1 FROM shards LIMIT 1"))
            self.is_counted = not self.written_count

    def adjust_count(self, difference: int) -> None:
        """There are so many shards more than `count` says. Not during a write-back."""
        assert not self._flushing
        self.written_count += difference
        self._stored += difference
        self.is_counted = True

    def reload(self) -> None:
        """Take over what was written behind the memory's back."""
        self._stored = self.written_count
        try:
            rows = self._reader.execute("SELECT key FROM damaged LIMIT ?", (DAMAGED_COUNT_MAX,))
            self.damaged = dict.fromkeys([key for (key,) in rows])
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        for key, marked in self._marks.items():
            if marked:
                self.damaged[key] = None
            else:
                self.damaged.pop(key, None)

    # -- looking up -----------------------------------------------------------------------------

    def find(self, key: bytes) -> bytes | None:
        """The stored entry of a shard; None when there is none. Raises IndexDamaged."""
        entry = self._recent.get(key)
        if entry is None:
            entry = self._flushing.get(key)
            if entry is None:
                return self.find_stored(key)
        return entry or None

    def find_stored(self, key: bytes) -> bytes | None:
        """The same, looking only at what was written back. Any thread may call it."""
        try:
            row = self._reader.execute("SELECT entry FROM shards WHERE key = ?", (key,)).fetchone()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        if row is None:
            return None
        if not isinstance(row[0], bytes) or len(row[0]) != ENTRY_SIZE_BYTES:
            raise IndexDamaged("an entry has the wrong form")
        return row[0]

    def is_written(self, key: bytes) -> bool:
        """Whether the file has what is known of a shard. An older entry of it may be there otherwise."""
        return key not in self._recent and key not in self._flushing

    def read_damaged_keys(self) -> set[bytes]:
        """The keys of damaged shards, as far as they are written back. Any thread may call it."""
        try:
            return {key for (key,) in self._reader.execute("SELECT key FROM damaged")}
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error

    def find_blob(self, blob: bytes) -> list[tuple[bytes, bytes]]:
        """(key, entry) of every shard of a blob."""
        try:
            rows: dict[bytes, bytes] = dict(
                self._reader.execute(
                    "SELECT key, entry FROM shards WHERE key >= ? AND key <= ?",
                    (blob, blob + b"\xff"),
                ).fetchall()
            )
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        if self._flushing or self._recent:
            for index in range(64):  # schemes are at most 48 wide
                key = blob + bytes((index,))
                recent = self._recent.get(key)
                if recent is None:
                    recent = self._flushing.get(key)
                if recent is not None:
                    rows[key] = recent
        return [(key, rows[key]) for key in sorted(rows) if rows[key]]

    def unwritten_changes(self, blobs: Collection[bytes]) -> dict[bytes, bytes]:
        """What is not written back yet of these blobs' shards: entries by key, `DELETED` for deleted
        ones."""
        return {
            key: entry
            for changes in (self._flushing, self._recent)
            for key, entry in changes.items()
            if key[:-1] in blobs
        }

    def list_after(self, key: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """The next (key, entry) in order, as far as they are written back."""
        try:
            return self._reader.execute(
                "SELECT key, entry FROM shards WHERE key > ? ORDER BY key LIMIT ?", (key, limit)
            ).fetchall()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error

    @property
    def count(self) -> int:
        """Shards present. One that was put again counts twice until it is written back."""
        known = self._stored + self._flushing_change + self._recent_change
        return max(0 if self.is_counted else 1, known)

    @property
    def unwritten_count(self) -> int:
        """Changes that are only in memory yet."""
        return len(self._recent) + len(self._marks)

    # -- changing -------------------------------------------------------------------------------

    def put(self, key: bytes, entry: bytes) -> None:
        """A shard is there (again): that also ends a mark of damage."""
        self._recent[key] = entry
        self._recent_change += 1
        if key in self.damaged:
            self.unmark(key)

    def move(self, key: bytes, entry: bytes) -> None:
        """A shard that is there lies elsewhere now."""
        self._recent[key] = entry

    def remove(self, key: bytes) -> None:
        """A shard is there no longer."""
        self._recent[key] = DELETED
        self._recent_change -= 1

    def mark(self, key: bytes) -> None:
        """A shard is to be rebuilt."""
        if len(self.damaged) < DAMAGED_COUNT_MAX and key not in self.damaged:
            self.damaged[key] = None
            self._marks[key] = True

    def unmark(self, key: bytes) -> None:
        """It was rebuilt or deleted."""
        if self.damaged.pop(key, key) is None:
            self._marks[key] = False

    def begin_write_back(self) -> tuple[dict[bytes, bytes], dict[bytes, bool]]:
        """Take the recent changes; they stay visible until `end_write_back`."""
        assert not self._flushing, "one write-back at a time"
        self._flushing, self._recent = self._recent, {}
        self._flushing_change, self._recent_change = self._recent_change, 0
        marks, self._marks = self._marks, {}
        return self._flushing, marks

    def write_back(
        self,
        changes: dict[bytes, bytes],
        marks: dict[bytes, bool],
        segments: dict[int, SegmentStats],
        dropped_segments: Iterable[int] = (),
        pending_renames: bytes | None = None,
    ) -> None:
        """Write changes in one transaction (in a worker thread); `pending_renames` is the new value of that fact.
        Raises IndexDamaged, and IndexFull when nothing was written for want of space."""
        stored = b"".join([k + e for k, e in sorted(changes.items()) if e])
        removed = b"".join(sorted(k for k, e in changes.items() if not e))
        unmarked = b"".join(k for k, marked in marks.items() if not marked)
        write = self._writer
        change = 0
        try:
            write.execute("BEGIN IMMEDIATE")
            try:
                if stored:
                    # Nearly always all are new; how many were, the count of shards must know.
                    before = write.total_changes
                    write.execute(_ADD, (stored, len(stored)))
                    added = write.total_changes - before
                    if added * (KEY_SIZE_BYTES + ENTRY_SIZE_BYTES) < len(stored):
                        write.execute(_REPLACE, (stored, len(stored)))
                    change += added
                if removed:
                    before = write.total_changes
                    write.execute(_DELETE_SHARDS, (removed, len(removed)))
                    change -= write.total_changes - before
                if unmarked:
                    write.execute(_DELETE_MARKS, (unmarked, len(unmarked)))
                write.executemany(
                    "INSERT OR REPLACE INTO damaged VALUES (?)",
                    [(k,) for k, marked in marks.items() if marked],
                )
                write.executemany(
                    "INSERT OR REPLACE INTO segments VALUES (?, ?, ?)",
                    [(s, facts.scanned, facts.dead_bytes) for s, facts in segments.items()],
                )
                write.executemany(
                    "DELETE FROM segments WHERE segment = ?", [(s,) for s in dropped_segments]
                )
                if pending_renames is not None:
                    write.execute(_SET_META, (PENDING_RENAMES, pending_renames))
                count = max(0, self.written_count + change)
                if self.is_counted and count != self._recorded_count:
                    write.execute(_SET_META, (_COUNT, count.to_bytes(8, "big")))
                write.execute("COMMIT")
            except BaseException:
                if write.in_transaction:
                    write.execute("ROLLBACK")
                raise
        except CORRUPTION_ERRORS as error:
            raise _translate_error(error, self.path) from error
        self.written_count += change
        if self.is_counted:
            self._recorded_count = count
        self._stored_change = change

    def abort_write_back(self, marks: dict[bytes, bool]) -> None:
        """What was taken could not be written: it is among the recent changes again."""
        self._recent = {**self._flushing, **self._recent}
        self._marks = {**marks, **self._marks}
        self._recent_change += self._flushing_change
        self._flushing, self._flushing_change = {}, 0

    def end_write_back(self) -> None:
        """What was taken is in the file now."""
        self._flushing = {}
        self._stored += self._stored_change
        self._stored_change = self._flushing_change = 0

    # -- facts ----------------------------------------------------------------------------------

    def segments(self) -> dict[int, SegmentStats]:
        """What is known of each segment. Raises IndexDamaged."""
        rows = self._run("SELECT segment, scanned, dead_bytes FROM segments")
        return {segment: SegmentStats(scanned, dead) for segment, scanned, dead in rows}

    def meta(self, name: str) -> bytes | None:
        """A fact about the index itself. Raises IndexDamaged."""
        rows = self._run("SELECT value FROM meta WHERE name = ?", (name,))
        return rows[0][0] if rows else None

    def set_meta(self, name: str, value: bytes) -> None:
        """Remember a fact about the index itself, at once. Raises IndexDamaged and IndexFull."""
        self._run(_SET_META, (name, value))

    def enable_ordered_writes(self) -> None:
        """From now on SQLite waits for the disk before it changes what it may need after a power cut.
        Raises IndexDamaged."""
        self._run("PRAGMA synchronous=NORMAL")
        self.has_ordered_writes = True

    def _run(self, statement: str, parameters: tuple[object, ...] = ()) -> list[Any]:
        try:
            return self._writer.execute(statement, parameters).fetchall()
        except CORRUPTION_ERRORS as error:
            raise _translate_error(error, self.path) from error

    def close(self) -> None:
        """Checkpoint and close, durably: what was written back is on stable storage then.

        Raises IndexDamaged and IndexFull; it is closed all the same.
        """
        try:
            self._writer.execute("PRAGMA synchronous=FULL")
            self._reader.close()
            self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        except CORRUPTION_ERRORS as error:
            raise _translate_error(error, self.path) from error
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Close without a checkpoint, whatever state it is in."""
        for connection in (self._reader, self._writer):
            try:
                connection.close()
            except sqlite3.Error:  # the drive is gone: there is nothing to save
                continue
        with contextlib.suppress(OSError):  # the descriptors are read-only
            self._after_close.close()

    def call_after_close(self, close_descriptor: Callable[[], None]) -> None:
        """Keep a descriptor of the index file open until SQLite has closed the file.

        Closing any descriptor of a file releases all POSIX locks of the process on that file,
        including SQLite's. Another process could then delete the write-ahead log that is in use.
        """
        self._after_close.callback(close_descriptor)
