"""Prometheus metrics of a whole store, added up from its processes."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from gateway.domain.storage.garbage_backlog import ENTRIES_BEFORE_SLOWDOWN
from gateway.metrics import LATENCY_BOUNDS_SECONDS, Histogram, RequestCounts
from ops.canary.metrics import canary_metric_families
from ops.canary.result import CanaryResult
from ops.health.inputs import ObservedDatabase
from ops.health.metrics import health_metric_families, slow_drive_family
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
from ops.runtime.process_metrics import MetadataStats, ProcessResourceUsage
from placement.recovery_speed import DEFAULT_RECOVERY_SPEED, RecoverySpeed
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


@dataclass(slots=True)
class CommitCounts:
    """The number of group commits of one kind ("metadata", "shards"), and of the writes in them."""

    kind: str
    commits: int = 0
    members: int = 0
    seconds: float = 0.0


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
    """The values behind the metrics of `serve`, a gateway or a keeper."""

    requests: RequestCounts
    drives: tuple[DriveReport, ...] = ()
    drive_counts: tuple[DriveCounts, ...] = ()
    commits: tuple[CommitCounts, ...] = ()
    processes: tuple[ProcessResourceUsage, ...] = ()
    repairs_pending: int = 0
    repairs_done: int = 0
    jobs: JobStatuses = field(default_factory=JobStatuses)
    buckets: tuple[BucketGauges, ...] = ()
    """The largest buckets, as many as the store's settings allow."""
    health: Health | None = None
    canary: CanaryResult = field(default_factory=CanaryResult)
    recovery_speed: RecoverySpeed = DEFAULT_RECOVERY_SPEED
    map_epoch: int = 0
    map_open_epochs: int = 0
    data_shards: int = 0
    parity_shards: int = 0
    metadata: MetadataStats | None = None
    """The metadata store's space, or None if it did not respond."""
    database: ObservedDatabase = field(default_factory=ObservedDatabase)
    metadata_reads: CommitCounts = field(default_factory=lambda: CommitCounts("reads"))
    """The calls that read from the metadata store. Several reads may share one call."""
    node: str = ""
    """The node's name, if all drives belong to one node."""


@dataclass(slots=True)
class NodeCounts:
    """The values behind the metrics of a cluster's node."""

    node: str
    drives: tuple[DriveReport, ...]
    drive_counts: tuple[DriveCounts, ...]
    commits: tuple[CommitCounts, ...]
    processes: tuple[ProcessResourceUsage, ...]


def render_store_metrics(counts: StoreCounts) -> bytes:
    """Render a store's metrics in Prometheus's text format."""
    return _to_exposition(_store_metric_families(counts))


def render_node_metrics(counts: NodeCounts) -> bytes:
    """Render a node's own metrics. Gateways and keepers report those of the cluster."""
    return _to_exposition(_node_families(counts))


def _to_exposition(families: Iterable[Metric]) -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_FixedCollector(list(families)))
    return generate_latest(registry)


