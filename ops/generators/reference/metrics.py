"""Generates the reference page of metrics."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from prometheus_client.parser import text_string_to_metric_families

from gateway.metrics import RequestCounts
from gateway.tenants.usage import Usage
from ops.canary.result import CanaryResult, StepResult
from ops.health.result import DriveClassHealth, Health, Severity, State, Tolerance
from ops.keeper.job_status import (
    BlobAmount,
    BucketHistoryStatus,
    DeliveryCounts,
    JobStatuses,
    NotificationsStatus,
    OffsiteStatus,
    RedundancyCount,
    RepairStatus,
    ReplicationCounts,
    ReplicationJobStatus,
    RetainedAmount,
    SiteStatus,
    SnapshotStatus,
)
from ops.monitoring.metrics import BucketGauges, DriveCounts, StoreCounts, render_store_metrics
from ops.monitoring.space_metrics import UsableSpace
from ops.runtime.process_metrics import CommitStats, MetadataStats, ProcessResourceUsage
from placement.ids import DriveId
from placement.recovery_speed import RecoverySpeed
from placement.runtime.certificates import LoadedCertificate, LoadedFile
from storage_node.interface import DriveCondition, DriveReport


def _format_values(values: type[Enum]) -> str:
    return ", ".join(f"`{one.value}`" for one in values)


LABELS = {
    "operation": "S3 operation name (`PutObject`), `Unrouted` for a request that matches no "
    "operation, `Health`, `Preflight`, `MinioAdmin`, `SiteRequest`, `SiteCopy`, "
    "or `Website` on the website port. For shard "
    "metrics: `put`, `get`, `commit`, `delete`, `flush`",
    "code": "HTTP status for successful responses, otherwise the S3 error code (`NoSuchKey`). "
    "A `SlowDown` that a [rate limit](rate-limits.md) caused counts as `RateLimited`",
    "tenant": "`ACCOUNT` for an account's root, `ACCOUNT/USER`, `ACCOUNT/role/ROLE` or "
    "`(anonymous)`. Each gateway names its 50 busiest tenants, and sums the rest as `(other)`",
    "duty": "Background job of the keeper: `repair`, `moves`, `garbage`, `re-encoding`, `sweep`, "
    "`scrub`, `snapshot`, `lifecycle`, `inventories`, `notifications`, `replication`",
    "unit": "Unit in which a background job measures its work: `objects`, `bytes`, `entries`, "
    "`shards`, `parts`, `records`, `events`, `versions`",
    "destination": "For event notifications, the name given to `ostraka admin destination "
    "create`. For replication, `STORE/BUCKET`",
    "bucket": "Bucket name. Covers replicated buckets, the 20 with the largest history, and the N "
    "largest buckets, where N is set by "
    "`ostraka admin settings set --bucket-metrics N`",
    "drive": "Path of the drive, preceded by the node's name in a cluster",
    "drive_class": "[Drive class](drive-classes.md): `ssd`, `hdd`",
    "state": f"For a drive: {_format_values(DriveCondition)}. For the store: "
    f"{_format_values(State)}",
    "problem": "Code of a [problem](health.md#problems)",
    "level": f"[Recovery speed](recovery-speed.md): {_format_values(RecoverySpeed)}",
    "step": "Canary request: `write`, `read`, `delete`",
    "severity": _format_values(Severity),
    "domain": "Failure domain: `drives`, `machines`, `zones`, `etcd_members`",
    "kind": "For commits: `metadata` or `shards`. For memory: `resident` or `proportional`. For "
    "shards: `data` or `parity`. For metadata size: `file` or `used`",
    "node": "Name of a storage node as HOST:PORT, or `local` on a single machine",
    "outcome": "`expired` (current objects), `noncurrent` (versions), `markers` (delete markers "
    "with no versions left), `uploads` (aborted), `transitioned` and `transitioned_noncurrent` "
    "(moved to another storage class), `skipped` (changed concurrently), `unreadable` (damaged "
    "records, skipped)",
    "process": "`storage`, `keeper`, `node`, `worker-N`, …",
    "tolerance": "Number of further drive failures that a blob survives, from `0` to m, or `lost` "
    "if it is currently unreadable",
    "holder": "Gateway, keeper, writer or node that has loaded a certificate, or `local` on a "
    "single machine",
    "file": "Path of a certificate file",
    "subject": "Subject of a certificate",
    "le": "Upper bound of a histogram bucket",
}
"""The description of every metric label. Metrics must not use any other label."""


@dataclass(frozen=True, slots=True)
class MetricFamily:
    """One Prometheus metric family. `samples` holds the names of its series."""

    name: str
    kind: str
    meaning: str
    labels: tuple[str, ...]
    samples: tuple[str, ...]


def iter_metric_families() -> Iterator[MetricFamily]:
    """Yield every metric family, by parsing a sample exposition that contains all of them."""
    for family in text_string_to_metric_families(render_store_metrics(_sample_counts()).decode()):
        labels = {name: None for sample in family.samples for name in sample.labels}
        yield MetricFamily(
            name=family.name + ("_total" if family.type == "counter" else ""),
            kind=family.type,
            meaning=family.documentation,
            labels=tuple(labels),
            samples=tuple(sorted({sample.name for sample in family.samples})),
        )


def page() -> str:
    """Return the Markdown source of `ops/docs/metrics.md`."""
    lines = [
        "# Metrics",
        "",
        "The admin port serves these metrics at `/metrics`. [Monitoring](monitoring.md) explains "
        "which",
        "process reports which metrics, and how to combine them. Counters do not reset when one "
        "of a",
        "store's processes restarts.",
        "",
        "This page is generated from the code by `python -m ops.generators.reference`.",
        "",
        "| Metric | Type | Labels | Description |",
        "|---|---|---|---|",
    ]
    for family in iter_metric_families():
        labels = ", ".join(f"`{label}`" for label in family.labels if label != "le")
        lines.append(f"| `{family.name}` | {family.kind} | {labels} | {family.meaning} |")
    lines += ["", "## Labels", "", "| Label | Values |", "|---|---|"]
    lines += [f"| `{name}` | {meaning} |" for name, meaning in LABELS.items()]
    return "\n".join(lines) + "\n"


_SAMPLE_PROCESS_USAGE = ProcessResourceUsage(
    name="storage",
    cpu_seconds=1.0,
    resident_bytes=1,
    proportional_bytes=1,
    open_files=1,
    loop_lag_seconds=0.0,
)


def _sample_counts() -> StoreCounts:
    requests = RequestCounts()
    operation = requests.operation("PutObject")
    operation.codes["200"] = 1
    operation.latency.observe(0.001)
    operation.first_byte.observe(0.001)
    return StoreCounts(
        requests=requests,
        drives=(DriveReport(DriveId(bytes(16)), "/d", DriveCondition.UP, 2, 1, 1, 0, 0),),
        drive_counts=(DriveCounts("/d", {"put": 1}, {"put": 1}, {"put": 1}),),
        commits={"metadata": CommitStats(1, 1, 0.1)},
        processes=(_SAMPLE_PROCESS_USAGE,),
        buckets=(BucketGauges("b", 1, 1, 1, 1),),
        tenants={"root": Usage()},
        metadata=MetadataStats(2, 1, 3, full=False),
        space=UsableSpace(1, 2, 3.0),
        node="local",
        certificates={"local": [LoadedFile("/c", (LoadedCertificate(2, 1, "CN=s"),))]},
        canary=CanaryResult(write=StepResult(1.0, 0.01)),
        health=Health(
            state=State.OK,
            reads_work=True,
            writes_work=True,
            tolerance=Tolerance(drives=2),
            drive_classes=(
                DriveClassHealth(
                    name="ssd",
                    drives=3,
                    writable_drives=3,
                    capacity_bytes=2,
                    free_bytes=1,
                    tolerance=Tolerance(drives=2),
                ),
            ),
        ),
        jobs=JobStatuses(
            snapshot=SnapshotStatus(last_success_seconds=1.0),
            bucket_history=BucketHistoryStatus(largest={"b": RetainedAmount()}),
            repair=RepairStatus(
                unit="objects",
                left=1,
                eta_seconds=1.0,
                misplaced_shards=0,
                keepers=1,
                stored=RedundancyCount(by_tolerance={"lost": BlobAmount()}),
            ),
            notifications=NotificationsStatus(destinations={"hook": DeliveryCounts()}),
            site=SiteStatus(role="primary"),
            offsite=OffsiteStatus(mode="copying"),
            replication=ReplicationJobStatus(replicated=[ReplicationCounts("b", "s/b")]),
        ),
    )
