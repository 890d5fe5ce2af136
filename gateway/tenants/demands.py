"""Adds up the participants' demand for each limit, and computes their shares. No I/O.

A participant is a relay, which speaks for all workers of its gateway, or a worker without a relay.
"""

import heapq
from collections.abc import Callable, Collection, Hashable, Mapping
from typing import Final

import msgspec

from gateway.tenants.shares import (
    INITIAL_DEMAND_FRACTION,
    compute_outsiders_share,
    compute_share,
    divide_among,
)

PUBLISHED_DEMANDS_MAX: Final = 2000
"""A worker publishes this many demands of each kind at most, those closest to their limits."""
SUMMED_DEMANDS_MAX: Final = 4000
OUTSIDERS: Final = "outsiders:"
"""The prefix of a bucket's subject for the requests of anonymous callers and other accounts.

These outsiders have an allowance of their own, so they cannot use up that of the bucket's owner.
"""
USED: Final = "used:"
"""The prefix of a bucket's subject under which the rate of its owner's requests is published."""

Demands = Mapping[str, float]


class Shares(msgspec.Struct, frozen=True, array_like=True):
    """A worker's rates of one kind by subject. An `offered` one applies until it reports a demand."""

    own: dict[str, float] = {}
    offered: dict[str, float] = {}


def subject_affected_by(name: str) -> str:
    """Return the subject whose shares depend on the published entry with this name."""
    return OUTSIDERS + name.removeprefix(USED) if name.startswith(USED) else name


class OtherDemands:
    """The other participants' demands of one kind. Updates are indexed only when they are needed."""

    def __init__(self) -> None:
        self._updates: dict[bytes, Demands] = {}
        self._by_participant: dict[bytes, Demands] = {}
        self._by_name: dict[str, dict[bytes, float]] = {}
        self._changed: set[str] = set()

    def update(self, participant: bytes, demands: Demands) -> int:
        """Replace a participant's demands. Return about how many participants there are."""
        if demands or participant in self._by_participant:
            self._updates[participant] = demands
        else:
            self._updates.pop(participant, None)
        return max(len(self._by_participant), len(self._updates))

    def take_all_names(self) -> Collection[str]:
        """Return the names of all entries, for a caller that computes every share."""
        self.take_changed_names()
        return self._by_name.keys()

    def take_changed_names(self) -> set[str]:
        self._index_updates()
        changed, self._changed = self._changed, set()
        return changed

    def compute_share(self, subject: str, limit: int, own: float, published: Demands) -> float:
        """Return the share for the demand `own`, of a participant that has `published`."""
        self._index_updates()
        others = self._by_name.get(subject, {}).values()
        if not subject.startswith(OUTSIDERS):
            return compute_share(limit, own, others)
        name = USED + subject.removeprefix(OUTSIDERS)
        used = published.get(name, 0.0) + sum(self._by_name.get(name, {}).values())
        return compute_outsiders_share(limit - used, own, others)

    def _index_updates(self) -> None:
        by_name, changed = self._by_name, self._changed
        for participant, demands in self._updates.items():
            for name in self._by_participant.pop(participant, ()):
                if name not in demands:
                    changed.add(name)
                    del by_name[name][participant]
                    if not by_name[name]:
                        del by_name[name]
            for name, demand in demands.items():
                changed.add(name)
                by_name.setdefault(name, {})[participant] = demand
            if demands:
                self._by_participant[participant] = demands
        self._updates.clear()


def add_up(demands: Collection[Demands], limit_of: Callable[[str], int]) -> dict[str, float]:
    """Return the sum of some workers' demands, for the subjects that are closest to their limits."""
    sums: dict[str, float] = {}
    for each in demands:
        for name, demand in each.items():
            sums[name] = sums.get(name, 0.0) + demand
    limits = {name: limit for name in sums if (limit := limit_of(subject_affected_by(name)))}
    kept = heapq.nlargest(SUMMED_DEMANDS_MAX, limits, key=lambda name: sums[name] / limits[name])
    return {name: sums[name] for name in kept}


def divide_limits[W: Hashable](
    workers: Mapping[W, Demands],
    published: Demands,
    others: OtherDemands,
    limit_of: Callable[[str], int],
) -> dict[W, Shares]:
    """Divide a relay's share of each limit among its workers, whose sum it has `published`."""
    by_name: dict[str, dict[W, float]] = {}
    for worker, demands in workers.items():
        for name, demand in demands.items():
            by_name.setdefault(name, {})[worker] = demand
    offered: dict[str, float] = {}
    shares = {worker: Shares({}, offered) for worker in workers}
    for subject in {subject_affected_by(name) for name in (*by_name, *others.take_all_names())}:
        if not (limit := limit_of(subject)):
            continue
        local, own = by_name.get(subject, {}), published.get(subject, 0.0)
        initial = INITIAL_DEMAND_FRACTION * limit
        larger = others.compute_share(subject, limit, own + initial, published)
        offered[subject] = compute_outsiders_share(larger, initial, local.values())
        if local:
            total = others.compute_share(subject, limit, own or initial, published)
            for worker, rate in zip(local, divide_among(total, [*local.values()]), strict=True):
                shares[worker].own[subject] = rate
    return shares


def differs_much(before: Demands, after: Demands) -> bool:
    """Return whether a subject was added or a rate has changed twofold, which should not wait."""
    return any(
        (old := before.get(name)) is None or abs(new - old) > min(abs(new), abs(old))
        for name, new in after.items()
    )
