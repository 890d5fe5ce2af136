"""Rebuilds the shards that nodes have quarantined, within seconds of their discovery.

Each keeper handles the quarantined shards in the ranges that it leads.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial

from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.repair.blob_repair import REPAIR_ERRORS, BlobRepair, BlobRepairs
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges.terms import DeletionHeld, RangeLeadership
from ops.keeper.repair.shard_scan import ShardLocation, locate_blobs
from placement.ids import BlobId
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardId

DAMAGED_PER_ROUND = 64
"""The most quarantined shards of one node that a keeper repairs in one round."""
LISTED_SHARDS_MAX = 4096
"""The most quarantined shards that a node lists."""
UNREPAIRABLE_MAX = 1 << 16
POLL_SECONDS_PER_KEEPER = 0.15
"""The poll interval per keeper in the cluster, so that a node's load does not grow with them."""

_Entry = tuple[ShardLocation, ShardId]
log = logging.getLogger("ostraka.keeper.repair")


class QuarantineRepair:
    """The background job that works through the nodes' lists of quarantined shards."""

    def __init__(
        self,
        repairs: BlobRepairs,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        term: Callable[[], RangeLeadership | None],
        clock: Clock,
    ) -> None:
        self._repairs = repairs
        self._nodes = nodes
        self._view = view
        self._term = term
        self._clock = clock
        self._poll_at = 0.0
        self._failed: set[_Entry] = set()
        self._held: set[_Entry] = set()
        """This round's quarantined shards that need no more repair, but may not be deleted yet."""
        self._attempted: set[_Entry] = set()
        """The quarantined shards already tried. It is cleared once all listed shards were tried."""
        self.unrepairable: set[BlobId] = set()
        """Blobs with a quarantined shard and too few shards left, known before any scan."""

    @property
    def waiting(self) -> int:
        """The number of quarantined shards that could not be repaired yet."""
        return len(self._failed)

    async def work(self) -> bool:
        """Rebuild or delete some quarantined shards, and return whether any succeeded.

        Shards that cannot be repaired do not block the others: each entry is tried once before any
        is tried again.
        """
        term = self._term()
        if term is None or not term.ranges:
            self._failed, self.unrepairable = set(), set()
            return False
        if term.assignment.keeper_count > 1 and self._clock.monotonic() < self._poll_at:
            return False
        listed = await self._list_quarantined(term)
        current = {entry for entries in listed for entry in entries}
        self._failed &= current
        self._attempted = self._attempted & current if current - self._attempted else set()
        chosen = [
            entry
            for entries in listed
            for entry in [e for e in entries if e not in self._attempted][:DAMAGED_PER_ROUND]
        ]
        self._attempted.update(chosen)
        self._held.clear()
        if chosen:
            nodes = await term.fence()
            async with asyncio.TaskGroup() as group:
                for entry in chosen:
                    await self._repairs.start(
                        group, 0, partial(self._try_repair, term, nodes, entry)
                    )
        self.unrepairable &= {shard.blob for _, shard in self._failed}
        is_busy = not (self._failed | self._held).issuperset(chosen)
        if not is_busy:
            self._poll_at = (
                self._clock.monotonic() + POLL_SECONDS_PER_KEEPER * term.assignment.keeper_count
            )
        return is_busy

    async def _list_quarantined(self, term: RangeLeadership) -> list[list[_Entry]]:
        """Return each node's quarantined shards in the partitions that this keeper repairs."""
        named = sorted(self._nodes.items())
        responses = await gather_all([node.damaged(LISTED_SHARDS_MAX) for _, node in named])
        return [
            [
                (ShardLocation(name, drive), shard)
                for drive, shard in dict.fromkeys(response)
                if shard.blob[0] in term.first_bytes
            ]
            for (name, _), response in zip(named, responses, strict=True)
        ]

    async def _try_repair(
        self, term: RangeLeadership, nodes: Mapping[str, NodeInterface], entry: _Entry
    ) -> None:
        location, shard = entry
        try:
            async with self._repairs.lock_blob(shard.blob):
                if location.node in nodes:
                    await self._repair(term, nodes, location, shard)
        except DeletionHeld:
            self._failed.discard(entry)
            self._held.add(entry)
        except REPAIR_ERRORS as error:
            self._failed.add(entry)
            log.info(
                "damaged shard %d of blob %s was not repaired: %s",
                shard.index,
                shard.blob.hex(),
                error,
            )
        else:
            self._failed.discard(entry)

    async def _repair(
        self,
        term: RangeLeadership,
        nodes: Mapping[str, NodeInterface],
        location: ShardLocation,
        shard: ShardId,
    ) -> None:
        view = self._view()
        envelope = await self._repairs.find_used_envelope(nodes, shard.blob)
        if envelope is not None:
            (blob,) = await locate_blobs([blob_ref_from_envelope(envelope)], nodes)
            if blob.tolerance >= 0:
                self.unrepairable.discard(shard.blob)
            elif len(self.unrepairable) < UNREPAIRABLE_MAX:
                self.unrepairable.add(shard.blob)
            repair = BlobRepair(self._repairs, nodes, view, blob, envelope)
            if shard.index in blob.missing:
                await repair.rebuild(shard.index)
            else:  # a returning drive may have brought a duplicate
                await repair.repair(term.delete_surplus)
        # The shard is rebuilt elsewhere, unused, or unidentifiable. A scan finds missing shards
        # from the records, so the quarantine entry is no longer needed. A shard that was rebuilt on
        # the same drive has replaced its entry and must not be deleted.
        (infos,) = await nodes[location.node].locate([shard.blob])
        if not any(info.drive == location.drive and info.shard == shard for info in infos):
            await term.delete_surplus(view.placement.map.epoch, location, [shard])
