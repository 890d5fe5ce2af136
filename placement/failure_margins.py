"""Computes, partition by partition, how many more drives, machines and zones a cluster map can lose.

Three offline drives are harmless if no partition has shards on all three, so counting drives is not enough. Ranking
all drives for all partitions is expensive, and is done once for each map. After that only the partitions with an
offline drive are examined, once for each set of offline drives.

For a very large map even one ranking is too slow for a status command. With so many partitions, the worst placement
that the failure domains allow almost always occurs, so that is used unless it would mean unreadable data.
"""

from array import array
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import NamedTuple

from placement.cluster_map import ClusterMap, MapDrive
from placement.drive_classes import DRIVE_CLASSES
from placement.hashing import DriveRanking, Placement, TopDrivesCache, drive_accepts_writes
from placement.ids import DriveId
from placement.schemes import Scheme, widest_scheme_that_fits

_MAPS_CACHED = 36
"""The cache size: three tables each for the current map, up to eight earlier ones, and some spare."""
_DRIVE_PARTITION_PAIRS_MAX = 1 << 20
"""The limit on drives times partitions, above which margins are estimated instead of computed."""


class FailureMargins(NamedTuple):
    """How many more drives, machines and zones can fail before a partition becomes unreadable.

    A negative number means that a partition is already unreadable.
    """

    drives: int
    machines: int
    zones: int


class DriveLocation(NamedTuple):
    """The zone and the machine in which a drive is."""

    drive: DriveId
    zone: str
    host: str


def weakest_margins(margins: Iterable[FailureMargins]) -> FailureMargins:
    return FailureMargins(*map(min, zip(*margins, strict=True)))


def margins_of(
    cluster: ClusterMap,
    offline: frozenset[DriveId],
    locations: Iterable[DriveLocation] = (),
    drive_class: str = "",
) -> FailureMargins:
    """Return how many more failures objects placed by this map survive, under any scheme.

    `locations` says where drives are now. A drive that was moved keeps its place in the map, and
    so its shards, but fails together with its new machine. With a `drive_class`, only the objects on
    that class count, unless it cannot hold any.
    """
    locations = tuple(locations)
    margins = []
    overflowing: list[Scheme] = []
    for name in (drive_class,) if drive_class else DRIVE_CLASSES:
        wanted = [cluster.usual_scheme_on(name)] if drive_class else []
        own = cluster.drives_in_class(name)
        overflowing += [one for one in cluster.stored_schemes_on(name) if 0 < len(own) < one.width]
        fitting = [
            widest_scheme_that_fits(one, len(own))
            for one in cluster.stored_schemes_on(name) or wanted
        ]
        # A class with m drives or fewer takes no writes, and repair moves its shards to other drives.
        if on_class := frozenset(filter(None, fitting)):
            margins.append(_margins_on(own, on_class, cluster, offline, locations))
    if not (drive_class and margins):
        margins.append(_margins_on_all_drives(cluster, offline, locations))
    weakest = weakest_margins(margins)
    domains = [_overflow_domain_margins(cluster, one, offline, locations) for one in overflowing]
    if not drive_class and (retired := _retired_margins(cluster, offline, locations)):
        # Only the keeper's count says whether such blobs exist, and whether they are unreadable.
        domains.append((max(retired.machines, 0), max(retired.zones, 0)))
    return weakest_margins([weakest, *(FailureMargins(weakest.drives, *one) for one in domains)])


def is_readable_without(cluster: ClusterMap, offline: frozenset[DriveId]) -> bool:
    """Return whether blobs of every stored scheme are readable without these drives."""
    retired = _retired_margins(cluster, offline, ())
    if margins_of(cluster, offline).drives < 0 or (retired and retired.drives < 0):
        return False
    # A blob that is wider than its drive class has further shards on any of the other drives.
    others = sum(d.drive_id in offline for d in cluster.drives if drive_accepts_writes(d))
    return all(
        others <= scheme.m or _is_overflow_readable(cluster, scheme, offline)
        for name in DRIVE_CLASSES
        for scheme in cluster.stored_schemes_on(name)
        if 0 < len(cluster.drives_in_class(name)) < scheme.width
    )


