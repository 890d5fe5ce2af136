"""A gateway follows the cluster map and its nodes."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from types import SimpleNamespace
from typing import cast

import msgspec
import pytest

from gateway.blobs.topology import _WATCHED_RANGES, RETRY_SECONDS, Topology
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from ops.errors import OperationFailed
from ops.keeper.jobs import BackgroundJobs
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId, Epoch, Slot
from placement.membership.records import DriveRecord
from placement.membership.view import MembershipView
from placement.metastore.interface import KeyValue, Put, Txn, WatchBatch
from placement.rpc.client import Reply, RpcClient
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.interface import DriveCondition, DriveReport, NodeInterface
from storage_node.rpc.client import NodeClient
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.object_store import running, three_nodes
from tests.support.waiting import eventually_async


class CountedWatches(MemoryMetastore):
    """A metadata store that counts the watches started on it."""

    watches = 0

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        self.watches += 1
        return super().watch(key, range_end, start_revision=start_revision, previous=previous)


def map_of(epoch: int) -> Txn:
    """Return the transaction that publishes a map with this epoch."""
    drive = MapDrive(Slot(0), DriveId(b"d" * 16), "n", "h", "z")
    cluster = ClusterMap(Epoch(epoch), (drive,), Scheme(1, 0, 1 << 16))
    current = Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=epoch)))
    return Txn((), (Put(keys.map_epoch_key(Epoch(epoch)), cluster.encode()), current))


async def test_map_older_than_the_compacted_history_needs_one_watch_per_range() -> None:
    metastore = CountedWatches(SystemClock())
    await metastore.txn(map_of(1))
    later = await metastore.txn(Txn((), (Put(b"x", b""),)))
    await metastore.compact(later.revision)
    topology = Topology({}, metastore, SystemClock())
    await topology.start()
    await asyncio.sleep(2.5 * RETRY_SECONDS)
    await metastore.txn(map_of(2))
    await eventually_async(lambda: topology.map.epoch == 2, RETRY_SECONDS / 2)
    assert metastore.watches == len(_WATCHED_RANGES)
    await topology.close()


async def test_map_of_a_newer_format_blocks_requests_and_is_reported() -> None:
    metastore = MemoryMetastore(SystemClock())
    await metastore.txn(map_of(1))
    topology = Topology({}, metastore, SystemClock())
    await topology.start()
    newer = Put(keys.map_epoch_key(Epoch(2)), b"\x7f")
    await metastore.txn(
        Txn((), (newer, Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=2)))))
    )
    with pytest.raises(MetastoreUnavailable, match="newer version"):
        await topology.refresh()
    with pytest.raises(OperationFailed, match="newer version"):
        await MapStore(metastore).current()
    await metastore.txn(map_of(3))
    await topology.refresh()
    assert topology.map.epoch == 3
    await topology.close()


class SlowReads(MemoryMetastore):
    """A metadata store whose `get_many` waits for the `held` event, if there is one."""

    held: asyncio.Event | None = None

    async def get_many(self, wanted: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        held = self.held
        found = await super().get_many(wanted)
        if held is not None:
            await held.wait()
        return found


async def test_a_map_that_was_read_slowly_does_not_replace_a_newer_one() -> None:
    metastore = SlowReads(SystemClock())
    await metastore.txn(map_of(1))
    topology = Topology({}, metastore, SystemClock())
    await topology.start()
    await metastore.txn(map_of(2))
    metastore.held = released = asyncio.Event()
    slow = asyncio.create_task(topology.refresh())
    await asyncio.sleep(0.01)
    metastore.held = None
    await metastore.txn(map_of(3))
    await topology.refresh()
    revision = topology.map_revision
    released.set()
    await slow
    assert (topology.map.epoch, topology.map_revision) == (3, revision)
    await topology.close()


class IncompatibleConnection:
    """A connection to a node of another version, whose responses cannot be decoded."""

    def call(self, verb: int, *_: object, **options: object) -> asyncio.Future[Reply]:
        response: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        response.set_result(Reply(memoryview(b"\x09"), memoryview(b"")))
        return response


async def test_node_with_an_unknown_protocol_is_skipped() -> None:
    async with running(three_nodes()) as f:
        stored = await f.write(bytes(50_000))
        nodes = cast("dict[str, NodeInterface]", f.nodes)
        nodes["n1"] = NodeClient(cast("RpcClient", IncompatibleConnection()))
        assert await f.read(stored) == bytes(50_000)
        await f.topology.health.poll()
        assert len(f.topology.health.writable) == 4
        assert await f.read(await f.write(bytes(60_000))) == bytes(60_000)


class RecoveringNode(MemoryNode):
    """A node that is rebuilding the indexes of its drives."""

    async def reports(self) -> tuple[DriveReport, ...]:
        return tuple(
            msgspec.structs.replace(report, condition=DriveCondition.RECOVERING)
            for report in await super().reports()
        )


async def test_drive_rebuilding_its_index_takes_writes_and_is_not_repaired() -> None:
    metastore, drive = MemoryMetastore(SystemClock()), DriveId(b"d" * 16)
    await metastore.txn(map_of(1))
    topology = Topology({"n": RecoveringNode([drive])}, metastore, SystemClock())
    await topology.start()
    assert topology.health.writable == {Slot(0)}
    duties = SimpleNamespace(_clients=SimpleNamespace(topology=topology), _waits=frozenset)
    view = BackgroundJobs.view(cast("BackgroundJobs", duties))
    assert not view.live
    assert view.awaited == {drive}
    await topology.close()


async def test_drive_that_leaves_during_an_index_rebuild_is_offline() -> None:
    """Otherwise the keeper would wait for the drive even after it is marked out, blocking moves."""
    metastore, drive = MemoryMetastore(SystemClock()), DriveId(b"d" * 16)
    await metastore.txn(map_of(1))
    record = DriveRecord(
        drive=drive, node="n", address="", host="h", zone="z", path="/d",
        condition="recovering", capacity_bytes=1,
    )  # fmt: skip
    view = MembershipView(metastore, SystemClock())
    view.drives[drive] = record
    node = RecoveringNode([drive])
    topology = Topology({"n": node}, metastore, SystemClock(), view=view)
    await topology.start()
    node.down = True
    await topology.health.poll()
    assert topology.health.recovering == {drive}  # the node may only be slow
    await view.load()  # the node is not registered
    assert topology.health.recovering == frozenset()
    await topology.close()
