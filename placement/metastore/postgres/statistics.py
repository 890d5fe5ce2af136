"""The statistics of a server that any role may read. They do not require a scan of any table."""

import msgspec

# A WAL archiver receives the log like a standby, but does not replay it. Only a member of
# pg_read_all_stats can see that, and `state`. Other roles must go by the archivers' default names.
READ_STATISTICS = """
    WITH receivers AS (
        SELECT CASE WHEN state IS NOT NULL THEN replay_lsn IS NOT NULL
            ELSE application_name !~ '^(pg_receivewal|barman_(receive_wal|streaming_backup))$'
            END AS is_standby
        FROM pg_stat_replication
        WHERE application_name <> 'pg_basebackup' AND pid NOT IN (
            SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active))
    SELECT
        (SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint FROM pg_class WHERE oid IN (
            to_regclass('ostraka.kv'), to_regclass('ostraka.log'), to_regclass('ostraka.lease'))
        ) AS size_bytes,
        greatest(0, (SELECT greatest(pg_stat_get_live_tuples(oid), reltuples::bigint)
            FROM pg_class WHERE oid = to_regclass('ostraka.kv'))) AS records,
        (SELECT count(*) FROM receivers WHERE is_standby) AS standbys,
        (SELECT count(*) FROM receivers WHERE NOT is_standby) AS archivers,
        trim(current_setting('synchronous_standby_names')) <> '' AS requires_standby,
        (SELECT sum(numbackends) FROM pg_stat_database) AS connections,
        current_setting('max_connections')::int AS connections_max,
        current_setting('autovacuum')::bool AND current_setting('track_counts')::bool
            AS has_autovacuum,
        pg_size_bytes(current_setting('shared_buffers')) AS shared_buffers_bytes,
        pg_size_bytes(current_setting('max_wal_size')) AS max_wal_size_bytes"""


class DatabaseStatistics(msgspec.Struct, frozen=True, kw_only=True):
    """The size of the metadata in PostgreSQL, and the state of the primary server."""

    size_bytes: int = 0
    """The size of Ostraka's tables and their indexes."""
    records: int = 0
    """PostgreSQL's estimate of the number of keys."""
    standbys: int = 0
    """The connected standbys. Only a privileged role could see which of them are synchronous."""
    requires_standby: bool = False
    connections: int = 0
    connections_max: int = 0
    has_autovacuum: bool = True
    shared_buffers_bytes: int = 0
    max_wal_size_bytes: int = 0
    archivers: int = 0
    """The connected WAL archivers, which may confirm commits but cannot be promoted."""