def _is_overflow_readable(cluster: ClusterMap, scheme: Scheme, offline: frozenset[DriveId]) -> bool:
    if len(cluster.drives) * cluster.partition_count > _DRIVE_PARTITION_PAIRS_MAX:
        return False
    rows = Placement(cluster).of_class(scheme.drive_class).top_drives_per_partition(scheme.width)
    return all(sum(one.drive_id not in offline for one in row) >= scheme.k for row in rows)


def _retired_margins(
    cluster: ClusterMap, offline: frozenset[DriveId], locations: Iterable[DriveLocation]
) -> FailureMargins | None:
    """Return the margins of blobs on all drives whose scheme no setting in the map names."""
    drives = tuple(drive for drive in cluster.drives if drive_accepts_writes(drive))
    retired = frozenset(cluster.stored_schemes_on("")) - cluster.active_schemes
    if not retired:
        return None
    if any(scheme.width > len(drives) for scheme in retired):
        return FailureMargins(-1, -1, -1)
    return _margins_on(drives, retired, cluster, offline, locations)


@lru_cache(maxsize=_MAPS_CACHED)
def _overflow_domain_margins(
    cluster: ClusterMap,
    scheme: Scheme,
    offline: frozenset[DriveId],
    locations: tuple[DriveLocation, ...],
) -> tuple[int, int]:
    """Return how many machines and zones can fail for a scheme that is wider than its class.

    Such blobs use every drive of the class and then others, so they are not spread evenly. A very
    large map gets the lower bound of 0.
    """
    if len(cluster.drives) * cluster.partition_count > _DRIVE_PARTITION_PAIRS_MAX:
        return 0, 0
    hosts = {one.drive_id: (one.zone, one.host) for one in cluster.drives}
    hosts |= {one.drive: (one.zone, one.host) for one in locations}
    rows = Placement(cluster).of_class(scheme.drive_class).top_drives_per_partition(scheme.width)
    spreads = {
        tuple(sorted(hosts[one.drive_id] for one in row if one.drive_id not in offline))
        for row in rows
    }
    machines = min(_domain_margin(one, len(one) - scheme.k) for one in spreads)
    zones = min(_domain_margin([zone for zone, _ in one], len(one) - scheme.k) for one in spreads)
    return max(machines, 0), max(zones, 0)


def _margins_on_all_drives(
    cluster: ClusterMap, offline: frozenset[DriveId], locations: Iterable[DriveLocation]
) -> FailureMargins:
    drives = tuple(drive for drive in cluster.drives if drive_accepts_writes(drive))
    if not drives:
        return FailureMargins(-1, -1, -1)
    # With too few drives, writes use a narrower scheme with the same parity.
    schemes = frozenset(
        widest_scheme_that_fits(scheme, len(drives)) or Scheme(1, len(drives) - 1)
        for scheme in (cluster.scheme, *cluster.named_schemes(""))
    )
    return _margins_on(drives, schemes, cluster, offline, locations)


def _margins_on(
    drives: tuple[MapDrive, ...],
    schemes: frozenset[Scheme],
    cluster: ClusterMap,
    offline: frozenset[DriveId],
    locations: Iterable[DriveLocation],
) -> FailureMargins:
    mapped = {one.drive_id: DriveLocation(one.drive_id, one.zone, one.host) for one in drives}
    moved = frozenset(one for one in locations if mapped.get(one.drive, one) != one)
    if len(drives) * cluster.partition_count > _DRIVE_PARTITION_PAIRS_MAX:
        bound = weakest_margins(worst_case_margins(drives, one, offline, moved) for one in schemes)
        if bound.drives >= 0:
            return bound
    return _compute_table_margins(
        _build_partition_table(drives, cluster.partition_count, schemes, moved), offline
    )


