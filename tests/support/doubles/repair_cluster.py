"""An in-memory cluster for tests of repair."""

import asyncio
import random
from collections.abc import Awaitable, Callable

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, encode
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.repair import Repair
from placement.cluster_map import ClusterMap, MapDrive
from placement.codec import checksum_bytes, codec_for
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, DriveId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.metastore.memory import MemoryMetastore
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import PutShardRequest, ShardId
from tests.support.doubles.memory_node import MemoryNode

DRIVES = [DriveId(bytes([n]) * 16) for n in range(1, 7)]
STRIPE = 4096


class SettableClock(SystemClock):
    """A clock whose monotonic time is set by the test."""

    seconds = 0.0

    def monotonic(self) -> float:
        return self.seconds


class Cluster:
    """One node with six drives, holding objects whose shards are all correctly placed."""

    def __init__(self) -> None:
        places = tuple(
            MapDrive(Slot(n), drive, "local", "local", "local") for n, drive in enumerate(DRIVES)
        )
        self.placement = Placement(ClusterMap(Epoch(1), places, Scheme(4, 2, STRIPE)))
        self.node = MemoryNode(DRIVES)
        self.clock = SettableClock()
        self.metastore = MemoryMetastore(SystemClock())
        self.live = frozenset(DRIVES)
        self.waits: frozenset[DriveId] = frozenset()
        self.lost: frozenset[DriveId] = frozenset()
        self.term = 7
        self.refs: list[BlobRef] = []
        self.repair = Repair(
            self.metastore,
            None,  # type: ignore[arg-type]  # no manifests here
            {"local": self.node},
            lambda: PlacementView(self.placement, self.live, self.waits, self.lost),
            self.clock,
            term=lambda: self.term,
        )

    async def store(self, number: int, k: int, size: int) -> None:
        """Store one object of `size` bytes with the scheme k+2."""
        chance = random.Random(number)
        ref = BlobRef(
            blob=chance.randbytes(16), k=k, m=2, stripe_size_bytes=STRIPE, size_bytes=size
        )
        data = chance.randbytes(size)
        bodies = [bytearray() for _ in range(k + 2)]
        for start in range(0, size, STRIPE):
            for index, piece in enumerate(codec_for(k, 2).encode(data[start : start + STRIPE])):
                bodies[index] += checksum_bytes(piece) + bytes(piece)
        key = keys.current_object_key(BucketId(bytes(8)), b"%d" % number)
        record = ObjectRecord(
            owner="1", group=ref.blob, size_bytes=size, etag=b"", modified_ms=0, commit_id=b"",
            data=ref,
        )  # fmt: skip
        order = self.placement.write_order(BlobId(ref.blob))
        for index, body in enumerate(bodies):
            envelope = encode_envelope(
                ShardEnvelope(ref.blob, ref.blob, index, k, 2, STRIPE, size, key, encode(record))
            )
            shard = PutShardRequest(
                order[index].drive_id, BlobId(ref.blob), index, envelope, 0, len(body)
            )
            await self.node.put([shard], [bytes(body)])
        await self.metastore.txn(Txn((), (Put(key, encode(record)),)))
        self.refs.append(ref)

    def wipe(self, *drives: DriveId) -> None:
        """Erase these drives and take them offline."""
        for drive in drives:
            self.node.drives[drive].shards.clear()
        self.live -= set(drives)

    def bodies(self) -> dict[ShardId, bytes]:
        """Return the contents of all shards on all drives."""
        return {
            shard: body
            for drive in self.node.drives.values()
            for shard, (body, _) in drive.shards.items()
        }


def run(scenario: Callable[[Cluster], Awaitable[None]], objects: int = 40) -> None:
    async def main() -> None:
        cluster = Cluster()
        for number in range(objects):
            await cluster.store(number, 1 if number % 2 else 4, (0, 900, 4096, 9001)[number % 4])
        await scenario(cluster)

    asyncio.run(main())
