"""Reads in a cluster in which some shards are on the gateway's own host."""

import random
from pathlib import Path

import pytest

from gateway.metadata.records import BlobRef
from placement.cluster_map import MapDrive
from placement.ids import BlobId
from placement.schemes import Scheme
from storage_node.interface import ShardId
from tests.support.doubles.memory_node import MemoryDrive, MemoryNode, ReadyMemoryNode
from tests.support.doubles.object_store import STRIPE, Fixture, ids, running

LOCAL = "n0"
SMALL = random.Random(1).randbytes(50_001)
LONG = random.Random(2).randbytes(3 * STRIPE + 77)


@pytest.fixture
def cluster(tmp_path: Path) -> Fixture:
    nodes = [ReadyMemoryNode(ids(2), tmp_path), MemoryNode(ids(2, 2)), MemoryNode(ids(2, 4))]
    return Fixture(Scheme(4, 2, STRIPE), nodes)


def drives_of(f: Fixture, ref: BlobRef) -> tuple[MapDrive, ...]:
    return f.topology.expected_drives(BlobId(ref.blob), 6)


def memory_drive(f: Fixture, drive: MapDrive) -> MemoryDrive:
    return f.nodes[drive.node].drives[drive.drive_id]


def take_remote_reads(f: Fixture) -> list[int]:
    """Return how many shards each other node has read since the last call, in ascending order."""
    counts = []
    for name, node in f.nodes.items():
        if name != LOCAL:
            counts.append(sum(drive.gets for drive in node.drives.values()))
        for drive in node.drives.values():
            drive.gets = 0
    return sorted(counts)


async def test_a_small_blob_is_read_from_this_host_and_one_other(cluster: Fixture) -> None:
    async with running(cluster) as f:
        for _ in range(20):
            stored = await f.write(SMALL)
            assert await f.store.read_small(stored.ref) == SMALL
            assert take_remote_reads(f) == [0, 2]


async def test_local_parity_replaces_remote_data_and_is_not_a_degraded_read(
    cluster: Fixture,
) -> None:
    async with running(cluster) as f:
        for _ in range(20):
            stored = await f.write(LONG)
            assert await f.read(stored) == LONG
            assert sum(take_remote_reads(f)) == 2
            assert await f.read(stored, 5, 100) == LONG[5:105]
            assert sum(take_remote_reads(f)) == (drives_of(f, stored.ref)[0].node != LOCAL)
        assert f.store.counts.degraded_reads == 0


async def test_a_busy_remote_drive_adds_no_transfers_and_no_degraded_reads(
    cluster: Fixture,
) -> None:
    async with running(cluster) as f:
        for _ in range(20):
            stored = await f.write(LONG)
            busy = next(drive for drive in drives_of(f, stored.ref) if drive.node != LOCAL)
            f.topology.health.loads.loaded = frozenset({busy.drive_id})
            before = memory_drive(f, busy).gets
            assert await f.read(stored) == LONG
            assert memory_drive(f, busy).gets == before
            assert sum(take_remote_reads(f)) == 2
        assert f.store.counts.degraded_reads == 0


@pytest.mark.parametrize("data", [SMALL, LONG], ids=["small", "long"])
async def test_any_one_damaged_shard_is_tolerated(cluster: Fixture, data: bytes) -> None:
    async with running(cluster) as f:
        for index in [*range(6)] * 3:
            ref = (await f.write(data)).ref
            shards = memory_drive(f, drives_of(f, ref)[index]).shards
            shard = ShardId(BlobId(ref.blob), index)
            body, envelope = shards[shard]
            shards[shard] = (body[:100] + bytes([body[100] ^ 1]) + body[101:], envelope)
            assert await f.store.read_bytes(ref) == data


async def test_a_read_is_degraded_by_an_offline_drive_but_not_by_a_slow_one(cluster) -> None:
    async with running(cluster) as f:
        stored = await f.write(LONG)
        drive = drives_of(f, stored.ref)[0]
        f.topology.health.record_slow(drive.drive_id)
        assert await f.read(stored) == LONG
        assert f.store.counts.degraded_reads == 0
        f.topology.health.record_unreachable(drive.node)
        assert await f.read(stored) == LONG
        assert f.store.counts.degraded_reads == 1


async def test_a_small_read_does_not_wait_for_a_slow_or_dead_node(cluster: Fixture) -> None:
    async with running(cluster) as f:
        refs = [(await f.write(SMALL)).ref for _ in range(6)]
        for drive in f.nodes["n1"].drives.values():
            drive.slow_seconds = 600
        for ref in refs[:3]:
            assert await f.store.read_bytes(ref) == SMALL
        f.nodes["n1"].down = True
        for ref in refs[3:]:
            assert await f.store.read_bytes(ref) == SMALL
