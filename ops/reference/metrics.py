"""Generates the reference page of metrics."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from prometheus_client.parser import text_string_to_metric_families

from gateway.metrics import RequestCounts
from ops.canary.result import CanaryResult, StepResult
from ops.health.result import Health, Severity, State, Tolerance
from ops.monitoring.metrics import BucketHeld, CommitCounts, DriveCounts, StoreCounts, render
from ops.runtime.process_metrics import MetadataFacts, ProcessCounts
from placement.ids import DriveId
from storage_node.interface import DriveCondition, DriveReport


def _listed(values: type[Enum]) -> str:
    return ", ".join(f"`{one.value}`" for one in values)


LABELS = {
    "operation": "S3 operation as AWS names it (`PutObject`), `Unrouted` for what is none,"
    " `Health`, `Preflight`, `MinioAdmin`, and `Website` on the website port;"
    " of shard metrics `put`, `get`, `commit`, `delete`, `flush`",
    "code": "HTTP status of successful answers, else the S3 error code (`NoSuchKey`)",
    "duty": "of the keeper: `repair`, `moves`, `garbage`, `re-encoding`, `sweep`, `scrub`, `snapshot`,"
    " `lifecycle`, `inventories`, `notifications`, `replication`",
    "unit": "what a duty counts: `objects`, `bytes`, `entries`, `shards`, `parts`, `records`, `events`,"
    " `versions`",
    "destination": "of event notifications, as `ostraka admin destination create` named it; of"
    " replication `STORE/BUCKET`",
    "bucket": "name of a bucket: of those that are replicated, and of the largest ones, as many as"
    " `ostraka admin settings set --bucket-metrics N` says",
    "drive": "path of the drive; in a cluster the node's name and the path",
    "state": f"of a drive {_listed(DriveCondition)}; of the store {_listed(State)}",
    "problem": "the code of a [problem](health.md#problems)",
    "step": "of the canary: `write`, `read`, `delete`",
    "severity": _listed(Severity),
    "domain": "what can fail: `drives`, `machines`, `zones`, `etcd_members`",
    "kind": "of commits `metadata` or `shards`; of memory `resident` or `proportional`;"
    " of shards `data` or `parity`; of metadata's size `file` or `used`",
    "node": "name of a storage node, HOST:PORT; `local` on a single machine",
    "outcome": "`expired` (current objects), `noncurrent` (versions), `markers` (delete markers alone),"
    " `uploads` (given up), `transitioned` and `transitioned_noncurrent` (moved to another storage class),"
    " `skipped` (changed meanwhile), `unreadable` (damaged records, passed over)",
    "process": "`storage`, `keeper`, `node`, `worker-N`, …",
    "tolerance": "drives that may still be lost: `lost` (cannot be read now), `0`, `1`, … to m",
    "le": "upper bound of a histogram's bucket",
}
"""Every label there is: a closed set, as are the values of each."""


@dataclass(frozen=True, slots=True)
class Family:
    """One metric as Prometheus shows it. `samples` are the names of its series."""

    name: str
    kind: str
    meaning: str
    labels: tuple[str, ...]
    samples: tuple[str, ...]


def families() -> Iterator[Family]:
    """Every metric, read from an exposition that shows each of them."""
    for family in text_string_to_metric_families(render(_specimen()).decode()):
        labels = {name: None for sample in family.samples for name in sample.labels}
        yield Family(
            name=family.name + ("_total" if family.type == "counter" else ""),
            kind=family.type,
            meaning=family.documentation,
            labels=tuple(labels),
            samples=tuple(sorted({sample.name for sample in family.samples})),
        )


def page() -> str:
    """`ops/docs/metrics.md`."""
    lines = [
        "# Metrics",
        "",
        "The metrics that `/metrics` on the admin port shows. [Monitoring](monitoring.md) says which",
        "process reports what, and how to combine them. Counters do not fall when a process of a store",
        "is replaced.",
        "",
        "This page is generated from the code by `python -m ops.reference`.",
        "",
        "| metric | kind | labels | meaning |",
        "|---|---|---|---|",
    ]
    for family in families():
        labels = ", ".join(f"`{label}`" for label in family.labels if label != "le")
        lines.append(f"| `{family.name}` | {family.kind} | {labels} | {family.meaning} |")
    lines += ["", "## Labels", "", "| label | values |", "|---|---|"]
    lines += [f"| `{name}` | {meaning} |" for name, meaning in LABELS.items()]
    return "\n".join(lines) + "\n"


_PROCESS = ProcessCounts(
    name="storage",
    cpu_seconds=1.0,
    resident_bytes=1,
    proportional_bytes=1,
    open_files=1,
    loop_lag_seconds=0.0,
)


def _specimen() -> StoreCounts:
    requests = RequestCounts()
    operation = requests.operation("PutObject")
    operation.codes["200"] = 1
    operation.latency.observe(0.001)
    operation.first_byte.observe(0.001)
    return StoreCounts(
        requests=requests,
        drives=(DriveReport(DriveId(bytes(16)), "/d", DriveCondition.UP, 2, 1, 1, 0, 0),),
        drive_counts=(DriveCounts("/d", {"put": 1}, {"put": 1}, {"put": 1}),),
        commits=(CommitCounts("metadata", 1, 1, 0.1),),
        processes=(_PROCESS,),
        buckets=(BucketHeld("b", 1, 1, 1, 1),),
        metadata=MetadataFacts(2, 1, 3, full=False),
        node="local",
        canary=CanaryResult(write=StepResult(1.0, 0.01)),
        health=Health(
            state=State.OK,
            reads_work=True,
            writes_work=True,
            tolerance=Tolerance(drives=2),
        ),
        snapshot={"age_seconds": 1.0},
        duties={
            "repair": {
                "unit": "objects",
                "per_second": 1.0,
                "left": 1,
                "eta_seconds": 1.0,
                "misplaced_shards": 0,
                "stored": {
                    "began_at_seconds": 1.0,
                    "coarse": 0,
                    "by_tolerance": {"lost": {"blobs": 0, "bytes": 0}},
                },
            },
            "notifications": {
                "destinations": {
                    "hook": {"waiting": 0, "delivered": 1, "failed": 0, "dropped": 0},
                },
            },
            "replication": {
                "replicated": [
                    {
                        "bucket": "b",
                        "destination": "s/b",
                        "waiting": 0,
                        "refused": 0,
                        "sent": 1,
                        "sent_bytes": 1,
                        "failed": 0,
                    },
                ],
            },
        },
    )
