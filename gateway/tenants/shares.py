"""Divides a rate limit among the workers that use it. No I/O.

Every worker applies the same function to the same published demands, so the shares add up to the
limit without any agreement between the workers.
"""

from collections.abc import Collection, Sequence
from typing import Final

HEADROOM: Final = 1.1
"""A worker asks for this multiple of what it measured, so that a steady client is not rejected."""
INITIAL_DEMAND_FRACTION: Final = 0.25
"""The part of a limit that a worker assumes as its demand until it has published one."""
NEGLIGIBLE_DEMAND_FRACTION: Final = 0.00001
"""A demand below this part of a limit is not published. It adds up to 10 % on 10,000 workers."""
NEGLIGIBLE_CHANGE_FRACTION: Final = 0.002
"""A change by less than this part of a limit is not worth a write, unless it is twofold."""


def compute_share(limit: float, own_demand: float, other_demands: Collection[float]) -> float:
    """Return a worker's max-min fair share of a limit.

    If the limit covers all demands, the workers divide the surplus equally. Otherwise small demands
    are met in full, and the workers with large ones divide the rest equally.
    """
    count = len(other_demands) + 1
    surplus = limit - own_demand - sum(other_demands)
    if surplus >= 0:
        return own_demand + surplus / count
    left = limit
    for demand in sorted(other_demands):
        if demand >= own_demand or demand >= left / count:
            break
        left, count = left - demand, count - 1
    return min(own_demand, left / count)


def compute_outsiders_share(
    unused: float, own_demand: float, other_demands: Collection[float]
) -> float:
    """Return a worker's share of the rate that a bucket's owner leaves unused.

    If the owner has exceeded the limit in a burst, the share is negative, so the outsiders repay it.
    """
    if unused <= 0:
        return unused / (len(other_demands) + 1)
    return compute_share(unused, own_demand, other_demands)


def divide_among(total: float, demands: Sequence[float]) -> list[float]:
    """Return the max-min fair shares of all workers at once. A negative total is divided equally."""
    count = len(demands)
    if total <= 0:
        return [total / count] * count
    if (surplus := total - sum(demands)) >= 0:
        return [demand + surplus / count for demand in demands]
    left = total
    for demand in sorted(demands)[:-1]:
        if demand >= left / count:
            break
        left, count = left - demand, count - 1
    return [min(demand, left / count) for demand in demands]


def choose_published_demand(limit: float, published: float, demand: float) -> float:
    """Return the demand to publish, which is the earlier one if it has hardly changed."""
    change = abs(demand - published)
    is_small = change < min(NEGLIGIBLE_CHANGE_FRACTION * limit, demand, published)
    return published if is_small else demand


def estimate_demand(limit: float, wanted_per_second: float, debt: float) -> float:
    """Return the rate that a worker asks for, or 0 if it is negligible.

    `debt` is what the worker has used in advance. It keeps a share until that is repaid, so that a
    limit also holds if it is smaller than the number of workers.
    """
    demand = min(HEADROOM * wanted_per_second + debt, limit)
    return demand if demand >= NEGLIGIBLE_DEMAND_FRACTION * limit else 0.0
