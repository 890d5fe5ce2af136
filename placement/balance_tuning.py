"""Iteratively tunes effective weights until every drive is close to its fair share.

Each round places all partitions as `placement.hashing` would and counts them per drive. It then
lowers the effective weight of drives with too many and raises that of drives with too few, in
shrinking steps. The result is stored in the map, so it need not be reproducible across machines and
does not slow down lookups.
"""

from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from placement import partition_tables
from placement.cluster_map import MapDrive
from placement.fair_shares import fair_shares
from placement.hashing import HASH_DOMAIN, SPREAD_MAX, DriveRanking

ROUNDS_MAX, ROUNDS_MIN = 24, 4
DRAWS_MAX = 1 << 31
"""The most hash values computed in all tuning rounds together. That is minutes of work, and is
reached only with thousands of drives.
"""
FIRST_STEP, STEP_DECAY, STEP_MIN = 0.9, 0.7, 0.2
"""Fraction of the ideal correction applied per round, damped because all weights change at once."""
WEIGHT_FACTOR_MAX = 16.0
"""An effective weight stays within this factor of the drive's weight. Tuning cannot help if the
failure domains prevent a drive from getting its share."""
ADJUSTMENT_THRESHOLD = 0.8
"""A drive whose deviation is below this fraction of the tolerance is not adjusted."""
_ROWS = 256
_CACHED_DRAWS_MAX = 1 << 25
"""The most hash values cached between tuning rounds (256 MiB). Larger maps recompute them."""

_Weights = NDArray[np.float64]


def tune_effective_weights(
    drives: Sequence[MapDrive], width: int, partitions: int, tolerance: float
) -> dict[int, float]:
    """Tune the drives' effective weights, starting from the current ones, and return them by slot.

    The goal is that each drive holds shards of its fair share of partitions, within the relative
    `tolerance` or one partition. `width` is the number of shards per blob. If the goal cannot be
    met, return the best weights found.
    """
    simulation = _PlacementSimulation(DriveRanking(drives), width, partitions)
    drives = simulation.ranking.drives
    wanted = np.array(fair_shares(drives, width)) * partitions
    tolerated = np.maximum(tolerance * wanted, 1.0)
    weights = np.array([drive.weight for drive in drives])
    best = effective_weights = np.array([drive.effective_weight for drive in drives])
    best_deviation = np.inf
    step = FIRST_STEP
    rounds = DRAWS_MAX // (partitions * len(drives))
    for _ in range(min(max(rounds, ROUNDS_MIN), ROUNDS_MAX)):
        counts = simulation.count_partitions(effective_weights)
        deviations = np.abs(counts - wanted) / tolerated
        if deviations.max() < best_deviation:
            best_deviation, best = deviations.max(), effective_weights
        if best_deviation <= 1.0:
            break
        # An exponential draw with rate r is below t with probability 1 - exp(-rt).
        ratio = np.log1p(-_probability(wanted, partitions)) / np.log1p(
            -_probability(counts, partitions)
        )
        moved = np.where(
            deviations > ADJUSTMENT_THRESHOLD, effective_weights * ratio**step, effective_weights
        )
        effective_weights = np.clip(moved, weights / WEIGHT_FACTOR_MAX, weights * WEIGHT_FACTOR_MAX)
        step = max(step * STEP_DECAY, STEP_MIN)
    return {drive.slot: float(weight) for drive, weight in zip(drives, best, strict=True)}


def _probability(count: NDArray[np.float64], total: int) -> NDArray[np.float64]:
    return np.clip(count / total, 0.25 / total, 1 - 0.25 / total)


