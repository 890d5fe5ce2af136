"""Checks that blobs have enough shards, using the drives' indexes instead of reading data."""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice

from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.blobs.topology import Topology
from gateway.domain.imports import DataState
from gateway.metadata.records import BlobRef
from placement.cluster_map import DriveState
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface, ShardInfo

BLOBS_PER_CALL = 128
NODE_TIMEOUT_SECONDS = 5.0
"""A node that takes longer than this to respond counts as offline."""


async def require_shards(
    refs: Sequence[BlobRef], nodes: Mapping[str, NodeInterface], topology: Topology
) -> None:
    """Raise `BlobDamaged` if any of the blobs has fewer than k shards left.

    The error is `BlobUnavailable` if offline drives may hold the rest. Healthy blobs cost one
    request to each node that should hold them.
    """
    for batch in _split_into_batches(refs):
        await _ShardSearch(nodes, topology, batch).run()


async def check_blobs(
    refs: Sequence[BlobRef], nodes: Mapping[str, NodeInterface], topology: Topology
) -> dict[bytes, DataState]:
    """Return whether each blob has k shards. Offline drives that are marked out count as lost."""
    states = {ref.blob: DataState.PRESENT for ref in refs}
    for batch in _split_into_batches(refs):
        states |= await _ShardSearch(nodes, topology, batch).classify_incomplete()
    return states


def _split_into_batches(refs: Sequence[BlobRef]) -> Iterator[Sequence[BlobRef]]:
    unique = [*{ref.blob: ref for ref in refs if ref.size_bytes}.values()]
    for start in range(0, len(unique), BLOBS_PER_CALL):
        yield unique[start : start + BLOBS_PER_CALL]


class _ShardSearch:
    """Searches the nodes for the shards of a batch of blobs."""

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, refs: Sequence[BlobRef]
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._incomplete = refs
        self._found: dict[bytes, set[int]] = {ref.blob: set() for ref in refs}
        self._offline: set[DriveId] = set()
        """The drives that were offline at any time during the search. Even if they are back at its
        end, their shards may not have been counted.
        """

    async def _search(self) -> None:
        # Query all nodes twice, because a shard can move between nodes during a pass.
        for names in (self._expected_nodes(), self._nodes, self._nodes):
            await self._query_nodes(names)
            if not self._incomplete:
                return
        self._note_offline_drives()

    async def classify_incomplete(self) -> dict[bytes, DataState]:
        """Return the state of the blobs of which fewer than k shards are found."""
        await self._search()
        if not self._incomplete:
            return {}
        await self._topology.health.poll()  # a drive may have failed since the last poll
        self._note_offline_drives()
        out = {d.drive_id for d in self._topology.map.drives if d.state is DriveState.OUT}
        unseen = len((self._offline - out) | self._topology.health.recovering)
        return {
            ref.blob: DataState.LOST
            if len(self._found[ref.blob]) + unseen < ref.k
            else DataState.UNKNOWN
            for ref in self._incomplete
        }

    async def run(self) -> None:
        """Raise `BlobDamaged` unless k shards of every blob in the batch are found."""
        await self._search()
        topology = self._topology
        for ref in self._incomplete:
            good = len(self._found[ref.blob])
            if good + len(topology.health.recovering) >= ref.k:
                continue  # recovering drives do not know all their shards yet
            text = f"only {good} of the {ref.k} required shards are left"
            if good + len(self._offline) >= ref.k:
                raise BlobUnavailable(f"{text}; offline drives: {len(self._offline)}")
            raise BlobDamaged(text)

    def _note_offline_drives(self) -> None:
        self._offline |= self._topology.offline

    def _expected_nodes(self) -> set[str]:
        """Return the nodes that a write would choose for the shards, given drive health."""
        names: set[str] = set()
        unhealthy = self._topology.health.unhealthy
        for ref in self._incomplete:
            width = ref.k + ref.m
            order = self._topology.placement.read_order(BlobId(ref.blob), width)
            names.update(islice((d.node for d in order if d.slot not in unhealthy), width))
        return names & self._nodes.keys()

    async def _query_nodes(self, names: Collection[str]) -> None:
        """Query the nodes concurrently, and stop once every blob has enough shards."""
        refs = self._incomplete
        blobs = [BlobId(ref.blob) for ref in refs]
        self._note_offline_drives()
        unusable = self._topology.offline - self._topology.health.recovering
        tasks = [asyncio.create_task(self._locate_shards_on_node(name, blobs)) for name in names]
        try:
            for response in asyncio.as_completed(tasks):
                for ref, infos in zip(refs, await response, strict=False):
                    self._found[ref.blob].update(
                        [info.shard.index for info in infos if info.drive not in unusable]
                    )
                self._incomplete = [ref for ref in refs if len(self._found[ref.blob]) < ref.k]
                if not self._incomplete:
                    return
        finally:
            for task in tasks:
                task.cancel()

    async def _locate_shards_on_node(
        self, name: str, blobs: Sequence[BlobId]
    ) -> Sequence[Sequence[ShardInfo]]:
        try:
            async with asyncio.timeout(NODE_TIMEOUT_SECONDS):
                return await self._nodes[name].locate(blobs)
        except PeerUnavailable, TimeoutError:
            self._topology.health.record_unreachable(name)
            self._note_offline_drives()
            return ()
