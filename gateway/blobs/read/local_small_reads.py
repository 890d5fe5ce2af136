"""Reads single-stripe blobs from local drives synchronously: the hot path of small GETs."""

from collections.abc import Mapping, Sequence

from gateway.blobs.topology import Topology
from gateway.metadata.records import BlobRef
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.codec import verify_fragment
from placement.ids import BlobId
from storage_node.interface import (
    CHECKSUM_SIZE_BYTES,
    GetShardRequest,
    LocalNodeReader,
    NodeInterface,
    ShardId,
)

READ_NOW_SIZE_BYTES_MAX = 256 << 10


class LocalSmallReader:
    """Reads small blobs from local drives. Any problem makes the caller use `BlobReader`."""

    def __init__(self, nodes: Mapping[str, NodeInterface], topology: Topology) -> None:
        self._nodes = nodes
        self._topology = topology

    def _sync_reader_for_node(self, name: str) -> LocalNodeReader | None:
        node = self._nodes.get(name)
        return None if node is None else node.local_reader

    def read(self, ref: BlobRef) -> bytes | None:
        """Return the blob's verified bytes, or None if they cannot be read synchronously."""
        size = ref.size_bytes
        if size == 0:
            return b""
        if size > READ_NOW_SIZE_BYTES_MAX or size > ref.stripe_size_bytes:
            return None
        blob = BlobId(ref.blob)
        order = self._topology.expected_drives(blob, ref.k + ref.m)
        length = CHECKSUM_SIZE_BYTES + -(-size // ref.k)
        if ref.k == 1:
            return self._read_replica(blob, order, length)
        return self._read_stripe(ref, blob, order[: ref.k], length)

    def _read_replica(self, blob: BlobId, drives: Sequence[MapDrive], length: int) -> bytes | None:
        unhealthy = self._topology.health.unhealthy
        for index, drive in enumerate(drives):
            node = self._sync_reader_for_node(drive.node)
            if node is None or drive.slot in unhealthy:
                continue
            (data,) = node.try_get_sync(
                [GetShardRequest(drive.drive_id, ShardId(blob, index), 0, length)]
            )
            if data is None or len(data) != length:
                return None
            if (plain := verify_fragment(data)) is not None:
                return bytes(plain)
            node.forget(drive.drive_id, ShardId(blob, index))
            return None
        return None

    def _read_stripe(
        self, ref: BlobRef, blob: BlobId, drives: Sequence[MapDrive], length: int
    ) -> bytes | None:
        unhealthy = self._topology.health.unhealthy
        name = drives[0].node
        node = self._sync_reader_for_node(name)
        if node is None or len(drives) < ref.k:
            return None
        for drive in drives:
            if drive.slot in unhealthy or drive.node != name:
                return None
        got = node.try_get_sync(
            [GetShardRequest(d.drive_id, ShardId(blob, i), 0, length) for i, d in enumerate(drives)]
        )
        fragments: list[Buffer] = []
        for index, data in enumerate(got):
            if data is None or len(data) != length:
                return None
            if (fragment := verify_fragment(data)) is None:
                node.forget(drives[index].drive_id, ShardId(blob, index))
                return None
            fragments.append(fragment)
        padded = b"".join(fragments)
        return padded if len(padded) == ref.size_bytes else padded[: ref.size_bytes]
