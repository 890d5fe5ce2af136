"""Prometheus metrics of a whole store, added up from its processes."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from prometheus_client import generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from gateway.domain.storage.garbage_backlog import ENTRIES_BEFORE_SLOWDOWN
from gateway.metrics import LATENCY_BOUNDS_SECONDS, Histogram, RequestCounts
from gateway.tenants.usage import Usage
from ops.canary.metrics import canary_metric_families
from ops.canary.result import CanaryResult
from ops.health.inputs import ObservedDatabase
from ops.health.metrics import (
    certificate_families,
    drive_class_families,
    health_metric_families,
    slow_drive_family,
)
from ops.health.result import Health
from ops.keeper.job_status import (
    DeliveryCounts,
    GarbageStatus,
    JobRateStatus,
    JobStatuses,
    LifecycleStatus,
    RedundancyCount,
    RepairStatus,
    ReplicationCounts,
    ScrubStatus,
    SnapshotStatus,
    SweepStatus,
)
from ops.monitoring.history_metrics import history_metric_families
from ops.monitoring.metadata_headroom import OBJECT_SIZE_BYTES, estimate_remaining_objects
from ops.monitoring.postgres_metrics import postgres_metric_families
from ops.monitoring.recovery_metrics import recovery_metric_families
from ops.monitoring.site_metrics import offsite_metric_families, site_metric_families
from ops.monitoring.space_metrics import UsableSpace, space_metric_families
from ops.runtime.metrics import MetricRows
from ops.runtime.process_metrics import CommitStats, MetadataStats, ProcessResourceUsage
from placement.recovery_speed import DEFAULT_RECOVERY_SPEED, RecoverySpeed
from placement.runtime.certificates import LoadedFile
from storage_node.interface import DriveCondition, DriveReport

LIFECYCLE_OUTCOMES = (
    *("expired", "noncurrent", "markers", "uploads", "transitioned", "transitioned_noncurrent"),
    *("skipped", "unreadable"),
)


@dataclass(slots=True)
class DriveCounts:
    """A drive's operations, seconds and bytes, each by kind of operation."""

    drive: str
    operations: dict[str, float] = field(default_factory=dict)
    seconds: dict[str, float] = field(default_factory=dict)
    bytes: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class BucketGauges:
    """A bucket's usage, as quotas count it, and its quota. None means no limit."""

    bucket: str
    objects: int
    size_bytes: int
    objects_max: int | None = None
    size_bytes_max: int | None = None


@dataclass(slots=True)
class StoreCounts:
    """The values behind the metrics of `serve`, a gateway, a keeper or a node."""

    requests: RequestCounts = field(default_factory=RequestCounts)
    drives: tuple[DriveReport, ...] = ()
    drive_counts: tuple[DriveCounts, ...] = ()
    commits: Mapping[str, CommitStats] = field(default_factory=dict)
    """The group commits of each kind ("metadata", "shards")."""
    processes: tuple[ProcessResourceUsage, ...] = ()
    certificates: Mapping[str, Sequence[LoadedFile]] = field(default_factory=dict)
    """The certificate files that each service has loaded."""
    repairs_pending: int = 0
    repairs_done: int = 0
    jobs: JobStatuses = field(default_factory=JobStatuses)
    buckets: tuple[BucketGauges, ...] = ()
    """The largest buckets, as many as the store's settings allow."""
    tenants: Mapping[str, Usage] = field(default_factory=dict)
    """The running totals of this gateway's busiest tenants, by name."""
    health: Health | None = None
    space: UsableSpace = field(default_factory=UsableSpace)
    canary: CanaryResult = field(default_factory=CanaryResult)
    recovery_speed: RecoverySpeed = DEFAULT_RECOVERY_SPEED
    map_epoch: int = 0
    map_open_epochs: int = 0
    data_shards: int = 0
    parity_shards: int = 0
    metadata: MetadataStats | None = None
    """The metadata store's space, or None if it did not respond."""
    database: ObservedDatabase = field(default_factory=ObservedDatabase)
    metadata_reads: CommitStats = field(default_factory=lambda: CommitStats(0, 0, 0.0))
    """The calls that read from the metadata store. Several reads may share one call."""
    node: str = ""
    """The node's name, if all drives belong to one node."""


def render_store_metrics(counts: StoreCounts) -> bytes:
    """Render a store's metrics in Prometheus's text format."""
    return generate_latest(_FixedCollector(_store_metric_families(counts)))


