"""The SQLite tables of the embedded metastore, as an ordered key space.

Format 2: `kv` holds the present keys, `lease` the living leases, `meta` one row about the store. All rows have
checksums; those of format 1 had none (`sqlite_upgrade`).
"""

import sqlite3
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import OPERATIONS_MAX, KeyValue
from placement.metastore.leases import Leases
from placement.metastore.sqlite.rows import (
    COLUMNS,
    NO_SUMS,
    PUT_ROW,
    SEED,
    RowDamaged,
    checksum_fields,
    decode_row,
    decode_rows,
    encode_row,
    load_schema,
    reject_text,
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
"""Of a store whose log lies on its drives: the term that it is in, and records that too few of them hold."""

DELETE_ROW = "DELETE FROM kv WHERE key = ?"


def _select_keys(count: int) -> str:
    """What reads so many keys, in the order asked; absent ones have no row.

    `key IN (…)` would build an index of the keys first, which costs more than reading two.
    """
    one = f"SELECT {COLUMNS} FROM kv WHERE key = ?"  # noqa: S608
    if count == 0:
        return f"SELECT {COLUMNS} FROM kv WHERE 0"  # noqa: S608
    if count <= 2:
        return " UNION ALL ".join([one] * count)
    asked = ", ".join(["(?)"] * count)
    return (
        f"WITH asked(name) AS (VALUES {asked})"  # noqa: S608
        f" SELECT {COLUMNS} FROM asked CROSS JOIN kv ON key = name"
    )


SELECT_KEYS = [_select_keys(count) for count in range(129)]
"""By the number of keys asked for."""

SELECT_GUARDED = (
    "SELECT guard.mod_revision, kv.value, kv.mod_revision,"
    " kv.create_revision + kv.mod_revision + kv.version - kv.lease, kv.checksum"
    " FROM kv AS guard LEFT JOIN kv ON kv.key = ? WHERE guard.key = ?"
)
"""A key beside another one, of which only the revision is asked; no row when that is absent."""

SELECT_REVISION = "SELECT mod_revision FROM kv WHERE key = ?"
SELECT_VALUES = (
    f"SELECT key, value, {SEED}, checksum FROM kv"  # noqa: S608
    " WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
)
SELECT_FROM_KEY = f"SELECT key, value, {SEED}, checksum FROM kv WHERE key >= ? ORDER BY key LIMIT ?"  # noqa: S608
_BEFORE = f"SELECT {COLUMNS} FROM kv WHERE key < ? ORDER BY key DESC LIMIT 1"  # noqa: S608
_AFTER = f"SELECT {COLUMNS} FROM kv WHERE key > ? ORDER BY key LIMIT 1"  # noqa: S608
_NEIGHBORS = f"SELECT * FROM ({_BEFORE}) UNION ALL SELECT * FROM ({_AFTER})"  # noqa: S608

_CACHED_KEYS_MAX = 16_384
_CACHED_SIZE_BYTES_MAX = 8 << 20


_SELECT_HEADER_V1 = "SELECT format_version, min_reader_version, revision, cluster_id FROM meta"
_SELECT_HEADER = (
    "SELECT format_version, min_reader_version, revision, cluster_id, sums, checksum FROM meta"
)


class StoreHeader(NamedTuple):
    """The row about the store. `sums`: of the checksums in `kv` (`RowSums`)."""

    format_version: int
    min_reader_version: int
    revision: int
    cluster_id: bytes
    sums: bytes = b""


def create_tables(connection: sqlite3.Connection, cluster_id: bytes) -> None:
    """Make a new file's tables, all or none."""
    connection.executescript(f"BEGIN IMMEDIATE; {_SCHEMA}")
    if connection.execute("SELECT 1 FROM meta").fetchone() is None:
        connection.execute("INSERT INTO meta VALUES (0, 0, 0, 0, x'', x'', x'')")
        new = StoreHeader(FORMAT_VERSION, MIN_READER_VERSION, 1, cluster_id, NO_SUMS)
        write_header(connection, new)
    connection.execute("COMMIT")


def connect_to_read(path: str, cache_size_kib: int = 4096) -> sqlite3.Connection:
    """A read-only connection to a file whose owner may write. Raises sqlite3.Error."""
    connection = sqlite3.connect(
        f"{Path(path).absolute().as_uri()}?mode=ro",
        uri=True,
        isolation_level=None,
        cached_statements=256,
        timeout=1,
    )
    connection.text_factory = reject_text
    load_schema(connection)
    connection.execute("PRAGMA query_only=ON")
    connection.execute(f"PRAGMA cache_size=-{cache_size_kib}")
    return connection


def read_header(connection: sqlite3.Connection) -> StoreHeader | None:
    """The row about the store, None in an empty file. Raises RowDamaged, and MetastoreUnavailable for a
    format that this code does not read."""
    try:
        if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'meta'").fetchone() is None:
            return None
        (version,) = connection.execute("SELECT format_version FROM meta").fetchone() or (None,)
        if version == 1:
            return StoreHeader(*connection.execute(_SELECT_HEADER_V1).fetchone())
        facts = _read_current_header(connection)
    except UnicodeDecodeError as error:  # where SQLite names a table
        raise RowDamaged(f"the names of the tables are damaged: {error}") from error
    if facts.min_reader_version > FORMAT_VERSION:
        raise MetastoreUnavailable(
            f"the metadata has format {facts.format_version}; this program reads {FORMAT_VERSION}"
        )
    return facts


def _read_current_header(connection: sqlite3.Connection) -> StoreHeader:
    row: Any = connection.execute(_SELECT_HEADER).fetchone()
    if row is None:
        raise RowDamaged("the row about the store is missing")
    *fields, checksum = row
    facts = StoreHeader(*fields)
    if checksum != _header_checksum(facts):
        raise RowDamaged("the row about the store fails its checksum")
    return facts


def write_header(connection: sqlite3.Connection, facts: StoreHeader) -> None:
    """Within a transaction."""
    connection.execute(
        "UPDATE meta SET format_version = ?, min_reader_version = ?, revision = ?, cluster_id = ?,"
        " sums = ?, checksum = ?",
        (*facts, _header_checksum(facts)),
    )


def _header_checksum(facts: StoreHeader) -> bytes:
    return checksum_fields(facts.cluster_id, facts.sums, numbers=facts[:3])


def read_revision(connection: sqlite3.Connection) -> int:
    """The revision of what the running read transaction sees. Raises RowDamaged."""
    return _read_current_header(connection).revision


def read_leases(connection: sqlite3.Connection) -> list[tuple[int, int]]:
    """Id and seconds of each. Raises RowDamaged."""
    leases = []
    for lease, seconds, checksum in connection.execute(
        "SELECT id, ttl_seconds, checksum FROM lease"
    ).fetchall():
        if checksum != checksum_fields(numbers=(lease, seconds)):
            raise RowDamaged(f"the row of lease {lease} fails its checksum")
        leases.append((lease, seconds))
    return leases


def put_lease(connection: sqlite3.Connection, lease: int, seconds: int) -> None:
    """A new one."""
    row = (lease, seconds, checksum_fields(numbers=(lease, seconds)))
    connection.execute("INSERT OR REPLACE INTO lease VALUES (?, ?, ?)", row)


def delete_lease(connection: sqlite3.Connection, lease: int) -> None:
    """One that has ended."""
    connection.execute("DELETE FROM lease WHERE id = ?", (lease,))


class SqliteReader:
    """The committed keys through one connection; what one call reads is of one instant. Reads raise
    RowDamaged."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._execute = connection.execute

    def get(self, key: bytes) -> KeyValue | None:
        """One key."""
        row = self._execute(SELECT_KEYS[1], (key,)).fetchone()
        if row is None:
            self.check_gap(key)
            return None
        return decode_row(*row)

    def scan(
        self, key: bytes, range_end: bytes | None, limit: int, *, keys_only: bool = False
    ) -> list[KeyValue]:
        """The keys of a range in order."""
        where, bounds = _where(key, range_end)
        rows = self._execute(
            f"SELECT {COLUMNS} FROM kv WHERE {where} ORDER BY key LIMIT ?",  # noqa: S608
            (*bounds, limit or -1),
        ).fetchall()
        found = decode_rows(rows)
        if range_end is not None or not found:
            self.check_gap(key, found[-1].key if found else key)
        return [without_value(kv) for kv in found] if keys_only else found

    def check_gap(self, start: bytes, end: bytes | None = None) -> None:
        """What a search does not find is not there if the rows before `start` and behind `end` (else `start`)
        are sound: a search that a damaged key misleads ends beside that key. Raises RowDamaged."""
        decode_rows(self._execute(_NEIGHBORS, (start, end or start)).fetchall())

    def count(self, key: bytes, range_end: bytes | None) -> int:
        """How many keys a range has."""
        where, bounds = _where(key, range_end)
        found: int = self._execute(
            f"SELECT count(*) FROM kv WHERE {where}",  # noqa: S608
            bounds,
        ).fetchone()[0]
        return found

    def put(self, kv: KeyValue) -> None:
        """Only the owner writes."""
        raise AssertionError("a reader does not write")

    def delete(self, key: bytes) -> None:
        """Only the owner writes."""
        raise AssertionError("a reader does not write")

    def lease_exists(self, lease: int) -> bool:
        """Only the owner knows leases."""
        raise AssertionError("a reader knows no leases")

    def lease_keys(self, lease: int) -> list[bytes]:
        """Only the owner knows leases."""
        raise AssertionError("a reader knows no leases")


class SqliteSpace:
    """The owner's space: keys read or written lately are kept, writes wait until `flush`.

    The cache is right because nobody else writes.
    """

    def __init__(self, connection: sqlite3.Connection, leases: Leases) -> None:
        self._connection = connection
        self._reader = SqliteReader(connection)
        self._leases = leases
        self._cache: dict[bytes, KeyValue | None] = {}
        self._cached_size_bytes = 0
        self._dirty: dict[bytes, KeyValue | None] = {}
        self.journal: dict[bytes, KeyValue | None] = {}
        """What was written since it was cleared last."""
        self.journal_size_bytes = 0
        self.rows_written = 0

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """Read those that are not known yet, many with one statement and in order."""
        cache = self._cache
        missing = sorted({key for key in keys if key not in cache})
        for start in range(0, len(missing), OPERATIONS_MAX):
            part = missing[start : start + OPERATIONS_MAX]
            rows = self._connection.execute(SELECT_KEYS[len(part)], part).fetchall()
            cache.update(dict.fromkeys(part))
            for kv in decode_rows(rows):
                self._remember(kv)

    def get(self, key: bytes) -> KeyValue | None:
        """One key."""
        try:
            return self._cache[key]
        except KeyError:
            kv = self._cache[key] = self._reader.get(key)
            if kv is not None:
                self._remember(kv)
            return kv

    def scan(
        self, key: bytes, range_end: bytes | None, limit: int, *, keys_only: bool = False
    ) -> list[KeyValue]:
        """The keys of a range in order."""
        self.flush()
        return self._reader.scan(key, range_end, limit, keys_only=keys_only)

    def count(self, key: bytes, range_end: bytes | None) -> int:
        """How many keys a range has."""
        self.flush()
        return self._reader.count(key, range_end)

    def put(self, kv: KeyValue) -> None:
        """Set one key."""
        self._remember(kv)
        self._dirty[kv.key] = self.journal[kv.key] = kv
        self.journal_size_bytes += len(kv.value)

    def delete(self, key: bytes) -> None:
        """Remove one key."""
        self._cache[key] = None
        self._dirty[key] = self.journal[key] = None

    def lease_exists(self, lease: int) -> bool:
        """Whether keys may be attached to it."""
        return lease in self._leases

    def lease_keys(self, lease: int) -> list[bytes]:
        """The keys attached to it, in order."""
        self.flush()
        rows = self._connection.execute(
            "SELECT key FROM kv WHERE lease = ? AND lease != 0 ORDER BY key", (lease,)
        ).fetchall()
        return [row[0] for row in rows]

    def flush(self) -> None:
        """Hand the waiting writes to SQLite, inside the running transaction."""
        if not self._dirty:
            return
        dirty, self._dirty = self._dirty, {}
        # In key order, so that neighbours land on pages just touched.
        gone = [(key,) for key, kv in dirty.items() if kv is None]
        kept = [encode_row(kv) for kv in dirty.values() if kv is not None]
        if gone:
            self._connection.executemany(DELETE_ROW, sorted(gone))
        if kept:
            kept.sort()
            self._connection.executemany(PUT_ROW, kept)
        self.rows_written += len(dirty)

    def begin_journal(self) -> None:
        """Forget what was written before."""
        self.journal = {}
        self.journal_size_bytes = 0

    def trim(self) -> None:
        """Keep the cache within its bounds; only between batches."""
        if len(self._cache) > _CACHED_KEYS_MAX or self._cached_size_bytes > _CACHED_SIZE_BYTES_MAX:
            self.forget()

    def forget(self) -> None:
        """Drop what is cached and what waits."""
        self._cache.clear()
        self._dirty.clear()
        self._cached_size_bytes = 0

    def _remember(self, kv: KeyValue) -> None:
        self._cache[kv.key] = kv
        self._cached_size_bytes += len(kv.value)


def _where(key: bytes, range_end: bytes | None) -> tuple[str, tuple[bytes, ...]]:
    if range_end is None:
        return "key = ?", (key,)
    if range_end == EVERYTHING_AFTER:
        return "key >= ?", (key,)
    return "key >= ? AND key < ?", (key, range_end)
