"""Balances a cluster map so that every drive holds close to its fair share of shards.

Plain hashing is uneven: with 300 drives and 2^14 partitions, the worst drive is 15 % off its share.
A balanced map corrects this with effective weights, which are tuned whenever the set of drives
changes. Only drives outside the tolerance are tuned, so a change moves few extra shards.
"""

import dataclasses
from collections import Counter
from collections.abc import Iterable

from placement.cluster_map import ClusterMap, MapDrive
from placement.fair_shares import fair_shares
from placement.hashing import Placement, takes_writes
from placement.ids import Partition

TOLERANCE_NEW = 0.025
"""Allowed relative deviation from a drive's fair share when the whole map is balanced."""
TOLERANCE_CHANGED = 0.04
"""Allowed deviation after drives change. It is looser, so that few drives need tuning, but stays
below the documented 5 %.
"""


def balanced(cluster: ClusterMap) -> ClusterMap:
    """Return a copy of the map, in the newest format, with all effective weights tuned."""
    tuned = _tuned(cluster, cluster.drives, TOLERANCE_NEW)
    return dataclasses.replace(tuned, fragments_placed=True)


def balanced_again(before: ClusterMap, drives: Iterable[MapDrive]) -> ClusterMap:
    """Return a copy of the map with a new set of drives.

    If the map is balanced, existing drives keep their effective weights unless they would deviate
    from their fair share by more than the tolerance. An unbalanced map is not tuned.
    """
    if not before.balanced:
        return dataclasses.replace(before, drives=tuple(drives))
    former = {drive.slot: drive for drive in before.drives if takes_writes(drive)}
    scale = sum(d.pull for d in former.values()) / (sum(d.weight for d in former.values()) or 1.0)
    placed = []
    for drive in drives:
        old = former.get(drive.slot)
        ratio = scale if old is None else old.pull / old.weight
        placed.append(_pulling(drive, drive.weight * ratio))
    return _tuned(before, placed, TOLERANCE_CHANGED)


def spread_of(cluster: ClusterMap) -> tuple[float, float]:
    """Return how far the fullest drive is above its fair share and the emptiest drive below, as
    fractions of those shares.
    """
    drives = [drive for drive in cluster.drives if takes_writes(drive)]
    width, count = cluster.scheme.width, cluster.partition_count
    placement, held = Placement(cluster), Counter[int]()
    for partition in map(Partition, range(count)):
        held.update([drive.slot for drive in placement.write_order_of(partition)[:width]])
    shares = fair_shares(drives, width)
    off = [held[d.slot] / (s * count) - 1 for d, s in zip(drives, shares, strict=True)]
    return max(off, default=0.0), -min(off, default=0.0)


def _tuned(cluster: ClusterMap, drives: Iterable[MapDrive], tolerance: float) -> ClusterMap:
    drives = tuple(drives)
    takers = [drive for drive in drives if takes_writes(drive)]
    width = cluster.scheme.width
    pulls: dict[int, float] = {}
    if len(takers) > width:  # otherwise every drive holds a shard of every blob
        from placement.balance_tuning import tune  # Only processes that change maps load numpy.

        pulls = tune(takers, width, cluster.partition_count, tolerance)
    placed = tuple(_pulling(drive, pulls.get(drive.slot, drive.pull)) for drive in drives)
    return dataclasses.replace(cluster, drives=placed, balanced=True)


def _pulling(drive: MapDrive, pull: float) -> MapDrive:
    return dataclasses.replace(drive, tuned_pull=None if pull == drive.weight else pull)
