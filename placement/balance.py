"""Balances a cluster map so that every drive holds close to its fair share of shards.

Plain hashing is uneven: with 300 drives and 2^14 partitions, the worst drive is 15 % off its share.
A balanced map corrects this with effective weights, which are tuned whenever the set of drives
changes. Only drives outside the tolerance are tuned, so a change moves few extra shards.
"""

import dataclasses
from collections import Counter
from collections.abc import Iterable, Sequence

from placement.cluster_map import ClusterMap, MapDrive
from placement.drive_classes import DRIVE_CLASSES
from placement.fair_shares import fair_shares
from placement.hashing import Placement, drive_accepts_writes
from placement.zones import with_zones_after_change, with_zones_chosen

FULL_BALANCE_TOLERANCE = 0.025
"""Allowed relative deviation from a drive's fair share when the whole map is balanced."""
DRIVE_CHANGE_TOLERANCE = 0.04
"""Allowed relative deviation from a drive's fair share after drives change. It is looser than for a
full balancing, so that few drives need tuning, but stays below the documented 5 %.
"""


def balance_map(cluster: ClusterMap) -> ClusterMap:
    """Return a copy of the map, in the newest format, with all effective weights tuned."""
    tuned = _tune_map_weights(cluster, with_zones_chosen(cluster).drives, FULL_BALANCE_TOLERANCE)
    return dataclasses.replace(balance_classes(tuned, FULL_BALANCE_TOLERANCE), binds_fragments=True)


def rebalance_with_drives(before: ClusterMap, drives: Iterable[MapDrive]) -> ClusterMap:
    """Return a copy of the map with a new set of drives.

    If the map is balanced, existing drives keep their effective weights unless they would deviate
    from their fair share by more than the tolerance. An unbalanced map is not tuned.
    """
    after = with_zones_after_change(before, dataclasses.replace(before, drives=tuple(drives)))
    if not before.balanced:
        return balance_classes(after)
    previous = {drive.slot: drive for drive in before.drives if drive_accepts_writes(drive)}
    scale = sum(d.effective_weight for d in previous.values()) / (
        sum(d.weight for d in previous.values()) or 1.0
    )
    new_drives = []
    for drive in after.drives:
        old = previous.get(drive.slot)
        ratio = scale if old is None else old.effective_weight / old.weight
        new_drives.append(_with_effective_weight(drive, drive.weight * ratio))
    return balance_classes(_tune_map_weights(before, new_drives, DRIVE_CHANGE_TOLERANCE))


def balance_classes(cluster: ClusterMap, tolerance: float = DRIVE_CHANGE_TOLERANCE) -> ClusterMap:
    """Return a copy of the map in which the drives of each class are balanced among themselves.

    Blobs without a drive class keep their places.
    """
    tuned: dict[int, float] = {}
    for name in DRIVE_CLASSES:
        drives, width = cluster.drives_in_class(name), cluster.usual_scheme_on(name).width
        weights = _tuned_weights(drives, width, cluster.partition_count, tolerance)
        tuned |= {
            drive.slot: weight / drive.weight
            for drive in drives
            if (weight := weights.get(drive.slot, drive.effective_weight)) != drive.effective_weight
        }
    return dataclasses.replace(
        cluster,
        drives=tuple(
            dataclasses.replace(d, class_weight_factor=tuned[d.slot]) if d.slot in tuned else d
            for d in cluster.drives
        ),
    )


def measure_imbalance(cluster: ClusterMap) -> tuple[float, float]:
    """Return the largest relative deviations above and below a drive's fair share."""
    drives = [drive for drive in cluster.drives if drive_accepts_writes(drive)]
    width, count = cluster.scheme.width, cluster.partition_count
    rows = Placement(cluster).top_drives_per_partition(width)
    counts = Counter([drive.slot for row in rows for drive in row])
    shares = fair_shares(drives, width)
    deviations = [counts[d.slot] / (s * count) - 1 for d, s in zip(drives, shares, strict=True)]
    return max(deviations, default=0.0), -min(deviations, default=0.0)


def _tune_map_weights(
    cluster: ClusterMap, drives: Iterable[MapDrive], tolerance: float
) -> ClusterMap:
    drives = tuple(drives)
    writable = [drive for drive in drives if drive_accepts_writes(drive)]
    width = cluster.scheme.width
    effective_weights = _tuned_weights(writable, width, cluster.partition_count, tolerance)
    new_drives = tuple(
        _with_effective_weight(drive, effective_weights.get(drive.slot, drive.effective_weight))
        for drive in drives
    )
    return dataclasses.replace(cluster, drives=new_drives, balanced=True)


def _tuned_weights(
    drives: Sequence[MapDrive], width: int, partition_count: int, tolerance: float
) -> dict[int, float]:
    if len(drives) <= width:  # every drive holds a shard of every blob
        return {}
    from placement.balance_tuning import (
        tune_effective_weights,  # Only processes that change maps load numpy.
    )

    return tune_effective_weights(drives, width, partition_count, tolerance)


def _with_effective_weight(drive: MapDrive, effective_weight: float) -> MapDrive:
    return dataclasses.replace(
        drive, tuned_weight=None if effective_weight == drive.weight else effective_weight
    )
