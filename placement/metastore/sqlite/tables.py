"""The SQLite tables of the embedded metastore, presented as an ordered key space.

In format 2, `kv` holds the current keys, `lease` the active leases, and `meta` a single header row.
All rows have checksums. Format 1 had none (see `upgrade`).
"""

import sqlite3
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import OPERATIONS_MAX, KeyValue
from placement.metastore.leases import Leases
from placement.metastore.sqlite.rows import (
    COLUMNS,
    EMPTY_CHECKSUM_SUMS,
    PUT_ROW,
    SEED,
    RowDamaged,
    checksum_fields,
    decode_row,
    decode_rows,
    encode_row,
    load_schema,
    raise_on_text_value,
)
from placement.metastore.transactions import EVERYTHING_AFTER, without_value

FORMAT_VERSION = 2
MIN_READER_VERSION = 2

_SCHEMA = """
CREATE TABLE IF NOT EXISTS kv(
    key BLOB PRIMARY KEY NOT NULL,
    value BLOB NOT NULL,
    create_revision INTEGER NOT NULL,
    mod_revision INTEGER NOT NULL,
    version INTEGER NOT NULL,
    lease INTEGER NOT NULL,
    checksum BLOB
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS kv_lease ON kv(lease) WHERE lease != 0;
CREATE TABLE IF NOT EXISTS lease(id INTEGER PRIMARY KEY, ttl_seconds INTEGER NOT NULL, checksum BLOB);
CREATE TABLE IF NOT EXISTS meta(
    id INTEGER PRIMARY KEY CHECK (id = 0),
    format_version INTEGER NOT NULL,
    min_reader_version INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    cluster_id BLOB NOT NULL,
    sums BLOB,
    checksum BLOB
);
"""

LOG_SCHEMA = """
CREATE TABLE IF NOT EXISTS log_place(
    id INTEGER PRIMARY KEY CHECK (id = 0),
    incarnation INTEGER NOT NULL,
    term INTEGER NOT NULL,
    checksum BLOB
);
CREATE TABLE IF NOT EXISTS unlogged(
    before INTEGER PRIMARY KEY, record BLOB NOT NULL, checksum BLOB
);
"""
"""The tables for the id of the metadata log's current section, and for its unsent records."""

DELETE_ROW = "DELETE FROM kv WHERE key = ?"


def _build_select_keys_query(count: int) -> str:
    """Build a query that reads `count` keys in request order. Absent keys yield no row.

    `key IN (…)` would first build an index of the keys, which costs more than reading two of them.
    """
    select_one = f"SELECT {COLUMNS} FROM kv WHERE key = ?"  # noqa: S608
    if count == 0:
        return f"SELECT {COLUMNS} FROM kv WHERE 0"  # noqa: S608
    if count <= 2:
        return " UNION ALL ".join([select_one] * count)
    placeholders = ", ".join(["(?)"] * count)
    return (
        f"WITH asked(name) AS (VALUES {placeholders})"  # noqa: S608
        f" SELECT {COLUMNS} FROM asked CROSS JOIN kv ON key = name"
    )


SELECT_KEYS = [_build_select_keys_query(count) for count in range(129)]
"""The queries that read several keys, indexed by the number of keys."""

SELECT_GUARDED = (
    "SELECT guard.mod_revision, kv.value, kv.mod_revision,"
    " kv.create_revision + kv.mod_revision + kv.version - kv.lease, kv.checksum"
    " FROM kv AS guard LEFT JOIN kv ON kv.key = ? WHERE guard.key = ?"
)
"""A query for one key and the revision of a second "guard" key, without which it returns no row."""

SELECT_REVISION = "SELECT mod_revision FROM kv WHERE key = ?"
SELECT_VALUES = (
    f"SELECT key, value, {SEED}, checksum FROM kv"  # noqa: S608
    " WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
)
SELECT_FROM_KEY = f"SELECT key, value, {SEED}, checksum FROM kv WHERE key >= ? ORDER BY key LIMIT ?"  # noqa: S608
_BEFORE = f"SELECT {COLUMNS} FROM kv WHERE key < ? ORDER BY key DESC LIMIT 1"  # noqa: S608
_AFTER = f"SELECT {COLUMNS} FROM kv WHERE key > ? ORDER BY key LIMIT 1"  # noqa: S608
_NEIGHBORS = f"SELECT * FROM ({_BEFORE}) UNION ALL SELECT * FROM ({_AFTER})"  # noqa: S608
_FROM = f"SELECT {COLUMNS} FROM kv WHERE key >= ? ORDER BY key LIMIT 1"  # noqa: S608
_AROUND = f"SELECT * FROM ({_BEFORE}) UNION ALL SELECT * FROM ({_FROM})"  # noqa: S608
_RANGES_PER_QUERY = 16
_SELECT_AROUND = [" UNION ALL ".join([_AROUND] * count) for count in range(_RANGES_PER_QUERY + 1)]
"""The queries that read the rows on both sides of several keys, indexed by the number of keys."""