def render_node_metrics(counts: StoreCounts) -> bytes:
    """Render a node's own metrics. Gateways and keepers report those of the cluster."""
    return generate_latest(_FixedCollector(_node_metrics(counts)))


class _FixedCollector(Collector):
    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def _store_metric_families(counts: StoreCounts) -> Iterator[Metric]:
    jobs = counts.jobs
    sweep, garbage = jobs.sweep or SweepStatus(), jobs.garbage or GarbageStatus()
    expiry = jobs.lifecycle or LifecycleStatus()
    yield from _request_metrics(counts.requests)
    yield from _tenant_metrics(counts.tenants)
    yield from _drive_metrics(counts.drives)
    yield from space_metric_families(counts.space)
    if counts.node:
        yield _drives_by_state_gauge(counts.node, counts.drives)
    yield from _shard_metrics(counts.drive_counts)
    yield GaugeMetricFamily(
        "ostraka_repairs_pending", "Shards known to be missing.", counts.repairs_pending
    )
    yield CounterMetricFamily(
        "ostraka_repairs",
        "Shards rebuilt and objects re-encoded since the keeper started.",
        counts.repairs_done,
    )
    yield GaugeMetricFamily(
        "ostraka_orphan_shards",
        "Suspected orphans that the sweep has neither set aside nor deleted yet.",
        sweep.orphans,
    )
    yield GaugeMetricFamily(
        "ostraka_set_aside_bytes",
        "Space on the drives taken by orphans that wait for the end of their retention time.",
        sweep.set_aside_bytes,
    )
    yield GaugeMetricFamily(
        "ostraka_garbage_pending",
        "Deleted or replaced blobs whose space has not been freed yet.",
        garbage.pending,
    )
    yield GaugeMetricFamily(
        "ostraka_garbage_read_bytes",
        "Size of replaced or deleted objects that are kept because a download still reads them.",
        garbage.read_bytes,
    )
    yield GaugeMetricFamily(
        "ostraka_garbage_slowed_from",
        "Garbage backlog at which overwrites and deletes are slowed down. At twice this they are "
        "rejected.",
        ENTRIES_BEFORE_SLOWDOWN,
    )
    outcomes = MetricRows(
        ["outcome"], ((name, getattr(expiry, name)) for name in LIFECYCLE_OUTCOMES)
    )
    yield outcomes.counter(
        "ostraka_lifecycle_records",
        "Records that lifecycle rules expired, moved to another storage class, skipped or could "
        "not read, since the keeper started.",
    )
    yield CounterMetricFamily(
        "ostraka_lifecycle_transitioned_bytes",
        "Bytes of the objects that lifecycle rules moved, since the keeper started.",
        expiry.transitioned_bytes,
    )
    yield from _scrub_metrics(jobs.scrub or ScrubStatus())
    yield from _event_metrics(jobs.notifications.destinations if jobs.notifications else {})
    yield from site_metric_families(jobs.site)
    yield from offsite_metric_families(jobs.offsite)
    yield from _replication_metrics(jobs.replication.replicated if jobs.replication else ())
    yield from _job_rate_metrics(jobs)
    yield from _job_activity_metrics(jobs)
    yield from recovery_metric_families(jobs.repair or RepairStatus(), counts.recovery_speed)
    yield from _redundancy_metrics(jobs.repair.stored if jobs.repair else None)
    yield from _cluster_map_metrics(counts)
    yield from _bucket_metrics(counts.buckets)
    yield GaugeMetricFamily(
        "ostraka_compression_saved_bytes",
        "Bytes that compression saves in the objects and versions of all buckets, before erasure coding.",
        jobs.accounting.saved_bytes if jobs.accounting else 0,
    )
    yield from history_metric_families(jobs.bucket_history)
    yield from _snapshot_metrics(jobs.snapshot)
    if counts.health is not None:
        yield from health_metric_families(counts.health)
        yield from drive_class_families(counts.health)
        yield slow_drive_family(counts.health, counts.drives)
    yield from canary_metric_families(counts.canary)
    scheme = MetricRows(["kind"], [("data", counts.data_shards), ("parity", counts.parity_shards)])
    yield scheme.gauge("ostraka_scheme_shards", "k and m of the scheme of new objects.")
    yield from _commit_metrics(counts.commits)
    yield from _metadata_metrics(counts)
    yield from postgres_metric_families(counts.database)
    yield from _process_metrics(counts.processes)
    yield from certificate_families(counts.certificates)


