"""The main dashboard: durability, capacity, client errors and repairs."""

from ops.dashboards.model import Dashboard, Panel, PanelType, Query, Row, Threshold

RED_AT_ZERO = (Threshold(None, "red"), Threshold(1, "orange"), Threshold(2, "green"))
GREEN_AT_ZERO = (Threshold(None, "green"), Threshold(1, "orange"))


def _scrub_rate(counter: str, legend: str) -> Query:
    metric = f"ostraka_scrub_{counter}_total"
    return Query(f'max by (job) (rate({metric}{{job=~"$job"}}[$__rate_interval]))', legend)


def _scrub_total(counter: str, legend: str) -> Query:
    return Query(f'max by (job) (ostraka_scrub_{counter}_total{{job=~"$job"}})', legend)


def _tolerance_panel(title: str, description: str, metric: str, unit: str = "short") -> Panel:
    query = Query(f'max by (job, tolerance) ({metric}{{job=~"$job"}})', "{{tolerance}}")
    return Panel(
        title=title,
        description=description,
        queries=(query,),
        unit=unit,
        kind=PanelType.NUMBER,
        width=12,
        height=5,
    )


def _gauge_query(metric: str, legend: str) -> Query:
    return Query(f'max by (job) ({metric}{{job=~"$job"}})', legend)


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
                        Query(
                            'max by (job, state) (ostraka_health_state{job=~"$job"}) > 0',
                            "{{state}}",
                        ),
                    ),
                    width=8,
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
                    width=8,
                ),
                Panel(
                    title="Failures tolerated",
                    description="How many more drives, machines, zones and etcd members can fail."
                    " Negative when too many have failed.",
                    queries=(
                        Query(
                            'min by (job, domain) (ostraka_tolerance{job=~"$job"})', "{{domain}}"
                        ),
                    ),
                    width=8,
                ),
                Panel(
                    title="Canary",
                    description="1 while the test requests of every gateway and keeper succeed.",
                    queries=(
                        Query(
                            'min by (job, step) (ostraka_canary_success{job=~"$job"})', "{{step}}"
                        ),
                    ),
                    width=12,
                ),
                Panel(
                    title="Canary latency",
                    description="Duration of the slowest process's last test request.",
                    queries=(
                        Query(
                            'max by (job, step) (ostraka_canary_duration_seconds{job=~"$job"})',
                            "{{step}}",
                        ),
                    ),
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
                    queries=(Query('min by (job) (ostraka_remaining_tolerance{job=~"$job"})'),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                    thresholds=RED_AT_ZERO,
                ),
                Panel(
                    title="Configured tolerance",
                    description="Number of parity shards (m) in the scheme for new objects.",
                    queries=(
                        Query('max by (job) (ostraka_scheme_shards{job=~"$job",kind="parity"})'),
                    ),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                ),
                Panel(
                    title="Write quorum",
                    description="1 while the metadata store and at least m + 1 drives accept "
                    "writes.",
                    queries=(Query('max by (job) (ostraka_write_quorum{job=~"$job"})'),),
                    kind=PanelType.NUMBER,
                    width=6,
                    height=5,
                    thresholds=(Threshold(None, "red"), Threshold(1, "green")),
                ),
                Panel(
                    title="Pending repairs",
                    description="Shards that are known to be missing or damaged. Also shows 1 "
                    "while the storage process is unreachable.",
                    queries=(Query('max by (job) (ostraka_repairs_pending{job=~"$job"})'),),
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
                        Query('min by (job) (ostraka_remaining_tolerance{job=~"$job"})', "current"),
                        Query(
                            'max by (job) (ostraka_scheme_shards{job=~"$job",kind="parity"})',
                            "configured",
                        ),
                    ),
                    width=12,
                ),
                Panel(
                    title="Drives by state",
                    description="Number of drives in each state.",
                    queries=(
                        Query(
                            "sum by (job, state) (max by (job, drive, state)"
                            ' (ostraka_drive_state{job=~"$job"}))',
                            "{{state}}",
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
                    queries=(_gauge_query("ostraka_recovery_left_bytes", "left"),),
                    unit="bytes",
                ),
                Panel(
                    title="Recovery rate",
                    description="Shard bytes that all keepers rebuild or move per second.",
                    queries=(_gauge_query("ostraka_recovery_throughput_bytes", "rate"),),
                    unit="Bps",
                ),
                Panel(
                    title="Time remaining",
                    description="Estimated time until the rebuild or rebalancing finishes.",
                    queries=(_gauge_query("ostraka_recovery_eta_seconds", "remaining"),),
                    unit="s",
                ),
                Panel(
                    title="Partitions left",
                    description="Partitions that still need rebuilds or moves, and the keepers "
                    "that share this work.",
                    queries=(
                        _gauge_query("ostraka_recovery_partitions_left", "partitions"),
                        _gauge_query("ostraka_recovery_keepers", "keepers"),
                    ),
                    width=12,
                ),
                Panel(
                    title="Recovery speed",
                    description="The level that `ostraka admin settings set --recovery-speed` "
                    "selects. It limits background work on drives that clients use.",
                    queries=(
                        Query(
                            'max by (job, level) (ostraka_recovery_speed{job=~"$job"}) > 0',
                            "{{level}}",
                        ),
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
                    queries=(
                        Query(
                            "1 - sum by (job) (max by (job, drive)"
                            ' (ostraka_drive_free_bytes{job=~"$job"})) / sum by (job)'
                            ' (max by (job, drive) (ostraka_drive_capacity_bytes{job=~"$job"}))'
                        ),
                    ),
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
                    queries=(
                        Query(
                            "sum by (job) (max by (job, drive)"
                            ' (ostraka_drive_capacity_bytes{job=~"$job"}))',
                            "capacity",
                        ),
                        Query(
                            "sum by (job) (max by (job, drive)"
                            ' (ostraka_drive_free_bytes{job=~"$job"}))',
                            "free",
                        ),
                    ),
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
                    queries=(
                        Query(
                            "sum by (job) (rate(ostraka_requests_total"
                            '{job=~"$job"}[$__rate_interval]))'
                        ),
                    ),
                    unit="reqps",
                ),
                Panel(
                    title="Server error rate",
                    description="Percentage of requests that fail with InternalError, "
                    "ServiceUnavailable, SlowDown or another 5xx response.",
                    queries=(
                        Query(
                            "sum by (job) (rate(ostraka_requests_total"
                            '{job=~"$job",code=~"InternalError|ServiceUnavailable|SlowDown|5.."}'
                            "[$__rate_interval]) or 0 * rate(ostraka_requests_total"
                            '{job=~"$job"}[$__rate_interval])) / sum by (job)'
                            ' (rate(ostraka_requests_total{job=~"$job"}[$__rate_interval]))'
                        ),
                    ),
                    unit="percentunit",
                ),
                Panel(
                    title="Throughput",
                    description="Bytes per second in request and response bodies.",
                    queries=(
                        Query(
                            "sum by (job) (rate(ostraka_received_bytes_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "in",
                        ),
                        Query(
                            "sum by (job) (rate(ostraka_sent_bytes_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "out",
                        ),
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
                        Query('max by (job) (ostraka_repairs_pending{job=~"$job"})', "pending"),
                        Query(
                            "max by (job) (rate(ostraka_repairs_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "rebuilt per second",
                        ),
                    ),
                ),
                Panel(
                    title="Garbage and orphans",
                    description="Garbage is deleted or overwritten blobs whose space has not been "
                    "freed yet. Orphans are shards that no record refers to; they are quarantined "
                    "after a grace period.",
                    queries=(
                        Query('max by (job) (ostraka_garbage_pending{job=~"$job"})', "garbage"),
                        Query('max by (job) (ostraka_orphan_shards{job=~"$job"})', "orphan shards"),
                    ),
                ),
                Panel(
                    title="Space retained for downloads and orphans",
                    description="An object that is overwritten or deleted during a download is "
                    "retained until the download ends. Orphans are retained for their retention "
                    "period.",
                    queries=(
                        Query(
                            'max by (job) (ostraka_garbage_read_bytes{job=~"$job"})', "downloads"
                        ),
                        Query('max by (job) (ostraka_set_aside_bytes{job=~"$job"})', "orphans"),
                    ),
                    unit="bytes",
                ),
                Panel(
                    title="Garbage backlog",
                    description="Pending garbage as a percentage of its limit. Overwrites and "
                    "deletes are throttled from 100% and rejected at 200%.",
                    queries=(
                        Query(
                            'max by (job) (ostraka_garbage_pending{job=~"$job"})'
                            ' / max by (job) (ostraka_garbage_slowed_from{job=~"$job"})',
                            "waiting",
                        ),
                    ),
                    unit="percentunit",
                ),
                Panel(
                    title="Writes throttled by garbage backlog",
                    description="Overwrites and deletes per second that were delayed or rejected "
                    "because too much garbage is waiting to be collected.",
                    queries=(
                        Query(
                            "sum by (job) (rate(ostraka_garbage_slowed_commits_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "throttled",
                        ),
                        Query(
                            "sum by (job) (rate(ostraka_garbage_refused_commits_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "rejected",
                        ),
                    ),
                ),
                Panel(
                    title="Map epoch",
                    description="Version of the current cluster map. It increases with every "
                    "change to drives or schemes.",
                    queries=(_gauge_query("ostraka_map_epoch", "epoch"),),
                ),
                Panel(
                    title="Pending moves",
                    description="Earlier map epochs that are still open, and shards that are not "
                    "yet on the drive that the current map assigns them.",
                    queries=(
                        _gauge_query("ostraka_map_open_epochs", "open epochs"),
                        _gauge_query("ostraka_misplaced_shards", "misplaced shards"),
                    ),
                ),
                Panel(
                    title="Age of the redundancy count",
                    description="Time since the keeper last counted blobs by remaining tolerance. "
                    "Newer writes may not be included.",
                    queries=(
                        Query(
                            "time() - max by (job)"
                            ' (ostraka_inventory_timestamp_seconds{job=~"$job"})',
                            "age",
                        ),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Blobs with estimated tolerance",
                    description="The keeper tracks a limited number of drive sets individually. "
                    "For blobs on other sets, the reported tolerance is a lower bound.",
                    queries=(_gauge_query("ostraka_coarse_blobs", "blobs"),),
                ),
                Panel(
                    title="Background job rate",
                    description="Work that each of the keeper's jobs completes per second, in the "
                    "job's own unit.",
                    queries=(
                        Query(
                            'max by (job, duty, unit) (ostraka_background_rate{job=~"$job"})',
                            "{{duty}}, {{unit}}",
                        ),
                    ),
                ),
                Panel(
                    title="Background job backlog",
                    description="Remaining work of each of the keeper's jobs, in the job's own "
                    "unit, if it is known.",
                    queries=(
                        Query(
                            'max by (job, duty, unit) (ostraka_background_left{job=~"$job"})',
                            "{{duty}}, {{unit}}",
                        ),
                    ),
                ),
                Panel(
                    title="Background job time remaining",
                    description="Estimated time until each job finishes at its current rate. 0 "
                    "when no work is left.",
                    queries=(
                        Query(
                            'max by (job, duty) (ostraka_background_eta_seconds{job=~"$job"})',
                            "{{duty}}",
                        ),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Scrub",
                    description="Shards verified and blobs decoded per second.",
                    queries=(
                        _scrub_rate("shards", "shards"),
                        _scrub_rate("decoded_blobs", "decoded blobs"),
                    ),
                ),
                Panel(
                    title="Scrub throughput",
                    description="Bytes verified per second. A pass has a fixed duration, so the "
                    "rate grows with the amount of stored data.",
                    queries=(_scrub_rate("bytes", "bytes"),),
                    unit="Bps",
                ),
                Panel(
                    title="Scrub results",
                    description="Damaged shards (repaired immediately), shards skipped because "
                    "their drive failed, and blobs whose decoded content differs from what was "
                    "stored (should always be 0).",
                    queries=(
                        _scrub_total("damaged_shards", "damaged"),
                        _scrub_total("skipped_shards", "skipped"),
                        _scrub_total("different_blobs", "mismatched blobs"),
                    ),
                ),
                Panel(
                    title="Damaged metadata records",
                    description="Records that cannot be decoded and could not be repaired from "
                    "the drives.",
                    queries=(
                        Query('max by (job) (ostraka_metadata_records_damaged{job=~"$job"})'),
                    ),
                ),
                Panel(
                    title="Oldest scrub age",
                    description="Time since the least recently scrubbed data was verified. By "
                    "default, a pass takes 14 days.",
                    queries=(
                        Query(
                            'max by (job) (ostraka_scrub_oldest_age_seconds{job=~"$job"})', "oldest"
                        ),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Metadata snapshot age",
                    description="The keeper copies the metadata to the drives as a snapshot plus "
                    "later changes. A rebuild from the drives would miss changes that are newer "
                    "than this.",
                    queries=(
                        Query('max by (job) (ostraka_snapshot_age_seconds{job=~"$job"})', "age"),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Metadata snapshot size",
                    description="Size of the latest snapshot plus later changes. It drops when a "
                    "new snapshot starts.",
                    queries=(Query('max by (job) (ostraka_snapshot_bytes{job=~"$job"})', "bytes"),),
                    unit="bytes",
                ),
                Panel(
                    title="Metadata snapshot progress",
                    description="Whether a snapshot is running, the keys copied so far, and the "
                    "parts written per second. Also shows whether a rebuild, or metadata restored "
                    "from a backup, is waiting for confirmation.",
                    queries=(
                        Query('max by (job) (ostraka_snapshot_running{job=~"$job"})', "running"),
                        Query('max by (job) (ostraka_snapshot_keys{job=~"$job"})', "keys"),
                        Query(
                            "max by (job) (rate(ostraka_snapshot_parts_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "parts per second",
                        ),
                        Query(
                            'max by (job) (ostraka_rebuild_unconfirmed{job=~"$job"})',
                            "unconfirmed rebuild",
                        ),
                        Query(
                            'max by (job) (ostraka_metadata_behind{job=~"$job"})',
                            "metadata older than the drives",
                        ),
                    ),
                ),
                Panel(
                    title="Lifecycle",
                    description="Objects, versions, delete markers and uploads that lifecycle "
                    'rules expire or transition per second. The outcome "unreadable" counts '
                    "damaged records.",
                    queries=(
                        Query(
                            "max by (job, outcome) (rate(ostraka_lifecycle_records_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "{{outcome}}",
                        ),
                    ),
                ),
                Panel(
                    title="Lifecycle transition throughput",
                    description="Stored bytes moved to other storage classes per second.",
                    queries=(
                        Query(
                            "max by (job) (rate(ostraka_lifecycle_transitioned_bytes_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "{{job}}",
                        ),
                    ),
                    unit="Bps",
                ),
                Panel(
                    title="Degraded reads and writes",
                    description="Per second: reads that had to reconstruct data, reads that failed "
                    "because the data is unreadable, and writes that skipped a drive or were "
                    "stored at reduced width.",
                    queries=(
                        Query(
                            "sum by (job) (rate(ostraka_degraded_reads_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "reads",
                        ),
                        Query(
                            "sum by (job) (rate(ostraka_unreadable_reads_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "failed reads",
                        ),
                        Query(
                            "sum by (job) (rate(ostraka_degraded_writes_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "writes",
                        ),
                    ),
                    unit="reqps",
                ),
            ),
        ),
    ),
)
