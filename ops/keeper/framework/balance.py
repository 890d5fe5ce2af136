"""Spreads the elections and the ranges of divided jobs over the keepers. Pure.

Every keeper computes the same plan from the same keys, so no keeper needs to coordinate.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from ops.keeper.framework.job import Cost
from ops.keeper.framework.roster import Leaders
from ops.keeper.framework.share import LAYOUT


def plan_leaders(
    costs: Mapping[str, Cost], leaders: Leaders, immovable: Collection[str] = ()
) -> dict[str, int]:
    """Return the lease of the keeper that should hold each election.

    Among the elections of one cost, the keepers' numbers differ by at most one. As few elections
    as possible move. An election that a process outside the roster holds is left out.
    """
    plan: dict[str, int] = {}
    total: Counter[int] = Counter()
    for cost in sorted(Cost, reverse=True) if leaders.keepers else ():
        names = sorted(name for name in costs if costs[name] is cost)
        held = {
            keeper: [name for name in names if leaders.holders.get(name) == keeper]
            for keeper in leaders.keepers
        }
        _even_out(held, [name for name in names if name not in leaders.holders], total, immovable)
        for keeper, own in held.items():
            plan |= dict.fromkeys(own, keeper)
            total[keeper] += cost * len(own)
    return plan


def _even_out(
    held: dict[int, list[str]], vacant: list[str], total: Counter[int], immovable: Collection[str]
) -> None:
    """Add the `vacant` elections to `held`, and move others. `total` breaks ties."""

    def load(keeper: int) -> tuple[int, int]:
        return len(held[keeper]), total[keeper]

    for name in vacant:
        held[min(held, key=load)].append(name)
    while True:
        busiest, idlest = held[max(held, key=load)], held[min(held, key=load)]
        movable = [name for name in busiest if name not in immovable]
        if len(busiest) - len(idlest) < 2 or not movable:
            return
        busiest.remove(movable[-1])
        idlest.append(movable[-1])


def can_divide(leaders: Leaders, election: str) -> bool:
    """Return whether no keeper of an earlier release runs, or holds a divided job's election.

    Such a keeper would run the job for all ranges.
    """
    holder = leaders.holders.get(election)
    return leaders.do_all_share_jobs and (holder is None or holder in leaders.keepers)


def ranges_of(leaders: Leaders, lease: int) -> range:
    """Return the ranges of the keeper with this lease. They are the same as its ranges of repair."""
    if lease not in leaders.keepers:
        return range(0)
    return LAYOUT.ranges_led_by(leaders.keepers.index(lease), len(leaders.keepers))