_CACHED_KEYS_MAX = 16_384
_CACHED_SIZE_BYTES_MAX = 8 << 20


_SELECT_HEADER_V1 = "SELECT format_version, min_reader_version, revision, cluster_id FROM meta"
_SELECT_HEADER = (
    "SELECT format_version, min_reader_version, revision, cluster_id, sums, checksum FROM meta"
)


class StoreHeader(NamedTuple):
    """The single row of the `meta` table. `sums` encodes the totals of the `kv` rows' checksums."""

    format_version: int
    min_reader_version: int
    revision: int
    cluster_id: bytes
    sums: bytes = b""


def create_tables(connection: sqlite3.Connection, cluster_id: bytes) -> None:
    connection.executescript(f"BEGIN IMMEDIATE; {_SCHEMA}")
    if connection.execute("SELECT 1 FROM meta").fetchone() is None:
        connection.execute("INSERT INTO meta VALUES (0, 0, 0, 0, x'', x'', x'')")
        new = StoreHeader(FORMAT_VERSION, MIN_READER_VERSION, 1, cluster_id, EMPTY_CHECKSUM_SUMS)
        write_header(connection, new)
    connection.execute("COMMIT")


def connect_to_read(path: str, cache_size_kib: int = 4096) -> sqlite3.Connection:
    """Open a read-only connection to a file that its owner may be writing. Raises sqlite3.Error."""
    connection = sqlite3.connect(
        f"{Path(path).absolute().as_uri()}?mode=ro",
        uri=True,
        isolation_level=None,
        cached_statements=256,
        timeout=1,
    )
    connection.text_factory = raise_on_text_value
    try:
        load_schema(connection)
        connection.execute("PRAGMA query_only=ON")
        connection.execute(f"PRAGMA cache_size=-{cache_size_kib}")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def read_header(connection: sqlite3.Connection) -> StoreHeader | None:
    """Return the file's header row, or None if the file is empty.

    Raises RowDamaged, or MetastoreUnavailable if the format is too new.
    """
    try:
        if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'meta'").fetchone() is None:
            return None
        (version,) = connection.execute("SELECT format_version FROM meta").fetchone() or (None,)
        if version == 1:
            return StoreHeader(*connection.execute(_SELECT_HEADER_V1).fetchone())
        header = _read_current_header(connection)
    except UnicodeDecodeError as error:  # SQLite's message quotes a corrupt table name
        raise RowDamaged(f"the database schema is damaged: {error}") from error
    if header.min_reader_version > FORMAT_VERSION:
        raise MetastoreUnavailable(
            f"the metadata has format {header.format_version}; this program reads {FORMAT_VERSION}"
        )
    return header


def _read_current_header(connection: sqlite3.Connection) -> StoreHeader:
    row: Any = connection.execute(_SELECT_HEADER).fetchone()
    if row is None:
        raise RowDamaged("the header row is missing")
    *fields, checksum = row
    header = StoreHeader(*fields)
    if checksum != _header_checksum(header):
        raise RowDamaged("the header row fails its checksum")
    return header


def write_header(connection: sqlite3.Connection, header: StoreHeader) -> None:
    """Update the header row within the open transaction."""
    connection.execute(
        "UPDATE meta SET format_version = ?, min_reader_version = ?, revision = ?, cluster_id = ?,"
        " sums = ?, checksum = ?",
        (*header, _header_checksum(header)),
    )


def _header_checksum(header: StoreHeader) -> bytes:
    return checksum_fields(header.cluster_id, header.sums, numbers=header[:3])


def read_revision(connection: sqlite3.Connection) -> int:
    """Return the revision that the open read transaction sees. Raises RowDamaged."""
    return _read_current_header(connection).revision