class _FixedCollector(Collector):
    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def _store_metric_families(counts: StoreCounts) -> Iterator[Metric]:
    jobs = counts.jobs
    sweep, garbage = jobs.sweep or SweepStatus(), jobs.garbage or GarbageStatus()
    expiry = jobs.lifecycle or LifecycleStatus()
    yield from _request_families(counts.requests)
    yield from _drive_families(counts.drives)
    if counts.node:
        yield _node_drives(counts.node, counts.drives)
    yield from _shard_families(counts.drive_counts)
    yield _gauge("ostraka_repairs_pending", "Shards known to be missing.", counts.repairs_pending)
    yield _counter(
        "ostraka_repairs",
        "Shards rebuilt and objects re-encoded since the keeper started.",
        counts.repairs_done,
    )
    yield _gauge(
        "ostraka_orphan_shards",
        "Suspected orphans that the sweep has neither set aside nor deleted yet.",
        sweep.orphans,
    )
    yield _gauge(
        "ostraka_set_aside_bytes",
        "Space on the drives taken by orphans that wait for the end of their retention time.",
        sweep.set_aside_bytes,
    )
    yield _gauge(
        "ostraka_garbage_pending",
        "Deleted or replaced blobs whose space has not been freed yet.",
        garbage.pending,
    )
    yield _gauge(
        "ostraka_garbage_read_bytes",
        "Size of replaced or deleted objects that are kept because a download still reads them.",
        garbage.read_bytes,
    )
    yield _gauge(
        "ostraka_garbage_slowed_from",
        "Garbage backlog at which overwrites and deletes are slowed down. At twice this they are "
        "rejected.",
        ENTRIES_BEFORE_SLOWDOWN,
    )
    lifecycle = CounterMetricFamily(
        "ostraka_lifecycle_records",
        "Records that lifecycle rules expired, moved to another storage class, skipped or could "
        "not read, since the keeper started.",
        labels=["outcome"],
    )
    for outcome in LIFECYCLE_OUTCOMES:
        lifecycle.add_metric([outcome], getattr(expiry, outcome))
    yield lifecycle
    moved = CounterMetricFamily(
        "ostraka_lifecycle_transitioned_bytes",
        "Bytes of the objects that lifecycle rules moved, since the keeper started.",
    )
    moved.add_metric([], expiry.transitioned_bytes)
    yield moved
    yield from _scrub_families(jobs.scrub or ScrubStatus())
    yield from _event_families(jobs.notifications.destinations if jobs.notifications else {})
    yield from _replication_families(jobs.replication.replicated if jobs.replication else ())
    yield from _rate_families(jobs)
    yield from recovery_metric_families(jobs.repair or RepairStatus(), counts.recovery_speed)
    yield from _redundancy_families(jobs.repair.stored if jobs.repair else None)
    yield from _map_families(counts)
    yield from _bucket_families(counts.buckets)
    yield from history_metric_families(jobs.bucket_history)
    yield from _snapshot_families(jobs.snapshot)
    if counts.health is not None:
        yield from health_metric_families(counts.health)
        yield slow_drive_family(counts.health, counts.drives)
    yield from canary_metric_families(counts.canary)
    scheme = GaugeMetricFamily(
        "ostraka_scheme_shards", "k and m of the scheme of new objects.", labels=["kind"]
    )
    scheme.add_metric(["data"], counts.data_shards)
    scheme.add_metric(["parity"], counts.parity_shards)
    yield scheme
    yield from _commit_families(counts.commits)
    yield from _metadata_families(counts)
    yield from postgres_metric_families(counts.database)
    yield from _process_families(counts.processes)


def _node_families(counts: NodeCounts) -> Iterator[Metric]:
    yield _node_drives(counts.node, counts.drives)
    yield from _shard_families(counts.drive_counts)
    yield from _commit_families(counts.commits)
    yield from _process_families(counts.processes)


def _node_drives(node: str, drives: Iterable[DriveReport]) -> Metric:
    family = GaugeMetricFamily(
        "ostraka_node_drives", "Drives of a node in each state.", labels=["node", "state"]
    )
    states = [drive.condition for drive in drives]
    for condition in DriveCondition:
        family.add_metric([node, condition.value], states.count(condition))
    return family


def _metadata_families(counts: StoreCounts) -> Iterator[Metric]:
    reads = counts.metadata_reads
    yield _counter(
        "ostraka_metadata_reads",
        "Reads that were sent to the metadata store; `serve` reads its file and sends none. "
        "Reads from PostgreSQL are not counted.",
        reads.members,
    )
    yield _counter(
        "ostraka_metadata_read_calls",
        "Calls to the metadata store; several reads may share one.",
        reads.commits,
    )
    yield _counter(
        "ostraka_metadata_read_seconds", "Time in calls that read metadata.", reads.seconds
    )
    size = GaugeMetricFamily(
        "ostraka_metadata_size_bytes",
        "Size of the metadata store: the whole file, and the part in use. With PostgreSQL, both are "
        "the size of Ostraka's tables.",
        labels=["kind"],
    )
    quota = GaugeMetricFamily(
        "ostraka_metadata_quota_bytes",
        "Size to which the metadata store may grow: etcd's quota (from etcd 3.6), or the disk's "
        "space. Absent with PostgreSQL.",
    )
    left = GaugeMetricFamily(
        "ostraka_metadata_objects_left",
        f"Estimated number of plain objects that still fit, at {OBJECT_SIZE_BYTES} bytes each. "
        "Absent if the quota is unknown.",
    )
    full = GaugeMetricFamily(
        "ostraka_metadata_full", "1 while the metadata store is full and rejects writes, else 0."
    )
    if counts.metadata is not None:
        size.add_metric(["file"], counts.metadata.size_bytes)
        size.add_metric(["used"], counts.metadata.in_use_bytes)
        if counts.metadata.quota_bytes:
            quota.add_metric([], counts.metadata.quota_bytes)
            left.add_metric(
                [],
                estimate_remaining_objects(
                    counts.metadata.in_use_bytes, counts.metadata.quota_bytes
                ),
            )
        full.add_metric([], float(counts.metadata.full))
    yield from (size, quota, left, full)


