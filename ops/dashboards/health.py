"""The main dashboard: durability, capacity, client errors and repairs."""

from ops.dashboards.model import GREEN_FROM_TWO, Dashboard, Panel, PanelType, Query, Row, Threshold
from ops.dashboards.queries import STORE, aggregate

_PARITY_SELECTOR = STORE.where('kind="parity"')
_CAPACITY = aggregate("sum", STORE.max("ostraka_drive_capacity_bytes", by="job, drive"), "capacity")
_FREE_BYTES = aggregate("sum", STORE.max("ostraka_drive_free_bytes", by="job, drive"), "free")
_GARBAGE = STORE.max("ostraka_garbage_pending", "garbage")
_GARBAGE_LIMIT = STORE.max("ostraka_garbage_slowed_from")
_REQUESTS = STORE.sum_rate("ostraka_requests_total")
_FAILED = STORE.where('code=~"InternalError|ServiceUnavailable|SlowDown|5.."')
_SERVER_ERRORS = aggregate(
    "sum", f"{_FAILED.rate('ostraka_requests_total')} or 0 * {STORE.rate('ostraka_requests_total')}"
)
GREEN_AT_ZERO = (Threshold(None, "green"), Threshold(1, "orange"))


def _tolerance_panel(title: str, description: str, metric: str, unit: str = "short") -> Panel:
    return Panel(
        title=title,
        description=description,
        queries=(STORE.max(metric, by="job, tolerance"),),
        unit=unit,
        kind=PanelType.NUMBER,
        width=12,
        height=5,
    )


def _by_background_job(metric: str) -> Query:
    return STORE.max(metric, "{{duty}}, {{unit}}", by="job, duty, unit")


def _only_positive_values(query: Query) -> Query:
    return Query(f"{query} > 0", query.legend)


