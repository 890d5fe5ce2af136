"""Decides which shards of a blob to read next, and when there are enough.

A plan lasts for all steps of one blob read. It starts with the data shards on the drives where the
map expects them, avoiding loaded drives and, more strongly, unhealthy ones. Each failure brings in
the next spare. When all expected locations are exhausted, the plan calls for a search of the nodes
(`needs_search`). A location that failed is retried only if a later step's search finds it.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from gateway.domain.storage.drive_load import DriveLoads
from placement.cluster_map import MapDrive
from placement.ids import DriveId, Slot


@dataclass(frozen=True, slots=True)
class Ask:
    """A shard's index, and the drive and node from which to read it."""

    index: int
    drive: DriveId
    node: str


class ReadPlan:
    """Chooses the shards to read for one blob. Read what `next_reads` returns and report the
    results.
    """

    def __init__(
        self,
        k: int,
        m: int,
        orders: Iterable[Sequence[MapDrive]],
        avoid: Collection[Slot] = (),
        loaded: Collection[DriveId] = (),
        first: int = 0,
    ) -> None:
        """`orders` lists the partition's drives in every open epoch, newest first.

        Drives in `loaded`, and then those in `avoid`, are used only if the others are not enough.
        For a replicated blob, `first` is the copy to start with.
        """
        self._k = k
        self._width = k + m
        # For a replicated blob, any index can stand in for index 0.
        self._candidates: list[list[Ask]] = [[] for _ in range(self._width)]
        busy: list[list[Ask]] = [[] for _ in range(self._width)]
        unwell: list[list[Ask]] = [[] for _ in range(self._width)]
        for order in orders:
            for index, drive in enumerate(order[: self._width]):
                ask = Ask(index, drive.drive_id, drive.node)
                target = self._candidates
                if drive.slot in avoid:
                    target = unwell
                elif drive.drive_id in loaded:
                    target = busy
                if ask not in target[index]:
                    target[index].append(ask)
        self._reserves = [tier for tier in (busy, unwell) if any(tier)]
        self._first = first if k == 1 else 0
        self._doubtful: set[int] = set()
        """The shard indices that are available only from loaded or unhealthy drives."""
        self._searched = False
        self._wanted: tuple[int, ...] = tuple(range(k))
        self._good: set[int] = set()
        self._outstanding: dict[Ask, None] = {}
        self._late: set[Ask] = set()

    def begin(self, wanted: Sequence[int]) -> None:
        """Start a read step that needs these data shards, or else any k shards."""
        self._wanted = tuple(wanted)
        self._searched = False
        self._good = set()
        self._outstanding = {}
        self._late = set()

    @property
    def done(self) -> bool:
        """Whether enough shards have been read for the current step."""
        if self._k == 1:
            return bool(self._good)
        return len(self._good) >= self._k or all(i in self._good for i in self._wanted)

    @property
    def good_count(self) -> int:
        """The number of shards that have been read and verified in the current step."""
        return len(self._good)

    @property
    def wants_search(self) -> bool:
        """Whether all known locations are exhausted, so that all nodes must be searched for
        shards.
        """
        return not self.done and not self._outstanding and not self._searched

    @property
    def outstanding(self) -> tuple[Ask, ...]:
        """The shard reads that were issued and have not finished."""
        return tuple(self._outstanding)

    def next_asks(self) -> tuple[Ask, ...]:
        """Return the shard locations to read now, and mark them as outstanding."""
        if self.done:
            return ()
        pending = {ask.index for ask in self._outstanding if ask not in self._late}
        reachable = [i for i in range(self._width) if i in pending or self._candidates[i]]
        doubtful = self._doubtful
        if self._k > 1 and all(
            i in self._good or (i in reachable and i not in doubtful) for i in self._wanted
        ):
            chosen = [i for i in self._wanted if i not in self._good and i not in pending]
        else:
            short = self._k - len(self._good) - len(pending - self._good)
            spare = [i for i in reachable if i not in pending and i not in self._good]
            if self._first in spare:
                spare.sort(key=self._first.__ne__)
            if doubtful:
                spare.sort(key=doubtful.__contains__)
            chosen = spare[: max(short, 0)]
            if len(chosen) < short and self._promote():
                return self.next_asks()
        asks = tuple(self._candidates[index].pop(0) for index in chosen)
        self._outstanding.update(dict.fromkeys(asks))
        return asks

    def succeeded(self, ask: Ask) -> None:
        """Record a verified shard read. Later steps use the same location."""
        self._outstanding.pop(ask, None)
        self._good.add(ask.index)
        self._doubtful.discard(ask.index)
        if ask in self._late:
            self._late.discard(ask)
            self._candidates[ask.index].append(ask)
        else:
            self._candidates[ask.index].insert(0, ask)

    def failed(self, ask: Ask) -> None:
        """Record a failed shard read, so that its location is not tried again."""
        self._outstanding.pop(ask, None)
        self._late.discard(ask)

    def overdue(self, ask: Ask) -> None:
        """Record a slow shard read, so that a spare is read too and later steps try it last."""
        if ask in self._outstanding:
            self._late.add(ask)

    def abandon(self) -> None:
        """End the step, and make the locations of unfinished reads the last choices for later
        steps.
        """
        for ask in self._outstanding:
            self._candidates[ask.index].append(ask)
        self._outstanding = {}
        self._late = set()

    def found(self, places: Iterable[Ask], failed: Collection[Ask]) -> None:
        """Add the shard locations that a search of all nodes found, except those in `failed`."""
        self._searched = True
        for ask in places:
            known = self._candidates[ask.index] if 0 <= ask.index < self._width else None
            if known is not None and ask not in failed and ask not in known:
                known.append(ask)

    def _promote(self) -> bool:
        """Add the next tier of fallback drives (loaded, then unhealthy). Return False if none is
        left.
        """
        if not self._reserves:
            return False
        for index, asks in enumerate(self._reserves.pop(0)):
            if asks and not self._candidates[index]:
                self._doubtful.add(index)
            self._candidates[index].extend(asks)
        return True


def copy_to_ask(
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