def _commit_families(commits: Iterable[CommitCounts]) -> Iterator[Metric]:
    total = CounterMetricFamily("ostraka_commits", "Group commits.", labels=["kind"])
    members = CounterMetricFamily(
        "ostraka_commit_members", "Writes in group commits.", labels=["kind"]
    )
    seconds = CounterMetricFamily(
        "ostraka_commit_seconds", "Time in group commits.", labels=["kind"]
    )
    for commit in commits:
        total.add_metric([commit.kind], commit.commits)
        members.add_metric([commit.kind], commit.members)
        seconds.add_metric([commit.kind], commit.seconds)
    yield from (total, members, seconds)


def _bucket_families(buckets: tuple[BucketGauges, ...]) -> Iterator[Metric]:
    labels = ["bucket"]
    objects = GaugeMetricFamily(
        "ostraka_bucket_objects", "Objects and versions in the bucket.", labels=labels
    )
    size = GaugeMetricFamily(
        "ostraka_bucket_size_bytes",
        "Size of the bucket's objects, versions and parts of unfinished uploads, as clients see them.",
        labels=labels,
    )
    objects_max = GaugeMetricFamily(
        "ostraka_bucket_quota_objects", "Quota of the bucket in objects.", labels=labels
    )
    size_max = GaugeMetricFamily(
        "ostraka_bucket_quota_bytes", "Quota of the bucket in bytes.", labels=labels
    )
    for held in buckets:
        objects.add_metric([held.bucket], held.objects)
        size.add_metric([held.bucket], held.size_bytes)
        if held.objects_max is not None:
            objects_max.add_metric([held.bucket], held.objects_max)
        if held.size_bytes_max is not None:
            size_max.add_metric([held.bucket], held.size_bytes_max)
    yield from (objects, size, objects_max, size_max)


def _scrub_families(scrub: ScrubStatus) -> Iterator[Metric]:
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
        yield _counter(f"ostraka_scrub_{name}", f"{meaning}, since the keeper started.", value)
    yield _gauge(
        "ostraka_scrub_oldest_age_seconds",
        "Time since the least recently verified data was scrubbed, as an upper bound.",
        scrub.oldest_age_seconds,
    )


def _event_families(destinations: Mapping[str, DeliveryCounts]) -> Iterator[Metric]:
    labels = ["destination"]
    waiting = GaugeMetricFamily(
        "ostraka_events_waiting",
        "Event notifications that wait for delivery.",
        labels=labels,
    )
    counters = [
        (
            name,
            CounterMetricFamily(
                f"ostraka_events_{name}", f"{meaning}, since the keeper started.", labels=labels
            ),
        )
        for name, meaning in (
            ("delivered", "Events that the destination accepted"),
            ("failed", "Deliveries that the destination did not accept completely"),
            ("dropped", "Events dropped: too old, too many, or their destination was deleted"),
        )
    ]
    for destination, entry in sorted(destinations.items()):
        waiting.add_metric([destination], entry.waiting)
        for name, family in counters:
            family.add_metric([destination], getattr(entry, name))
    yield from (waiting, *(family for _, family in counters))


def _replication_families(replicated: Iterable[ReplicationCounts]) -> Iterator[Metric]:
    labels = ["bucket", "destination"]
    gauges = {
        "waiting": "Versions that wait to be replicated.",
        "refused": "Versions that the remote store has rejected. They are retried.",
    }
    counters = {
        "sent": "Versions and changes that the remote store accepted, since the keeper started.",
        "sent_bytes": "Bytes of objects that were replicated, since the keeper started.",
        "failed": "Attempts to replicate that failed, since the keeper started.",
    }
    families: dict[str, GaugeMetricFamily | CounterMetricFamily] = {
        name: GaugeMetricFamily(f"ostraka_replication_{name}", meaning, labels=labels)
        for name, meaning in gauges.items()
    }
    for name, meaning in counters.items():
        families[name] = CounterMetricFamily(f"ostraka_replication_{name}", meaning, labels=labels)
    for entry in sorted(replicated, key=lambda each: (each.bucket, each.destination)):
        for name, family in families.items():
            family.add_metric([entry.bucket, entry.destination], getattr(entry, name))
    yield from families.values()


