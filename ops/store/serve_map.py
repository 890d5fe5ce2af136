"""Computes the cluster map of `serve` from the store's drives."""

import dataclasses
import statistics
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ops.config.process_settings import NODE
from placement.balance import balance_map, rebalance_with_drives
from placement.cluster_map import NEWEST_FORMAT, ClusterMap, DriveState, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.map_changes import LINEAGE_MAX, class_of_new_drive, weight_for_capacity
from placement.schemes import Scheme, default_scheme

HOST = "local"
ZONE = "local"


class DriveSize(NamedTuple):
    """The size of a drive's filesystem, its device number and its detected class, if they are known."""

    capacity_bytes: int = 0
    device: int = 0
    drive_class: str = ""


def next_map(
    current: ClusterMap | None,
    drives: Mapping[Slot, DriveId | None],
    scheme: Scheme | None = None,
    removed: Collection[Slot] = (),
    sizes: Mapping[DriveId, DriveSize] | None = None,
) -> ClusterMap | None:
    """Return the next map for these drives, or None if the current map already fits them.

    `drives` has None for an offline drive. `removed` slots are dropped once they are drained. If
    drives are added, the current epoch stays open, because its shards have not moved yet.
    """
    known = current.drives if current else ()
    slots = {drive.slot for drive in known} | set(removed)
    new = {slot: drive for slot, drive in drives.items() if drive is not None and slot not in slots}
    added = _weigh_new_drives(new, known, sizes or {})
    if current is None:
        scheme = scheme or default_scheme(len(drives))
        return balance_map(ClusterMap(Epoch(1), added, scheme, stored_format=NEWEST_FORMAT))
    detected = {drive: size.drive_class for drive, size in (sizes or {}).items()}
    added = tuple(
        dataclasses.replace(
            d, drive_class=class_of_new_drive(current, detected.get(d.drive_id, ""))
        )
        for d in added
    )
    remaining = tuple(
        d for d in current.drives if d.slot not in removed or d.state is DriveState.UP
    )
    # All processes of `serve` run this version, so an older map is upgraded at once.
    updated = dataclasses.replace(
        current, scheme=scheme or current.scheme, drives=remaining, binds_fragments=current.balanced
    )
    if not added and updated == current:
        return None
    current = updated
    return dataclasses.replace(
        rebalance_with_drives(current, current.drives + added) if added else current,
        epoch=Epoch(current.epoch + 1),
        open_epochs=(current.epoch, *current.open_epochs) if added else current.open_epochs,
        lineage=(*current.lineage, current.epoch)[-LINEAGE_MAX:] if added else current.lineage,
    )


def _weigh_new_drives(
    new: Mapping[Slot, DriveId], known: Sequence[MapDrive], sizes: Mapping[DriveId, DriveSize]
) -> tuple[MapDrive, ...]:
    """Weight new drives by size, in proportion to the known drives, whose weights stay as they are.

    Earlier versions gave every drive the weight 1. Directories on one filesystem get equal weights.
    """
    measured = [(d.weight, sizes.get(d.drive_id, DriveSize())) for d in known]
    measured = [(weight, size) for weight, size in measured if size.capacity_bytes]
    by_size = sum(weight_for_capacity(size.capacity_bytes) for _, size in measured)
    scale = sum(weight for weight, _ in measured) / by_size if measured else 1.0
    by_device = {size.device: weight for weight, size in measured if size.device}
    weights: dict[Slot, float] = {}
    for slot, drive in new.items():
        size = sizes.get(drive, DriveSize())
        if size.capacity_bytes:
            weights[slot] = by_device.get(
                size.device, scale * weight_for_capacity(size.capacity_bytes)
            )
            if size.device:
                by_device[size.device] = weights[slot]
    usual = statistics.median([*(drive.weight for drive in known), *weights.values()] or [1.0])
    return tuple(
        MapDrive(slot, drive, NODE, HOST, ZONE, weights.get(slot, usual))
        for slot, drive in new.items()
    )


def out_or_drained_slots(cluster_map: ClusterMap) -> frozenset[Slot]:
    """Return the slots of the drives that startup does not wait for: those out or fully drained."""
    states = {DriveState.OUT} if cluster_map.open_epochs else {DriveState.OUT, DriveState.DRAINING}
    return frozenset(drive.slot for drive in cluster_map.drives if drive.state in states)
