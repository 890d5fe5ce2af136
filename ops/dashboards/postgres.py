"""The PostgreSQL dashboard: availability, size and the metadata writer's commits."""

from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import AMBER, GREEN, NEUTRAL, graph, tile
from ops.dashboards.queries import STORE, Query, first_of, jobs_with
from ops.health.problems import Code

_IS_POSTGRES_IN_USE = STORE.max("ostraka_postgres_in_use")
_FILE_SIZE = STORE.where('kind="file"').max("ostraka_metadata_size_bytes")
_COMMITS = STORE.max_rate("ostraka_postgres_commits_total", "commits")
_COMMIT_SECONDS = STORE.max_rate("ostraka_postgres_commit_seconds_total")
_NOT_IN_USE = f"({_IS_POSTGRES_IN_USE} == 0) - 1"
_SINGLE_SERVER = "-2 * " + jobs_with(
    STORE.where(f'problem="{Code.POSTGRES_SINGLE_SERVER}"').series("ostraka_health_problems")
    + " > 0"
)
_WORDS = {-1: ("Not in use", NEUTRAL), -2: ("Single server", NEUTRAL)}

POSTGRES = store_dashboard(
    name="postgresql",
    title="PostgreSQL",
    description="Availability, size and latency of the database that holds a large cluster's "
    "records. All values are 0 in other stores.",
    rows={
        "Database": (
            tile(
                title="Records in PostgreSQL",
                description="Whether the records are in PostgreSQL.",
                queries=(_IS_POSTGRES_IN_USE,),
                words={0: ("No", NEUTRAL), 1: ("Yes", NEUTRAL)},
                width=8,
            ),
            tile(
                title="Connected standbys",
                description="Without a standby, all requests fail, unless the database is "
                "meant to be a single server.",
                queries=(
                    first_of(_NOT_IN_USE, _SINGLE_SERVER, STORE.min("ostraka_postgres_standbys")),
                ),
                colors={1: AMBER, 2: GREEN},
                words=_WORDS,
                width=8,
            ),
            tile(
                title="Working metadata writers",
                description="Keepers that can write to the database. One is active, and the "
                "others can take over.",
                queries=(first_of(_NOT_IN_USE, STORE.max("ostraka_postgres_writers")),),
                colors={1: AMBER, 2: GREEN},
                words=_WORDS,
                width=8,
            ),
            graph(
                title="Database size",
                description="Size of Ostraka's tables and indexes. Ostraka cannot see how much "
                "space the database's disk has left.",
                queries=(Query(f"{_FILE_SIZE} * {_IS_POSTGRES_IN_USE}", "size"),),
                unit="bytes",
            ),
            graph(
                title="Records",
                description="PostgreSQL's estimate, and the progress of a move from etcd.",
                queries=(
                    STORE.max("ostraka_postgres_records", "records"),
                    STORE.max("ostraka_postgres_moved_records", "copied by the move"),
                ),
            ),
            graph(
                title="Connections",
                description="Connections to the primary from all programs, and their limit.",
                queries=(
                    STORE.max("ostraka_postgres_connections", "open"),
                    STORE.max("ostraka_postgres_connections_max", "limit"),
                ),
            ),
        ),
        "Metadata writer": (
            graph(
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
            graph(
                title="Mean commit latency",
                description="Time until the primary and a standby have flushed a batch. Every "
                "write waits for one.",
                queries=(Query(f"{_COMMIT_SECONDS} / clamp_min({_COMMITS}, 0.001)", "mean"),),
                unit="s",
                width=12,
            ),
        ),
    },
)