def _rate_families(jobs: JobStatuses) -> Iterator[Metric]:
    labels = ["duty", "unit"]
    rate = GaugeMetricFamily(
        "ostraka_background_rate",
        "Units per second that a background job processes, smoothed over half a minute.",
        labels=labels,
    )
    left = GaugeMetricFamily(
        "ostraka_background_left", "Units left to do, if known.", labels=labels
    )
    eta = GaugeMetricFamily(
        "ostraka_background_eta_seconds",
        "Time until the job finishes at its current rate; 0 when nothing is left, absent if "
        "unknown.",
        labels=["duty"],
    )
    for name, entry in sorted(jobs.items(), key=lambda item: item[0]):
        if not isinstance(entry, JobRateStatus) or not entry.unit:
            continue
        rate.add_metric([name, entry.unit], entry.per_second)
        if entry.left is not None:
            left.add_metric([name, entry.unit], entry.left)
        if entry.eta_seconds is not None:
            eta.add_metric([name], entry.eta_seconds)
    yield from (rate, left, eta)


def _redundancy_families(stored: RedundancyCount | None) -> Iterator[Metric]:
    """Yield metrics that count blobs by how many drives they can still lose.

    There are no series before the first scan, because 0 would be wrong.
    """
    blobs = GaugeMetricFamily(
        "ostraka_stored_blobs",
        "Blobs by how many drives they may still lose. A blob is the body of an object or part, or a"
        " list of parts; copies may count it again. Does not include what was written since"
        " ostraka_inventory_timestamp_seconds.",
        labels=["tolerance"],
    )
    size = GaugeMetricFamily(
        "ostraka_stored_blob_bytes",
        "Size of the blobs in ostraka_stored_blobs, without parity and copies.",
        labels=["tolerance"],
    )
    began = GaugeMetricFamily(
        "ostraka_inventory_timestamp_seconds",
        "When the count in ostraka_stored_blobs began, in Unix time. Drives that go offline or "
        "return later still show at once.",
    )
    coarse = GaugeMetricFamily(
        "ostraka_coarse_blobs",
        "Blobs in ostraka_stored_blobs whose tolerance is only a lower bound while drives are "
        "offline, because there are too many distinct sets of drives.",
    )
    if stored is not None:
        for tolerance, held in stored.by_tolerance.items():
            blobs.add_metric([tolerance], held.blobs)
            size.add_metric([tolerance], held.bytes)
        began.add_metric([], stored.began_at_seconds)
        coarse.add_metric([], stored.coarse)
    yield from (blobs, size, began, coarse)


def _map_families(counts: StoreCounts) -> Iterator[Metric]:
    yield _gauge("ostraka_map_epoch", "Number of the newest cluster map.", counts.map_epoch)
    yield _gauge(
        "ostraka_map_open_epochs",
        "Earlier maps whose shards may not all have been moved yet.",
        counts.map_open_epochs,
    )
    misplaced = GaugeMetricFamily(
        "ostraka_misplaced_shards",
        "Shards that are not on the drives that the newest cluster map assigns, as of the last "
        "shard scan.",
    )
    repair = counts.jobs.repair or RepairStatus()
    if repair.misplaced_shards is not None:
        misplaced.add_metric([], repair.misplaced_shards)
    yield misplaced
    yield _gauge(
        "ostraka_metadata_records_damaged",
        "Metadata records that cannot be decoded and could not be repaired from the drives.",
        repair.damaged_records.count,
    )


def _snapshot_families(snapshot: SnapshotStatus | None) -> Iterator[Metric]:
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
        yield _gauge(f"ostraka_{name}", meaning, getattr(snapshot, field_name))
    yield _counter(
        "ostraka_snapshot_parts",
        "Parts of snapshots written since the keeper started.",
        snapshot.parts if snapshot else 0.0,
    )


