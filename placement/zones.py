"""Decides whether shards are spread over zones, or only over hosts.

Placement divides a blob's shards evenly between zones first. If one zone has fewer hosts than the
others, those hosts can get more than m shards: with 4+2 on three hosts in two zones, the host that is
alone in its zone gets three. The map then ignores zones, so that every host may fail.
"""

import dataclasses
from collections.abc import Iterable, Iterator

from placement.cluster_map import ClusterMap, MapDrive
from placement.drive_classes import DRIVE_CLASSES
from placement.failure_margins import worst_case_margins
from placement.hashing import drive_accepts_writes
from placement.schemes import Scheme, widest_scheme_that_fits


def with_zones_chosen(cluster: ClusterMap) -> ClusterMap:
    """Return a map that spreads over zones unless that costs the tolerance of a machine."""
    return _with_zones_ignored(cluster, is_ignored=_would_zones_cost_a_machine(cluster))


def with_zones_after_change(before: ClusterMap, after: ClusterMap) -> ClusterMap:
    """Choose again after the drives have changed.

    A map whose zones already cost a machine keeps them until an operator balances it, because
    correcting that moves more shards than the change itself.
    """
    if do_zones_cost_a_machine(before):
        return after
    return with_zones_chosen(after)


def do_zones_cost_a_machine(cluster: ClusterMap) -> bool:
    """Return whether the map survives no machine's failure only because it spreads over zones."""
    is_ignored = any(drive.is_zone_ignored for drive in cluster.drives)
    return not is_ignored and _would_zones_cost_a_machine(cluster)


def _would_zones_cost_a_machine(cluster: ClusterMap) -> bool:
    if len({drive.zone for drive in cluster.drives if drive_accepts_writes(drive)}) < 2:
        return False
    by_zone, by_host = (
        _survives_a_machine(_with_zones_ignored(cluster, is_ignored=is_ignored))
        for is_ignored in (False, True)
    )
    return any(flat and not zoned for zoned, flat in zip(by_zone, by_host, strict=True))


def _survives_a_machine(cluster: ClusterMap) -> Iterator[bool]:
    """Yield, for each scheme that may have blobs, whether they survive any one machine's failure."""
    writable = tuple(drive for drive in cluster.drives if drive_accepts_writes(drive))
    for name in ("", *DRIVE_CLASSES):
        drives = cluster.drives_in_class(name) if name else writable
        for scheme in _fitted(cluster.stored_schemes_on(name), drives):
            yield worst_case_margins(drives, scheme, frozenset()).machines > 0


def _fitted(schemes: Iterable[Scheme], drives: tuple[MapDrive, ...]) -> Iterator[Scheme]:
    return filter(None, (widest_scheme_that_fits(scheme, len(drives)) for scheme in schemes))


def _with_zones_ignored(cluster: ClusterMap, *, is_ignored: bool) -> ClusterMap:
    drives = (dataclasses.replace(drive, is_zone_ignored=is_ignored) for drive in cluster.drives)
    return dataclasses.replace(cluster, drives=tuple(drives))
