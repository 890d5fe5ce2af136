"""Computes how many drives a blob can lose, even if its shards share drives or have copies."""

from collections.abc import Collection, Hashable, Sequence


def loss_tolerance(shards: Sequence[Collection[Hashable]], needed: int) -> int:
    """Return how many drives can fail, given the drives of each shard. Negative means unreadable.

    Two shards on one drive count once, and so do two copies of one shard.
    """
    drives = set[Hashable]().union(*shards)
    at_most = min(sum(map(bool, shards)), len(drives)) - needed
    if at_most <= 0 or sum(map(len, shards)) == len(drives):
        return at_most
    return max(_count_on_separate_drives(shards) - needed, 0)


def _count_on_separate_drives(shards: Sequence[Collection[Hashable]]) -> int:
    """Return the size of a maximum matching of shards to drives, found by augmenting paths."""
    assigned: dict[Hashable, int] = {}

    def assign(index: int, tried: set[Hashable]) -> bool:
        for drive in shards[index]:
            if drive not in tried:
                tried.add(drive)
                if drive not in assigned or assign(assigned[drive], tried):
                    assigned[drive] = index
                    return True
        return False

    return sum(assign(index, set()) for index in range(len(shards)))
