"""Reads single-stripe blobs in one round of requests, with at most one request for each node."""

import asyncio
from collections.abc import Mapping, Sequence

from gateway.blobs.read.local_small_reads import READ_NOW_SIZE_BYTES_MAX
from gateway.blobs.read.read_latency import ReadLatency
from gateway.blobs.read.reader import local_shard_indices, read_and_track_load
from gateway.blobs.topology import Topology
from gateway.domain.storage.read_plan import choose_copy_to_read, choose_shards_to_read
from gateway.metadata.records import BlobRef
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.codec import codec_for, fragment_size_bytes, verify_fragment
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from storage_node.interface import (
    CHECKSUM_SIZE_BYTES,
    GetShardRequest,
    NodeInterface,
    ShardId,
    ShardOutcome,
)

_Responses = dict[int, Buffer | ShardOutcome]
"""The responses to the reads of a blob's shards, by shard index."""


class RemoteSmallReader:
    """Reads k shards of a small blob. If one is slow or bad, the caller must use `BlobReader`."""

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, latency: ReadLatency
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._latency = latency

    async def read(self, ref: BlobRef) -> bytes | None:
        """Return the blob's verified bytes, or None if one round of requests does not yield them."""
        size = ref.size_bytes
        if not 0 < size <= min(ref.stripe_size_bytes, READ_NOW_SIZE_BYTES_MAX):
            return None
        blob = BlobId(ref.blob)
        order = self._topology.expected_drives(blob, ref.k + ref.m)
        indices = self._choose_shards(order, ref.k)
        if indices is None:
            return None
        length = CHECKSUM_SIZE_BYTES + fragment_size_bytes(ref.k, size)
        by_node: dict[str, list[GetShardRequest]] = {}
        for index in indices:
            drive = order[index]
            read = GetShardRequest(drive.drive_id, ShardId(blob, index), 0, length)
            by_node.setdefault(drive.node, []).append(read)
        try:
            responses = await self._fetch(by_node)
        except PeerUnavailable, TimeoutError:
            return None
        fragments = {}
        for index, data in responses.items():
            if isinstance(data, ShardOutcome) or len(data) != length:
                return None
            if (fragment := verify_fragment(data)) is None:
                return None
            fragments[index] = fragment
        return codec_for(ref.k, ref.m).decode(fragments, size)

    def _choose_shards(self, order: Sequence[MapDrive], k: int) -> Sequence[int] | None:
        unhealthy, loads = self._topology.health.unhealthy, self._topology.health.loads
        if k == 1:
            index = choose_copy_to_read(order, unhealthy, loads)
            return None if index is None else (index,)
        local = local_shard_indices(order, self._nodes)
        return choose_shards_to_read(order, k, unhealthy, loads.loaded, local)

    async def _fetch(self, by_node: Mapping[str, list[GetShardRequest]]) -> _Responses:
        """Perform each node's reads. Raises PeerUnavailable and TimeoutError."""
        responses: _Responses = {}
        requests: list[tuple[NodeInterface, list[GetShardRequest]]] = []
        for name, reads in by_node.items():
            node = self._nodes.get(name)
            if node is None:
                raise PeerUnavailable(f"node {name} is unknown")
            if (local := node.local_reader) is not None:
                for read in reads:
                    if (data := local.try_get_sync(read)) is not None:
                        responses[read.shard.index] = data
            if missing := [read for read in reads if read.shard.index not in responses]:
                requests.append((node, missing))
        if requests:
            async with asyncio.timeout(self._latency.hedge_delay_seconds):
                await self._request_concurrently(requests, responses)
        return responses

    async def _request_concurrently(
        self, requests: Sequence[tuple[NodeInterface, list[GetShardRequest]]], responses: _Responses
    ) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        tasks = [loop.create_task(self._request(*request, responses)) for request in requests[1:]]
        try:
            await self._request(*requests[0], responses)  # saves creating a task
            for task in tasks:
                await task
        finally:
            for task in tasks:
                task.cancel()
        self._latency.add(loop.time() - began)

    async def _request(
        self, node: NodeInterface, reads: Sequence[GetShardRequest], responses: _Responses
    ) -> None:
        got = await read_and_track_load(node, reads, self._topology.health.loads)
        for read, data in zip(reads, got, strict=True):
            responses[read.shard.index] = data
