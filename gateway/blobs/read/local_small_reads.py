"""Reads single-stripe blobs from local drives synchronously: the hot path of small GETs."""

from collections.abc import Mapping

from gateway.blobs.topology import Topology
from gateway.metadata.records import BlobRef
from placement.codec import verify_fragment
from placement.ids import BlobId
from storage_node.interface import (
    CHECKSUM_SIZE_BYTES,
    GetShardRequest,
    NodeInterface,
    ShardId,
)

READ_NOW_SIZE_BYTES_MAX = 256 << 10


class LocalSmallReader:
    """Reads small blobs from local drives. Any problem makes the caller use `BlobReader`."""

    def __init__(self, nodes: Mapping[str, NodeInterface], topology: Topology) -> None:
        self._nodes = nodes
        self._topology = topology

    def read(self, ref: BlobRef) -> bytes | None:
        """Return the blob's verified bytes, or None if they cannot be read synchronously."""
        size = ref.size_bytes
        if size == 0:
            return b""
        if size > READ_NOW_SIZE_BYTES_MAX or size > ref.stripe_size_bytes:
            return None
        blob, k, unhealthy = BlobId(ref.blob), ref.k, self._topology.health.unhealthy
        sources = []
        for index, drive in enumerate(self._topology.expected_drives(blob, k + ref.m)):
            node = self._nodes.get(drive.node)
            if node and (reader := node.local_reader) and drive.slot not in unhealthy:
                sources.append((reader, drive.drive_id, ShardId(blob, index)))
                if len(sources) == k:
                    break
            elif k > 1:
                return None  # parity would have to be decoded
        else:
            return None
        length = CHECKSUM_SIZE_BYTES + -(-size // k)
        fragments = []
        for reader, drive_id, shard in sources:
            data = reader.try_get_sync(GetShardRequest(drive_id, shard, 0, length))
            if data is None or len(data) != length:
                return None
            if (fragment := verify_fragment(data)) is None:
                reader.forget(drive_id, shard)
                return None
            fragments.append(fragment)
        return b"".join(fragments)[:size]
