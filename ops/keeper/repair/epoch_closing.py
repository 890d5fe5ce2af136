"""Closes an earlier map epoch once every shard is where the newest map wants it.

It must have been ours from the beginning of that inventory to the commit that closes the epoch: a
keeper that led meanwhile may have known an older map, and brought shards home to a drive that is
being emptied.

Nor has one that could not read an object's list of parts: they may lie anywhere. The list comes back with
its drives, or its object is deleted.

An inventory that could not ask a drive which may come back has not found that: what the drive holds
may be what is still to be moved. The drive comes back, or is out in the end, by itself or by an
operator's word; either way another inventory follows.

Nor has one that did not count on every drive of the map: whoever has no connection to a new node sees
nothing out of place, since nothing could be moved there, and what a drive holds whose node went a moment
ago, or came back and makes its index anew, was not there to be moved.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any

from ops.errors import OperationFailed
from ops.keeper.repair.repair import RepairProgress
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import MapChangeError, close_epochs
from placement.membership.records import DRIVES, DriveRecord, decode
from placement.metastore.interface import Compare, Metastore, Range, prefix_end
from storage_node.interface import LOST, DriveCondition, NodeInterface

log = logging.getLogger("ostraka.keeper.moves")
_TAKES_NOTHING = frozenset(
    (DriveCondition.FULL.value, DriveCondition.FAILED.value, DriveCondition.MISSING.value)
)
"""Conditions in which a home is not waited for: shards stay elsewhere until it is well, or out."""
_KNOWS_A_PART = DriveCondition.RECOVERING.value
_AWAY = "away"

Conditions = Callable[[], Awaitable[Mapping[DriveId, str]]]
"""How the drives are now, as far as they say it."""


def registered_conditions(metastore: Metastore) -> Conditions:
    """In a cluster: as their nodes have registered them."""

    async def read() -> dict[DriveId, str]:
        found = await metastore.range(Range(DRIVES, prefix_end(DRIVES)))
        registered = [decode(DriveRecord, kv.value) for kv in found.kvs]
        return {DriveId(record.drive): record.condition for record in registered}

    return read


def reported_conditions(node: NodeInterface) -> Conditions:
    """On one machine: as its node reports them. Nobody puts drives out there after a while, so one that
    cannot be used is away until it is back, or another is in its place."""

    async def read() -> dict[DriveId, str]:
        return {
            report.drive: _AWAY if report.condition in LOST else report.condition.value
            for report in await node.reports()
        }

    return read


def uncounted(
    cluster: ClusterMap, said: Mapping[DriveId, str], covered: Collection[DriveId]
) -> frozenset[DriveId]:
    """Drives that shards belong on, or leave, and that an inventory, which `covered` others, did not
    count on or saw a part of, unless they say themselves that they take nothing."""
    return frozenset(
        drive.drive_id
        for drive in cluster.drives
        if drive.state is not DriveState.OUT
        and said.get(drive.drive_id) not in _TAKES_NOTHING
        and (drive.drive_id not in covered or said.get(drive.drive_id) == _KNOWS_A_PART)
    )


class EpochClosing:
    """The duty. The moving itself is the repair's: bringing shards home is one comparison."""

    def __init__(
        self,
        conditions: Conditions,
        maps: MapStore,
        progress: Callable[[], RepairProgress],
        led: Callable[[], Sequence[Compare]],
    ) -> None:
        """`led`: what holds while nobody else has led the repair since this progress began."""
        self._conditions = conditions
        self._maps = maps
        self._progress = progress
        self._led = led
        self._waits_for: list[str] = []
        self.closed = 0

    def told(self) -> dict[str, Any]:
        """For operators: `waits_for` are the drives that hold an epoch open because they are away."""
        return {"closed": self.closed, "waits_for": self._waits_for}

    async def work(self) -> None:
        """Close what is done."""
        progress = self._progress()
        self._waits_for = []
        if progress.due or progress.misplaced or progress.unlisted or not progress.epoch:
            return
        now, _ = await self._maps.current()
        if now is None or not now.open_epochs:
            return
        unseen = progress.unseen | uncounted(now, await self._conditions(), progress.covered)
        if unseen:
            self._waits_for = sorted(drive.hex() for drive in unseen)
            return
        verified = progress.epoch

        def edit(now: ClusterMap) -> ClusterMap:
            if now.epoch != verified or not now.open_epochs:
                raise MapChangeError("nothing to close, or another change came")
            return close_epochs(now)

        try:
            new = await self._maps.change(edit, self._led())
        except (MapChangeError, OperationFailed):
            return
        self.closed += 1
        # The same placement under a new number: what was verified still holds.
        progress.epoch = new.epoch
        log.info("epoch %d: every shard is where it belongs", new.epoch)
