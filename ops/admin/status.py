"""The status of a store: its health, the observations behind it, and `/api/v1/status`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from ops.health.inputs import REASONS_WITHOUT_PATH, HealthInputs, ObservedEtcdState
from ops.health.problems import Code, problem
from ops.health.result import Health, State, Tolerance
from ops.health.stored_format import FormatStatus, format_status
from ops.keeper.job_status import JobStatuses
from ops.runtime.process_metrics import MetadataStats
from placement.cluster_map import DriveState
from placement.recovery_speed import RecoverySpeed
from storage_node.interface import LOST, DriveReport


@dataclass(frozen=True, slots=True)
class Status:
    """A store's health, together with the observations that it was computed from."""

    inputs: HealthInputs
    health: Health
    jobs: JobStatuses = field(default_factory=JobStatuses)
    metadata_space: MetadataStats | None = None
    recovery_speed: RecoverySpeed | None = None


class DriveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A drive's condition (`state`) and its state in the cluster map (`map_state`).

    An offline drive shows its last known path and shard count. `made_here` marks a directory that
    `serve --drives` created. Drives with the same non-empty `disk` share a filesystem. `busy` is the
    average number of reads in progress.
    """

    path: str
    id: str
    state: str
    map_state: str = "up"
    capacity_bytes: int
    free_bytes: int
    reason: str = ""
    mended: str = ""
    shards: int = 0
    last_seen_seconds: float | None = None
    made_here: bool = False
    disk: str = ""
    busy: float = 0.0


class RecordsStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The type, size and state of a cluster's metadata store. Unavailable numbers are null."""

    store: Literal["etcd", "postgresql"]
    size_bytes: int | None = None
    estimated_count: int | None = None
    database: str = ""
    """The URL of the PostgreSQL metadata database, without the password."""
    writer: str = ""
    """The keeper that currently commits all metadata writes to PostgreSQL."""
    standbys: int | None = None
    move_step: str = ""
    """The step of the move to PostgreSQL, or "" if none is under way."""


class StatusResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a store, its drives and its background jobs. `epoch` is 0 under `serve`."""

    state: State
    drives: list[DriveStatus]
    repairs_pending: int = 0
    orphan_shards: int = 0
    tolerance: int
    epoch: int = 0
    moving: bool = False
    jobs: JobStatuses = msgspec.field(default_factory=JobStatuses, name="duties")
    scheme: str = ""
    health: Health | UnsetType = UNSET
    recovery_speed: str = ""
    """The name of the recovery speed, or "" if it is unknown."""
    records: RecordsStatus | None = None
    """The status of a cluster's metadata store. Null under `ostraka serve`, or if unknown."""
    format: FormatStatus | None = None
    """The stored format. Null while the metadata cannot be read."""

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> StatusResponse:
        return msgspec.convert(document, cls, strict=False)

    def known_health(self) -> Health:
        """Return `health`, or derive it from `state` if an earlier release omitted it."""
        if self.health is not UNSET:
            return self.health
        return Health(
            state=self.state,
            reads_work=self.state is not State.UNAVAILABLE,
            writes_work=self.state in (State.OK, State.DEGRADED),
            tolerance=Tolerance(drives=self.tolerance),
            problems=(problem(Code.OLD_GATEWAY),),
        )


def status_response(status: Status) -> StatusResponse:
    inputs, health, cluster = status.inputs, status.health, status.inputs.map
    states = {drive.drive_id: drive.state for drive in cluster.drives} if cluster else {}
    return StatusResponse(
        state=health.state,
        drives=[
            _drive_status(report, states.get(report.drive, DriveState.UP), inputs)
            for report in inputs.reports
        ],
        repairs_pending=health.repairs_pending,
        orphan_shards=status.jobs.sweep.orphans if status.jobs.sweep else 0,
        tolerance=max(health.tolerance.drives or 0, 0),
        # Clients recognize `serve` by an epoch of 0.
        epoch=cluster.epoch if cluster and isinstance(inputs.metadata, ObservedEtcdState) else 0,
        moving=bool(cluster and cluster.open_epochs),
        jobs=status.jobs,
        scheme=health.scheme,
        health=health,
        recovery_speed=status.recovery_speed.value if status.recovery_speed else "",
        records=_metastore_status(status),
        format=format_status(inputs),
    )


def _metastore_status(status: Status) -> RecordsStatus | None:
    etcd, database = status.inputs.metadata, status.inputs.database
    if not isinstance(etcd, ObservedEtcdState) or not (etcd.responds or database.holds_records):
        return None
    statistics = database.statistics if database.holds_records else None
    return RecordsStatus(
        store="postgresql" if database.holds_records else "etcd",
        size_bytes=status.metadata_space.in_use_bytes if status.metadata_space else None,
        estimated_count=statistics.records if statistics else None,
        database=database.url,
        writer=database.active_writer.keeper if database.active_writer else "",
        standbys=statistics.standbys if statistics else None,
        move_step=database.move_step,
    )


def _drive_status(report: DriveReport, state: DriveState, inputs: HealthInputs) -> DriveStatus:
    seen = inputs.last_seen.get(report.drive) if report.condition in LOST else None
    return DriveStatus(
        path=seen.path if seen and report.reason in REASONS_WITHOUT_PATH else report.path,
        id=report.drive.hex(),
        state=report.condition.value,
        map_state=state.value,
        capacity_bytes=report.capacity_bytes,
        free_bytes=report.free_bytes,
        reason=report.reason,
        mended=report.repairs,
        shards=seen.shards if seen else report.shards,
        last_seen_seconds=seen.at_seconds if seen else None,
        made_here=report.path in inputs.self_created_paths,
        disk=disk_id_of(report),
        busy=round(report.busy, 2),
    )


def disk_id_of(report: DriveReport) -> str:
    """Return an id that is equal for drives on the same disk of a machine, or "" if unknown."""
    if not report.device:
        return ""
    node, _, _ = report.path.partition(":/")  # NODE:PORT:/PATH in a cluster
    machine = "" if report.path.startswith("/") else node.rpartition(":")[0]
    return f"{machine}:{report.device}"
