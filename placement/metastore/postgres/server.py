"""The `Database` on a real PostgreSQL server."""

import time
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.postgres.address import DatabaseAddress
from placement.metastore.postgres.connections import (
    STATEMENT_TIMEOUT_SECONDS,
    TIMELINE_SQL,
    Connection,
    ConnectionPool,
    WaitingForLock,
)
from placement.metastore.postgres.database import READ_CONNECTIONS, Commit, LogPage, Query, Snapshot
from placement.metastore.postgres.safety import ServerSettings
from placement.metastore.postgres.schema import migrate_schema
from placement.metastore.postgres.statements import (
    SETTINGS_COLUMNS,
    commit_statement,
    decode_settings,
    decode_snapshot,
    read_statement,
)
from placement.metastore.postgres.statistics import READ_STATISTICS, DatabaseStatistics
from placement.runtime.supervised_tasks import gather_all

_WRITER_CONNECTIONS = 8
_COUNT_QUERY_TIMEOUT_SECONDS = 60.0
_COLD_SECONDS_PER_KEY = 50e-6
"""Lookups that take longer than this per key are assumed to be waiting for the disk."""
_KEYS_PER_CONNECTION_MIN = 32
"""The fewest lookups per connection. With fewer, statement overhead would look like disk time."""

_INSERT_FIRST_LOG_ROW = f"""
    INSERT INTO ostraka.log
        (number, token, revision, compacted_revision, committed_at, last_confirmed_at, timeline)
    SELECT 1, (random() * 2 ^ 62)::bigint, $1, $1, now(), to_timestamp(0), {TIMELINE_SQL}
    WHERE NOT EXISTS (SELECT FROM ostraka.log) ON CONFLICT DO NOTHING"""
_READ_CLIENT_HOSTS = """
    SELECT DISTINCT host(client_addr) FROM pg_stat_activity
    WHERE datname = current_database() AND application_name = 'ostraka'
        AND client_addr IS NOT NULL AND pid <> pg_backend_pid()
    ORDER BY 1 LIMIT 16"""
# A page ends with the row that brings it to 1 MiB.
_READ_LOG = """
    SELECT (SELECT revision FROM ostraka.log ORDER BY number LIMIT 1), ARRAY(
        SELECT changes FROM (
            SELECT revision, changes, sum(length(changes)) OVER (ORDER BY revision) AS total
            FROM ostraka.log WHERE changes IS NOT NULL AND revision >= $1
            ORDER BY revision LIMIT 256) AS page
        WHERE total - length(changes) < 1048576 ORDER BY revision)"""
# The newest expired row stays. It marks the revision after which the log is complete.
_PRUNE_LOG = """
    DELETE FROM ostraka.log WHERE number < (
        SELECT max(number) FROM (SELECT * FROM ostraka.log ORDER BY number LIMIT 5000) AS oldest
        WHERE committed_at < now() - make_interval(secs => $1))
    AND (SELECT committed_at FROM ostraka.log ORDER BY number OFFSET 1 LIMIT 1)
        < now() - make_interval(secs => $1)"""