class _PlacementSimulation:
    """Simulates the placement of all partitions under candidate effective weights."""

    def __init__(self, ranking: DriveRanking, width: int, partitions: int) -> None:
        self.ranking = ranking
        self._width = width
        self._partitions = partitions
        self._slots = [drive.slot for drive in ranking.drives]
        self._hosts = _HostRanking(ranking) if _uses_distinct_hosts(ranking, width) else None
        is_cached = partitions * len(ranking.drives) <= _CACHED_DRAWS_MAX
        self._draws = list(self._generate_draws()) if is_cached else None

    def count_partitions(self, effective_weights: _Weights) -> NDArray[np.float64]:
        """Return how many partitions each drive would hold with these effective weights."""
        counts = np.zeros(len(self._slots), dtype=np.int64)
        for draws in self._draws if self._draws is not None else self._generate_draws():
            counts += np.bincount(
                self._choose_drives(draws / effective_weights).ravel(), minlength=len(counts)
            )
        return counts.astype(np.float64)

    def _generate_draws(self) -> Iterator[partition_tables.Floats]:
        for start in range(0, self._partitions, _ROWS):
            rows = range(start, min(start + _ROWS, self._partitions))
            yield partition_tables.exponential_draws(HASH_DOMAIN, rows, self._slots)

    def _choose_drives(self, draws: partition_tables.Floats) -> NDArray[np.int64]:
        if self._hosts is not None:
            return self._hosts.choose_drives(draws, self._width)
        order, _ = partition_tables.rank_draws(draws)
        ranking = self.ranking
        if not ranking.is_flat:
            order = partition_tables.spread_over_zones_and_hosts(
                order, ranking.zones, ranking.hosts, SPREAD_MAX
            )
        return order[:, : self._width].astype(np.int64)


def _uses_distinct_hosts(ranking: DriveRanking, width: int) -> bool:
    """Return whether the first `width` drives are always on different hosts, so that ranking hosts
    by their best drive is enough."""
    zones, count = ranking.zones, len(ranking.drives)
    if len(set(ranking.hosts)) == count:
        return False  # With one drive per host, ranking hosts saves nothing.
    drives_of = np.bincount(zones)
    hosts_of = np.bincount([zone for zone, _ in set(zip(zones, ranking.hosts, strict=True))])
    each = 0
    while np.minimum(drives_of, each).sum() < min(width, count):
        each += 1
    return bool((np.minimum(drives_of, each) <= hosts_of).all())


class _HostRanking:
    """Ranks hosts instead of drives, which is faster because there are far fewer of them."""

    def __init__(self, ranking: DriveRanking) -> None:
        hosts = np.array(ranking.hosts)
        self._by_host = np.argsort(hosts, kind="stable")
        in_order = hosts[self._by_host]
        self._starts = np.flatnonzero(np.r_[True, in_order[1:] != in_order[:-1]])
        sizes = np.diff(np.r_[self._starts, len(hosts)])
        self._zones = [ranking.zones[index] for index in self._by_host[self._starts]]
        self._is_flat = len(set(self._zones)) in (1, len(self._zones))
        # Columns of each host's drives. Hosts with fewer drives repeat their last column.
        reach = np.minimum(np.arange(sizes.max())[None, :], sizes[:, None] - 1)
        self._columns = self._starts[:, None] + reach

    def choose_drives(self, draws: partition_tables.Floats, width: int) -> NDArray[np.int64]:
        """Return the indexes of the drives that hold the first `width` shards of each row."""
        draws = draws[:, self._by_host]
        order, _ = partition_tables.rank_draws(np.minimum.reduceat(draws, self._starts, axis=1))
        if not self._is_flat:
            order = partition_tables.spread_over_zones_and_hosts(
                order, self._zones, range(len(self._zones)), SPREAD_MAX
            )
        columns = self._columns[order[:, :width]]
        host_draws = np.take_along_axis(draws, columns.reshape(len(draws), -1), axis=1)
        best = host_draws.reshape(columns.shape).argmin(axis=2)
        chosen = np.take_along_axis(columns, best[:, :, None], axis=2)[:, :, 0]
        drive_indexes: NDArray[np.int64] = self._by_host[chosen]
        return drive_indexes
