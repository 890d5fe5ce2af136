"""The edits of the cluster map behind the drive commands, with their safety checks. No I/O."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from ops.admin.drives.free_space import shortfall_notice
from ops.admin.drives.plans import MapChangePlan
from ops.admin.drives.views import DriveView, find_drives
from ops.store.drive_reports import USABLE_CONDITIONS
from placement.class_changes import with_drive_classes
from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import (
    MapChangeError,
    add_drives,
    change_drive_class,
    drain,
    remove,
    replace,
    return_to_service,
    reweight,
)
from placement.membership.records import DriveRecord
from storage_node.interface import READABLE, DriveCondition

DriveRecords = Mapping[DriveId, DriveRecord]
Edit = Callable[[ClusterMap, Sequence[DriveView], DriveRecords], ClusterMap]
"""A function that computes the next cluster map from the current map, all drives and their records.

It raises MapChangeError to reject the change.
"""
_READABLE_CONDITIONS: Final = frozenset(condition.value for condition in READABLE)


def online_drives(records: DriveRecords) -> set[DriveId]:
    return {drive for drive, record in records.items() if record.condition in USABLE_CONDITIONS}


def plan_add(names: Sequence[str]) -> Edit:
    """Return an edit that adds these registered drives, or all new drives if `names` is empty."""

    def edit(current: ClusterMap, drives: Sequence[DriveView], records: DriveRecords) -> ClusterMap:
        online = online_drives(records)
        if names:
            named = _find_records(drives, records, names)
            leaving = {one.drive_id for one in current.drives if one.state is DriveState.DRAINING}
            # Cancelling a drain must not wait for the moves that the drain has started.
            if current.open_epochs and leaving.issuperset(record.drive for record in named):
                return return_to_service(current, [DriveId(record.drive) for record in named])
            return add_drives(current, named, online=online)
        new = [records[drive.drive] for drive in drives if drive.state == "new"]
        if not new:
            raise MapChangeError("all registered drives are already in the map", "no_new_drives")
        return add_drives(current, new, online=online)

    return edit


def plan_drain(names: Sequence[str]) -> Edit:
    """Return an edit that stops writes to these drives and moves their shards away."""
    return lambda current, drives, _: drain(current, [d.drive for d in find_drives(drives, names)])


def plan_remove(names: Sequence[str]) -> Edit:
    """Return an edit that removes these drives from the map, provided that they are empty."""

    def edit(current: ClusterMap, drives: Sequence[DriveView], _: DriveRecords) -> ClusterMap:
        selected = find_drives(drives, names)
        for drive in selected:
            require_empty(drive)
        return remove(current, [drive.drive for drive in selected])

    return edit


def plan_replace(old_name: str, new_name: str) -> Edit:
    """Return a cluster map edit that puts a new, registered drive in the old drive's position."""

    def edit(current: ClusterMap, drives: Sequence[DriveView], records: DriveRecords) -> ClusterMap:
        (old,) = find_drives(drives, [old_name])
        (record,) = _find_records(drives, records, [new_name])
        return replace(current, old.drive, record)

    return edit


def plan_class_change(names: Sequence[str], drive_class: str) -> Edit:
    """Return an edit that gives these drives another class."""

    def edit(current: ClusterMap, drives: Sequence[DriveView], _: DriveRecords) -> ClusterMap:
        selected = [drive.drive for drive in find_drives(drives, names)]
        detected = detected_classes(drives) | dict.fromkeys(selected, drive_class)
        return change_drive_class(with_drive_classes(current, detected), selected, drive_class)

    return edit


def detected_classes(drives: Sequence[DriveView]) -> dict[DriveId, str]:
    return {drive.drive: drive.detected_class for drive in drives}


def reweight_by_size(
    current: ClusterMap, drives: Sequence[DriveView], _: DriveRecords
) -> ClusterMap:
    """Return the map with all drives weighted by their current size."""
    return reweight(
        current, {d.drive: d.capacity_bytes for d in drives if d.condition in USABLE_CONDITIONS}
    )


def require_empty(drive: DriveView) -> None:
    """Raise MapChangeError if the drive may hold shards, because an object could depend on them.

    An offline drive that was declared permanently lost is accepted.
    """
    name = drive.name
    if drive.state == DriveState.UP.value:
        raise MapChangeError(
            f"drive {name} is in use: drain it first", "drive_not_drained", drive=name
        )
    if drive.shards:
        raise MapChangeError(
            f"drive {name} still holds {drive.shards} shards: wait until they have moved, as"
            " `ostraka admin status --watch` shows",
            "drive_holds_shards",
            drive=name,
            shards=drive.shards,
        )
    if drive.condition == DriveCondition.RECOVERING.value:
        raise MapChangeError(
            f"drive {name} may still hold shards: wait until its index has been rebuilt",
            "drive_recovering",
            drive=name,
        )
    if drive.state == DriveState.DRAINING.value and drive.condition not in _READABLE_CONDITIONS:
        raise MapChangeError(
            f"drive {name} is offline and may still hold shards: bring it back, or declare it lost"
            " with `ostraka admin drive out`",
            "drive_offline",
            drive=name,
        )


def require_space_for_moves(
    current: ClusterMap, plan: MapChangePlan, drives: Sequence[DriveView]
) -> None:
    """Raise MapChangeError if the shards that a map change moves would not fit on their new drives.

    A change that adds a drive without retiring a working one only gets a warning, because it is the
    remedy for full or dead drives.
    """
    before, after = (
        {drive.drive_id for drive in cluster.drives if drive.state is DriveState.UP}
        for cluster in (current, plan.new)
    )
    working = {drive.drive for drive in drives if drive.condition in USABLE_CONDITIONS}
    is_remedy = after - before and not (before - after) & working
    if plan.shortfalls and not is_remedy:
        shortfall = shortfall_notice(plan.shortfalls)
        raise MapChangeError(shortfall.message, shortfall.code, **shortfall.values)


def error_with_blocking_drives(
    error: MapChangeError, drives: Sequence[DriveView], waits_for: Sequence[str]
) -> MapChangeError:
    """Return a copy of `error` that names the offline drives that block shard moves."""
    paths = {drive.drive.hex(): drive.path for drive in drives if not drive.node}
    names = ", ".join(paths.get(drive, drive[:12]) for drive in waits_for)
    return MapChangeError(
        f"{error} (the moves wait for offline drives: {names}; if these are permanently lost, declare"
        " them with `ostraka admin drive out`)",
        "moves_blocked" if error.code == "shards_still_moving" else error.code,
        **error.values,
        names=names,
    )


def _find_records(
    drives: Sequence[DriveView], records: DriveRecords, names: Sequence[str]
) -> list[DriveRecord]:
    selected = find_drives(drives, names)
    for drive in selected:
        if drive.drive not in records:
            raise MapChangeError(
                f"drive {drive.name} is not registered: start its node first",
                "drive_not_registered",
                drive=drive.name,
            )
    return [records[drive.drive] for drive in selected]
