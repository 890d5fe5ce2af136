"""Changes to the cluster map. Each function returns a new map or raises `MapChangeError`.

A change that moves shards leaves the previous epoch open, so that readers also search it until the
moves finish. Only one planned change runs at a time. Urgent changes, such as marking a lost drive
out, do not wait.
"""

import dataclasses
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import count

from placement.balance import balance_classes, balance_map, rebalance_with_drives
from placement.cluster_map import (
    NEWEST_FORMAT,
    STORAGE_CLASSES_MAX,
    ClusterMap,
    DriveState,
    MapDrive,
)
from placement.drive_classes import DRIVE_CLASSES, HDD
from placement.errors import OperatorError
from placement.ids import DriveId, Epoch, Slot
from placement.membership.records import DriveRecord
from placement.schemes import Scheme, default_scheme
from placement.zones import with_zones_after_change

WEIGHT_UNIT_BYTES = 1 << 40
"""The capacity that corresponds to a weight of 1."""
REWEIGHT_RATIO_MIN = 1.01
"""Drives are not reweighted if their weights are proportional to their sizes within this factor."""
OPEN_EPOCHS_MAX = 8
DRIVE_DOMAIN_LENGTH = 3
"""Length of the tuple from `failure_domain_of` when the failure domain is a single drive."""
LINEAGE_MAX = 16
"""The most earlier maps whose shard indexes are preserved. Exceeding it only moves extra shards."""


class MapChangeError(OperatorError):
    """The requested change to the cluster map is not possible. The message is for the operator."""


def weight_for_capacity(capacity_bytes: int) -> float:
    return max(round(capacity_bytes / WEIGHT_UNIT_BYTES, 6), 1e-6)


def scale_weights_to_capacity(cluster: ClusterMap, mean_capacity_bytes: float) -> ClusterMap:
    """Rescale all weights to the unit of `weight_for_capacity`, which new drives will use."""
    mean = sum(drive.weight for drive in cluster.drives) / max(len(cluster.drives), 1)
    if mean <= 0 or mean_capacity_bytes <= 0:
        return cluster
    factor = mean_capacity_bytes / WEIGHT_UNIT_BYTES / mean
    drives = (
        dataclasses.replace(
            drive,
            weight=drive.weight * factor,
            tuned_weight=None if drive.tuned_weight is None else drive.tuned_weight * factor,
        )
        for drive in cluster.drives
    )
    return dataclasses.replace(cluster, drives=tuple(drives))


def first_map(
    records: Sequence[DriveRecord], scheme: Scheme | None, partition_count: int
) -> ClusterMap:
    if not records:
        raise MapChangeError(
            "no drive is registered: start the nodes first", "no_drives_registered"
        )
    scheme = scheme or default_scheme(len(records))
    if scheme.width > len(records):
        raise MapChangeError(
            f"scheme {scheme} needs {scheme.width} drives, but only {len(records)} are registered",
            "scheme_too_wide",
            scheme=str(scheme),
            drives=len(records),
        )
    drives = [
        _new_map_drive(Slot(slot), record) for slot, record in enumerate(_sort_by_location(records))
    ]
    return balance_map(
        ClusterMap(Epoch(1), tuple(drives), scheme, partition_count, stored_format=NEWEST_FORMAT)
    )


def add_drives(
    current: ClusterMap, records: Sequence[DriveRecord], *, online: Collection[bytes] | None = None
) -> ClusterMap:
    """Return a map that adds new drives and puts drained or out drives back into service.

    This change waits for earlier moves, unless too few drives are `online` for them to end.
    """
    known = {drive.drive_id: drive for drive in current.drives}
    drives = list(current.drives)
    free = iter(_free_slots(current))
    changed = False
    for record in _sort_by_location(records):
        before = known.get(DriveId(record.drive))
        if before is None:
            drive_class = class_of_new_drive(current, record.drive_class)
            drives.append(_new_map_drive(next(free), record, drive_class))
        elif before.state is DriveState.UP:
            continue
        else:
            drives[drives.index(before)] = _new_map_drive(before.slot, record, before.drive_class)
        changed = True
    if not changed:
        raise MapChangeError("these drives are in use already", "drives_already_in_use")
    usable = sum(
        drive.state is DriveState.UP and (online is None or drive.drive_id in online)
        for drive in current.drives
    )
    # One place in the list of open epochs stays free, for marking the lost drives out.
    if usable >= current.scheme.width or len(current.open_epochs) >= OPEN_EPOCHS_MAX - 1:
        _require_moves_finished(current)
    return _advance_epoch(current, rebalance_with_drives(current, drives))


