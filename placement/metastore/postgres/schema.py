"""Creates and migrates the tables, which are in the schema `ostraka`."""

from placement.errors import MetadataFormatTooNew
from placement.metastore.postgres.connections import Connection

INDEXED_SIZE_BYTES_MAX = 1024
"""A value is stored in the index if it is at most this long together with its key."""
_MIGRATION_LOCK = 0x6F737472616B61
_MIGRATION_TIMEOUT_SECONDS = 30.0

# Rows are not in key order, so a page of keys would touch as many blocks as it has keys. The
# primary key therefore includes everything that a read needs, except long values. PostgreSQL uses
# that only for vacuumed blocks, so vacuum runs after a fixed number of changes, however large the
# table is.
_MIGRATIONS = (
    """
    CREATE TABLE ostraka.kv (
        create_revision bigint NOT NULL,
        mod_revision bigint NOT NULL,
        version bigint NOT NULL,
        lease bigint NOT NULL,
        key bytea NOT NULL,
        value bytea,
        long_value bytea,
        PRIMARY KEY (key) INCLUDE (create_revision, mod_revision, version, lease, value)
    ) WITH (
        autovacuum_vacuum_scale_factor = 0,
        autovacuum_vacuum_threshold = 200000,
        autovacuum_vacuum_insert_scale_factor = 0,
        autovacuum_vacuum_insert_threshold = 200000,
        autovacuum_vacuum_cost_limit = 2000
    );
    CREATE INDEX kv_by_lease ON ostraka.kv (lease) WHERE lease <> 0;

    CREATE TABLE ostraka.lease (
        id bigint PRIMARY KEY,
        ttl_seconds bigint NOT NULL
    );

    CREATE TABLE ostraka.log (
        number bigint PRIMARY KEY,
        token bigint NOT NULL,
        revision bigint NOT NULL,
        compacted_revision bigint NOT NULL,
        committed_at timestamptz NOT NULL,
        last_confirmed_at timestamptz NOT NULL,
        timeline text NOT NULL,
        changes bytea
    ) WITH (autovacuum_vacuum_scale_factor = 0.02, toast.autovacuum_vacuum_scale_factor = 0.02);
    ALTER TABLE ostraka.log ALTER changes SET STORAGE EXTERNAL;
    CREATE INDEX log_by_revision ON ostraka.log (revision) WHERE changes IS NOT NULL;
    """,
)


async def migrate_schema(connection: Connection) -> None:
    """Bring the schema up to date in one transaction. Raises MetadataFormatTooNew."""
    await connection.execute(
        f"BEGIN; SELECT pg_advisory_xact_lock({_MIGRATION_LOCK})", _MIGRATION_TIMEOUT_SECONDS
    )
    version = await _read_version(connection)
    if version > len(_MIGRATIONS):
        raise MetadataFormatTooNew(
            "the database was set up by a newer release of Ostraka: upgrade this one"
        )
    if version < len(_MIGRATIONS):
        await ensure_replica_identity(connection, "ostraka.schema_version")
    for number, statements in enumerate(_MIGRATIONS[version:], start=version + 1):
        await connection.execute(
            f"{statements}; UPDATE ostraka.schema_version SET version = {number}",
            _MIGRATION_TIMEOUT_SECONDS,
        )
    await connection.execute("COMMIT", _MIGRATION_TIMEOUT_SECONDS)


async def ensure_replica_identity(connection: Connection, table: str) -> None:
    """Let a table without a primary key be updated even if a publication includes it."""
    ((has_identity,),) = await connection.fetch(
        "SELECT relreplident = 'f' FROM pg_class WHERE oid = to_regclass($1)", (table,)
    )
    if not has_identity:
        await connection.execute(f"ALTER TABLE {table} REPLICA IDENTITY FULL")


async def _read_version(connection: Connection) -> int:
    """Return the number of migrations that have been applied, and create its table if needed."""
    ((has_schema, has_version),) = await connection.fetch(
        "SELECT to_regnamespace('ostraka') IS NOT NULL,"
        " to_regclass('ostraka.schema_version') IS NOT NULL"
    )
    if not has_schema:
        await connection.execute("CREATE SCHEMA ostraka")
    if not has_version:
        await connection.execute("CREATE TABLE ostraka.schema_version AS SELECT 0 AS version")
    ((version,),) = await connection.fetch("SELECT version FROM ostraka.schema_version")
    return int(version)