def _request_families(requests: RequestCounts) -> Iterator[Metric]:
    total = CounterMetricFamily(
        "ostraka_requests", "Requests by operation and result.", labels=["operation", "code"]
    )
    latency = HistogramMetricFamily(
        "ostraka_request_seconds",
        "Time from the first byte of a request to the last byte of its response.",
        labels=["operation"],
    )
    first = HistogramMetricFamily(
        "ostraka_first_byte_seconds",
        "Time from the first byte of a request to the first byte of its response.",
        labels=["operation"],
    )
    received = CounterMetricFamily(
        "ostraka_received_bytes", "Bytes of request bodies.", labels=["operation"]
    )
    sent = CounterMetricFamily("ostraka_sent_bytes", "Bytes of responses.", labels=["operation"])
    for name, operation in sorted(requests.operations.items()):
        for code, number in sorted(operation.codes.items()):
            total.add_metric([name, code], number)
        latency.add_metric([name], _histogram_buckets(operation.latency), operation.latency.total)
        first.add_metric(
            [name], _histogram_buckets(operation.first_byte), operation.first_byte.total
        )
        received.add_metric([name], operation.received_bytes)
        sent.add_metric([name], operation.sent_bytes)
    yield from (total, latency, first, received, sent)
    yield _gauge("ostraka_requests_inflight", "Requests being served.", requests.inflight)
    yield _counter(
        "ostraka_internal_errors",
        "Requests that failed because of a bug.",
        requests.internal_errors,
    )
    yield _counter(
        "ostraka_access_log_lost_lines",
        "Lines of the access log, the audit log and bucket logs that could not be written.",
        requests.lost_log_lines,
    )
    yield _counter(
        "ostraka_degraded_reads",
        "Reads that rebuilt missing or damaged fragments.",
        requests.degraded_reads,
    )
    yield _counter(
        "ostraka_unreadable_reads",
        "Requests that failed because data cannot be read: drives are offline, or too many shards "
        "are damaged.",
        requests.unreadable_reads,
    )
    yield _counter(
        "ostraka_degraded_writes",
        "Writes that skipped a drive or were stored with fewer data shards.",
        requests.degraded_writes,
    )
    yield _counter(
        "ostraka_garbage_slowed_commits",
        "Overwrites and deletes that were delayed because of the garbage backlog.",
        requests.slowed_commits,
    )
    yield _counter(
        "ostraka_garbage_refused_commits",
        "Overwrites and deletes that were rejected (SlowDown) because of the garbage backlog.",
        requests.refused_commits,
    )


def _drive_families(drives: Iterable[DriveReport]) -> Iterator[Metric]:
    state = GaugeMetricFamily(
        "ostraka_drive_state",
        "1 for the state that the drive is in, 0 for the others.",
        labels=["drive", "state"],
    )
    capacity = GaugeMetricFamily(
        "ostraka_drive_capacity_bytes", "Size of the drive.", labels=["drive"]
    )
    free = GaugeMetricFamily(
        "ostraka_drive_free_bytes", "Free space on the drive.", labels=["drive"]
    )
    shards = GaugeMetricFamily("ostraka_drive_shards", "Shards on the drive.", labels=["drive"])
    quarantined = GaugeMetricFamily(
        "ostraka_drive_quarantined_shards", "Shards quarantined as damaged.", labels=["drive"]
    )
    errors = CounterMetricFamily(
        "ostraka_drive_errors", "Operations that failed on the drive.", labels=["drive"]
    )
    for drive in drives:
        for condition in DriveCondition:
            state.add_metric(
                [drive.path, condition.value], 1.0 if drive.condition is condition else 0.0
            )
        capacity.add_metric([drive.path], drive.capacity_bytes)
        free.add_metric([drive.path], drive.free_bytes)
        shards.add_metric([drive.path], drive.shards)
        quarantined.add_metric([drive.path], drive.quarantined)
        errors.add_metric([drive.path], drive.errors)
    yield from (state, capacity, free, shards, quarantined, errors)


def _shard_families(counts: Iterable[DriveCounts]) -> Iterator[Metric]:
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


def _process_families(processes: tuple[ProcessResourceUsage, ...]) -> Iterator[Metric]:
    labels = ["process"]
    lag = GaugeMetricFamily(
        "ostraka_event_loop_lag_seconds",
        "Longest delay of a timer in the last one to two minutes.",
        labels=labels,
    )
    memory = GaugeMetricFamily(
        "ostraka_process_memory_bytes",
        "Resident and proportional set size.",
        labels=[*labels, "kind"],
    )
    cpu = CounterMetricFamily(
        "ostraka_process_cpu_seconds", "CPU time, user and system.", labels=labels
    )
    files = GaugeMetricFamily("ostraka_process_open_files", "Open descriptors.", labels=labels)
    for process in processes:
        lag.add_metric([process.name], process.loop_lag_seconds)
        memory.add_metric([process.name, "resident"], process.resident_bytes)
        if process.proportional_bytes:
            memory.add_metric([process.name, "proportional"], process.proportional_bytes)
        cpu.add_metric([process.name], process.cpu_seconds)
        files.add_metric([process.name], process.open_files)
    yield from (lag, memory, cpu, files)


def _histogram_buckets(histogram: Histogram) -> list[tuple[str, float]]:
    running, buckets = 0, []
    for bound, count in zip((*LATENCY_BOUNDS_SECONDS, None), histogram.counts, strict=True):
        running += count
        buckets.append(("+Inf" if bound is None else str(bound), float(running)))
    return buckets


def _gauge(name: str, text: str, value: float) -> Metric:
    family = GaugeMetricFamily(name, text)
    family.add_metric([], value)
    return family


def _counter(name: str, text: str, value: float) -> Metric:
    family = CounterMetricFamily(name, text)
    family.add_metric([], value)
    return family
