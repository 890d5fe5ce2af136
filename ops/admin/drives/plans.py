"""Computes what a change of the cluster map moves, and what to warn about. No I/O."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ops.admin.drives.free_space import (
    DriveSpace,
    SpaceShortfall,
    find_shortfalls,
    shortfall_notice,
)
from ops.admin.drives.views import DriveView
from ops.admin.errors import Notice, notice
from ops.store.drive_reports import USABLE_CONDITIONS
from placement.cluster_map import ClusterMap, DriveState
from placement.drive_classes import DRIVE_CLASSES
from placement.failure_margins import ClassWeakness, find_class_weaknesses
from placement.hashing import Placement
from placement.ids import DriveId
from placement.map_changes import DRIVE_DOMAIN_LENGTH, failure_domain_of

StoredBytes = Mapping[str, int]
"""The size of all shards by the drive class that their blob is bound to, or "" for none."""


@dataclass(frozen=True, slots=True)
class MapChangePlan:
    """The effect of a change of the cluster map."""

    moved_share: float
    """The fraction of all shards that move to another drive."""
    moved_bytes: int
    new: ClusterMap
    warnings: list[Notice]
    is_upper_bound: bool = False
    """Whether `moved_bytes` includes other programs' files, because shard sizes are unknown."""
    shares: Mapping[DriveId, float] = field(default_factory=dict)
    """The fraction of all shards that each drive holds after the change."""
    received: Mapping[DriveId, float] = field(default_factory=dict)
    """The fraction of all shards that each drive receives from other drives."""
    shortfalls: Sequence[SpaceShortfall] = ()
    """The filesystems that have no room for the shards that they would receive."""


