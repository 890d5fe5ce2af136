"""Decides which shards of a blob to read next, and when there are enough.

A blob is read in steps, each of which fetches a batch of stripes. One plan lasts for all steps. It
starts with the data shards on the drives where the map expects them, avoiding loaded drives and,
more strongly, unhealthy ones. Each failure brings in the next spare. When all expected locations
are exhausted, the plan calls for a search of the nodes (`needs_search_of_all_nodes`). A location
that failed is retried only if a later step's search finds it.

Decoding a fragment costs less than fetching it from another host. A read of whole stripes
therefore takes the parity shards of this host in place of remote data shards.
"""

from collections.abc import Collection, Iterable, Sequence

import msgspec

from gateway.domain.storage.drive_load import DriveLoads
from placement.cluster_map import MapDrive
from placement.ids import DriveId, Slot


class ShardSource(msgspec.Struct, frozen=True, gc=False):
    """A shard's index, and the drive and node from which to read it."""

    index: int
    drive: DriveId
    node: str


class ReadPlan:
    """Chooses the shards to read for one blob. Callers run `next_reads` and report the results."""

    def __init__(
        self,
        k: int,
        m: int,
        orders: Iterable[Sequence[MapDrive]],
        avoid: Collection[Slot] = (),
        loaded: Collection[DriveId] = (),
        first: int = 0,
        local: Collection[int] = (),
    ) -> None:
        """Plan a read from `orders`, the partition's drives under each map in use, newest first.

        Drives in `loaded`, and then those in `avoid`, are used only if the others are not enough.
        For a replicated blob, `first` is the copy to start with. `local` has the indices of the
        shards that are expected on this host.
        """
        self._k = k
        self._width = k + m
        # For a replicated blob, any index can stand in for index 0.
        self._candidates: list[list[ShardSource]] = [[] for _ in range(self._width)]
        busy: list[list[ShardSource]] = [[] for _ in range(self._width)]
        unhealthy: list[list[ShardSource]] = [[] for _ in range(self._width)]
        for order in orders:
            for index, drive in enumerate(order[: self._width]):
                location = ShardSource(index, drive.drive_id, drive.node)
                target = self._candidates
                if drive.slot in avoid:
                    target = unhealthy
                elif drive.drive_id in loaded:
                    target = busy
                if location not in target[index]:
                    target[index].append(location)
        self._reserves = [tier for tier in (busy, unhealthy) if any(tier)]
        self._first = first if k == 1 else 0
        self._local = local
        self._prefers_parity = (
            k > 1
            and any(index >= k for index in local)
            and any(index not in local for index in range(k))
        )
        self._fallback_only: set[int] = set()
        """The shard indices that are available only from loaded or unhealthy drives."""
        self._searched = False
        self._wanted: tuple[int, ...] = tuple(range(k))
        self._good: set[int] = set()
        self._outstanding: dict[ShardSource, None] = {}
        self._late: set[ShardSource] = set()

    def begin(self, wanted: Sequence[int]) -> None:
        """Start reading a batch of stripes, from the `wanted` data shards or else any k shards."""
        self._wanted = tuple(wanted)
        self._searched = False
        self._good = set()
        self._outstanding = {}
        self._late = set()

    @property
    def done(self) -> bool:
        """Whether enough shards have been read for the current batch of stripes."""
        if self._k == 1:
            return bool(self._good)
        return len(self._good) >= self._k or all(i in self._good for i in self._wanted)

    @property
    def verified_shard_count(self) -> int:
        """The number of shards that have been read and verified for the current batch of stripes."""
        return len(self._good)

    @property
    def needs_search_of_all_nodes(self) -> bool:
        """Whether all known shard locations are exhausted, so all nodes must be searched."""
        return not self.done and not self._outstanding and not self._searched

    @property
    def outstanding(self) -> tuple[ShardSource, ...]:
        """The shard reads that were issued and have not finished."""
        return tuple(self._outstanding)

    def next_reads(self) -> tuple[ShardSource, ...]:
        """Return the shard locations to read now, and mark them as outstanding."""
        if self.done:
            return ()
        pending = {location.index for location in self._outstanding if location not in self._late}
        reachable = [i for i in range(self._width) if i in pending or self._candidates[i]]
        fallback_only = self._fallback_only
        uses_local = self._prefers_parity and len(self._wanted) == self._k
        if (self._k > 1 and not uses_local) and all(
            i in self._good or (i in reachable and i not in fallback_only) for i in self._wanted
        ):
            chosen = [i for i in self._wanted if i not in self._good and i not in pending]
        else:
            short = self._k - len(self._good) - len(pending - self._good)
            spare = [i for i in reachable if i not in pending and i not in self._good]
            if uses_local:
                spare.sort(key=lambda index: index not in self._local)
            elif self._first in spare:
                spare.sort(key=self._first.__ne__)
            if fallback_only:
                spare.sort(key=fallback_only.__contains__)
            chosen = spare[: max(short, 0)]
            if len(chosen) < short and self._add_fallback_drives():
                return self.next_reads()
        locations = tuple(self._candidates[index].pop(0) for index in chosen)
        self._outstanding.update(dict.fromkeys(locations))
        return locations

    def record_success(self, location: ShardSource) -> None:
        """Record a verified shard read. Later stripes are read from the same location."""
        self._outstanding.pop(location, None)
        self._good.add(location.index)
        self._fallback_only.discard(location.index)
        if location in self._late:
            self._late.discard(location)
            self._candidates[location.index].append(location)
        else:
            self._candidates[location.index].insert(0, location)

    def record_failure(self, location: ShardSource) -> None:
        """Record a failed shard read, so that its location is not tried again."""
        self._outstanding.pop(location, None)
        self._late.discard(location)

    def record_slow_read(self, location: ShardSource) -> None:
        """Record a slow shard read, so that a spare is read too and later stripes try it last."""
        if location in self._outstanding:
            self._late.add(location)

    def abandon(self) -> None:
        """Give up the outstanding shard reads. Their locations are tried last for later stripes."""
        for location in self._outstanding:
            self._candidates[location.index].append(location)
        self._outstanding = {}
        self._late = set()

    def add_search_results(
        self, locations: Iterable[ShardSource], failed: Collection[ShardSource]
    ) -> None:
        """Add the shard locations that a search of all nodes found, except those in `failed`."""
        self._searched = True
        for location in locations:
            known = self._candidates[location.index] if 0 <= location.index < self._width else None
            if known is not None and location not in failed and location not in known:
                known.append(location)

    def _add_fallback_drives(self) -> bool:
        """Fall back to overloaded drives, then unhealthy ones. Return False if none is left."""
        if not self._reserves:
            return False
        for index, locations in enumerate(self._reserves.pop(0)):
            if locations and not self._candidates[index]:
                self._fallback_only.add(index)
            self._candidates[index].extend(locations)
        return True