def _node_metrics(counts: StoreCounts) -> Iterator[Metric]:
    yield _drives_by_state_gauge(counts.node, counts.drives)
    yield from _shard_metrics(counts.drive_counts)
    yield from _commit_metrics(counts.commits)
    yield from _process_metrics(counts.processes)
    yield from certificate_families(counts.certificates)


def _drives_by_state_gauge(node: str, drives: Iterable[DriveReport]) -> Metric:
    states = [drive.condition for drive in drives]
    rows = MetricRows(
        ["node", "state"], ((node, one.value, states.count(one)) for one in DriveCondition)
    )
    return rows.gauge("ostraka_node_drives", "Drives of a node in each state.")


def _metadata_metrics(counts: StoreCounts) -> Iterator[Metric]:
    reads = counts.metadata_reads
    yield CounterMetricFamily(
        "ostraka_metadata_reads",
        "Reads that were sent to the metadata store; `serve` reads its file and sends none. "
        "Reads from PostgreSQL are not counted.",
        reads.members,
    )
    yield CounterMetricFamily(
        "ostraka_metadata_read_calls",
        "Calls to the metadata store; several reads may share one.",
        reads.commits,
    )
    yield CounterMetricFamily(
        "ostraka_metadata_read_seconds", "Time in calls that read metadata.", reads.seconds
    )
    space = counts.metadata
    sizes = [("file", space.size_bytes), ("used", space.in_use_bytes)] if space else []
    quota = (space.quota_bytes or None) if space else None
    yield MetricRows(["kind"], sizes).gauge(
        "ostraka_metadata_size_bytes",
        "Size of the metadata store: the whole file, and the part in use. With PostgreSQL, both are "
        "the size of Ostraka's tables.",
    )
    yield GaugeMetricFamily(
        "ostraka_metadata_quota_bytes",
        "Size to which the metadata store may grow: etcd's quota (from etcd 3.6), or the disk's "
        "space. Absent with PostgreSQL.",
        quota,
    )
    yield GaugeMetricFamily(
        "ostraka_metadata_objects_left",
        f"Estimated number of plain objects that still fit, at {OBJECT_SIZE_BYTES} bytes each. "
        "Absent if the quota is unknown.",
        estimate_remaining_objects(space.in_use_bytes, quota) if space and quota else None,
    )
    yield GaugeMetricFamily(
        "ostraka_metadata_full",
        "1 while the metadata store is full and rejects writes, else 0.",
        space.full if space else None,
    )


def _commit_metrics(commits: Mapping[str, CommitStats]) -> Iterator[Metric]:
    rows = MetricRows(["kind"], commits.items())
    yield rows.counter("ostraka_commits", "Group commits.", "commits")
    yield rows.counter("ostraka_commit_members", "Writes in group commits.", "members")
    yield rows.counter("ostraka_commit_seconds", "Time in group commits.", "seconds")


def _bucket_metrics(buckets: tuple[BucketGauges, ...]) -> Iterator[Metric]:
    rows = MetricRows(["bucket"], ((each.bucket, each) for each in buckets))
    yield rows.gauge("ostraka_bucket_objects", "Objects and versions in the bucket.", "objects")
    yield rows.gauge(
        "ostraka_bucket_size_bytes",
        "Size of the bucket's objects, versions and parts of unfinished uploads, as clients see them.",
        "size_bytes",
    )
    yield rows.gauge(
        "ostraka_bucket_quota_objects", "Quota of the bucket in objects.", "objects_max"
    )
    yield rows.gauge(
        "ostraka_bucket_quota_bytes", "Quota of the bucket in bytes.", "size_bytes_max"
    )


def _scrub_metrics(scrub: ScrubStatus) -> Iterator[Metric]:
    counters = (
        ("bytes", "bytes", "Bytes of shards that the scrub verified"),
        ("shards", "shards", "Shards that the scrub verified"),
        ("damaged_shards", "damaged", "Shards that the scrub found damaged or missing"),
        (
            "skipped_shards",
            "skipped",
            "Shards that the scrub could not read because their drive failed",
        ),
        ("decoded_blobs", "decoded", "Blobs decoded from random shards and compared"),
        ("different_blobs", "different", "Blobs whose decoded bytes differed from the stored ones"),
    )
    for name, field_name, meaning in counters:
        value = getattr(scrub, field_name)
        yield CounterMetricFamily(
            f"ostraka_scrub_{name}", f"{meaning}, since the keeper started.", value
        )
    yield GaugeMetricFamily(
        "ostraka_scrub_oldest_age_seconds",
        "Time since the least recently verified data was scrubbed, as an upper bound.",
        scrub.oldest_age_seconds,
    )