HEALTH = Dashboard(
    name="health",
    title="Health",
    description="Overview of health, redundancy, capacity, client requests and background jobs.",
    rows=(
        Row(
            "Health",
            (
                Panel(
                    title="State",
                    description="The state that `ostraka admin status` shows. Two lines mean that "
                    "gateways disagree.",
                    queries=(
                        _only_positive_values(STORE.max("ostraka_health_state", by="job, state")),
                    ),
                ),
                Panel(
                    title="Problems",
                    description="Current problems by code. `ostraka admin status` explains each "
                    "one.",
                    queries=(
                        Query(
                            'max by (job, problem) (ostraka_health_problems{job=~"$job"}) > 0'
                            ' or on (job) max by (job) (ostraka_health_problems{job=~"$job"})',
                            "{{problem}}",
                        ),
                    ),
                ),
                Panel(
                    title="Failures tolerated",
                    description="How many more drives, machines, zones and etcd members can fail."
                    " Negative when too many have failed.",
                    queries=(STORE.min("ostraka_tolerance", by="job, domain"),),
                ),
                Panel(
                    title="Canary",
                    description="1 while the test requests of every gateway and keeper succeed.",
                    queries=(STORE.min("ostraka_canary_success", by="job, step"),),
                    width=12,
                ),
                Panel(
                    title="Canary latency",
                    description="Duration of the slowest process's last test request.",
                    queries=(STORE.max("ostraka_canary_duration_seconds", by="job, step"),),
                    unit="s",
                    width=12,
                ),
            ),
        ),
        Row(
            "Redundancy",
            (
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
                Panel(
                    title="Drive failures tolerated",
                    description="How many more drives can fail before the least redundant object "
                    "is lost. In a healthy store, this equals the number of parity shards.",
                    queries=(STORE.min("ostraka_remaining_tolerance"),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                    thresholds=GREEN_FROM_TWO,
                ),
                Panel(
                    title="Configured tolerance",
                    description="Number of parity shards (m) in the scheme for new objects.",
                    queries=(_PARITY_SELECTOR.max("ostraka_scheme_shards"),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                ),
                Panel(
                    title="Write quorum",
                    description="1 while the metadata store and at least m + 1 drives accept "
                    "writes.",
                    queries=(STORE.max("ostraka_write_quorum"),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                    thresholds=(Threshold(None, "red"), Threshold(1, "green")),
                ),
                Panel(
                    title="Pending repairs",
                    description="Shards that are known to be missing or damaged. Also shows 1 "
                    "while the storage process is unreachable.",
                    queries=(STORE.max("ostraka_repairs_pending"),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                    thresholds=GREEN_AT_ZERO,
                ),
                Panel(
                    title="Remaining tolerance",
                    description="Current and configured number of tolerated drive failures, over "
                    "time.",
                    queries=(
                        STORE.min("ostraka_remaining_tolerance", "current"),
                        _PARITY_SELECTOR.max("ostraka_scheme_shards", "configured"),
                    ),
                    width=12,
                ),
                Panel(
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
        ),
        Row(
            "Rebuild and rebalancing",
            (
                Panel(
                    title="Data left",
                    description="Estimated shard bytes that remain to be rebuilt or moved.",
                    queries=(STORE.max("ostraka_recovery_left_bytes", "left"),),
                    unit="bytes",
                ),
                Panel(
                    title="Recovery rate",
                    description="Shard bytes that all keepers rebuild or move per second.",
                    queries=(STORE.max("ostraka_recovery_throughput_bytes", "rate"),),
                    unit="Bps",
                ),
                Panel(
                    title="Time remaining",
                    description="Estimated time until the rebuild or rebalancing finishes.",
                    queries=(STORE.max("ostraka_recovery_eta_seconds", "remaining"),),
                    unit="s",
                ),
                Panel(
                    title="Partitions left",
                    description="Partitions that still need rebuilds or moves, and the keepers "
                    "that share this work.",
                    queries=(
                        STORE.max("ostraka_recovery_partitions_left", "partitions"),
                        STORE.max("ostraka_recovery_keepers", "keepers"),
                    ),
                    width=12,
                ),
                Panel(
                    title="Recovery speed",
                    description="The level that `ostraka admin settings set --recovery-speed` "
                    "selects. It limits background work on drives that clients use.",
                    queries=(
                        _only_positive_values(STORE.max("ostraka_recovery_speed", by="job, level")),
                    ),
                    width=12,
                ),
            ),
        ),
        Row(
            "Capacity",
            (
                Panel(
                    title="Space used",
                    description="Percentage of the total drive capacity that is in use.",
                    queries=(Query(f"1 - {_FREE_BYTES} / {_CAPACITY}"),),
                    unit="percentunit",
                    kind=PanelType.NUMBER,
                    width=6,
                    maximum=1,
                    thresholds=(
                        Threshold(None, "green"),
                        Threshold(0.75, "orange"),
                        Threshold(0.85, "red"),
                    ),
                ),
                Panel(
                    title="Raw capacity",
                    description="Total and free space of all drives, including erasure coding "
                    "overhead.",
                    queries=(_CAPACITY, _FREE_BYTES),
                    unit="bytes",
                    width=9,
                ),
                Panel(
                    title="Fullest drives",
                    description="The five drives with the lowest percentage of free space.",
                    queries=(
                        Query(
                            'topk(5, 1 - min by (job, drive) (ostraka_drive_free_bytes{job=~"$job"}'
                            ' / ostraka_drive_capacity_bytes{job=~"$job"}))',
                            "{{drive}}",
                        ),
                    ),
                    unit="percentunit",
                    kind=PanelType.BARS,
                    width=9,
                    maximum=1,
                ),
            ),
        ),
        Row(
            "Client requests",
            (
                Panel(
                    title="Requests",
                    description="Requests per second.",
                    queries=(_REQUESTS,),
                    unit="reqps",
                ),
                Panel(
                    title="Server error rate",
                    description="Percentage of requests that fail with InternalError, "
                    "ServiceUnavailable, SlowDown or another 5xx response.",
                    queries=(Query(f"{_SERVER_ERRORS} / {_REQUESTS}"),),
                    unit="percentunit",
                ),
                Panel(
                    title="Throughput",
                    description="Bytes per second in request and response bodies.",
                    queries=(
                        STORE.sum_rate("ostraka_received_bytes_total", "in"),
                        STORE.sum_rate("ostraka_sent_bytes_total", "out"),
                    ),
                    unit="Bps",
                ),
            ),
        ),
        Row(
            "Background jobs",
            (
                Panel(
                    title="Repair",
                    description="Shards waiting for repair, and shards rebuilt per second.",
                    queries=(
                        STORE.max("ostraka_repairs_pending", "pending"),
                        STORE.max_rate("ostraka_repairs_total", "rebuilt per second"),
                    ),
                ),
                Panel(
                    title="Garbage and orphans",
                    description="Garbage is deleted or overwritten blobs whose space has not been "
                    "freed yet. Orphans are shards that no record refers to; they are quarantined "
                    "after a grace period.",
                    queries=(_GARBAGE, STORE.max("ostraka_orphan_shards", "orphan shards")),
                ),
                Panel(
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
                Panel(
                    title="Garbage backlog",
                    description="Pending garbage as a percentage of its limit. Overwrites and "
                    "deletes are throttled from 100% and rejected at 200%.",
                    queries=(Query(f"{_GARBAGE} / {_GARBAGE_LIMIT}", "waiting"),),
                    unit="percentunit",
                ),
                Panel(
                    title="Writes throttled by garbage backlog",
                    description="Overwrites and deletes per second that were delayed or rejected "
                    "because too much garbage is waiting to be collected.",
                    queries=(
                        STORE.sum_rate("ostraka_garbage_slowed_commits_total", "throttled"),
                        STORE.sum_rate("ostraka_garbage_refused_commits_total", "rejected"),
                    ),
                ),
                Panel(
                    title="Map epoch",
                    description="Version of the current cluster map. It increases with every "
                    "change to drives or schemes.",
                    queries=(STORE.max("ostraka_map_epoch", "epoch"),),
                ),
                Panel(
                    title="Pending moves",
                    description="Earlier map epochs that are still open, and shards that are not "
                    "yet on the drive that the current map assigns them.",
                    queries=(
                        STORE.max("ostraka_map_open_epochs", "open epochs"),
                        STORE.max("ostraka_misplaced_shards", "misplaced shards"),
                    ),
                ),
                Panel(
                    title="Age of the redundancy count",
                    description="Time since the keeper last counted blobs by remaining tolerance. "
                    "Newer writes may not be included.",
                    queries=(
                        Query(
                            f"time() - {STORE.max('ostraka_inventory_timestamp_seconds')}", "age"
                        ),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Blobs with estimated tolerance",
                    description="The keeper tracks a limited number of drive sets individually. "
                    "For blobs on other sets, the reported tolerance is a lower bound.",
                    queries=(STORE.max("ostraka_coarse_blobs", "blobs"),),
                ),
                Panel(
                    title="Background job rate",
                    description="Work that each of the keeper's jobs completes per second, in the "
                    "job's own unit.",
                    queries=(_by_background_job("ostraka_background_rate"),),
                ),
                Panel(
                    title="Background job backlog",
                    description="Remaining work of each of the keeper's jobs, in the job's own "
                    "unit, if it is known.",
                    queries=(_by_background_job("ostraka_background_left"),),
                ),
                Panel(
                    title="Background job time remaining",
                    description="Estimated time until each job finishes at its current rate. 0 "
                    "when no work is left.",
                    queries=(STORE.max("ostraka_background_eta_seconds", by="job, duty"),),
                    unit="s",
                ),
                Panel(
                    title="Scrub",
                    description="Shards verified and blobs decoded per second.",
                    queries=(
                        STORE.max_rate("ostraka_scrub_shards_total", "shards"),
                        STORE.max_rate("ostraka_scrub_decoded_blobs_total", "decoded blobs"),
                    ),
                ),
                Panel(
                    title="Scrub throughput",
                    description="Bytes verified per second. A pass has a fixed duration, so the "
                    "rate grows with the amount of stored data.",
                    queries=(STORE.max_rate("ostraka_scrub_bytes_total", "bytes"),),
                    unit="Bps",
                ),
                Panel(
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
                Panel(
                    title="Damaged metadata records",
                    description="Records that cannot be decoded and could not be repaired from "
                    "the drives.",
                    queries=(STORE.max("ostraka_metadata_records_damaged"),),
                ),
                Panel(
                    title="Oldest scrub age",
                    description="Time since the least recently scrubbed data was verified. By "
                    "default, a pass takes 14 days.",
                    queries=(STORE.max("ostraka_scrub_oldest_age_seconds", "oldest"),),
                    unit="s",
                ),
                Panel(
                    title="Metadata snapshot age",
                    description="The keeper copies the metadata to the drives as a snapshot plus "
                    "later changes. A rebuild from the drives would miss changes that are newer "
                    "than this.",
                    queries=(STORE.max("ostraka_snapshot_age_seconds", "age"),),
                    unit="s",
                ),
                Panel(
                    title="Metadata snapshot size",
                    description="Size of the latest snapshot plus later changes. It drops when a "
                    "new snapshot starts.",
                    queries=(STORE.max("ostraka_snapshot_bytes", "bytes"),),
                    unit="bytes",
                ),
                Panel(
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
                Panel(
                    title="Lifecycle",
                    description="Objects, versions, delete markers and uploads that lifecycle "
                    'rules expire or transition per second. The outcome "unreadable" counts '
                    "damaged records.",
                    queries=(STORE.max_rate("ostraka_lifecycle_records_total", by="job, outcome"),),
                ),
                Panel(
                    title="Lifecycle transition throughput",
                    description="Stored bytes moved to other storage classes per second.",
                    queries=(
                        STORE.max_rate("ostraka_lifecycle_transitioned_bytes_total", "{{job}}"),
                    ),
                    unit="Bps",
                ),
                Panel(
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
        ),
    ),
)
