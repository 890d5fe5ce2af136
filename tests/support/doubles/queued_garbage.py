"""Cluster maps and queued garbage for tests and benchmarks of garbage collection."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, GarbageRecord, encode
from ops.keeper.batches import chunks
from placement.cluster_map import ClusterMap, MapDrive
from placement.hashing import Placement
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.metastore.interface import Metastore, Put, Txn
from placement.schemes import Scheme


@dataclass
class FixedTopology:
    """The placements of the maps in use, newest first."""

    placements: list[Placement]
    offline: frozenset[DriveId] = frozenset()

    @property
    def map(self) -> ClusterMap:
        return self.placements[0].map

    def candidate_drives_per_map(self, blob: BlobId, width: int) -> Sequence[Sequence[MapDrive]]:
        return [placement.read_order(blob, width) for placement in self.placements]


def placement_of(drives_by_node: Mapping[str, Sequence[DriveId]]) -> Placement:
    """Return the placement of a 4+2 cluster in which each node has its own host."""
    named = [(name, drive) for name, drives in drives_by_node.items() for drive in drives]
    drives = [MapDrive(Slot(n), drive, name, name, "zone") for n, (name, drive) in enumerate(named)]
    return Placement(ClusterMap(Epoch(1), tuple(drives), Scheme(4, 2)))


def blob_ref(blob: bytes) -> BlobRef:
    return BlobRef(blob=blob, k=4, m=2, stripe_size_bytes=1 << 20, size_bytes=4)


async def queue_garbage(metastore: Metastore, refs: Sequence[BlobRef]) -> None:
    """Queue each blob as the garbage of a deleted object."""
    for some in chunks(refs, 100):
        puts = []
        for ref in some:
            owner = keys.OBJECTS + ref.blob.hex().encode() + keys.KEY_TERMINATOR
            record = GarbageRecord(
                commit_id=b"commit01", queued_ms=0, blobs=(ref,), group=ref.blob, owner_key=owner
            )
            puts.append(Put(keys.garbage(ref.blob), encode(record)))
        await metastore.txn(Txn((), tuple(puts)))