def read_leases(connection: sqlite3.Connection) -> list[tuple[int, int]]:
    """Return the id and the TTL in seconds of every lease. Raises RowDamaged."""
    leases = []
    for lease, seconds, checksum in connection.execute(
        "SELECT id, ttl_seconds, checksum FROM lease"
    ).fetchall():
        if checksum != checksum_fields(numbers=(lease, seconds)):
            raise RowDamaged(f"the row of lease {lease} fails its checksum")
        leases.append((lease, seconds))
    return leases


def put_lease(connection: sqlite3.Connection, lease: int, seconds: int) -> None:
    row = (lease, seconds, checksum_fields(numbers=(lease, seconds)))
    connection.execute("INSERT OR REPLACE INTO lease VALUES (?, ?, ?)", row)


def delete_lease(connection: sqlite3.Connection, lease: int) -> None:
    connection.execute("DELETE FROM lease WHERE id = ?", (lease,))


class SqliteReader:
    """Reads and verifies keys, from one snapshot per call. Reads raise RowDamaged."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._execute = connection.execute

    def get(self, key: bytes) -> KeyValue | None:
        row = self._execute(SELECT_KEYS[1], (key,)).fetchone()
        if row is None:
            self.verify_neighboring_rows(key)
            return None
        return decode_row(*row)

    def scan(
        self, key: bytes, range_end: bytes | None, limit: int, *, keys_only: bool = False
    ) -> list[KeyValue]:
        """Return the keys of a range in order. A `limit` of 0 means no limit."""
        where, bounds = _build_range_where_clause(key, range_end)
        rows = self._execute(
            f"SELECT {COLUMNS} FROM kv WHERE {where} ORDER BY key LIMIT ?",  # noqa: S608
            (*bounds, limit or -1),
        ).fetchall()
        key_values = decode_rows(rows)
        if range_end is not None or not key_values:
            self.verify_neighboring_rows(key, key_values[-1].key if key_values else key)
        return [without_value(kv) for kv in key_values] if keys_only else key_values

    def verify_neighboring_rows(self, start: bytes, end: bytes | None = None) -> None:
        """Verify the rows just before `start` and just after `end`, which defaults to `start`.
        Raises RowDamaged.

        A search that a corrupt key misleads ends next to that key. Intact neighbors therefore prove
        that a key which was not found is really absent.
        """
        decode_rows(self._execute(_NEIGHBORS, (start, end or start)).fetchall())

    def verify_rows_around(self, keys: Sequence[bytes]) -> list[bytes]:
        """Verify the last row before each key and the first row from it on, and return their keys.

        This proves the same as `verify_neighboring_rows`, with fewer queries. Raises RowDamaged.
        """
        rows = []
        for at in range(0, len(keys), _RANGES_PER_QUERY):
            some = keys[at : at + _RANGES_PER_QUERY]
            bounds = [key for key in map(bytearray, some) for _side in range(2)]
            rows += self._execute(_SELECT_AROUND[len(some)], bounds).fetchall()
        return [kv.key for kv in decode_rows(rows)]

    def count(self, key: bytes, range_end: bytes | None) -> int:
        where, bounds = _build_range_where_clause(key, range_end)
        count: int = self._execute(
            f"SELECT count(*) FROM kv WHERE {where}",  # noqa: S608
            bounds,
        ).fetchone()[0]
        return count


class SqliteKeySpace:
    """The writing process's view of the keys, which caches reads and buffers writes until `flush`.

    The cache is always valid because no other process writes the file.
    """

    def __init__(self, connection: sqlite3.Connection, leases: Leases) -> None:
        self._connection = connection
        self._reader = SqliteReader(connection)
        self._leases = leases
        self._cache: dict[bytes, KeyValue | None] = {}
        self._cached_size_bytes = 0
        self._dirty: dict[bytes, KeyValue | None] = {}
        self.journal: dict[bytes, KeyValue | None] = {}
        """The keys written since the last `begin_journal`. Deleted keys map to None."""
        self.journal_size_bytes = 0
        self._empty_ranges: set[tuple[bytes, bytes]] = set()
        """The key ranges known to have been empty at the start of the current batch."""
        self.rows_written = 0

    def prefetch(self, keys: Iterable[bytes]) -> None:
        cache = self._cache
        missing = sorted({key for key in keys if key not in cache})
        for start in range(0, len(missing), OPERATIONS_MAX):
            batch = missing[start : start + OPERATIONS_MAX]
            rows = self._connection.execute(SELECT_KEYS[len(batch)], batch).fetchall()
            cache.update(dict.fromkeys(batch))
            for kv in decode_rows(rows):
                self._cache_key_value(kv)

    def prefetch_empty_ranges(self, ranges: Sequence[tuple[bytes, bytes]]) -> None:
        """Find out which ranges are empty, so that scanning them needs no flush and no query.

        Call this right after `begin_journal`. As in a scan, the neighboring rows are verified.
        """
        self.flush()
        pending = deque(sorted(ranges))
        while pending:
            batch = [pending.popleft() for _ in range(min(len(pending), _RANGES_PER_QUERY))]
            starts = [start for start, _ in batch]
            found = sorted(self._reader.verify_rows_around(starts))
            # Ranges that start between the same two rows as the last one need no query.
            while pending and bisect_left(found, pending[0][0]) == bisect_left(found, starts[-1]):
                batch.append(pending.popleft())
            for start, end in batch:
                if start < end and bisect_left(found, start) == bisect_left(found, end):
                    self._empty_ranges.add((start, end))

    def get(self, key: bytes) -> KeyValue | None:
        try:
            return self._cache[key]
        except KeyError:
            kv = self._cache[key] = self._reader.get(key)
            if kv is not None:
                self._cache_key_value(kv)
            return kv

    def scan(
        self, key: bytes, range_end: bytes | None, limit: int, *, keys_only: bool = False
    ) -> list[KeyValue]:
        if range_end is not None and (key, range_end) in self._empty_ranges:
            for written in self.journal:
                if key <= written < range_end:
                    break
            else:
                return []
        self.flush()
        return self._reader.scan(key, range_end, limit, keys_only=keys_only)

    def count(self, key: bytes, range_end: bytes | None) -> int:
        self.flush()
        return self._reader.count(key, range_end)

    def put(self, kv: KeyValue) -> None:
        self._cache_key_value(kv)
        self._dirty[kv.key] = self.journal[kv.key] = kv
        self.journal_size_bytes += len(kv.value)

    def delete(self, key: bytes) -> None:
        self._cache[key] = None
        self._dirty[key] = self.journal[key] = None

    def lease_exists(self, lease: int) -> bool:
        return lease in self._leases

    def lease_keys(self, lease: int) -> list[bytes]:
        """Return the keys attached to a lease, in order."""
        self.flush()
        rows = self._connection.execute(
            "SELECT key FROM kv WHERE lease = ? AND lease != 0 ORDER BY key", (lease,)
        ).fetchall()
        return [row[0] for row in rows]

    def flush(self) -> None:
        """Execute the buffered writes within the open SQLite transaction."""
        if not self._dirty:
            return
        dirty, self._dirty = self._dirty, {}
        # Write in key order, so that neighboring keys hit recently used pages.
        deletes = [(key,) for key, kv in dirty.items() if kv is None]
        puts = [encode_row(kv) for kv in dirty.values() if kv is not None]
        if deletes:
            self._connection.executemany(DELETE_ROW, sorted(deletes))
        if puts:
            puts.sort()
            self._connection.executemany(PUT_ROW, puts)
        self.rows_written += len(dirty)

    def begin_journal(self) -> None:
        self.journal = {}
        self.journal_size_bytes = 0
        self._empty_ranges.clear()

    def trim(self) -> None:
        """Clear the cache if it exceeds its limits. Call this only between batches."""
        if len(self._cache) > _CACHED_KEYS_MAX or self._cached_size_bytes > _CACHED_SIZE_BYTES_MAX:
            self.clear_cache_and_writes()

    def clear_cache_and_writes(self) -> None:
        self._cache.clear()
        self._dirty.clear()
        self._empty_ranges.clear()
        self._cached_size_bytes = 0

    def _cache_key_value(self, kv: KeyValue) -> None:
        self._cache[kv.key] = kv
        self._cached_size_bytes += len(kv.value)


def _build_range_where_clause(key: bytes, range_end: bytes | None) -> tuple[str, tuple[bytes, ...]]:
    if range_end is None:
        return "key = ?", (key,)
    if range_end == EVERYTHING_AFTER:
        return "key >= ?", (key,)
    return "key >= ? AND key < ?", (key, range_end)
