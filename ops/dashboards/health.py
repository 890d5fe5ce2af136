"""The main dashboard: durability, capacity, client errors and repairs."""

from grafana_foundation_sdk.builders import stat

from ops.dashboards.frame import store_dashboard
from ops.dashboards.overview import (
    CAPACITY_BYTES,
    FAILED_REQUESTS,
    FIRST_SCREEN,
    FREE_BYTES,
    state_over_time,
)
from ops.dashboards.panels import AMBER, GREEN, NEUTRAL, RED, bars, graph, recolor, tile
from ops.dashboards.queries import STORE, Query, aggregate

_PARITY_SELECTOR = STORE.where('kind="parity"')
_LAST_SUCCESS = STORE.max("ostraka_background_last_success_timestamp_seconds", by="job, duty")
_GARBAGE = STORE.max("ostraka_garbage_pending", "garbage")
_GARBAGE_LIMIT = STORE.max("ostraka_garbage_slowed_from")
_REQUESTS = STORE.sum_rate("ostraka_requests_total")
_SERVER_ERRORS = aggregate(
    "sum",
    f"{FAILED_REQUESTS.rate('ostraka_requests_total')} or 0 * {STORE.rate('ostraka_requests_total')}",
)


def _tolerance_panel(title: str, description: str, metric: str, unit: str = "short") -> stat.Panel:
    query = STORE.max(metric, "{{job}}: {{tolerance}}", by="job, tolerance")
    return (
        tile(title=title, description=description, queries=(query,), unit=unit, width=12)
        .override_by_regexp("/: lost$/", recolor({0: NEUTRAL, 1: RED}))
        .override_by_regexp("/: 0$/", recolor({0: NEUTRAL, 1: AMBER}))
    )


def _by_background_job(metric: str) -> Query:
    return STORE.max(metric, "{{duty}}, {{unit}}", by="job, duty, unit")


def _only_positive_values(query: Query) -> Query:
    return Query(f"{query} > 0", query.legend)


