"""Copies keys into a PostgreSQL database that is not in use yet, and saves the copy's progress."""

from collections.abc import Sequence

from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import KeyValue
from placement.metastore.postgres.connections import Connection
from placement.metastore.postgres.schema import ensure_replica_identity
from placement.metastore.postgres.server import PostgresDatabase
from placement.metastore.postgres.statements import INSERT_ROWS

_LOAD_TIMEOUT_SECONDS = 30.0
_CREATE_PROGRESS_SQL = "CREATE TABLE IF NOT EXISTS ostraka.loading AS SELECT ''::bytea AS progress"
_UPDATE_PROGRESS_SQL = """
    UPDATE ostraka.loading SET progress = $2
    WHERE progress = $1 AND NOT EXISTS (SELECT FROM ostraka.log) RETURNING true"""
_WRITE_KEYS_SQL = f"""
    WITH advanced AS ({_UPDATE_PROGRESS_SQL}), stored AS (
        {INSERT_ROWS.format("$3", "$4", "$5", "$6", "$7", "$8")}
        WHERE EXISTS (SELECT FROM advanced)
        ON CONFLICT (key) DO UPDATE SET
            (create_revision, mod_revision, version, lease, value, long_value) = (
                excluded.create_revision, excluded.mod_revision, excluded.version, excluded.lease,
                excluded.value, excluded.long_value)
    ), deleted AS (
        DELETE FROM ostraka.kv WHERE key = ANY($9::bytea[]) AND EXISTS (SELECT FROM advanced)
    )
    SELECT FROM advanced"""
_GRANT_LEASES = """
    INSERT INTO ostraka.lease (id, ttl_seconds)
    SELECT DISTINCT lease, $1::bigint FROM ostraka.kv WHERE lease <> 0 ON CONFLICT DO NOTHING"""
_READ_KEYS_SQL = """
    SELECT key, coalesce(value, long_value), create_revision, mod_revision, version, lease
    FROM ostraka.kv WHERE key >= $1 ORDER BY key LIMIT $2"""


async def holds_records(database: PostgresDatabase) -> bool:
    """Return whether a database is in use as a metastore. One without Ostraka's tables is not."""
    async with database.connection() as connection:
        ((has_log,),) = await connection.fetch("SELECT to_regclass('ostraka.log') IS NOT NULL")
    return has_log and await database.is_started()


class DatabaseLoader:
    """Writes keys with their original revisions. Every method may raise MetastoreUnavailable.

    Each write replaces the stored progress, and is applied only if that is still what this loader
    last read or wrote. So a loader that was replaced, or whose writes a failover has lost, changes
    nothing. Different states must therefore have different progress values.
    """

    def __init__(self, database: PostgresDatabase) -> None:
        self._database = database
        self._progress = b""

    async def open(self) -> bytes:
        """Return the stored progress, which is empty at first."""
        async with self._database.connection() as connection:
            await connection.execute(_CREATE_PROGRESS_SQL)
            await ensure_replica_identity(connection, "ostraka.loading")
            ((progress,),) = await connection.fetch("SELECT progress FROM ostraka.loading")
        self._progress = bytes(progress)
        return self._progress

    async def read(self, start: bytes, limit: int) -> list[KeyValue]:
        """Return the first `limit` keys from `start` on."""
        async with self._database.connection() as connection:
            rows = await connection.fetch(_READ_KEYS_SQL, (start, limit), _LOAD_TIMEOUT_SECONDS)
        return [KeyValue(*row) for row in rows]

    async def write(
        self, progress: bytes, stored: Sequence[KeyValue] = (), deleted: Sequence[bytes] = ()
    ) -> None:
        """Store and delete distinct keys in one transaction."""
        columns = [[getattr(kv, name) for kv in stored] for name in KeyValue.__struct_fields__]
        async with self._database.connection() as connection:
            await self._execute_and_save_progress(
                connection, _WRITE_KEYS_SQL, progress, *columns, deleted
            )

    async def clear(self, progress: bytes) -> None:
        """Delete all keys and leases."""
        async with self._database.connection() as connection:
            await connection.execute("BEGIN")
            await self._execute_and_save_progress(connection, _UPDATE_PROGRESS_SQL, progress)
            await connection.execute(
                "TRUNCATE ostraka.kv, ostraka.lease; COMMIT", _LOAD_TIMEOUT_SECONDS
            )

    async def finish(self, progress: bytes, lease_seconds: int) -> None:
        """Finish the copy by creating the leases that the copied keys are attached to."""
        async with self._database.connection() as connection:
            await connection.execute("BEGIN")
            await self._execute_and_save_progress(connection, _UPDATE_PROGRESS_SQL, progress)
            await connection.fetch(_GRANT_LEASES, (lease_seconds,), _LOAD_TIMEOUT_SECONDS)
            await connection.execute("COMMIT", _LOAD_TIMEOUT_SECONDS)

    async def wait_for_standbys(self) -> None:
        """Wait until the synchronous standbys have all keys and the commit log's first row."""
        async with self._database.connection() as connection:
            rows = await connection.fetch(
                "UPDATE ostraka.loading SET progress = progress"
                " WHERE EXISTS (SELECT FROM ostraka.log) RETURNING true"
            )
            if connection.warnings or not rows:
                raise OutcomeUnknown("PostgreSQL did not confirm the end of the move")

    async def _execute_and_save_progress(
        self, connection: Connection, statement: str, progress: bytes, *arguments: object
    ) -> None:
        if not await connection.fetch(
            statement, (self._progress, progress, *arguments), _LOAD_TIMEOUT_SECONDS
        ):
            raise MetastoreUnavailable(
                "another keeper has taken over the move, or PostgreSQL has failed over"
            )
        self._progress = progress
