"""Computes each drive's fair share of shards from weights and failure domains."""

import math
from collections.abc import Callable, Hashable, Sequence

from placement.cluster_map import MapDrive

_BISECTION_STEPS = 60
_ShardCountDistribution = tuple[tuple[float, int], ...]
"""A distribution of shard counts, as pairs of (fraction of partitions, shards in the domain)."""


def fair_shares(drives: Sequence[MapDrive], width: int) -> list[float]:
    """Return each drive's fair number of shards per partition, between 0 and 1.

    The shares add up to `width`, or to the number of drives if that is smaller. If spreading over
    failure domains forces a domain to hold more or less than its weight, its drives divide that
    amount by weight and the other domains divide the rest.
    """
    shares = [0.0] * len(drives)
    whole: _ShardCountDistribution = ((1.0, min(width, len(drives))),)
    every = range(len(drives))
    for zone, zone_counts in _split_by_domain(
        whole, every, drives, lambda drive: drive.placement_zone
    ):
        for host, host_counts in _split_by_domain(
            zone_counts, zone, drives, lambda drive: drive.host
        ):
            for (index,), share in _split_by_domain(
                host_counts, host, drives, lambda drive: drive.slot
            ):
                shares[index] = sum(part * count for part, count in share)
    return shares


def _split_by_domain[K: Hashable](
    counts: _ShardCountDistribution,
    indexes: Sequence[int],
    drives: Sequence[MapDrive],
    domain_of: Callable[[MapDrive], K],
) -> list[tuple[list[int], _ShardCountDistribution]]:
    """Group drives by failure domain, and pair each group with its shard count distribution."""
    domains: dict[K, list[int]] = {}
    for index in indexes:
        domains.setdefault(domain_of(drives[index]), []).append(index)
    members = list(domains.values())
    sizes = [len(each) for each in members]
    weights = [sum(drives[index].weight for index in each) for each in members]
    least, most = [0.0] * len(sizes), [0.0] * len(sizes)
    for part, count in counts:
        cap = _max_shards_per_domain(sizes, count)
        for number, size in enumerate(sizes):
            least[number] += part * min(size, max(cap - 1, 0))
            most[number] += part * min(size, cap)
    total = sum(part * count for part, count in counts)
    amounts = _divide_within_bounds(weights, least, most, total)
    return [
        (each, _distribution_with_mean(amount))
        for each, amount in zip(members, amounts, strict=True)
    ]


def _max_shards_per_domain(sizes: Sequence[int], count: int) -> int:
    """Return the most shards in one domain when `count` are spread as evenly as possible."""
    cap = 0
    while sum(min(size, cap) for size in sizes) < count:
        cap += 1
    return cap


def _divide_within_bounds(
    weights: Sequence[float], least: Sequence[float], most: Sequence[float], total: float
) -> list[float]:
    """Divide `total` in proportion to `weights`, keeping each amount between its bounds."""

    def amounts_at(factor: float) -> list[float]:
        bounds = zip(weights, least, most, strict=True)
        return [min(max(factor * weight, low), high) for weight, low, high in bounds]

    low, high = 0.0, total / min(weights) + 1.0
    for _ in range(_BISECTION_STEPS):
        middle = (low + high) / 2
        if sum(amounts_at(middle)) < total:
            low = middle
        else:
            high = middle
    return amounts_at(high)


def _distribution_with_mean(amount: float) -> _ShardCountDistribution:
    below = math.floor(amount + 1e-9)
    part = max(amount - below, 0.0)
    return ((1.0 - part, below), (part, below + 1)) if part > 1e-9 else ((1.0, below),)
