"""The status of a store: its health, the observations behind it, and the JSON of `/api/v1/status`."""

from dataclasses import dataclass, field
from typing import Any

import msgspec

from ops.admin.shared_disks import disk_of
from ops.health.inputs import NODE_AWAY, Etcd, HealthInputs
from ops.health.result import Health
from ops.runtime.process_metrics import MetadataStats
from placement.cluster_map import DriveState
from storage_node.interface import LOST, DriveReport


@dataclass(frozen=True, slots=True)
class Status:
    """`duties` is the progress that the keeper reports, by duty."""

    inputs: HealthInputs
    health: Health
    duties: dict[str, dict[str, Any]] = field(default_factory=dict)
    metadata_space: MetadataStats | None = None


def status_document(status: Status) -> dict[str, Any]:
    """Convert the status to JSON. Offline drives show their last known values."""
    inputs, health, cluster = status.inputs, status.health, status.inputs.map
    states = {drive.drive_id: drive.state for drive in cluster.drives} if cluster else {}
    return {
        "state": health.state.value,
        "drives": [
            _drive_document(report, states.get(report.drive, DriveState.UP), inputs)
            for report in inputs.reports
        ],
        "repairs_pending": health.repairs_pending,
        "orphan_shards": int(status.duties.get("sweep", {}).get("orphans", 0)),
        "tolerance": max(health.tolerance.drives or 0, 0),
        # Clients recognize `serve` by an epoch of 0.
        "epoch": cluster.epoch if cluster and isinstance(inputs.metadata, Etcd) else 0,
        "moving": bool(cluster and cluster.open_epochs),
        "duties": status.duties,
        "scheme": health.scheme,
        "health": msgspec.to_builtins(health),
    }


def _drive_document(report: DriveReport, state: DriveState, inputs: HealthInputs) -> dict[str, Any]:
    seen = inputs.last_seen.get(report.drive) if report.condition in LOST else None
    return {
        "path": seen.path if seen and report.reason == NODE_AWAY else report.path,
        "id": report.drive.hex(),
        "state": report.condition.value,
        "map_state": state.value,
        "capacity_bytes": report.capacity_bytes,
        "free_bytes": report.free_bytes,
        "reason": report.reason,
        "mended": report.repairs,
        "shards": seen.shards if seen else report.shards,
        "last_seen_seconds": seen.at_seconds if seen else None,
        "made_here": report.path in inputs.self_created_paths,
        "disk": disk_of(report),
        "busy": round(report.busy, 2),
    }
