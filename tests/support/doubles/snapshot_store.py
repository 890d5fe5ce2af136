"""A store whose metadata is copied to its drives, for tests."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode, encode
from gateway.metadata.snapshots import (
    SnapshotPart,
    SnapshotState,
    is_included_in_snapshot,
)
from ops.keeper import metadata_snapshots as duty
from ops.keeper.metadata_snapshots import SnapshotWriter
from ops.rebuild.restore import RebuildIdentity, RebuildResult, mark_rebuild_started, restore
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import Put, Range, Txn
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.schemes import Scheme
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardId
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.metadata_doubles import SeededRandomness

DRIVES = [DriveId(bytes([n]) * 16) for n in range(1, 7)]
CLUSTER_ID, CLUSTER_KEY = b"c" * 16, b"k" * 32
IDENTITY = RebuildIdentity(CLUSTER_ID, 2, CLUSTER_KEY)


class Store:
    """Six drives, a metastore with a few hundred keys, and a snapshot job that writes small
    parts.
    """

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.metastore = MemoryMetastore(self.clock)
        self.node = MemoryNode(DRIVES)
        self.nodes = {"n": self.node}
        self.chance = random.Random(7)
        self.topology = Topology(self.nodes, self.metastore, self.clock)
        self.objects = ObjectStore(
            self.nodes, self.topology, self.clock, SeededRandomness(1), buffers=1
        )
        self.duty = self.another()

    def another(self) -> SnapshotWriter:
        return SnapshotWriter(self.metastore, self.objects, self.clock, SeededRandomness(2))

    async def begin(self) -> None:
        drives = tuple(MapDrive(Slot(i), d, "n", "h", "z") for i, d in enumerate(DRIVES))
        cluster = ClusterMap(Epoch(1), drives, Scheme(4, 2))
        record = cluster_record(CLUSTER_ID, 1, CLUSTER_KEY)
        await self.put(
            {
                keys.map_epoch_key(Epoch(1)): cluster.encode(),
                keys.MAP_CURRENT: encode(CurrentMapEpochRecord(epoch=1)),
                CLUSTER: encode_membership(record),
            }
        )
        await self.topology.refresh()
        await self.topology.health.poll()

    async def put(self, kvs: dict[bytes, bytes]) -> None:
        items = list(kvs.items())
        for start in range(0, len(items), 100):
            puts = tuple(Put(key, value) for key, value in items[start : start + 100])
            await self.metastore.txn(Txn((), puts))

    async def fill(self, count: int, prefix: bytes = b"j/") -> None:
        await self.put({prefix + b"%06d" % n: self.chance.randbytes(60) for n in range(count)})

    async def content(self) -> dict[bytes, bytes]:
        return await content(self.metastore)

    async def work(self, duty: SnapshotWriter | None = None, times: int = 200) -> None:
        """Run the job until it is idle and has written everything that it read."""
        for _ in range(3):
            for _ in range(times):
                if not await (duty or self.duty).work():
                    break
            else:
                raise AssertionError("the snapshot job does not finish")
            self.clock.seconds += 31

    async def state(self) -> SnapshotState:
        (found,) = await self.metastore.get_many([keys.SNAPSHOT])
        assert found is not None
        return decode(SnapshotState, found.value)

    def parts(self) -> dict[tuple[int, int], tuple[SnapshotPart, list[tuple[DriveId, ShardId]]]]:
        found: dict[tuple[int, int], tuple[SnapshotPart, list[tuple[DriveId, ShardId]]]] = {}
        for drive in self.node.drives.values():
            for shard, (_, envelope) in drive.shards.items():
                record = decode(SnapshotPart, decode_envelope(envelope).record)
                place = found.setdefault((record.number, record.part), (record, []))
                place[1].append((drive.drive_id, shard))
        return found

    async def rebuilt(self) -> tuple[dict[bytes, bytes], RebuildResult]:
        """Rebuild the metadata from the drives into an empty metastore, and return its contents."""
        fresh = MemoryMetastore(self.clock)
        await mark_rebuild_started(fresh, IDENTITY)
        restored = await restore(fresh, self.nodes, IDENTITY, lambda _: None)
        return await content(fresh), restored


async def content(metastore: MemoryMetastore) -> dict[bytes, bytes]:
    """Return all keys and values except those that a rebuild creates itself."""
    found = await metastore.range(Range(b"\x00", EVERYTHING_AFTER))
    own = (CLUSTER, keys.METADATA_REBUILT)
    return {
        kv.key: kv.value
        for kv in found.kvs
        if is_included_in_snapshot(kv.key) and kv.key not in own
    }


@asynccontextmanager
async def running_store(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Store]:
    monkeypatch.setattr(duty, "PART_SIZE_BYTES", 8 << 10)
    monkeypatch.setattr(duty, "PAGE_KEYS", 32)
    store = Store()
    await store.begin()
    try:
        yield store
    finally:
        await store.objects.close()