HEALTH = store_dashboard(
    name="health",
    title="Health",
    description="Overview of health, redundancy, capacity, client requests and background jobs.",
    first_screen=FIRST_SCREEN,
    rows={
        "History and canary": (
            state_over_time(),
            graph(
                title="Problems over time",
                description="Current problems by code. `ostraka admin status` explains each one.",
                queries=(
                    Query(
                        'max by (job, problem) (ostraka_health_problems{job=~"$job"}) > 0'
                        ' or on (job) max by (job) (ostraka_health_problems{job=~"$job"})',
                        "{{problem}}",
                    ),
                ),
                width=12,
            ),
            graph(
                title="Failures tolerated over time",
                description="How many more drives, machines, zones and etcd members can fail."
                " Negative when too many have failed.",
                queries=(STORE.min("ostraka_tolerance", by="job, domain"),),
                width=12,
                minimum=None,
            ),
            graph(
                title="Canary",
                description="1 while the test requests of every gateway and keeper succeed.",
                queries=(STORE.min("ostraka_canary_success", by="job, step"),),
                width=12,
            ),
            graph(
                title="Canary latency",
                description="Duration of the slowest process's last test request.",
                queries=(STORE.max("ostraka_canary_duration_seconds", by="job, step"),),
                unit="s",
                width=12,
            ),
        ),
        "Redundancy": (
            _tolerance_panel(
                "Blobs by remaining tolerance",
                "Number of blobs (the data of objects and parts) by how many more drive "
                "failures they survive. In a healthy store, all are at m, the number of "
                "parity shards. Lost blobs are unreadable until their drives return.",
                "ostraka_stored_blobs",
            ),
            _tolerance_panel(
                "Bytes by remaining tolerance",
                "Logical size of the blobs at each tolerance, without erasure coding overhead.",
                "ostraka_stored_blob_bytes",
                "bytes",
            ),
            tile(
                title="Configured tolerance",
                description="Number of parity shards (m) in the scheme for new objects.",
                queries=(_PARITY_SELECTOR.max("ostraka_scheme_shards"),),
                width=8,
            ),
            tile(
                title="Write quorum",
                description="Whether the metadata store and at least m + 1 drives accept writes.",
                queries=(STORE.max("ostraka_write_quorum"),),
                words={0: ("No", RED), 1: ("Yes", GREEN)},
                width=8,
            ),
            tile(
                title="Pending repairs",
                description="Shards that are known to be missing or damaged. Also shows 1 "
                "while the storage process is unreachable.",
                queries=(STORE.max("ostraka_repairs_pending"),),
                colors={0: GREEN, 1: AMBER},
                width=8,
            ),
            graph(
                title="Remaining tolerance",
                description="Current and configured number of tolerated drive failures, over time.",
                queries=(
                    STORE.min("ostraka_remaining_tolerance", "current"),
                    _PARITY_SELECTOR.max("ostraka_scheme_shards", "configured"),
                ),
                width=12,
            ),
            graph(
                title="Drives by state",
                description="Number of drives in each state.",
                queries=(
                    aggregate(
                        "sum",
                        STORE.max("ostraka_drive_state", by="job, drive, state"),
                        by="job, state",
                    ),
                ),
                width=12,
                stacked=True,
            ),
        ),
        "Rebuild and rebalancing": (
            graph(
                title="Data left",
                description="Estimated shard bytes that remain to be rebuilt or moved.",
                queries=(STORE.max("ostraka_recovery_left_bytes", "left"),),
                unit="bytes",
            ),
            graph(
                title="Recovery rate",
                description="Shard bytes that all keepers rebuild or move per second.",
                queries=(STORE.max("ostraka_recovery_throughput_bytes", "rate"),),
                unit="Bps",
            ),
            graph(
                title="Time remaining",
                description="Estimated time until the rebuild or rebalancing finishes.",
                queries=(STORE.max("ostraka_recovery_eta_seconds", "remaining"),),
                unit="s",
            ),
            graph(
                title="Partitions left",
                description="Partitions that still need rebuilds or moves, and the keepers "
                "that share this work.",
                queries=(
                    STORE.max("ostraka_recovery_partitions_left", "partitions"),
                    STORE.max("ostraka_recovery_keepers", "keepers"),
                ),
                width=12,
            ),
            graph(
                title="Recovery speed",
                description="The level that `ostraka admin settings set --recovery-speed` "
                "selects. It limits background work on drives that clients use.",
                queries=(
                    _only_positive_values(STORE.max("ostraka_recovery_speed", by="job, level")),
                ),
                width=12,
            ),
        ),
        "Capacity": (
            graph(
                title="Usable space",
                description="Total and free space after erasure coding. Drives on one disk count "
                "once, and offline drives do not count.",
                queries=(CAPACITY_BYTES, FREE_BYTES),
                unit="bytes",
                width=12,
            ),
            bars(
                title="Fullest drives",
                description="The five drives with the lowest percentage of free space.",
                queries=(
                    Query(
                        'topk(5, 1 - min by (job, drive) (ostraka_drive_free_bytes{job=~"$job"}'
                        ' / ostraka_drive_capacity_bytes{job=~"$job"}))',
                        "{{drive}}",
                    ),
                ),
                width=12,
            ),
        ),
        "Client requests": (
            graph(
                title="Requests",
                description="Requests per second.",
                queries=(_REQUESTS,),
                unit="reqps",
            ),
            graph(
                title="Server error rate",
                description="Percentage of requests that fail with InternalError, "
                "ServiceUnavailable, SlowDown or another 5xx response.",
                queries=(Query(f"{_SERVER_ERRORS} / {_REQUESTS}"),),
                unit="percentunit",
            ),
            graph(
                title="Throughput",
                description="Bytes per second in request and response bodies.",
                queries=(
                    STORE.sum_rate("ostraka_received_bytes_total", "in"),
                    STORE.sum_rate("ostraka_sent_bytes_total", "out"),
                ),
                unit="Bps",
            ),
        ),
        "Background jobs": (
            graph(
                title="Repair",
                description="Shards waiting for repair, and shards rebuilt per second.",
                queries=(
                    STORE.max("ostraka_repairs_pending", "pending"),
                    STORE.max_rate("ostraka_repairs_total", "rebuilt per second"),
                ),
            ),
            graph(
                title="Garbage and orphans",
                description="Garbage is deleted or overwritten blobs whose space has not been "
                "freed yet. Orphans are shards that no record refers to; they are quarantined "
                "after a grace period.",
                queries=(_GARBAGE, STORE.max("ostraka_orphan_shards", "orphan shards")),
            ),
            graph(
                title="Space retained for downloads and orphans",
                description="An object that is overwritten or deleted during a download is "
                "retained until the download ends. Orphans are retained for their retention "
                "period.",
                queries=(
                    STORE.max("ostraka_garbage_read_bytes", "downloads"),
                    STORE.max("ostraka_set_aside_bytes", "orphans"),
                ),
                unit="bytes",
            ),
            graph(
                title="Garbage backlog",
                description="Pending garbage as a percentage of its limit. Overwrites and "
                "deletes are throttled from 100% and rejected at 200%.",
                queries=(Query(f"{_GARBAGE} / {_GARBAGE_LIMIT}", "waiting"),),
                unit="percentunit",
            ),
            graph(
                title="Writes throttled by garbage backlog",
                description="Overwrites and deletes per second that were delayed or rejected "
                "because too much garbage is waiting to be collected.",
                queries=(
                    STORE.sum_rate("ostraka_garbage_slowed_commits_total", "throttled"),
                    STORE.sum_rate("ostraka_garbage_refused_commits_total", "rejected"),
                ),
            ),
            graph(
                title="Map epoch",
                description="Version of the current cluster map. It increases with every "
                "change to drives or schemes.",
                queries=(STORE.max("ostraka_map_epoch", "epoch"),),
            ),
            graph(
                title="Pending moves",
                description="Earlier map epochs that are still open, and shards that are not "
                "yet on the drive that the current map assigns them.",
                queries=(
                    STORE.max("ostraka_map_open_epochs", "open epochs"),
                    STORE.max("ostraka_misplaced_shards", "misplaced shards"),
                ),
            ),
            graph(
                title="Age of the redundancy count",
                description="Time since the keeper last counted blobs by remaining tolerance. "
                "Newer writes may not be included.",
                queries=(
                    Query(f"time() - {STORE.max('ostraka_inventory_timestamp_seconds')}", "age"),
                ),
                unit="s",
            ),
            graph(
                title="Blobs with estimated tolerance",
                description="The keeper tracks a limited number of drive sets individually. "
                "For blobs on other sets, the reported tolerance is a lower bound.",
                queries=(STORE.max("ostraka_coarse_blobs", "blobs"),),
            ),
            graph(
                title="Background job rate",
                description="Work that each of the keeper's jobs completes per second, in the "
                "job's own unit.",
                queries=(_by_background_job("ostraka_background_rate"),),
            ),
            graph(
                title="Background job backlog",
                description="Remaining work of each of the keeper's jobs, in the job's own "
                "unit, if it is known.",
                queries=(_by_background_job("ostraka_background_left"),),
            ),
            graph(
                title="Background job time remaining",
                description="Estimated time until each job finishes at its current rate. 0 "
                "when no work is left.",
                queries=(STORE.max("ostraka_background_eta_seconds", by="job, duty"),),
                unit="s",
            ),
            graph(
                title="Stalled background jobs",
                description="How long each stalled job has made no progress. 0 for a job that "
                "works or rests.",
                queries=(STORE.max("ostraka_background_stalled_seconds", by="job, duty"),),
                unit="s",
            ),
            graph(
                title="Background job failures",
                description="Failed steps of each job per second. A failed step is retried.",
                queries=(STORE.max_rate("ostraka_background_failures_total", by="job, duty"),),
            ),
            graph(
                title="Time since a job's last success",
                description="Age of each job's last successful step. It grows while a job rests "
                "or is in a long step.",
                queries=(Query(f"time() - {_LAST_SUCCESS}", _LAST_SUCCESS.legend),),
                unit="s",
            ),
            graph(
                title="Scrub",
                description="Shards verified and blobs decoded per second.",
                queries=(
                    STORE.max_rate("ostraka_scrub_shards_total", "shards"),
                    STORE.max_rate("ostraka_scrub_decoded_blobs_total", "decoded blobs"),
                ),
            ),
            graph(
                title="Scrub throughput",
                description="Bytes verified per second. A pass has a fixed duration, so the "
                "rate grows with the amount of stored data.",
                queries=(STORE.max_rate("ostraka_scrub_bytes_total", "bytes"),),
                unit="Bps",
            ),
            graph(
                title="Scrub results",
                description="Damaged shards (repaired immediately), shards skipped because "
                "their drive failed, and blobs whose decoded content differs from what was "
                "stored (should always be 0).",
                queries=(
                    STORE.max("ostraka_scrub_damaged_shards_total", "damaged"),
                    STORE.max("ostraka_scrub_skipped_shards_total", "skipped"),
                    STORE.max("ostraka_scrub_different_blobs_total", "mismatched blobs"),
                ),
            ),
            graph(
                title="Damaged metadata records",
                description="Records that cannot be decoded and could not be repaired from "
                "the drives.",
                queries=(STORE.max("ostraka_metadata_records_damaged"),),
            ),
            graph(
                title="Oldest scrub age",
                description="Time since the least recently scrubbed data was verified. By "
                "default, a pass takes 14 days.",
                queries=(STORE.max("ostraka_scrub_oldest_age_seconds", "oldest"),),
                unit="s",
            ),
            graph(
                title="Metadata snapshot age",
                description="The keeper copies the metadata to the drives as a snapshot plus "
                "later changes. A rebuild from the drives would miss changes that are newer "
                "than this.",
                queries=(STORE.max("ostraka_snapshot_age_seconds", "age"),),
                unit="s",
            ),
            graph(
                title="Metadata snapshot size",
                description="Size of the latest snapshot plus later changes. It drops when a "
                "new snapshot starts.",
                queries=(STORE.max("ostraka_snapshot_bytes", "bytes"),),
                unit="bytes",
            ),
            graph(
                title="Metadata snapshot progress",
                description="Whether a snapshot is running, the keys copied so far, and the "
                "parts written per second. Also shows whether a rebuild, or metadata restored "
                "from a backup, is waiting for confirmation.",
                queries=(
                    STORE.max("ostraka_snapshot_running", "running"),
                    STORE.max("ostraka_snapshot_keys", "keys"),
                    STORE.max_rate("ostraka_snapshot_parts_total", "parts per second"),
                    STORE.max("ostraka_rebuild_unconfirmed", "unconfirmed rebuild"),
                    STORE.max("ostraka_metadata_behind", "metadata older than the drives"),
                ),
            ),
            graph(
                title="Lifecycle",
                description="Objects, versions, delete markers and uploads that lifecycle "
                'rules expire or transition per second. The outcome "unreadable" counts '
                "damaged records.",
                queries=(STORE.max_rate("ostraka_lifecycle_records_total", by="job, outcome"),),
            ),
            graph(
                title="Lifecycle transition throughput",
                description="Stored bytes moved to other storage classes per second.",
                queries=(STORE.max_rate("ostraka_lifecycle_transitioned_bytes_total", "{{job}}"),),
                unit="Bps",
            ),
            graph(
                title="Degraded reads and writes",
                description="Per second: reads that had to reconstruct data, reads that failed "
                "because the data is unreadable, and writes that skipped a drive or were "
                "stored at reduced width.",
                queries=(
                    STORE.sum_rate("ostraka_degraded_reads_total", "reads"),
                    STORE.sum_rate("ostraka_unreadable_reads_total", "failed reads"),
                    STORE.sum_rate("ostraka_degraded_writes_total", "writes"),
                ),
                unit="reqps",
            ),
        ),
    },
)