def _event_metrics(destinations: Mapping[str, DeliveryCounts]) -> Iterator[Metric]:
    rows = MetricRows(["destination"], sorted(destinations.items()))
    yield rows.gauge(
        "ostraka_events_waiting", "Event notifications that wait for delivery.", "waiting"
    )
    for name, meaning in (
        ("delivered", "Events that the destination accepted"),
        ("failed", "Deliveries that the destination did not accept completely"),
        ("dropped", "Events dropped: too old, too many, or their destination was deleted"),
    ):
        yield rows.counter(f"ostraka_events_{name}", f"{meaning}, since the keeper started.", name)


def _replication_metrics(replicated: Iterable[ReplicationCounts]) -> Iterator[Metric]:
    ordered = sorted(replicated, key=lambda each: (each.bucket, each.destination))
    rows = MetricRows(
        ["bucket", "destination"], ((one.bucket, one.destination, one) for one in ordered)
    )
    gauges = {
        "waiting": "Versions that wait to be replicated.",
        "refused": "Versions that the remote store has rejected. They are retried.",
        "lag_seconds": "Age of the oldest change or scan that waits to be replicated, or 0.",
        "skipped": "Current objects that are not replicated because they use SSE-KMS or SSE-C.",
    }
    counters = {
        "sent": "Versions and changes that the remote store accepted, since the keeper started.",
        "sent_bytes": "Bytes of objects that were replicated, since the keeper started.",
        "failed": "Attempts to replicate that failed, since the keeper started.",
    }
    for name, meaning in gauges.items():
        yield rows.gauge(f"ostraka_replication_{name}", meaning, name)
    for name, meaning in counters.items():
        yield rows.counter(f"ostraka_replication_{name}", meaning, name)


def _job_rate_metrics(jobs: JobStatuses) -> Iterator[Metric]:
    ordered = sorted(jobs.items(), key=lambda item: item[0])
    rated = [(name, job) for name, job in ordered if isinstance(job, JobRateStatus) and job.unit]
    rows = MetricRows(["duty", "unit"], ((name, job.unit, job) for name, job in rated))
    yield rows.gauge(
        "ostraka_background_rate",
        "Units per second that a background job processes, smoothed over half a minute.",
        "per_second",
    )
    yield rows.gauge("ostraka_background_left", "Units left to do, if known.", "left")
    yield MetricRows(["duty"], rated).gauge(
        "ostraka_background_eta_seconds",
        "Time until the job finishes at its current rate; 0 when nothing is left, absent if "
        "unknown.",
        "eta_seconds",
    )


def _job_activity_metrics(jobs: JobStatuses) -> Iterator[Metric]:
    rows = MetricRows(["duty"], sorted(jobs.items(), key=lambda item: item[0]))
    yield rows.gauge(
        "ostraka_background_last_success_timestamp_seconds",
        "When a step of the job last succeeded, in Unix time. Absent until one has.",
        "last_success_seconds",
    )
    yield rows.gauge(
        "ostraka_background_stalled_seconds",
        "Time without progress of a job that counts as stalled, and otherwise 0.",
        "stalled_seconds",
    )
    yield rows.counter(
        "ostraka_background_failures",
        "Failed steps of a job, since its keeper started.",
        "failures",
    )


def _redundancy_metrics(stored: RedundancyCount | None) -> Iterator[Metric]:
    """Yield metrics that count blobs by how many drives they can still lose.

    There are no series before the first scan, because 0 would be wrong.
    """
    rows = MetricRows(["tolerance"], stored.by_tolerance.items() if stored else ())
    yield rows.gauge(
        "ostraka_stored_blobs",
        "Blobs by how many drives they may still lose. A blob is the body of an object or part, or a"
        " list of parts; copies may count it again. Does not include what was written since"
        " ostraka_inventory_timestamp_seconds.",
        "blobs",
    )
    yield rows.gauge(
        "ostraka_stored_blob_bytes",
        "Size of the blobs in ostraka_stored_blobs, without parity and copies.",
        "bytes",
    )
    yield GaugeMetricFamily(
        "ostraka_inventory_timestamp_seconds",
        "When the count in ostraka_stored_blobs began, in Unix time. Drives that go offline or "
        "return later still show at once.",
        stored.began_at_seconds if stored else None,
    )
    yield GaugeMetricFamily(
        "ostraka_coarse_blobs",
        "Blobs in ostraka_stored_blobs whose tolerance is only a lower bound while drives are "
        "offline, because there are too many distinct sets of drives.",
        stored.coarse if stored else None,
    )


