"""The rules of `ostraka admin drive out`, which declares drives permanently lost. No I/O."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from ops.admin.drives.plans import MapChangePlan, StoredBytes, plan_change
from ops.admin.drives.views import DriveView, find_drives
from ops.admin.errors import Notice, notice
from ops.store.drive_reports import USABLE_CONDITIONS
from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import MapChangeError, mark_out
from storage_node.interface import LOST

_OFFLINE_CONDITIONS: Final = ("away", *(condition.value for condition in LOST))


def find_lost_drives(drives: Sequence[DriveView], names: Sequence[str]) -> list[DriveView]:
    """Return the named drives. Raises MapChangeError if one is online or is not in the map."""
    selected = find_drives(drives, names)
    for drive in selected:
        name = drive.name
        if drive.slot is None:
            raise MapChangeError(f"drive {name} is not in the map", "drive_not_in_map", drive=name)
        if drive.condition in USABLE_CONDITIONS:
            raise MapChangeError(
                f"drive {name} is online: drain it instead", "drive_online", drive=name
            )
    return selected


def map_with_drives_out(current: ClusterMap, lost: Collection[DriveId]) -> ClusterMap:
    """Return the map with the `lost` drives retired, so that their shards are rebuilt elsewhere.

    The map is unchanged if they are all out already. Raises MapChangeError.
    """
    out = {d.drive_id for d in current.drives if d.state is DriveState.OUT and not d.is_auto_out}
    new = [drive for drive in lost if drive not in out]
    return mark_out(current, new) if new else current


def drive_loss_warnings(
    current: ClusterMap, drives: Sequence[DriveView], lost: Sequence[DriveView]
) -> list[Notice]:
    """Return the warnings to show before the `lost` drives are declared permanently lost."""
    named = {drive.drive for drive in lost}
    warnings = [
        notice(
            "node_still_registered",
            f"drive {drive.drive.hex()[:12]} is still registered, but its node does not respond:"
            " stop the node, or the drive will come back in the state out",
            drive=drive.drive.hex(),
        )
        for drive in drives
        if drive.drive in named and drive.condition == "silent"
    ]
    in_map = [drive for drive in drives if drive.slot is not None]
    offline = sum(
        drive.drive in named or drive.condition in _OFFLINE_CONDITIONS for drive in in_map
    )
    scheme = current.scheme
    if offline > scheme.m:
        message = (
            f"{offline} drives are offline or out, but scheme {scheme} tolerates {scheme.m}: some"
            " objects may be unreadable until drives come back. If a drive that is out returns,"
            " `ostraka admin drive add` makes its shards available again"
        )
        warnings.append(
            notice("too_many_lost", message, lost=offline, scheme=str(scheme), most=scheme.m)
        )
    unused = named | {d.drive_id for d in current.drives if d.state is not DriveState.UP}
    left = sum(drive.drive not in unused for drive in in_map)
    if left < scheme.width:
        message = (
            f"{left} drives are left, fewer than the {scheme.width} of scheme {scheme}: until a drive"
            " is added, some lost shards cannot be rebuilt and new objects get fewer data shards"
        )
        warnings.append(notice("too_few_to_rebuild", message, left=left, scheme=str(scheme)))
    return warnings


def plan_declaring_drives_lost(
    current: ClusterMap,
    drives: Sequence[DriveView],
    names: Sequence[str],
    stored_bytes: StoredBytes | None = None,
) -> MapChangePlan:
    """Return the effect of declaring the named drives permanently lost. Raises MapChangeError."""
    lost = find_lost_drives(drives, names)
    new = map_with_drives_out(current, [drive.drive for drive in lost])
    plan = plan_change(current, new, drives, stored_bytes)
    return replace(plan, warnings=[*drive_loss_warnings(current, drives, lost), *plan.warnings])