def drain(current: ClusterMap, drive_ids: Collection[DriveId]) -> ClusterMap:
    """Return a map in which the given drives still serve reads but get no new shards."""
    _require_in_map(current, drive_ids)
    after = _with_state(current, drive_ids, DriveState.DRAINING)
    left = sum(drive.state is DriveState.UP for drive in after)
    widest = max(
        (current.scheme, *(scheme for _, scheme in current.classes)), key=lambda s: s.width
    )
    if left < widest.width:
        raise MapChangeError(
            f"{left} drives would be left, fewer than the {widest.width} of scheme {widest}: add drives first,"
            " or put a new one in the old one's place (`ostraka admin drive adopt`)",
            "too_few_drives_left",
            left=left,
            width=widest.width,
            scheme=str(widest),
        )
    require_classes_keep_enough_drives(current, after)
    if left < (stored := current.widest_stored_scheme).width:  # each shard needs its own drive
        raise MapChangeError(
            f"{left} drives would be left, but stored objects or a bucket have scheme {stored}, which"
            f" needs {stored.width}: add drives first, or change that bucket's scheme and run"
            " `ostraka admin bucket reencode`. The keeper notices that at its next count",
            "too_few_drives_for_stored_objects",
            left=left,
            width=stored.width,
            scheme=str(stored),
        )
    return _with_drives(current, after)


def mark_out(
    current: ClusterMap, lost: Collection[DriveId], *, auto_out: Collection[DriveId] = ()
) -> ClusterMap:
    """Return a map that marks lost drives out, so that their shards are rebuilt elsewhere.

    This change does not wait for earlier moves. The drives in `auto_out` are put back into service
    automatically if they return.
    """
    _require_in_map(current, lost)
    return _with_drives(
        current, _with_state(current, lost, DriveState.OUT, auto_out=auto_out), waits=False
    )


def return_to_service(current: ClusterMap, drive_ids: Collection[DriveId]) -> ClusterMap:
    """Return a map that puts drives that were marked out back into service in their old slots.

    This change normally does not wait for earlier moves, because it saves rebuilding their shards.
    """
    _require_in_map(current, drive_ids)
    _require_few_open_epochs(current)
    return _with_drives(current, _with_state(current, drive_ids, DriveState.UP), waits=False)


def change_drive_class(
    current: ClusterMap, drive_ids: Collection[DriveId], drive_class: str
) -> ClusterMap:
    """Return a map in which these drives have another class, and give up the old class's shards.

    The map must use drive classes. This change normally does not wait for earlier moves, so that a
    wrongly detected class can be corrected right after the drive was added.
    """
    assert current.uses_drive_classes
    _require_in_map(current, drive_ids)
    _require_few_open_epochs(current)
    drives = tuple(
        dataclasses.replace(drive, drive_class=drive_class, class_weight_factor=1.0)
        if drive.drive_id in drive_ids and drive.drive_class != drive_class
        else drive
        for drive in current.drives
    )
    if drives == current.drives:
        return dataclasses.replace(current, epoch=Epoch(current.epoch + 1))
    require_classes_keep_enough_drives(current, drives)
    after = with_zones_after_change(current, dataclasses.replace(current, drives=drives))
    return _advance_epoch(current, balance_classes(after))


def class_of_new_drive(current: ClusterMap, detected: str) -> str:
    """Return the class with which a drive joins the map, which is "" if the map uses no classes."""
    return (detected or HDD) if current.uses_drive_classes else ""


def require_classes_keep_enough_drives(current: ClusterMap, drives: Iterable[MapDrive]) -> None:
    """Raise MapChangeError if a drive class would shrink below the width of one of its schemes."""
    after = dataclasses.replace(current, drives=tuple(drives))
    for name in DRIVE_CLASSES:
        left = len(after.drives_in_class(name))
        widest = max(current.schemes_on(name), key=lambda scheme: scheme.width, default=None)
        if widest and left < min(widest.width, len(current.drives_in_class(name))):
            raise MapChangeError(
                f"{left} {name} drives would be left, fewer than the {widest.width} of scheme {widest}:"
                " add drives of that class first, or change the storage classes, buckets or setting"
                " for small objects that use it",
                "too_few_class_drives_left",
                left=left,
                width=widest.width,
                scheme=str(widest),
                name=name,
            )


def remove(current: ClusterMap, drive_ids: Collection[DriveId]) -> ClusterMap:
    """Return a map without the given drives, which must already be drained or out."""
    _require_in_map(current, drive_ids)
    for drive in current.drives:
        if drive.drive_id in drive_ids and drive.state is DriveState.UP:
            raise MapChangeError(
                f"drive {drive.drive_id.hex()} is in use: drain it first",
                "drive_not_drained",
                drive=drive.drive_id.hex(),
            )
    _require_moves_finished(current)
    left = tuple(drive for drive in current.drives if drive.drive_id not in drive_ids)
    return dataclasses.replace(current, epoch=Epoch(current.epoch + 1), drives=left)