def _cluster_map_metrics(counts: StoreCounts) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "ostraka_map_epoch", "Number of the newest cluster map.", counts.map_epoch
    )
    yield GaugeMetricFamily(
        "ostraka_map_open_epochs",
        "Earlier maps whose shards may not all have been moved yet.",
        counts.map_open_epochs,
    )
    repair = counts.jobs.repair or RepairStatus()
    yield GaugeMetricFamily(
        "ostraka_misplaced_shards",
        "Shards that are not on the drives that the newest cluster map assigns, as of the last "
        "shard scan.",
        repair.misplaced_shards,
    )
    yield GaugeMetricFamily(
        "ostraka_metadata_records_damaged",
        "Metadata records that cannot be decoded and could not be repaired from the drives.",
        repair.damaged_records.count,
    )


def _snapshot_metrics(snapshot: SnapshotStatus | None) -> Iterator[Metric]:
    gauges = (
        ("snapshot_age_seconds", "age_seconds", "Age of the copy of the metadata on the drives."),
        (
            "snapshot_bytes",
            "bytes",
            "Size of the newest snapshot of the metadata, with the changes since.",
        ),
        ("snapshot_keys", "keys", "Keys in the newest snapshot."),
        ("snapshot_running", "running", "1 while a snapshot is being written, else 0."),
        ("rebuild_unconfirmed", "unconfirmed", "1 while a rebuild waits to be confirmed, else 0."),
        (
            "metadata_behind",
            "behind",
            "1 while the metadata is older than the drives, so that nothing is deleted, else 0.",
        ),
    )
    # Without a keeper's report the gauges are omitted, because an age of 0 would be wrong.
    for name, field_name, meaning in gauges if snapshot else ():
        yield GaugeMetricFamily(f"ostraka_{name}", meaning, getattr(snapshot, field_name))
    yield CounterMetricFamily(
        "ostraka_snapshot_parts",
        "Parts of snapshots written since the keeper started.",
        snapshot.parts if snapshot else 0.0,
    )


def _request_metrics(requests: RequestCounts) -> Iterator[Metric]:
    operations = sorted(requests.operations.items())
    codes = ((name, *code) for name, each in operations for code in sorted(each.codes.items()))
    yield MetricRows(["operation", "code"], codes).counter(
        "ostraka_requests", "Requests by operation and result."
    )
    for name, byte, field_name in (
        ("ostraka_request_seconds", "last", "latency"),
        ("ostraka_first_byte_seconds", "first", "first_byte"),
    ):
        meaning = f"Time from the first byte of a request to the {byte} byte of its response."
        family = HistogramMetricFamily(name, meaning, labels=["operation"])
        for operation, counts in operations:
            histogram = getattr(counts, field_name)
            family.add_metric([operation], _histogram_buckets(histogram), histogram.total)
        yield family
    rows = MetricRows(["operation"], operations)
    yield rows.counter("ostraka_received_bytes", "Bytes of request bodies.", "received_bytes")
    yield rows.counter("ostraka_sent_bytes", "Bytes of responses.", "sent_bytes")
    yield GaugeMetricFamily(
        "ostraka_requests_inflight", "Requests being served.", requests.inflight
    )
    yield CounterMetricFamily(
        "ostraka_internal_errors",
        "Requests that failed because of a bug.",
        requests.internal_errors,
    )
    yield CounterMetricFamily(
        "ostraka_access_log_lost_lines",
        "Lines of the access log, the audit log and bucket logs that could not be written.",
        requests.lost_log_lines,
    )
    yield CounterMetricFamily(
        "ostraka_degraded_reads",
        "Reads that rebuilt missing or damaged fragments.",
        requests.degraded_reads,
    )
    yield CounterMetricFamily(
        "ostraka_unreadable_reads",
        "Requests that failed because data cannot be read: drives are offline, or too many shards "
        "are damaged.",
        requests.unreadable_reads,
    )
    yield CounterMetricFamily(
        "ostraka_degraded_writes",
        "Writes that skipped a drive or were stored with fewer data shards.",
        requests.degraded_writes,
    )
    yield CounterMetricFamily(
        "ostraka_garbage_slowed_commits",
        "Overwrites and deletes that were delayed because of the garbage backlog.",
        requests.slowed_commits,
    )
    yield CounterMetricFamily(
        "ostraka_garbage_refused_commits",
        "Overwrites and deletes that were rejected (SlowDown) because of the garbage backlog.",
        requests.refused_commits,
    )


