"""An in-memory cluster for tests of repair."""

import asyncio
import random
import time
from typing import Any

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, CurrentMapEpochRecord, ObjectRecord, encode
from ops.keeper.framework.roster import Assignment, SingleKeeperRoster
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.repair import Repair, RepairCoordination
from placement.cluster_map import ClusterMap, MapDrive
from placement.codec import checksum_bytes, codec_for
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, DriveId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import PutShardRequest, ShardId
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode

DRIVES = [DriveId(bytes([n]) * 16) for n in range(1, 7)]
STRIPE = 4096


class _SettableRoster(SingleKeeperRoster):
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def refresh(self) -> Assignment:
        return Assignment(self._cluster.term)

    async def is_current(self, assignment: Assignment) -> bool:
        return assignment.term == self._cluster.term


class SteppedRepair(Repair):
    """A keeper's repair jobs, which a test runs in turn instead of in the background."""

    def __init__(self, metastore, objects, nodes, clock, view, roles=None) -> None:
        self._metastore, self._view = metastore, view
        self.is_deletion_held = False

        async def may_delete() -> bool:
            return not self.is_deletion_held

        super().__init__(
            metastore,
            objects,
            nodes,
            FakeClock(0.0, on_sleep="skip", wall_ns=time.time_ns, base=clock),
            roles or RepairCoordination(),
            view=view,
            refresh_map=self._store_epoch,
            may_delete=may_delete,
        )
        self.progress = self.scan.progress

    async def _store_epoch(self) -> None:
        """Make the map of the test's view the current one."""
        current = encode(CurrentMapEpochRecord(epoch=self._view().placement.map.epoch))
        await self._metastore.txn(Txn((), (Put(keys.MAP_CURRENT, current),)))

    async def finish_passes(self) -> None:
        """Run the range leader until it has nothing left to do."""
        await self._store_epoch()
        await self.ranges.update()
        while self.ranges.is_busy:
            await asyncio.gather(*self.ranges._workers)
            await self.ranges.update()

    async def work(self) -> bool:
        """Run all jobs, up to the end of one shard scan. Return whether there was work."""
        await self.finish_passes()
        is_busy = await self.quarantine.work()
        is_busy |= await self.scan.work()
        while self.scan._scan is not None:
            await self.finish_passes()
            await self.scan.work()
        return is_busy


class Cluster:
    """One node, by default with six drives, whose objects' shards are all correctly placed."""

    def __init__(self, drives: list[DriveId] = DRIVES, partitions: int = 256) -> None:
        places = tuple(
            MapDrive(Slot(n), drive, "local", "local", "local") for n, drive in enumerate(drives)
        )
        self.placement = Placement(ClusterMap(Epoch(1), places, Scheme(4, 2, STRIPE), partitions))
        self.node = MemoryNode(drives)
        self.clock = FakeClock(0.0, on_sleep="wait", wall_ns=time.time_ns)
        self.metastore = MemoryMetastore(SystemClock())
        self.live = frozenset(drives)
        self.waits: frozenset[DriveId] = frozenset()
        self.lost: frozenset[DriveId] = frozenset()
        self.term = 7
        self.refs: list[BlobRef] = []
        self.repair = self.new_keeper()

    def view(self) -> PlacementView:
        return PlacementView(self.placement, self.live, self.waits, self.lost)

    def new_keeper(
        self, objects: Any = None, roles: RepairCoordination | None = None
    ) -> SteppedRepair:
        """Create the repair jobs of a keeper. By default it is the only one, in `self.term`."""
        roles = roles or RepairCoordination(_SettableRoster(self))
        return SteppedRepair(
            self.metastore, objects, {"local": self.node}, self.clock, self.view, roles
        )

    async def store(self, number: int, k: int, size: int, record_key: bytes = b"") -> None:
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
        key = record_key or keys.current_object_key(BucketId(bytes(8)), b"%d" % number)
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


async def create_filled_cluster(objects: int = 40, **shape: Any) -> Cluster:
    cluster = Cluster(**shape)
    for number in range(objects):
        await cluster.store(number, 1 if number % 2 else 4, (0, 900, 4096, 9001)[number % 4])
    return cluster
