"""The drive dashboard: state, space, load, latency and group commits."""

from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import bars, graph
from ops.dashboards.queries import STORE, Query, Selector

_SELECTED_DRIVES = STORE.where('drive=~"$drive"')
FLUSH_MATCHER = 'operation="flush"'
_UNAVAILABLE_DRIVES = _SELECTED_DRIVES.where('state!~"up|recovering"')


def _mean_per_commit(total: str) -> Query:
    return STORE.mean(total, "ostraka_commits_total", by="kind")


def operation_rate(drives: Selector, *, by: str) -> Query:
    return drives.sum_rate("ostraka_shard_operations_total", by=by)


def mean_latency(drives: Selector, *, by: str) -> Query:
    return drives.mean(
        "ostraka_shard_operation_seconds_total", "ostraka_shard_operations_total", by=by
    )


DRIVES = store_dashboard(
    name="drives",
    title="Drives",
    description="State, capacity, operations, latency and errors of the selected drives.",
    variables={"drive": "ostraka_drive_capacity_bytes"},
    rows={
        "State and capacity": (
            graph(
                title="Unavailable and slow drives",
                description="1 for each drive that is failed, missing, full or slow.",
                queries=(
                    _UNAVAILABLE_DRIVES.max("ostraka_drive_state", by="drive, state"),
                    _SELECTED_DRIVES.max("ostraka_drive_slow", "{{drive}} slow", by="drive"),
                ),
                maximum=1,
            ),
            bars(
                title="Space used",
                description="Percentage of each drive's capacity that is in use.",
                queries=(
                    Query(
                        f"1 - max by (drive) ({_SELECTED_DRIVES.series('ostraka_drive_free_bytes')}"
                        f" / {_SELECTED_DRIVES.series('ostraka_drive_capacity_bytes')})",
                        "{{drive}}",
                    ),
                ),
            ),
            graph(
                title="Shards",
                description="Number of shards on each drive.",
                queries=(_SELECTED_DRIVES.max("ostraka_drive_shards", by="drive"),),
            ),
            graph(
                title="Drives per node",
                description="Number of drives in each state, as reported by each node.",
                queries=(STORE.max("ostraka_node_drives", by="node, state"),),
                width=24,
            ),
            graph(
                title="Space by drive class",
                description="Free space and capacity of the SSDs and of the hard disks, if the store uses drive classes.",
                queries=(
                    STORE.min(
                        "ostraka_drive_class_free_bytes",
                        "{{job}} {{drive_class}} free",
                        by="job, drive_class",
                    ),
                    STORE.max(
                        "ostraka_drive_class_capacity_bytes",
                        "{{job}} {{drive_class}} capacity",
                        by="job, drive_class",
                    ),
                ),
                unit="bytes",
                width=12,
            ),
            graph(
                title="Failures tolerated by drive class",
                description="How many more drives, machines and zones can fail for the objects on each drive class.",
                queries=(
                    STORE.min("ostraka_drive_class_tolerance", by="job, drive_class, domain"),
                ),
                width=12,
            ),
            graph(
                title="Errors",
                description="Failed operations per second.",
                queries=(_SELECTED_DRIVES.max_rate("ostraka_drive_errors_total", by="drive"),),
                width=12,
            ),
            graph(
                title="Quarantined shards",
                description="Shards that failed checksum verification. Repair replaces them.",
                queries=(_SELECTED_DRIVES.max("ostraka_drive_quarantined_shards", by="drive"),),
                width=12,
            ),
        ),
        "Operations": (
            graph(
                title="Operations by drive",
                description="Shard operations of all types per second.",
                queries=(operation_rate(_SELECTED_DRIVES, by="drive"),),
                unit="ops",
            ),
            graph(
                title="Operations by type",
                description="Shard operations per second on the selected drives.",
                queries=(operation_rate(_SELECTED_DRIVES, by="operation"),),
                unit="ops",
            ),
            graph(
                title="Throughput by operation",
                description="Shard bytes per second.",
                queries=(_SELECTED_DRIVES.sum_rate("ostraka_shard_bytes_total", by="operation"),),
                unit="Bps",
            ),
        ),
        "Latency": (
            graph(
                title="Mean latency by drive",
                description="A drive that is much slower than the others may be failing.",
                queries=(mean_latency(_SELECTED_DRIVES, by="drive"),),
                unit="s",
            ),
            graph(
                title="Mean latency by operation",
                description="Writes wait for flushes, so flush latency determines write latency.",
                queries=(mean_latency(_SELECTED_DRIVES, by="operation"),),
                unit="s",
            ),
            graph(
                title="Mean flush latency by drive",
                description="A flush makes a group of writes durable.",
                queries=(mean_latency(_SELECTED_DRIVES.where(FLUSH_MATCHER), by="drive"),),
                unit="s",
            ),
        ),
        "Group commits": (
            graph(
                title="Commits",
                description="Group commits per second, for shards and for metadata.",
                queries=(STORE.sum_rate("ostraka_commits_total", by="kind"),),
                unit="ops",
            ),
            graph(
                title="Writes per commit",
                description="Average number of writes that share one flush.",
                queries=(_mean_per_commit("ostraka_commit_members_total"),),
            ),
            graph(
                title="Mean commit latency",
                description="Time from the start of a group commit to the end of its flush.",
                queries=(_mean_per_commit("ostraka_commit_seconds_total"),),
                unit="s",
            ),
        ),
    },
)