class PostgresDatabase:
    """Implements `Database` on the primary among an address's servers. It connects on demand."""

    def __init__(self, address: DatabaseAddress, connections: int = READ_CONNECTIONS) -> None:
        self.address = address
        self._pool = ConnectionPool(address, connections)
        self._writer_pool = ConnectionPool(address, _WRITER_CONNECTIONS)
        self._seconds_per_key = 0.0
        """The estimated time per key of the writer's lookups. It rises slowly and falls at once,
        because a disk delays every batch, whereas a busy processor delays only some.
        """

    def close(self) -> None:
        self._pool.close()
        self._writer_pool.close()

    def connection(self) -> AbstractAsyncContextManager[Connection]:
        """Lend a connection to the primary."""
        return self._pool.connection()

    async def read_settings(self) -> ServerSettings:
        """Return the primary's settings, even if it has no schema yet."""
        (row,) = await self._pool.fetch(f"SELECT {SETTINGS_COLUMNS}")
        return decode_settings(row)

    async def read_statistics(self) -> DatabaseStatistics:
        """Return the primary's statistics, even if it has no schema yet."""
        (row,) = await self._pool.fetch(READ_STATISTICS)
        return DatabaseStatistics(**row)

    async def read_client_hosts(self) -> list[str]:
        """Return some addresses from which Ostraka is connected, as far as this role can see."""
        return [host for (host,) in await self._pool.fetch(_READ_CLIENT_HOSTS)]

    async def prepare(self) -> None:
        """Create or migrate the schema. Raises MetadataFormatTooNew."""
        async with self._pool.connection() as connection:
            await migrate_schema(connection)

    async def is_started(self) -> bool:
        """Return whether the commit log has a row. Until then, keys can be loaded but not used."""
        ((has_rows,),) = await self._pool.fetch("SELECT EXISTS (SELECT FROM ostraka.log)")
        return bool(has_rows)

    async def start(self, revision: int) -> None:
        """Write the commit log's first row, at `revision`, unless the log already has one."""
        await self._pool.fetch(_INSERT_FIRST_LOG_ROW, (revision,))

    # The Database interface

    async def read(self, query: Query) -> Snapshot:
        return decode_snapshot(await _read_row(self._pool, query, with_settings=False))

    async def read_for_batch(self, query: Query) -> tuple[Snapshot, ServerSettings]:
        """Read a transaction batch's keys. One server process waits for one block at a time, so the
        keys are spread over several connections while lookups are slow."""
        keys, count = query.keys, 1
        if self._seconds_per_key > _COLD_SECONDS_PER_KEY:
            # One connection is left for the commit that may be running.
            count = max(1, min(_WRITER_CONNECTIONS - 1, len(keys) // _KEYS_PER_CONNECTION_MIN))
        began = time.monotonic()
        if count == 1:
            row = await _read_row(self._writer_pool, query, with_settings=True)
            snapshot = decode_snapshot(row)
        else:
            row, snapshot = await self._read_in_parts(query, count)
        if len(keys) >= 2 * _KEYS_PER_CONNECTION_MIN:
            seconds = (time.monotonic() - began) * count / len(keys)
            average = self._seconds_per_key + (seconds - self._seconds_per_key) / 16
            self._seconds_per_key = min(seconds, average)
        return snapshot, decode_settings(row)

    async def commit(self, commit: Commit) -> bool:
        statement, arguments = commit_statement(commit)
        async with self._writer_pool.connection() as connection:
            try:
                rows = await connection.fetch(statement, arguments)
            except WaitingForLock, MetastoreFull:
                raise
            except MetastoreUnavailable as error:
                raise OutcomeUnknown(str(error)) from error
            # A commit whose wait for the standby was cancelled succeeds, with only a warning.
            if connection.warnings:
                warning = connection.warnings[0].partition("\n")[0]
                raise OutcomeUnknown(f"PostgreSQL did not confirm a commit: {warning}")
            return bool(rows)

    async def read_leases(self) -> list[tuple[int, int]]:
        rows = await self._writer_pool.fetch("SELECT id, ttl_seconds FROM ostraka.lease")
        return [(lease, ttl_seconds) for lease, ttl_seconds in rows]

    async def read_token(self, number: int) -> int | None:
        rows = await self._writer_pool.fetch(
            "SELECT token FROM ostraka.log WHERE number = $1", (number,)
        )
        return int(rows[0][0]) if rows else None

    async def read_log(self, first_revision: int) -> LogPage:
        ((floor, changes),) = await self._pool.fetch(_READ_LOG, (first_revision,))
        return LogPage(floor or 0, changes)

    async def prune_log(self, kept_seconds: float) -> None:
        await self._pool.fetch(_PRUNE_LOG, (kept_seconds,))

    def reconnect(self) -> None:
        # All readers ask for this while commits are slow, and their logins would slow them further.
        self._pool.check_primary()
        # The writer checks the settings on one session and commits on another, so it renews all.
        self._writer_pool.reconnect()

    def disconnect(self) -> None:
        self._pool.reset()

    async def _read_in_parts(self, query: Query, count: int) -> tuple[Sequence[Any], Snapshot]:
        parts = [Query(keys=query.keys[index::count]) for index in range(1, count)]
        first = Query(query.keys[::count], query.scans, [], query.counterexamples, query.leases)
        rows = await gather_all(
            _read_row(self._writer_pool, part, with_settings=True) for part in (first, *parts)
        )
        snapshots = [decode_snapshot(row) for row in rows]
        if len({snapshot.head.position for snapshot in snapshots}) > 1:
            raise MetastoreUnavailable("the metadata changed between the parts of a read")
        found = [kv for snapshot in snapshots for kv in snapshot.found]
        return rows[0], snapshots[0]._replace(found=found)


async def _read_row(pool: ConnectionPool, query: Query, *, with_settings: bool) -> Sequence[Any]:
    statement, arguments = read_statement(query, with_settings=with_settings)
    seconds = _COUNT_QUERY_TIMEOUT_SECONDS if query.counts else STATEMENT_TIMEOUT_SECONDS
    rows: list[Sequence[Any]] = await pool.fetch(statement, arguments, seconds)
    if not rows:
        raise MetastoreUnavailable(
            "the database holds no usable records: it is empty, or is still being filled"
        )
    return rows[0]