def worst_case_margins(
    drives: Sequence[MapDrive],
    scheme: Scheme,
    offline: frozenset[DriveId],
    locations: Iterable[DriveLocation] = (),
) -> FailureMargins:
    """Return how many more failures an object survives under the worst possible placement.

    This assumes that shards are spread evenly over zones, and over the hosts of each zone.
    `locations` says where drives are now, as for `margins_of`.
    """
    now = {one.drive_id: (one.zone, one.host) for one in drives}
    now |= {one.drive: (one.zone, one.host) for one in locations}
    zones: dict[str, dict[str, list[DriveId]]] = {}
    for drive in drives:
        zones.setdefault(drive.placement_zone, {}).setdefault(drive.host, []).append(drive.drive_id)
    sizes = [sum(map(len, hosts.values())) for hosts in zones.values()]
    by_machine, by_zone, lost = Counter[Hashable](), Counter[Hashable](), 0
    for hosts, share in zip(
        zones.values(), _max_shards_per_domain(sizes, scheme.width), strict=True
    ):
        groups = list(hosts.values())
        limits = _max_shards_per_domain([len(own) for own in groups], share)
        lost += _max_shards_by_key(groups, limits, share, offline.__contains__)[True]
        by_machine += _max_shards_by_key(groups, limits, share, now.__getitem__)
        by_zone += _max_shards_by_key(groups, limits, share, lambda drive: now[drive][0])
    spare = scheme.m - lost
    return FailureMargins(
        spare,
        _count_survivable_domain_losses(by_machine.values(), spare),
        _count_survivable_domain_losses(by_zone.values(), spare),
    )


def _max_shards_by_key(
    hosts: Sequence[Sequence[DriveId]],
    host_limits: Sequence[int],
    zone_limit: int,
    key: Callable[[DriveId], Hashable],
) -> Counter[Hashable]:
    """Return the most shards of a blob that the drives with each key can hold within one zone."""
    shards = Counter[Hashable]()
    for drives, limit in zip(hosts, host_limits, strict=True):
        for name, count in Counter(map(key, drives)).items():
            shards[name] = min(shards[name] + min(count, limit), zone_limit)
    return shards


def is_as_safe_on_class(cluster: ClusterMap, on_class: Scheme, on_all: Scheme) -> bool:
    """Return whether `on_class` fits its drive class, and survives as many failed drives, machines
    and zones there as `on_all` does on all drives."""
    own = cluster.drives_in_class(on_class.drive_class)
    if len(own) < on_class.width:
        return False
    drives = [drive for drive in cluster.drives if drive_accepts_writes(drive)]
    fitting = widest_scheme_that_fits(on_all, len(drives)) or on_class
    actual = worst_case_margins(own, on_class, frozenset())
    usual = worst_case_margins(drives, fitting, frozenset())
    return weakest_margins([actual, usual]) == usual


class ClassWeakness(NamedTuple):
    """A scheme that its drive class has too few drives for, or has them in too few machines or zones."""

    scheme: Scheme
    drives: int

    @property
    def is_too_small(self) -> bool:
        return self.drives < self.scheme.width


def find_class_weaknesses(cluster: ClusterMap, drive_class: str) -> list[ClassWeakness]:
    """Return the widest stored scheme that does not fit a class, and the widest that is less safe there.

    A retired class without drives has no weakness, because its blobs are placed like any others.
    """
    drives = len(cluster.drives_in_class(drive_class))
    if not drives and not cluster.schemes_on(drive_class):
        return []
    schemes = cluster.stored_schemes_on(drive_class)
    too_wide = [one for one in schemes if one.width > drives]
    concentrated = [
        one
        for one in schemes
        if one.width <= drives
        and not all(is_as_safe_on_class(cluster, form, form) for form in (one, one.copies))
    ]
    return [ClassWeakness(one, drives) for one in (*too_wide[:1], *concentrated[:1])]


def _max_shards_per_domain(sizes: Sequence[int], shards: int) -> list[int]:
    """Return the most shards that each domain can get when they are spread evenly over domains of these sizes."""
    level = next(n for n in range(shards + 1) if sum(min(size, n) for size in sizes) >= shards)
    return [min(size, level) for size in sizes]