def choose_copy_to_read(
    order: Sequence[MapDrive], avoid: Collection[Slot], loads: DriveLoads
) -> int | None:
    """Return the index in `order` of the copy to read, or None if all are unhealthy or loaded."""
    able = [
        index
        for index, drive in enumerate(order)
        if drive.slot not in avoid and drive.drive_id not in loads.loaded
    ]
    if not able:
        return None
    return able[loads.choose([order[index].drive_id for index in able])]


def choose_shards_to_read(
    order: Sequence[MapDrive],
    k: int,
    avoid: Collection[Slot],
    loaded: Collection[DriveId],
    local: Collection[int],
) -> list[int] | None:
    """Return the indices of k shards of a small blob that need few requests to other hosts.

    `local` has the indices of the shards on this host. Return None if the drive of a data shard is
    unhealthy or loaded.
    """
    if len(order) < k:
        return None
    chosen: list[int] = []
    remote: dict[str, list[int]] = {}
    for index, drive in enumerate(order):
        if drive.slot in avoid or drive.drive_id in loaded:
            if index < k:
                return None
        elif index in local:
            chosen.append(index)
        else:
            remote.setdefault(drive.node, []).append(index)
    # The sort is stable, so among nodes with equally many shards, those with data shards go first.
    for indices in sorted(remote.values(), key=len, reverse=True):
        chosen += indices
    return chosen[:k]
