"""A drive's index of shard locations, stored in SQLite with recent changes in memory.

The index can always be rebuilt from the segments and shard files, so no write waits for it to be
flushed. `trust` decides whether an existing index can be used. Changes accumulate in memory and are
written in bulk by one statement that takes all rows as a single blob, so that SQLite runs without
holding the GIL.

`write_back` runs in a worker thread, one call at a time. Everything else runs on the event loop
unless it says otherwise.
"""

import contextlib
import errno
import sqlite3
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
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
"""The most shards per drive that can be marked as damaged. Further reports are ignored until shards
are rebuilt.
"""

_FILE_SIZE_BYTES_MAX = 1 << 48

PENDING_RENAMES = "unnamed"
"""The name of the `meta` row listing the shards whose files may not be renamed into place yet."""

DELETED = b""
"""The entry that represents a deleted shard among the in-memory changes."""

CORRUPTION_ERRORS = (sqlite3.Error, UnicodeDecodeError)
"""The exceptions that a corrupt database can raise. SQLite's messages may not be valid UTF-8."""

_SCHEMA = """
CREATE TABLE IF NOT EXISTS meta (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS shards (key BLOB PRIMARY KEY, entry BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS damaged (key BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS segments (
    segment INTEGER PRIMARY KEY, scanned INTEGER NOT NULL, dead_bytes INTEGER NOT NULL
);
"""
# Parameter 1 holds all rows concatenated, and parameter 2 is its length. `n` steps through the
# rows.
_INSERT_SHARDS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 45 FROM n WHERE at + 45 <= ?2)
INSERT OR IGNORE INTO shards (key, entry)
SELECT substr(?1, at, 17), substr(?1, at + 17, 28) FROM n
"""
_REPLACE_SHARDS = _INSERT_SHARDS.replace("OR IGNORE", "OR REPLACE")
_DELETE_SHARDS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 17 FROM n WHERE at + 17 <= ?2)
DELETE FROM shards WHERE key IN (SELECT substr(?1, at, 17) FROM n)
"""
_DELETE_DAMAGE_MARKS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 17 FROM n WHERE at + 17 <= ?2)
DELETE FROM damaged WHERE key IN (SELECT substr(?1, at, 17) FROM n)
"""
_SELECT_SHARDS = """
WITH RECURSIVE n(at) AS (SELECT 1 UNION ALL SELECT at + 17 FROM n WHERE at + 17 <= ?2)
SELECT key, entry FROM n CROSS JOIN shards
WHERE key = substr(?1, at, 17) AND typeof(entry) = 'blob' AND length(entry) = 28
"""
_SET_META = "INSERT OR REPLACE INTO meta VALUES (?, ?)"
_SHARD_COUNT_ROW_NAME = "shards"
"""The name of the `meta` row that holds the number of shards."""
assert (KEY_SIZE_BYTES, ENTRY_SIZE_BYTES) == (17, 28), "the SQL above hard-codes these sizes"


PENDING_REMOVAL = -1
"""The `dead_bytes` value of a fully compacted segment whose file is about to be removed."""


class IndexFull(OSError):
    """The index cannot be written because the disk or quota is full. The index itself is intact."""


class IndexDamaged(Exception):
    """The index is corrupt and must be rebuilt."""


def _translate_error(error: Exception, path: str) -> IndexFull | IndexDamaged:
    if is_out_of_space(error, path):
        return IndexFull(errno.ENOSPC, str(error))
    return IndexDamaged(str(error))


class IndexEntry(NamedTuple):
    """The location of a shard: the record at `offset` in `segment`, or a separate file if `segment`
    is 0.

    `stored_seconds` is the time at which the shard was stored, counted from the start of the node
    run `run`.
    """

    segment: int
    offset: int
    envelope_length: int
    length: int
    run: int
    stored_seconds: int

    @property
    def is_plausible(self) -> bool:
        if self.envelope_length > ENVELOPE_SIZE_BYTES_MAX:
            return False
        return self.length <= (
            SEGMENT_SHARD_SIZE_BYTES_MAX if self.segment else _FILE_SIZE_BYTES_MAX
        )


encode_entry = _ENTRY.pack


def decode_entry(data: bytes) -> IndexEntry:
    """Decode a stored index entry. Raises IndexDamaged."""
    if not isinstance(data, bytes) or len(data) != ENTRY_SIZE_BYTES:
        raise IndexDamaged("an index entry is malformed")
    return IndexEntry._make(_ENTRY.unpack(data))


class SegmentStats(NamedTuple):
    """The offset up to which a segment is indexed, and the number of its bytes that are dead."""

    scanned: int
    dead_bytes: int


def _connect(path: str) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=10)
    try:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=OFF")
        connection.execute("PRAGMA cache_size=-4096")
        # A checkpoint may wait for two flushes, so make checkpoints rare and large.
        connection.execute("PRAGMA wal_autocheckpoint=8000")
        connection.execute("PRAGMA journal_size_limit=33554432")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def open_reader(path: str, timeout_seconds: float = 5.0) -> sqlite3.Connection:
    """Open a read-only connection, which does not block index writes. Raises sqlite3.Error."""
    name = f"{Path(path).absolute().as_uri()}?mode=ro"
    return sqlite3.connect(
        name, timeout=timeout_seconds, uri=True, isolation_level=None, check_same_thread=False
    )


class ShardIndex:
    """Maps the shards of one drive to their locations, and tracks which shards are damaged."""

    def __init__(self, path: str) -> None:
        """Open or create the index. Raises IndexDamaged and IndexFull."""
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
                raise IndexDamaged("unknown index schema version")
            self._load_shard_count()
        except (*CORRUPTION_ERRORS, IndexDamaged, IndexFull) as error:
            for connection in opened:
                with contextlib.suppress(sqlite3.Error):
                    connection.close()
            if isinstance(error, CORRUPTION_ERRORS):
                raise _translate_error(error, self.path) from error
            raise
        self.has_ordered_writes = False
        """Whether SQLite flushes between writes, so that the file survives a power cut intact."""
        self.damaged: dict[bytes, bool] = {}
        """The shards that need repair. The value is False if the drive is known not to have held
        the shard: readers also report shards that were written elsewhere while it was offline.
        """
        self._stored = 0
        self._stored_change = 0
        self._recent_change = 0
        self._flushing_change = 0
        self._recent: dict[bytes, bytes] = {}
        self._flushing: dict[bytes, bytes] = {}
        self._preloaded: dict[bytes, bytes] = {}
        """Copies of rows of the file. Changes in memory take precedence until they are written."""
        self._marks: dict[bytes, bool] = {}
        try:
            self.reload()
        except BaseException:
            self.abandon()
            raise

    def _load_shard_count(self) -> None:
        """Load the stored shard count, which avoids a full table scan.

        An index from an earlier version stores no count. Until `adjust_count` is called, the count
        then shows only whether the index is empty.
        """
        stored_count = self.meta(_SHARD_COUNT_ROW_NAME)
        self._recorded_count = None if stored_count is None else int.from_bytes(stored_count, "big")
        self.written_count = self._recorded_count or 0
        """The number of shards in the database file, as far as it is known."""
        self.is_counted = stored_count is not None
        if stored_count is None:
            self.written_count = len(self._execute_sql("SELECT 1 FROM shards LIMIT 1"))
            self.is_counted = not self.written_count

    def adjust_count(self, difference: int) -> None:
        """Correct the shard count by `difference`. Do not call this during an index save."""
        assert not self._flushing
        self.written_count += difference
        self._stored += difference
        self.is_counted = True

    def reload(self) -> None:
        self._stored = self.written_count
        try:
            rows = self._reader.execute("SELECT key FROM damaged LIMIT ?", (DAMAGED_COUNT_MAX,))
            self.damaged = dict.fromkeys([key for (key,) in rows], True)
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        for key, marked in self._marks.items():
            if marked:
                self.damaged[key] = True
            else:
                self.damaged.pop(key, None)

    # -- Lookups --

    def find(self, key: bytes) -> bytes | None:
        """Return a shard's encoded entry, or None if the shard is unknown. Raises IndexDamaged."""
        entry = self._recent.get(key)
        if entry is None:
            entry = self._flushing.get(key)
            if entry is None:
                return self._preloaded.get(key) or self.find_entry_on_disk(key)
        return entry or None

    @contextlib.contextmanager
    def preload(self, keys: Collection[bytes]) -> Iterator[None]:
        """Read many entries with one query, for the calls of `find` in the block.

        Do not use this while the index is being rebuilt, because a rebuild writes the file directly.
        """
        wanted = b"".join(sorted(keys))
        with contextlib.suppress(*CORRUPTION_ERRORS):  # `find` reads again, and reports the damage
            self._preloaded.update(
                self._reader.execute(_SELECT_SHARDS, (wanted, len(wanted))).fetchall()
            )
        try:
            yield
        finally:
            self._drop_preloaded(keys)

    def _drop_preloaded(self, keys: Iterable[bytes]) -> None:
        for key in keys if self._preloaded else ():
            self._preloaded.pop(key, None)

    def find_entry_on_disk(self, key: bytes) -> bytes | None:
        """Return a shard's encoded entry, ignoring in-memory changes. Thread-safe."""
        try:
            row = self._reader.execute("SELECT entry FROM shards WHERE key = ?", (key,)).fetchone()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        if row is None:
            return None
        if not isinstance(row[0], bytes) or len(row[0]) != ENTRY_SIZE_BYTES:
            raise IndexDamaged("an index entry is malformed")
        return row[0]

    def is_entry_written_back(self, key: bytes) -> bool:
        """Return whether all changes to a shard's entry have been written back to the file."""
        return key not in self._recent and key not in self._flushing

    def read_damaged_keys(self) -> set[bytes]:
        """Return the keys of damaged shards, ignoring in-memory changes. Thread-safe."""
        try:
            return {key for (key,) in self._reader.execute("SELECT key FROM damaged")}
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error

    def find_blob(self, blob: bytes) -> list[tuple[bytes, bytes]]:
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
            for index in range(64):  # a scheme has at most 48 shards
                key = blob + bytes((index,))
                recent = self._recent.get(key)
                if recent is None:
                    recent = self._flushing.get(key)
                if recent is not None:
                    rows[key] = recent
        return [(key, rows[key]) for key in sorted(rows) if rows[key]]

    def unwritten_changes(self, blobs: Collection[bytes]) -> dict[bytes, bytes]:
        """Return the in-memory entries of these blobs' shards, by key. Some may be `DELETED`."""
        return {
            key: entry
            for changes in (self._flushing, self._recent)
            for key, entry in changes.items()
            if key[:-1] in blobs
        }

    def unwritten_changes_between(self, start: bytes, end: bytes) -> dict[bytes, bytes]:
        """Return the in-memory entries with keys in [start, end). Some may be `DELETED`."""
        return {
            key: entry
            for changes in (self._flushing, self._recent)
            for key, entry in changes.items()
            if start <= key < end
        }

    def list_after(self, key: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` (key, entry) pairs after `key`, ignoring in-memory changes."""
        try:
            return self._reader.execute(
                "SELECT key, entry FROM shards WHERE key > ? ORDER BY key LIMIT ?", (key, limit)
            ).fetchall()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error

    @property
    def count(self) -> int:
        """Return the number of shards. An overwritten shard counts twice until the index is next
        saved to disk.
        """
        total = self._stored + self._flushing_change + self._recent_change
        return max(0 if self.is_counted else 1, total)

    @property
    def unwritten_count(self) -> int:
        return len(self._recent) + len(self._marks)

    # -- Changes --

    def put(self, key: bytes, entry: bytes) -> None:
        """Add or replace a shard's entry, and stop listing the shard as damaged."""
        self._recent[key] = entry
        self._recent_change += 1
        if key in self.damaged:
            self.clear_damage_mark(key)

    def move(self, key: bytes, entry: bytes) -> None:
        self._recent[key] = entry

    def remove(self, key: bytes) -> None:
        self._recent[key] = DELETED
        self._recent_change -= 1

    def mark_damaged(self, key: bytes, *, was_held: bool = True) -> None:
        if len(self.damaged) < DAMAGED_COUNT_MAX and key not in self.damaged:
            self.damaged[key] = was_held
            if was_held:  # after a restart, the shard scan finds the others
                self._marks[key] = True

    def clear_damage_mark(self, key: bytes) -> None:
        if self.damaged.pop(key, None) is not None:
            self._marks[key] = False

    def begin_write_back(self) -> tuple[dict[bytes, bytes], dict[bytes, bool]]:
        """Return the changes to save to disk. Lookups still see them until `end_write_back`."""
        assert not self._flushing, "a write-back is already running"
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
        """Write changes to the database in one transaction. Runs in a worker thread.

        `pending_renames`, if given, replaces the `PENDING_RENAMES` row. Raises IndexDamaged, or
        IndexFull if nothing was written for lack of space.
        """
        stored = b"".join([k + e for k, e in sorted(changes.items()) if e])
        removed = b"".join(sorted(k for k, e in changes.items() if not e))
        unmarked = b"".join(k for k, marked in marks.items() if not marked)
        write = self._writer
        change = 0
        try:
            write.execute("BEGIN IMMEDIATE")
            try:
                if stored:
                    # Insert first: nearly all keys are new, and the shard count needs to know how
                    # many.
                    before = write.total_changes
                    write.execute(_INSERT_SHARDS, (stored, len(stored)))
                    added = write.total_changes - before
                    if added * (KEY_SIZE_BYTES + ENTRY_SIZE_BYTES) < len(stored):
                        write.execute(_REPLACE_SHARDS, (stored, len(stored)))
                    change += added
                if removed:
                    before = write.total_changes
                    write.execute(_DELETE_SHARDS, (removed, len(removed)))
                    change -= write.total_changes - before
                if unmarked:
                    write.execute(_DELETE_DAMAGE_MARKS, (unmarked, len(unmarked)))
                write.executemany(
                    "INSERT OR REPLACE INTO damaged VALUES (?)",
                    [(k,) for k, marked in marks.items() if marked],
                )
                write.executemany(
                    "INSERT OR REPLACE INTO segments VALUES (?, ?, ?)",
                    [(s, stats.scanned, stats.dead_bytes) for s, stats in segments.items()],
                )
                write.executemany(
                    "DELETE FROM segments WHERE segment = ?", [(s,) for s in dropped_segments]
                )
                if pending_renames is not None:
                    write.execute(_SET_META, (PENDING_RENAMES, pending_renames))
                count = max(0, self.written_count + change)
                if self.is_counted and count != self._recorded_count:
                    write.execute(_SET_META, (_SHARD_COUNT_ROW_NAME, count.to_bytes(8, "big")))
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
        """Requeue the in-memory changes that could not be saved to the index file."""
        self._recent = {**self._flushing, **self._recent}
        self._marks = {**marks, **self._marks}
        self._recent_change += self._flushing_change
        self._flushing, self._flushing_change = {}, 0

    def end_write_back(self) -> None:
        self._drop_preloaded(self._flushing)
        self._flushing = {}
        self._stored += self._stored_change
        self._stored_change = self._flushing_change = 0

    # -- Segments and settings --

    def segments(self) -> dict[int, SegmentStats]:
        """Return the stored statistics by segment id. Raises IndexDamaged."""
        rows = self._execute_sql("SELECT segment, scanned, dead_bytes FROM segments")
        return {segment: SegmentStats(scanned, dead) for segment, scanned, dead in rows}

    def meta(self, name: str) -> bytes | None:
        """Return a value from the `meta` table, or None. Raises IndexDamaged."""
        rows = self._execute_sql("SELECT value FROM meta WHERE name = ?", (name,))
        return rows[0][0] if rows else None

    def read_meta(self, name: str) -> bytes | None:
        """Return a committed value from the `meta` table, or None. Thread-safe."""
        try:
            row = self._reader.execute("SELECT value FROM meta WHERE name = ?", (name,)).fetchone()
        except CORRUPTION_ERRORS as error:
            raise IndexDamaged(str(error)) from error
        return None if row is None else row[0]

    def set_meta(self, name: str, value: bytes) -> None:
        """Write a value to the `meta` table immediately. Raises IndexDamaged and IndexFull."""
        self._execute_sql(_SET_META, (name, value))

    def enable_ordered_writes(self) -> None:
        """Make SQLite flush as needed to survive a power cut. Raises IndexDamaged."""
        self._execute_sql("PRAGMA synchronous=NORMAL")
        self.has_ordered_writes = True

    def _execute_sql(self, statement: str, parameters: tuple[object, ...] = ()) -> list[Any]:
        try:
            return self._writer.execute(statement, parameters).fetchall()
        except CORRUPTION_ERRORS as error:
            raise _translate_error(error, self.path) from error

    def close(self) -> None:
        """Checkpoint and close the index, so that all saved changes are on stable storage.

        The index is closed even if this raises IndexDamaged or IndexFull.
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
        """Close the index without a checkpoint, ignoring errors."""
        for connection in (self._reader, self._writer):
            try:
                connection.close()
            except sqlite3.Error:  # the drive is lost, so there is nothing to save
                continue
        with contextlib.suppress(OSError):  # the descriptors are read-only
            self._after_close.close()

    def call_after_close(self, close_descriptor: Callable[[], None]) -> None:
        """Keep a descriptor of the index file open until SQLite has closed the file.

        Closing any descriptor of a file releases all POSIX locks of the process on that file,
        including SQLite's. Another process could then delete the write-ahead log that is in use.
        """
        self._after_close.callback(close_descriptor)
