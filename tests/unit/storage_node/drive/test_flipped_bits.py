"""Bit flips in any file of one drive cause no wrong reads or deletions, and are repaired."""

import asyncio
import random
from collections.abc import Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import pytest

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, CurrentMapEpochRecord, ObjectRecord, encode
from gateway.s3.checksums import Digests
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.shard_scan import locate_blobs
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import PeerUnavailable
from placement.ids import BucketId, DriveId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.rpc.client import RpcClient
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.formats.identity import IDENTITY_NAME
from storage_node.formats.shard import decode_envelope, encode_envelope
from storage_node.interface import (
    CommitShardRequest,
    GetShardRequest,
    NodeInterface,
    ShardId,
    ShardInfo,
    ShardOutcome,
    StagedShard,
)
from storage_node.node import Node
from storage_node.rpc.local_node import LocalNodeClient
from storage_node.rpc.server import build_node_rpc_handlers
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.object_store import BytesBody
from tests.support.doubles.repair_cluster import SteppedRepair
from tests.support.doubles.sweeps import ImmediateSweep
from tests.support.doubles.unflushed_files import UnflushedFiles
from tests.support.storage.nodes import node_config, write

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

SCHEME = Scheme(4, 2, 64 << 10)
SIZES = (900, 0, 5000, 70_000, 200_000, 600_000)
"""Sizes that cover replicated and erasure-coded shards, in segments and in separate files."""
OBJECTS = 24
FLIPS = 12
KINDS = ("index.sqlite", "segments/*.seg", "files/*/*", IDENTITY_NAME)


class Store:
    """Six drives under one directory, with in-memory metadata."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.directory = directory
        self.random = random.Random(seed)
        self.clock = SystemClock()
        self.metastore = MemoryMetastore(self.clock)
        self.drives: list[DriveId] = []
        self.bodies: dict[bytes, bytes] = {}
        self.refs: dict[bytes, BlobRef] = {}

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[RunningStore]:
        config = node_config(self.directory, 6, self.drives or None)
        node = await Node.open(config, UnflushedFiles(), self.clock, SystemRandomness())
        server = RpcServer(build_node_rpc_handlers(node), name="node")
        await server.listen_unix(str(self.directory / "s"))
        client = LocalNodeClient(await RpcClient.connect(str(self.directory / "s"), name="test"))
        self.drives = self.drives or [report.drive for report in node.reports()]
        served = RunningStore(self, client)
        try:
            await served.begin()
            yield served
        finally:
            await served.close()
            await client.close()
            await server.close(drain_seconds=1)
            await node.close()

    def flip(self, kind: str) -> list[str]:
        """Flip bits in one drive's files of the given kind, and return their locations."""
        drive = self.directory / f"drive{self.random.randint(1, 6)}"
        paths = sorted(path for path in drive.glob(kind) if path.stat().st_size)
        flipped = []
        for _ in range(FLIPS if paths else 0):
            path = self.random.choice(paths)
            data = path.read_bytes()
            # Segments end in unwritten zeros.
            at = self.random.randrange(len(data.rstrip(b"\0")) or 1)
            with path.open("r+b") as file:  # in place, because the node may have the file open
                file.seek(at)
                file.write(bytes([data[at] ^ 1 << self.random.randrange(8)]))
            flipped.append(f"{path.relative_to(self.directory)} {at}")
        return flipped