class _PartitionTable:
    """The preferred drives of every partition, as indexes into `_drives`."""

    def __init__(
        self,
        drives: Sequence[MapDrive],
        partition_count: int,
        schemes: frozenset[Scheme],
        moved: frozenset[DriveLocation],
    ) -> None:
        field = DriveRanking(drives)
        self._drives = field.drives
        moved_to = {one.drive: (one.zone, one.host) for one in moved}
        hosts = [moved_to.get(one.drive_id, (one.zone, one.host)) for one in field.drives]
        self._domains: tuple[Sequence[Hashable], ...] = (hosts, [zone for zone, _ in hosts])
        self._schemes = schemes
        self._width = max(scheme.width for scheme in schemes)
        self._homes = array("I")
        """One row of `_width` drives for each distinct placement."""
        self._rows_of = [array("I") for _ in drives]
        numbers = {drive.slot: number for number, drive in enumerate(field.drives)}
        uses_all_drives = all(scheme.width == len(drives) for scheme in schemes)
        rows = TopDrivesCache(field, 1 if uses_all_drives else partition_count).all_rows(
            self._width
        )
        if len(schemes) == 1:  # Only the set of drives matters, and few drives form few sets.
            rows = list({tuple(sorted(slots)) for slots in rows})
        for row, slots in enumerate(rows):
            for slot in slots:
                self._homes.append(numbers[slot])
                self._rows_of[numbers[slot]].append(row)
        self._intact = self._weakest_margins_of_partitions(range(len(rows)), frozenset())

    def margins(self, offline: frozenset[DriveId]) -> FailureMargins:
        """Return how many more failures the weakest partition survives."""
        numbers = frozenset(n for n, drive in enumerate(self._drives) if drive.drive_id in offline)
        rows = {row for number in numbers for row in self._rows_of[number]}
        return (
            weakest_margins([self._intact, self._weakest_margins_of_partitions(rows, numbers)])
            if rows
            else self._intact
        )

    def _weakest_margins_of_partitions(
        self, rows: Iterable[int], offline: frozenset[int]
    ) -> FailureMargins:
        found = set()
        for row in rows:
            start = row * self._width
            for scheme in self._schemes:
                online = [n for n in self._homes[start : start + scheme.width] if n not in offline]
                spare = len(online) - scheme.k
                machines, zones = (
                    _domain_margin([domains[n] for n in online], spare) for domains in self._domains
                )
                found.add(FailureMargins(spare, machines, zones))
        return weakest_margins(found)


def is_as_fault_tolerant(drives: Sequence[MapDrive], preferred: Sequence[MapDrive], m: int) -> bool:
    """Return whether shards on `drives` survive lost hosts and zones as well as on `preferred`.

    The worst loss of one domain, and of as many domains as `preferred` survives with `m` parity
    shards, must not cost more shards.
    """
    for domain_of in (attrgetter("host"), attrgetter("zone")):
        actual, allowed = (
            sorted(Counter(map(domain_of, some)).values(), reverse=True)
            for some in (drives, preferred)
        )
        losses = range(1, max(_count_survivable_domain_losses(allowed, m), 1) + 1)
        if any(sum(actual[:lost]) > sum(allowed[:lost]) for lost in losses):
            return False
    return True


def _domain_margin(domains: Sequence[Hashable], spare: int) -> int:
    """Return how many failure domains can fail, in the worst case, before more than `spare` shards
    are lost.

    `domains` has the failure domain of each online shard.
    """
    if spare >= 0 and len(set(domains)) == len(domains):
        return spare
    return _count_survivable_domain_losses(Counter(domains).values(), spare)


def _count_survivable_domain_losses(shards_by_domain: Iterable[int], spare: int) -> int:
    if spare < 0:
        return -1
    lost = 0
    for shards in sorted(shards_by_domain, reverse=True):
        spare -= shards
        if spare < 0:
            break
        lost += 1
    return lost


@lru_cache(maxsize=_MAPS_CACHED)
def _build_partition_table(
    drives: tuple[MapDrive, ...],
    partition_count: int,
    schemes: frozenset[Scheme],
    moved: frozenset[DriveLocation],
) -> _PartitionTable:
    return _PartitionTable(drives, partition_count, schemes, moved)


@lru_cache(maxsize=2 * _MAPS_CACHED)
def _compute_table_margins(table: _PartitionTable, offline: frozenset[DriveId]) -> FailureMargins:
    return table.margins(offline)