def _tenant_metrics(tenants: Mapping[str, Usage]) -> Iterator[Metric]:
    rows = MetricRows(["tenant"], sorted(tenants.items()))
    for name, meaning in (
        ("requests", "S3 and website requests of a tenant, including rejected ones."),
        ("body_bytes", "Bytes of a tenant's request and response bodies."),
        ("rejected_requests", "Requests of a tenant that a rate limit rejected with SlowDown."),
        ("paced_seconds", "Time that a tenant's requests and bodies waited for a rate limit."),
        ("queued_seconds", "Time that a flooding tenant's requests waited for other tenants."),
    ):
        yield rows.counter(f"ostraka_tenant_{name}", meaning, name)


def _drive_metrics(drives: Sequence[DriveReport]) -> Iterator[Metric]:
    states = ((d.path, one.value, d.condition is one) for d in drives for one in DriveCondition)
    yield MetricRows(["drive", "state"], states).gauge(
        "ostraka_drive_state", "1 for the state that the drive is in, 0 for the others."
    )
    rows = MetricRows(["drive"], ((each.path, each) for each in drives))
    yield rows.gauge("ostraka_drive_capacity_bytes", "Size of the drive.", "capacity_bytes")
    yield rows.gauge("ostraka_drive_free_bytes", "Free space on the drive.", "free_bytes")
    yield rows.gauge("ostraka_drive_shards", "Shards on the drive.", "shards")
    yield rows.gauge(
        "ostraka_drive_quarantined_shards", "Shards quarantined as damaged.", "quarantined"
    )
    yield rows.counter("ostraka_drive_errors", "Operations that failed on the drive.", "errors")


def _shard_metrics(counts: Iterable[DriveCounts]) -> Iterator[Metric]:
    labels = ["drive", "operation"]
    operations = CounterMetricFamily(
        "ostraka_shard_operations", "Operations on shards.", labels=labels
    )
    seconds = CounterMetricFamily(
        "ostraka_shard_operation_seconds", "Time in operations on shards.", labels=labels
    )
    volume = CounterMetricFamily("ostraka_shard_bytes", "Bytes of shards.", labels=labels)
    for drive_counts in counts:
        for kind, number in sorted(drive_counts.operations.items()):
            operations.add_metric([drive_counts.drive, kind], number)
            seconds.add_metric([drive_counts.drive, kind], drive_counts.seconds.get(kind, 0.0))
            volume.add_metric([drive_counts.drive, kind], drive_counts.bytes.get(kind, 0))
    yield from (operations, seconds, volume)


def _process_metrics(processes: tuple[ProcessResourceUsage, ...]) -> Iterator[Metric]:
    rows = MetricRows(["process"], ((each.name, each) for each in processes))
    yield rows.gauge(
        "ostraka_event_loop_lag_seconds",
        "Longest delay of a timer in the last one to two minutes.",
        "loop_lag_seconds",
    )
    sizes: list[tuple[str, str, int | None]] = []
    for process in processes:
        sizes.append((process.name, "resident", process.resident_bytes))
        sizes.append((process.name, "proportional", process.proportional_bytes or None))
    yield MetricRows(["process", "kind"], sizes).gauge(
        "ostraka_process_memory_bytes", "Resident and proportional set size."
    )
    yield rows.counter("ostraka_process_cpu_seconds", "CPU time, user and system.", "cpu_seconds")
    yield rows.gauge("ostraka_process_open_files", "Open descriptors.", "open_files")


def _histogram_buckets(histogram: Histogram) -> list[tuple[str, float]]:
    running, buckets = 0, []
    for bound, count in zip((*LATENCY_BOUNDS_SECONDS, None), histogram.counts, strict=True):
        running += count
        buckets.append(("+Inf" if bound is None else str(bound), float(running)))
    return buckets