class RunningStore:
    """A store whose node is running."""

    def __init__(self, store: Store, client: NodeInterface) -> None:
        self.store = store
        self.nodes = {"local": client}
        self.client = client
        places = [MapDrive(Slot(n), d, "local", "h", "z") for n, d in enumerate(store.drives)]
        self.map = ClusterMap(Epoch(1), tuple(places), SCHEME)
        self.topology = Topology(self.nodes, store.metastore, store.clock)
        self.objects = ObjectStore(
            self.nodes, self.topology, store.clock, SystemRandomness(), buffers=2
        )

    async def begin(self) -> None:
        puts = (
            Put(keys.map_epoch_key(Epoch(1)), self.map.encode()),
            Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=1))),
        )
        await self.store.metastore.txn(Txn((), puts))
        await self.topology.start()

    async def close(self) -> None:
        await self.objects.close()
        await self.topology.close()

    async def write(self, number: int) -> None:
        store = self.store
        data = store.random.randbytes(SIZES[number % len(SIZES)])
        key = keys.current_object_key(BucketId(bytes(8)), b"object-%d" % number)
        staged = await self.objects.stage(BytesBody(data), len(data), Digests())
        record = ObjectRecord(
            owner="1", group=staged.ref.blob, size_bytes=len(data), etag=b"", modified_ms=0,
            commit_id=b"", data=staged.ref,
        )  # fmt: skip
        await self.objects.commit(staged, key, encode(record))
        await store.metastore.txn(Txn((), (Put(key, encode(record)),)))
        store.bodies[key], store.refs[key] = data, staged.ref

    async def read(self, key: bytes) -> bytes:
        ref = self.store.refs[key]
        stream = await self.objects.read([(ref, 0, ref.size_bytes)])
        return b"".join([bytes(part) async for group in stream.chunks() for part in group])

    async def find_corrupt_objects(self) -> list[bytes]:
        """Return the keys of objects that read back with the wrong content."""
        return [key for key, body in self.store.bodies.items() if await self.read(key) != body]

    async def bad_shards(self) -> list[tuple[DriveId, ShardId]]:
        """Return the listed shards that a scrub finds damaged."""
        places = []
        for report in await self.client.reports():
            after: ShardId | None = None
            while page := await self.client.list(report.drive, after, 100):
                places += [(info.drive, info.shard) for info in page]
                after = page[-1].shard
        found = await self.client.stat(places, verify=True)
        return [
            place
            for place, info in zip(places, found, strict=True)
            if not isinstance(info, ShardInfo)
        ]

    async def repair(self) -> ImmediateSweep:
        """Scrub, repair and sweep until no work remains."""
        everything = PlacementView(self.topology.placement, frozenset(self.store.drives))
        repair = SteppedRepair(
            self.store.metastore, self.objects, self.nodes, self.store.clock, lambda: everything
        )
        sweep = ImmediateSweep(self.store.metastore, self.nodes, self.store.clock)
        rounds = 0
        while rounds < 3:
            try:
                for drive, shard in await self.bad_shards():
                    await self.client.report_damage(drive, shard)
                await sweep.work()
                repair.scan.restart()
                await repair.work()
                rounds += 1
            except PeerUnavailable:  # a drive is rebuilding its damaged index
                await wait_for_rebuilds(self.client)
        return sweep


async def wait_for_rebuilds(client: NodeInterface) -> Sequence[str]:
    """Wait until no drive is rebuilding its index, and return the remaining problems."""
    for _ in range(500):
        reports = await client.reports()
        if all(report.condition.value in ("up", "full") for report in reports):
            break
        await asyncio.sleep(0.02)
    return [f"{report.path}: {report.reason}" for report in reports if report.reason]


async def trial(directory: Path, seed: int, kinds: Sequence[str]) -> None:
    """Write objects, flip bits in each kind of file before and after a start, and verify the
    store.
    """
    store = Store(directory, seed)
    async with store.opened() as served:
        for number in range(OBJECTS):
            await served.write(number)
        assert await served.find_corrupt_objects() == []
    for kind in kinds:
        flipped = store.flip(kind)
        assert flipped
        async with store.opened() as served:
            await verify_store(served, flipped)
            await verify_store(served, store.flip(kind))


async def verify_store(served: RunningStore, flipped: list[str]) -> None:
    """Read every object, repair the store, and read every object again."""
    refs = list(served.store.refs.values())
    assert not (wrong := await wait_for_rebuilds(served.client)), (wrong, flipped)
    assert await served.find_corrupt_objects() == [], flipped
    sweep = await served.repair()
    assert sweep.progress.removed == 0, flipped
    assert not (wrong := await wait_for_rebuilds(served.client)), (wrong, flipped)
    assert await served.bad_shards() == [], flipped
    for found in await locate_blobs(refs, served.nodes):
        assert found.tolerance == found.ref.m, flipped
    assert await served.find_corrupt_objects() == [], flipped


def test_flipped_bits_on_one_drive_lose_no_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)
    asyncio.run(trial(tmp_path, 1, KINDS))


async def test_shards_with_the_wrong_owner_are_rewritten_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This covers replicas, shards in segments and shards in separate files."""
    monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)
    store = Store(tmp_path, 2)
    async with store.opened() as served:
        for number in range(len(SIZES)):
            await served.write(number)
        client = served.client
        before = {}
        for drive in store.drives[:1]:
            for info in await client.list(drive, None, 100):
                (body,) = await client.get([GetShardRequest(drive, info.shard, 0, info.length)])
                assert not isinstance(body, ShardOutcome)
                before[info.shard] = info.envelope
                envelope = decode_envelope(info.envelope)
                wrong = encode_envelope(msgspec.structs.replace(envelope, owner_key=b"o/other"))
                (staged,) = await client.open([(drive, info.shard)])
                assert isinstance(staged, StagedShard)
                write(staged.path, bytes(body))
                commit = CommitShardRequest(drive, staged.token, wrong, info.length)
                assert await client.commit([commit]) == (ShardOutcome.STORED,)
        assert len(before) >= 3
        sweep = ImmediateSweep(store.metastore, served.nodes, store.clock)
        await sweep.work()
        assert (sweep.progress.removed, sweep.progress.corrected) == (0, len(before))
        after = await client.list(store.drives[0], None, 100)
        assert {info.shard: info.envelope for info in after} == before
        assert await served.find_corrupt_objects() == []
        assert await served.bad_shards() == []
