"""The PostgreSQL dashboard: availability, size and the metadata writer's commits."""

from ops.dashboards.model import GREEN_FROM_TWO, Dashboard, Panel, PanelType, Query, Row
from ops.dashboards.queries import STORE

_IS_POSTGRES_IN_USE = STORE.max("ostraka_postgres_in_use")
_FILE_SIZE = STORE.where('kind="file"').max("ostraka_metadata_size_bytes")
_COMMITS = STORE.max_rate("ostraka_postgres_commits_total", "commits")
_COMMIT_SECONDS = STORE.max_rate("ostraka_postgres_commit_seconds_total")

POSTGRES = Dashboard(
    name="postgresql",
    title="PostgreSQL",
    description="Availability, size and latency of the database that holds a large cluster's "
    "records. All values are 0 in other stores.",
    rows=(
        Row(
            "Database",
            (
                Panel(
                    title="Records in PostgreSQL",
                    description="1 once the records are in PostgreSQL, and 0 before.",
                    queries=(_IS_POSTGRES_IN_USE,),
                    kind=PanelType.NUMBER,
                    height=5,
                ),
                Panel(
                    title="Connected standbys",
                    description="Without a standby, all requests fail, unless the database is "
                    "meant to be a single server.",
                    queries=(STORE.max("ostraka_postgres_standbys"),),
                    kind=PanelType.NUMBER,
                    height=5,
                    thresholds=GREEN_FROM_TWO,
                ),
                Panel(
                    title="Working metadata writers",
                    description="Keepers that can write to the database. One is active, and the "
                    "others can take over.",
                    queries=(STORE.max("ostraka_postgres_writers"),),
                    kind=PanelType.NUMBER,
                    height=5,
                    thresholds=GREEN_FROM_TWO,
                ),
                Panel(
                    title="Database size",
                    description="Size of Ostraka's tables and indexes. Ostraka cannot see how much "
                    "space the database's disk has left.",
                    queries=(Query(f"{_FILE_SIZE} * {_IS_POSTGRES_IN_USE}", "size"),),
                    unit="bytes",
                ),
                Panel(
                    title="Records",
                    description="PostgreSQL's estimate, and the progress of a move from etcd.",
                    queries=(
                        STORE.max("ostraka_postgres_records", "records"),
                        STORE.max("ostraka_postgres_moved_records", "copied by the move"),
                    ),
                ),
                Panel(
                    title="Connections",
                    description="Connections to the primary from all programs, and their limit.",
                    queries=(
                        STORE.max("ostraka_postgres_connections", "open"),
                        STORE.max("ostraka_postgres_connections_max", "limit"),
                    ),
                ),
            ),
        ),
        Row(
            "Metadata writer",
            (
                Panel(
                    title="Transactions and commits",
                    description="Concurrent transactions share a commit. An idle writer commits "
                    "twice a second.",
                    queries=(
                        STORE.max_rate("ostraka_postgres_requests_total", "transactions"),
                        _COMMITS,
                    ),
                    unit="ops",
                    width=12,
                ),
                Panel(
                    title="Mean commit latency",
                    description="Time until the primary and a standby have flushed a batch. Every "
                    "write waits for one.",
                    queries=(Query(f"{_COMMIT_SECONDS} / clamp_min({_COMMITS}, 0.001)", "mean"),),
                    unit="s",
                    width=12,
                ),
            ),
        ),
    ),
)
