"""Finds out whether blobs can be read without reading them: the indexes of the drives tell."""

import asyncio
from collections.abc import Collection, Mapping, Sequence

from gateway.metadata.records import BlobRef
from gateway.objects.errors import BlobDamaged, BlobOutOfReach
from gateway.objects.topology import Topology
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from storage_node.interface import NodeInterface, ShardInfo

BLOBS_PER_CALL = 128
NODE_SECONDS_MAX = 5.0
"""A node that takes longer counts as away."""


async def demand_shards(
    refs: Sequence[BlobRef], nodes: Mapping[str, NodeInterface], topology: Topology
) -> None:
    """Raises `BlobDamaged` where fewer than k shards of a blob are left, as `BlobOutOfReach` while
    drives are away that may hold the others. Healthy blobs cost a question to the nodes that should
    hold them."""
    unique = [*{ref.blob: ref for ref in refs if ref.size_bytes}.values()]
    for start in range(0, len(unique), BLOBS_PER_CALL):
        await _Look(nodes, topology, unique[start : start + BLOBS_PER_CALL]).demand()


class _Look:
    """A look for the shards of some blobs."""

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, refs: Sequence[BlobRef]
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._lacking = refs
        self._found: dict[bytes, set[int]] = {ref.blob: set() for ref in refs}

    async def demand(self) -> None:
        """See `demand_shards`."""
        # All nodes are asked twice: a shard may move from one to another meanwhile.
        for names in (self._homes(), self._nodes, self._nodes):
            await self._ask(names)
            if not self._lacking:
                return
        topology = self._topology
        for ref in self._lacking:
            good = len(self._found[ref.blob])
            if good + len(topology.recovering) >= ref.k:
                continue  # these drives do not know yet what they hold
            text = f"{good} of the {ref.k} shards needed are left"
            if good + len(topology.away) >= ref.k:
                raise BlobOutOfReach(f"{text}; drives that are away: {len(topology.away)}")
            raise BlobDamaged(text)

    def _homes(self) -> set[str]:
        """Nodes that should hold the shards, as far as they answer: the next ones take what is stored
        meanwhile."""
        names: set[str] = set()
        unwell = self._topology.unwell
        for ref in self._lacking:
            width = ref.k + ref.m
            order = self._topology.read_orders(BlobId(ref.blob), width)[0]
            names.update([drive.node for drive in order if drive.slot not in unwell][:width])
        return names & self._nodes.keys()

    async def _ask(self, names: Collection[str]) -> None:
        """Ask nodes until enough shards are found."""
        refs = self._lacking
        blobs = [BlobId(ref.blob) for ref in refs]
        unusable = self._topology.away - self._topology.recovering
        tasks = [asyncio.create_task(self._located(name, blobs)) for name in names]
        try:
            for answer in asyncio.as_completed(tasks):
                for ref, infos in zip(refs, await answer, strict=False):
                    self._found[ref.blob].update(
                        [info.shard.index for info in infos if info.drive not in unusable]
                    )
                self._lacking = [ref for ref in refs if len(self._found[ref.blob]) < ref.k]
                if not self._lacking:
                    return
        finally:
            for task in tasks:
                task.cancel()

    async def _located(self, name: str, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardInfo]]:
        try:
            async with asyncio.timeout(NODE_SECONDS_MAX):
                return await self._nodes[name].locate(blobs)
        except (PeerUnavailable, TimeoutError):
            self._topology.note_node(name)
            return ()
