"""Lets only the current leader of a range of partitions delete extra copies of its shards.

A leader deletes a copy of a shard because it saw another copy. Three rules keep a second keeper
from deleting that other copy:

1. The leader announces its term to every node before it looks at the node's shards. From then on
   the node rejects deletes of earlier terms in these ranges (`storage_node.fencing`).
2. After storing or verifying the copy that stays, the leader checks that the roster is unchanged.
   This stops a former leader even if a node has restarted and forgotten the terms.
3. It also checks that the map by which it chose that copy is still current. The shard scan runs on
   another keeper, and closes an epoch because it saw every shard in place. A leader with an older
   map must not move those shards back.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import accumulate

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.framework.roster import Assignment, KeeperRoster
from ops.keeper.repair.shard_rebuild import ShardRebuildError
from ops.keeper.repair.shard_scan import ShardLocation
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.ids import Epoch
from placement.metastore.interface import Metastore
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardId, Superseded

MayDelete = Callable[[], Awaitable[bool]]
"""Returns False while deletion is on hold, because the metadata may be older than the drives."""
BATCH_SHARDS = 2048
"""A batch of deletions ends at this many shards, so that each node's part fits into one request."""
_DELETION_HELD_MESSAGE = "deletion is on hold"


class DeletionHeld(ShardRebuildError):
    """An extra copy of a shard was kept, because an operator must first confirm the metadata."""


class _ShardDeletion(msgspec.Struct, eq=False):
    epoch: Epoch
    location: ShardLocation
    shards: Sequence[ShardId]
    refusal: str | None = "the deletion was interrupted"
    """Why the shards were not all deleted, or None once they are."""


class RangeLeadership:
    """A period in which this keeper leads some partition ranges and may delete extra shards."""

    def __init__(
        self,
        assignment: Assignment,
        layout: RangeLayout,
        roster: KeeperRoster,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        may_delete: MayDelete,
    ) -> None:
        self.assignment = assignment
        self.layout = layout
        self.ranges = (
            layout.ranges_led_by(assignment.keeper_index, assignment.keeper_count)
            if assignment.is_active
            else range(0)
        )
        self.first_bytes = layout.blob_id_first_bytes(self.ranges)
        self._roster = roster
        self._metastore = metastore
        self._nodes = nodes
        self._may_delete = may_delete
        self._queued: list[_ShardDeletion] = []
        self._deleting = asyncio.Lock()

    async def fence(self) -> dict[str, NodeInterface]:
        """Make all nodes reject earlier leaders' deletes. Return the nodes. Raises PeerUnavailable.

        Call this before each listing, because a node that has restarted has forgotten the leader.
        """
        nodes = dict(sorted(self._nodes.items()))
        await gather_all(
            [n.begin_term(self.assignment.term, self.first_bytes) for n in nodes.values()]
        )
        return nodes

    async def delete_surplus(
        self, epoch: Epoch, location: ShardLocation, shards: Sequence[ShardId]
    ) -> None:
        """Delete a drive's extra copies of shards if the map is still at `epoch`.

        Concurrent calls share the checks and the nodes' flushes. Raises ShardRebuildError.
        """
        deletion = _ShardDeletion(epoch, location, shards)
        self._queued.append(deletion)
        try:
            async with self._deleting:
                while deletion in self._queued:
                    await self._delete_batch(self._take_batch())
        finally:
            if deletion in self._queued:
                self._queued.remove(deletion)
        if deletion.refusal is not None:
            kind = DeletionHeld if deletion.refusal == _DELETION_HELD_MESSAGE else ShardRebuildError
            raise kind(f"a surplus shard was not deleted: {deletion.refusal}")

    def _take_batch(self) -> list[_ShardDeletion]:
        totals = list(accumulate(len(deletion.shards) for deletion in self._queued))
        count = bisect_left(totals, BATCH_SHARDS) + 1
        batch, self._queued = self._queued[:count], self._queued[count:]
        return batch

    async def _delete_batch(self, batch: list[_ShardDeletion]) -> None:
        try:
            refusal, epoch = await self._why_deletion_is_blocked(), await self._current_epoch()
        except MetastoreUnavailable as error:
            refusal, epoch = str(error), None
        by_node: dict[str, list[_ShardDeletion]] = {}
        for deletion in batch:
            if refusal is not None or not self._is_map_current(deletion.epoch, epoch):
                deletion.refusal = refusal or "the cluster map has changed"
            else:
                by_node.setdefault(deletion.location.node, []).append(deletion)
        await gather_all([self._delete_on_node(name, some) for name, some in by_node.items()])

    async def _why_deletion_is_blocked(self) -> str | None:
        if not await self._may_delete():
            return _DELETION_HELD_MESSAGE
        if not await self._roster.is_current(self.assignment):
            return "this keeper may no longer lead the range"
        return None

    async def _current_epoch(self) -> Epoch | None:
        (found,) = await self._metastore.get_many([keys.MAP_CURRENT])
        return None if found is None else Epoch(decode(CurrentMapEpochRecord, found.value).epoch)

    @staticmethod
    def _is_map_current(used: Epoch, current: Epoch | None) -> bool:
        return used == current

    async def _delete_on_node(self, name: str, deletions: list[_ShardDeletion]) -> None:
        refusal = None
        try:
            if (node := self._nodes.get(name)) is None:
                raise PeerUnavailable(f"node {name} is offline")
            shards = [(one.location.drive, shard) for one in deletions for shard in one.shards]
            await node.delete_surplus(self.assignment.term, shards)
        except PeerUnavailable as error:
            refusal = str(error)
            if isinstance(error, Superseded):
                self._roster.resign(self.assignment)
        for deletion in deletions:
            deletion.refusal = refusal