def replace(current: ClusterMap, old: DriveId, record: DriveRecord) -> ClusterMap:
    """Return a map in which a new drive takes over an old drive's slot and exactly its shards."""
    _require_in_map(current, [old])
    if any(drive.drive_id == record.drive for drive in current.drives):
        raise MapChangeError(
            f"drive {record.drive.hex()} is in use already",
            "drive_already_in_use",
            path=record.path,
        )
    drives = []
    for drive in current.drives:
        if drive.drive_id == old:
            # Keep the class and weights. Otherwise the slot's share would change and shards would move.
            drives.append(
                dataclasses.replace(
                    _new_map_drive(drive.slot, record, drive.drive_class),
                    weight=drive.weight,
                    tuned_weight=drive.tuned_weight,
                    class_weight_factor=drive.class_weight_factor,
                )
            )
        else:
            drives.append(drive)
    return _with_drives(current, drives, waits=False)


def replace_in_slot(current: ClusterMap, slot: Slot, new: DriveId) -> ClusterMap:
    """Return a map in which the drive `new` takes over `slot` at the same location, for a
    single-machine store. The new drive is up even if its predecessor was draining or out."""
    before = next((drive for drive in current.drives if drive.slot == slot), None)
    if before is None:
        return current
    replacement = dataclasses.replace(before, drive_id=new, state=DriveState.UP, is_auto_out=False)
    drives = tuple(replacement if drive.slot == slot else drive for drive in current.drives)
    after = dataclasses.replace(current, drives=drives)
    if before.state is DriveState.UP:
        return dataclasses.replace(after, epoch=Epoch(current.epoch + 1))
    return _advance_epoch(current, after)


def balance(current: ClusterMap) -> ClusterMap:
    """Return a map with all effective weights tuned again.

    This upgrades older maps, and corrects imbalance left by scheme changes or lost drives.
    """
    _require_moves_finished(current)
    after = balance_map(current)
    if after == current:
        raise MapChangeError("the map is already balanced", "already_balanced")
    return _advance_epoch(current, after)


def reweight(current: ClusterMap, capacities: Mapping[DriveId, int]) -> ClusterMap:
    """Return a map weighted by `capacities`, which must give the size of every drive in use."""
    _require_moves_finished(current)
    used = [drive for drive in current.drives if drive.state is DriveState.UP]
    for drive in used:
        if not capacities.get(drive.drive_id):
            raise MapChangeError(
                f"the size of drive {drive.drive_id.hex()} is unknown because it is offline: bring it back,"
                " or declare it lost with `ostraka admin drive out`",
                "drive_size_unknown",
                drive=drive.drive_id.hex(),
            )
    factors = {
        d.slot: weight_for_capacity(capacities[d.drive_id]) / d.weight for d in used if d.weight
    }
    if not factors or max(factors.values()) <= min(factors.values()) * REWEIGHT_RATIO_MIN:
        raise MapChangeError("the drives are already weighted by size", "already_weighted")
    # Drives that are not in use keep their proportion, in case they return to service.
    mean = sum(factors.values()) / len(factors)
    drives = [
        dataclasses.replace(d, weight=d.weight * factors.get(d.slot, mean)) for d in current.drives
    ]
    return _with_drives(current, drives)


def close_earlier_epochs(current: ClusterMap) -> ClusterMap:
    """Return a map that stops readers from searching earlier maps, once all shards have moved."""
    return dataclasses.replace(current, epoch=Epoch(current.epoch + 1), open_epochs=())


def with_scheme(current: ClusterMap, scheme: Scheme) -> ClusterMap:
    """Return a map with a new default scheme. Existing objects keep their scheme."""
    require_scheme_fits(current, scheme)
    return dataclasses.replace(current, epoch=Epoch(current.epoch + 1), scheme=scheme)


def with_storage_class_scheme(current: ClusterMap, name: str, scheme: Scheme) -> ClusterMap:
    """Return a map that sets a storage class's scheme. Existing objects keep their scheme."""
    require_scheme_fits(current, scheme)
    classes = {**dict(current.classes), name: scheme}
    if len(classes) > STORAGE_CLASSES_MAX:
        raise MapChangeError(
            f"at most {STORAGE_CLASSES_MAX} storage classes can have a scheme",
            "too_many_classes",
            most=STORAGE_CLASSES_MAX,
        )
    return dataclasses.replace(
        current, epoch=Epoch(current.epoch + 1), classes=tuple(sorted(classes.items()))
    )


def with_storage_class_retired(current: ClusterMap, name: str) -> ClusterMap:
    """Return a map in which a storage class keeps its objects but accepts no new ones."""
    left = tuple(item for item in current.classes if item[0] != name)
    if left == current.classes:
        raise MapChangeError(
            f"storage class {name} has no scheme", "class_without_scheme", name=name
        )
    return dataclasses.replace(current, epoch=Epoch(current.epoch + 1), classes=left)


