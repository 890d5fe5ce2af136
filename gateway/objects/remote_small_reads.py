"""Reads small replicated blobs from other hosts with a single request."""

import asyncio
from collections.abc import Mapping

from gateway.domain.storage.read_plan import choose_copy_to_read
from gateway.metadata.records import BlobRef
from gateway.objects.read_latency import ReadLatency
from gateway.objects.topology import Topology
from placement.codec import verify_fragment
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from storage_node.interface import (
    CHECKSUM_SIZE_BYTES,
    GetShardRequest,
    NodeInterface,
    ShardId,
    ShardOutcome,
)


class RemoteSmallReader:
    """Reads one copy of a small blob. If it is slow or bad, the caller must use `BlobReader`."""

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, latency: ReadLatency
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._latency = latency

    async def read(self, ref: BlobRef) -> bytes | None:
        """Return the blob's verified bytes, or None if a single request does not yield them."""
        if ref.k != 1 or not 0 < ref.size_bytes <= ref.stripe_size_bytes:
            return None
        topology, blob = self._topology, BlobId(ref.blob)
        order = topology.expected_drives(blob, 1 + ref.m)
        index = choose_copy_to_read(order, topology.unhealthy, topology.loads)
        if index is None:
            return None
        drive = order[index]
        node = self._nodes.get(drive.node)
        if node is None:
            return None
        length = CHECKSUM_SIZE_BYTES + ref.size_bytes
        loads, loop = topology.loads, asyncio.get_running_loop()
        loads.record_read_start(drive.drive_id, length)
        began, completed = loop.time(), False
        try:
            async with asyncio.timeout(self._latency.hedge_delay_seconds):
                (data,) = await node.get(
                    [GetShardRequest(drive.drive_id, ShardId(blob, index), 0, length)]
                )
            completed = True
        except (PeerUnavailable, TimeoutError):
            return None
        finally:
            seconds = loop.time() - began
            loads.record_read_end(drive.drive_id, length, seconds, completed=completed)
        self._latency.add(seconds)
        if isinstance(data, ShardOutcome) or len(data) != length:
            return None
        plain = verify_fragment(data)
        return None if plain is None else bytes(plain)
