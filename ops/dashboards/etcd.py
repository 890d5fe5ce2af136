"""The etcd dashboard: free space, leader and latency."""

from ops.config.process_settings import NODE
from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import AMBER, GREEN, NEUTRAL, RED, graph, tile
from ops.dashboards.queries import STORE, Query, first_of, jobs_with
from ops.monitoring.metadata_headroom import OBJECT_SIZE_BYTES

_METADATA_SELECTOR = STORE.where('kind="metadata"')
_FILE_SIZE = STORE.where('kind="file"').max("ostraka_metadata_size_bytes")
_QUOTA = STORE.min("ostraka_metadata_quota_bytes")
_ETCD_QUOTA = STORE.min("etcd_server_quota_backend_bytes")
_SINGLE_MACHINES = jobs_with(STORE.where(f'node="{NODE}"').series("ostraka_node_drives"))


ETCD = store_dashboard(
    name="etcd",
    title="etcd",
    description="Free space, leadership and latency of a cluster's metadata store.",
    rows={
        "Metadata store, as reported by Ostraka": (
            tile(
                title="Metadata full",
                description="While the metadata store is full, only deletes are accepted.",
                queries=(STORE.max("ostraka_metadata_full"),),
                words={0: ("No", GREEN), 1: ("Yes", RED)},
                height=8,
            ),
            graph(
                title="Metadata size",
                description="Size of the database file, the part that is in use, and the limit "
                "(etcd's quota, or the available disk space).",
                queries=(
                    STORE.max("ostraka_metadata_size_bytes", by="job, kind"),
                    Query(f"{_QUOTA} or {_ETCD_QUOTA}", "limit"),
                ),
                unit="bytes",
                width=6,
            ),
            graph(
                title="Transactions and reads",
                description="Requests per second that all processes send to the metadata "
                "store. `serve` reads its database file directly, so it reports no reads.",
                queries=(
                    _METADATA_SELECTOR.sum_rate("ostraka_commit_members_total", "transactions"),
                    STORE.sum_rate("ostraka_metadata_reads_total", "reads"),
                ),
                unit="ops",
                width=6,
            ),
            graph(
                title="Mean request latency",
                description="Time from sending a batched request to receiving its response.",
                queries=(
                    Query(
                        f"{_METADATA_SELECTOR.sum_rate('ostraka_commit_seconds_total')} / clamp_min("
                        f"{_METADATA_SELECTOR.sum_rate('ostraka_commits_total')}, 0.001)",
                        "writes",
                    ),
                    Query(
                        f"{STORE.sum_rate('ostraka_metadata_read_seconds_total')} / clamp_min("
                        f"{STORE.sum_rate('ostraka_metadata_read_calls_total')}, 0.001)",
                        "reads",
                    ),
                ),
                unit="s",
                width=6,
            ),
        ),
        "etcd": (
            tile(
                title="Quota used",
                description="At 100%, etcd rejects writes until it is compacted and defragmented.",
                queries=(
                    Query(
                        f"{_FILE_SIZE} / {_QUOTA} or "
                        f"{STORE.max('etcd_mvcc_db_total_size_in_bytes')} / {_ETCD_QUOTA}"
                    ),
                ),
                unit="percentunit",
                width=4,
                colors={0: GREEN, 0.7: AMBER, 0.8: RED},
                height=8,
            ),
            tile(
                title="Remaining object capacity",
                description=f"Estimated at {OBJECT_SIZE_BYTES} bytes of metadata per object, "
                "which applies to simple objects with keys of up to about 140 bytes.",
                queries=(
                    first_of(
                        f"-1 * ({STORE.max('ostraka_postgres_in_use')} == 1)",
                        STORE.min("ostraka_metadata_objects_left"),
                        f"clamp_min(floor(({_ETCD_QUOTA}"
                        f" - {STORE.max('etcd_mvcc_db_total_size_in_use_in_bytes')})"
                        f" / {OBJECT_SIZE_BYTES}), 0)",
                    ),
                ),
                colors={1: NEUTRAL},
                words={-1: ("In PostgreSQL", NEUTRAL)},
                width=4,
                height=8,
            ),
            tile(
                title="Members with a leader",
                description="In a healthy cluster, this equals the number of members.",
                queries=(
                    first_of(STORE.sum("etcd_server_has_leader"), f"-1 * {_SINGLE_MACHINES}"),
                ),
                colors={1: NEUTRAL},
                words={-1: ("No etcd", NEUTRAL)},
                width=4,
                height=8,
            ),
            graph(
                title="Database size",
                description="Size on disk and size in use. Defragmentation frees the difference.",
                queries=(
                    STORE.max(
                        "etcd_mvcc_db_total_size_in_bytes",
                        "{{instance}} on disk",
                        by="instance",
                    ),
                    STORE.max(
                        "etcd_mvcc_db_total_size_in_use_in_bytes",
                        "{{instance}} in use",
                        by="instance",
                    ),
                ),
                unit="bytes",
                width=12,
            ),
            graph(
                title="WAL fsync p99 latency",
                description="Every commit waits for this fsync. Above 10 ms, the disk is too slow.",
                queries=(
                    STORE.quantile(0.99, "etcd_disk_wal_fsync_duration_seconds", by="instance"),
                ),
                unit="s",
            ),
            graph(
                title="Backend commit p99 latency",
                description="Above 25 ms, the disk is too slow.",
                queries=(
                    STORE.quantile(
                        0.99, "etcd_disk_backend_commit_duration_seconds", by="instance"
                    ),
                ),
                unit="s",
            ),
            graph(
                title="Leader changes",
                description="Leader changes per hour. Each one pauses writes for a second or two.",
                queries=(
                    Query(
                        "max by (instance) (increase("
                        f"{STORE.series('etcd_server_leader_changes_seen_total')}[1h]))",
                        "{{instance}}",
                    ),
                ),
            ),
            graph(
                title="Keys",
                description="Number of keys in etcd, including all of Ostraka's records.",
                queries=(STORE.max("etcd_debugging_mvcc_keys_total", "{{job}}"),),
            ),
            graph(
                title="Proposals",
                description="Applied and failed Raft proposals per second.",
                queries=(
                    STORE.max_rate("etcd_server_proposals_applied_total", "applied"),
                    STORE.sum_rate("etcd_server_proposals_failed_total", "failed"),
                ),
                unit="ops",
            ),
        ),
    },
)
