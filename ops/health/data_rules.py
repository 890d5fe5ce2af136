"""Health rules about stored data: readability, redundancy and repairs."""

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from ops.health.drive_rules import admin_command
from ops.health.drives import Drive
from ops.health.inputs import HealthInputs, LocalMetadata
from ops.health.problems import Code, problem
from ops.health.result import Problem, Severity
from ops.health.tolerance import (
    cap_by_restart_margin,
    drive_loss_margin_for_restart,
    has_unverified_drives,
)
from placement.cluster_map import ClusterMap

RESTART_SECONDS_MAX: Final = 600.0
"""The longest outage that is treated as a node restart, which should not page an operator."""


def readability_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], placement_margin: int
) -> Iterator[Problem]:
    """Yield the reasons why objects cannot be read now, or could not be after a restart."""
    keeper, list_lost = inputs.keeper, admin_command(inputs, "object", "lost")
    offline = [drive for drive in drives if not drive.is_readable]
    if placement_margin < 0:
        yield problem(
            Code.TOO_MANY_DRIVES_OFFLINE, drives=offline, command=list_lost, total=len(drives)
        )
    elif keeper.unreadable_blobs:
        yield problem(Code.OBJECTS_UNREADABLE, command=list_lost, count=keeper.unreadable_blobs)
    elif inputs.failed_reads:
        yield problem(Code.READS_FAILED, count=inputs.failed_reads)
    if keeper.damaged_records:
        yield problem(Code.RECORDS_DAMAGED, count=keeper.damaged_records)
    if (
        isinstance(inputs.metadata, LocalMetadata)
        and (margin := drive_loss_margin_for_restart(cluster, drives)) < 0
    ):
        yield problem(Code.RESTART_BLOCKED, count=-margin)


def redundancy_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], tolerance: int, pending: int
) -> Iterator[Problem]:
    """Yield a problem if the store tolerates fewer failures than it is configured to."""
    promised = cluster.tolerance
    if promised == 0:
        yield problem(Code.NO_PARITY)
    if (capped := cap_by_restart_margin(inputs, cluster, drives, tolerance)) < min(
        tolerance, promised
    ):
        if drive_loss_margin_for_restart(cluster, drives) >= 0:  # else see `restart_blocked`
            code = Code.REDUNDANCY_REDUCED if capped else Code.NO_REDUNDANCY_LEFT
            yield problem(code, count=capped, promised=promised, losses_to_block_start=capped + 1)
        return
    if not 0 <= tolerance < promised:
        return
    offline = [drive for drive in drives if not drive.is_readable and not drive.is_declared_lost]
    if not offline and not pending and inputs.keeper.scanned_tolerance == tolerance:
        # The scan found nothing missing, so these objects were written under a scheme with less parity.
        yield problem(Code.WEAKER_OBJECTS, count=tolerance)
    elif tolerance > 0:
        yield problem(Code.REDUNDANCY_REDUCED, count=tolerance, promised=promised)
    elif any(map(_may_return_soon, offline)) or _have_drives_just_returned(inputs, drives):
        yield problem(Code.NO_REDUNDANCY_LEFT, severity=Severity.WARNING)
    else:
        yield problem(Code.NO_REDUNDANCY_LEFT)


def keeper_problems(inputs: HealthInputs, cluster: ClusterMap, pending: int) -> Iterator[Problem]:
    """Yield the problems that the keeper reports, such as pending repairs."""
    keeper = inputs.keeper
    if not keeper.is_running:
        yield problem(Code.NO_KEEPER)
    elif not keeper.has_scanned:
        yield problem(Code.NOT_SCANNED_YET)
    elif pending > 1 or (pending and not cluster.open_epochs):  # every move begins with a scan
        yield problem(
            Code.REPAIRING,
            left=keeper.scan_objects_left,
            eta_seconds=round(keeper.scan_eta_seconds),
        )
    if keeper.is_metadata_behind:
        yield problem(Code.METADATA_BEHIND, command=admin_command(inputs, "rebuild", "later"))
    if keeper.is_deletion_held:
        command = admin_command(inputs, "rebuild", "later", "--put-back")
        confirm = shlex.join(admin_command(inputs, "rebuild", "confirm"))
        can_rebuild = keeper.is_metadata_behind and not isinstance(inputs.metadata, LocalMetadata)
        page = "rebuild.md" if can_rebuild else ""
        yield problem(Code.DELETION_HELD, command=command, confirm=confirm, rebuild_page=page)
    if keeper.damaged_shards:
        yield problem(Code.SHARDS_DAMAGED, count=keeper.damaged_shards)


def orphan_problems(inputs: HealthInputs) -> Iterator[Problem]:
    """Yield problems about orphans, which are blobs that no metadata record refers to."""
    keeper, list_orphans = inputs.keeper, admin_command(inputs, "orphans", "list")
    if keeper.halted_orphans:
        yield problem(
            Code.SWEEP_HALTED,
            command=list_orphans,
            count=keeper.halted_orphans,
            restore=shlex.join(admin_command(inputs, "orphans", "restore")),
            resume=shlex.join(admin_command(inputs, "orphans", "resume")),
        )
    elif keeper.set_aside_blobs:
        yield problem(Code.ORPHANS_SET_ASIDE, command=list_orphans, count=keeper.set_aside_blobs)
    if keeper.reclaimed_early_blobs:
        yield problem(Code.ORPHANS_DELETED_EARLY, count=keeper.reclaimed_early_blobs)


def _may_return_soon(drive: Drive) -> bool:
    if not drive.is_lost:
        return True  # its index is being rebuilt
    return drive.is_on_offline_node and (drive.summary.offline_seconds or 0) < RESTART_SECONDS_MAX


def _have_drives_just_returned(inputs: HealthInputs, drives: Sequence[Drive]) -> bool:
    """Return whether the keeper's count may still leave out drives that have lost nothing."""
    return has_unverified_drives(inputs.keeper, drives) and not inputs.keeper.is_scan_due