def plan_change(
    current: ClusterMap,
    new: ClusterMap,
    drives: Sequence[DriveView],
    stored_bytes: StoredBytes | None = None,
    before: Placement | None = None,
) -> MapChangePlan:
    """Compute which shards move if the map `current` is replaced by `new`.

    `stored_bytes` is the size of all shards. Without it the drives' used space is taken, which may
    include other programs' files. `before` is the placement of `current`, if it is already computed.
    """
    before, after = before or Placement(current), Placement(new)
    placed = [drive for drive in drives if drive.slot is not None]
    by_class = stored_bytes
    if by_class is None:
        is_empty = not any(drive.shards for drive in placed)
        by_class = _used_bytes_by_class(() if is_empty else placed)
    used = sum(by_class.values())
    held: defaultdict[DriveId, float] = defaultdict(float)
    received: defaultdict[DriveId, float] = defaultdict(float)
    added_bytes = Counter[DriveId]()
    share = 0.0
    for name, size_bytes in by_class.items() if used else [("", 0)]:
        width = current.usual_scheme_on(name).width
        moves = _count_moves(before.of_class(name), after.of_class(name), width)
        total, weight = current.partition_count * width, size_bytes / used if used else 1.0
        share += weight * moves.received.total() / total
        for drive, count in moves.held.items():
            held[drive] += weight * count / total
        for drive, count in moves.received.items():
            received[drive] += weight * count / total
        added_bytes.update({d: count * size_bytes // total for d, count in moves.gained.items()})
    shortfalls = find_shortfalls(
        [
            DriveSpace(
                f"{drive.node}:{drive.path}" if drive.node else drive.path,
                (drive.host, drive.device) if drive.device else drive.drive,
                drive.free_bytes,
                added_bytes[drive.drive],
            )
            for drive in drives
            if drive.capacity_bytes and drive.condition in USABLE_CONDITIONS
        ]
    )
    return MapChangePlan(
        share,
        int(share * used),
        new,
        redundancy_warnings(new, after) + ([shortfall_notice(shortfalls)] if shortfalls else []),
        stored_bytes is None and used > 0,
        dict(held),
        dict(received),
        shortfalls,
    )


def _used_bytes_by_class(drives: Sequence[DriveView]) -> StoredBytes:
    """Return the drives' used space, as if each drive held only blobs of its own class."""
    used = Counter[str]()
    for drive in drives:
        used[drive.map_class] += drive.capacity_bytes - drive.free_bytes
    return used


class _MoveCounts(NamedTuple):
    """The number of partitions that each drive holds after a change, receives, and gains net."""

    held: Counter[DriveId]
    received: Counter[DriveId]
    gained: Counter[DriveId]


def _count_moves(before: Placement, after: Placement, width: int) -> _MoveCounts:
    old_rows = before.top_drives_per_partition(width)
    new_rows = after.top_drives_per_partition(width)
    held = Counter([drive.drive_id for row in new_rows for drive in row])
    gained = held.copy()
    gained.subtract(Counter([drive.drive_id for row in old_rows for drive in row]))
    arrivals: list[DriveId] = []
    for old, fresh in zip(old_rows, new_rows, strict=True):
        old_ids = {drive.drive_id for drive in old}
        arrivals += [drive.drive_id for drive in fresh if drive.drive_id not in old_ids]
    return _MoveCounts(held, Counter(arrivals), gained)


def redundancy_warnings(cluster: ClusterMap, placement: Placement | None = None) -> list[Notice]:
    """Return warnings about a map's redundancy. Pass its `placement` if it is already computed."""
    warnings = []
    scheme = cluster.scheme
    up = [drive for drive in cluster.drives if drive.state is DriveState.UP]
    if scheme.m == 0:
        warnings.append(notice("no_redundancy", "no redundancy: losing one drive loses data"))
    for name, own in cluster.classes:
        if own.width > len(up) and not own.drive_class:
            message = (
                f"storage class {name}: scheme {own} needs {own.width} drives, but only {len(up)}"
                " are in use, so new objects get fewer data shards"
            )
            warnings.append(
                notice("class_too_wide", message, name=name, left=len(up), scheme=str(own))
            )
    for domain, count in sorted(Counter(failure_domain_of(cluster, drive) for drive in up).items()):
        if (left := len(up) - count) >= scheme.width:
            continue
        is_drive = len(domain) >= DRIVE_DOMAIN_LENGTH
        name = "one more drive" if is_drive else "/".join(domain)
        message = (
            f"if {name} fails, {left} drives are left, too few for scheme {scheme}:"
            " new objects would be less safe until it returns"
        )
        code = "no_spare_drive" if is_drive else "no_spare_domain"
        warning = notice(code, message, name=name, left=left, scheme=str(scheme))
        if warning not in warnings:
            warnings.append(warning)
    worst = max_shards_per_domain(cluster, placement)
    if worst > scheme.m:
        message = (
            f"one failure domain holds up to {worst} of {scheme.width} shards of an object: losing"
            f" it makes objects unreadable until it returns (tolerance {scheme.m})"
        )
        warnings.append(notice("domain_holds_too_many", message, worst=worst, width=scheme.width))
    for name in DRIVE_CLASSES:
        warnings += map(_drive_class_warning, find_class_weaknesses(cluster, name))
    return warnings


def _drive_class_warning(weakness: ClassWeakness) -> Notice:
    name, left, scheme = weakness.scheme.drive_class, weakness.drives, str(weakness.scheme)
    if weakness.is_too_small:
        message = (
            f"{left} {name} drives are in use, too few for scheme {scheme}: the shards that do not"
            " fit are kept on drives of the other class, and objects may survive fewer machine or"
            " zone failures"
        )
        return notice("drive_class_too_small", message, name=name, left=left, scheme=scheme)
    message = (
        f"the {name} drives are in few machines or zones, so objects with scheme {scheme}"
        " survive fewer of those failures there than on all drives"
    )
    return notice("drive_class_concentrated", message, name=name, scheme=scheme)


def max_shards_per_domain(cluster: ClusterMap, placement: Placement | None = None) -> int:
    """Return the largest number of one object's shards that any failure domain holds."""
    placement = placement or Placement(cluster)
    domains = {drive.slot: failure_domain_of(cluster, drive) for drive in cluster.drives}
    numbers = {domain: number for number, domain in enumerate(domains.values())}
    number_of = {slot: numbers[domain] for slot, domain in domains.items()}
    spreads = {
        tuple(sorted([number_of[drive.slot] for drive in row]))
        for row in placement.top_drives_per_partition(cluster.scheme.width)
    }
    return max((spread.count(domain) for spread in spreads for domain in spread), default=0)