def require_scheme_fits(current: ClusterMap, scheme: Scheme) -> None:
    if (name := scheme.drive_class) and scheme.width > (own := len(current.drives_in_class(name))):
        raise MapChangeError(
            f"scheme {scheme} needs {scheme.width} {name} drives, but only {own} are up: choose a"
            " narrower scheme, add drives, or correct their class with `ostraka admin drive set-class`",
            "scheme_too_wide_for_class",
            scheme=str(scheme),
            drives=own,
            name=name,
        )
    up = sum(drive.state is DriveState.UP for drive in current.drives)
    if scheme.width > up:
        raise MapChangeError(
            f"scheme {scheme} needs {scheme.width} drives, but only {up} are up",
            "scheme_too_wide",
            scheme=str(scheme),
            drives=up,
        )


def failure_domain_of(cluster: ClusterMap, drive: MapDrive) -> tuple[str, ...]:
    """Return the drive's failure domain: its zone if the cluster has several zones, else its host
    if there are several hosts, else the drive itself."""
    if len({d.placement_zone for d in cluster.drives}) > 1:
        return (drive.zone,)
    if len({d.host for d in cluster.drives}) > 1:
        return (drive.zone, drive.host)
    return (drive.zone, drive.host, drive.drive_id.hex())


def why_cannot_mark_out(current: ClusterMap, lost: Collection[DriveId]) -> str | None:
    """Return why the lost drives cannot be marked out automatically, or None if they can."""
    lost_drives = [drive for drive in current.drives if drive.drive_id in lost]
    if len({failure_domain_of(current, drive) for drive in lost_drives}) > 1:
        return "more than one failure domain is missing"
    left = sum(d.state is DriveState.UP and d.drive_id not in lost for d in current.drives)
    if left < current.scheme.width:
        return f"{left} drives are left, fewer than the {current.scheme.width} of scheme {current.scheme}"
    return None


def _with_drives(
    current: ClusterMap, drives: Iterable[MapDrive], *, waits: bool = True
) -> ClusterMap:
    """Return the next map, with `drives` as its drives.

    With `waits=False` the change is urgent: it neither waits for earlier shard moves nor
    rebalances.
    """
    if not waits:
        after = dataclasses.replace(current, drives=tuple(drives))
        return _advance_epoch(current, with_zones_after_change(current, after))
    _require_moves_finished(current)
    return _advance_epoch(current, rebalance_with_drives(current, drives))


def _advance_epoch(current: ClusterMap, after: ClusterMap) -> ClusterMap:
    return dataclasses.replace(
        after,
        epoch=Epoch(current.epoch + 1),
        open_epochs=(current.epoch, *current.open_epochs)[:OPEN_EPOCHS_MAX],
        lineage=(*current.lineage, current.epoch)[-LINEAGE_MAX:],
    )


def _require_moves_finished(current: ClusterMap) -> None:
    if current.open_epochs:
        raise MapChangeError(
            "shards are still being moved after the last change: wait for it to end",
            "shards_still_moving",
        )


def _require_few_open_epochs(current: ClusterMap) -> None:
    """Keep repeated changes, such as those for a flapping drive, from dropping an open epoch."""
    if len(current.open_epochs) > OPEN_EPOCHS_MAX // 2:
        _require_moves_finished(current)


def _require_in_map(current: ClusterMap, drive_ids: Collection[DriveId]) -> None:
    known = {drive.drive_id for drive in current.drives}
    for drive in drive_ids:
        if drive not in known:
            raise MapChangeError(
                f"drive {drive.hex()} is not in the map", "drive_not_in_map", drive=drive.hex()
            )


def _with_state(
    current: ClusterMap,
    drive_ids: Collection[DriveId],
    state: DriveState,
    *,
    auto_out: Collection[DriveId] = (),
) -> tuple[MapDrive, ...]:
    return tuple(
        dataclasses.replace(drive, state=state, is_auto_out=drive.drive_id in auto_out)
        if drive.drive_id in drive_ids
        else drive
        for drive in current.drives
    )


def _free_slots(current: ClusterMap) -> Iterable[Slot]:
    # Count up from the highest slot instead of filling gaps, because damage marks may still refer
    # to the slots of removed drives.
    return map(Slot, count(1 + max((drive.slot for drive in current.drives), default=-1)))


def _new_map_drive(slot: Slot, record: DriveRecord, drive_class: str = "") -> MapDrive:
    return MapDrive(
        slot,
        DriveId(record.drive),
        record.node,
        record.host,
        record.zone,
        weight_for_capacity(record.capacity_bytes),
        drive_class=drive_class,
    )


def _sort_by_location(records: Sequence[DriveRecord]) -> list[DriveRecord]:
    return sorted(records, key=lambda record: (record.zone, record.host, record.node, record.path))
