"""A shard scan that takes hours finishes and does not block other repairs."""

import asyncio
from collections.abc import Sequence
from unittest import mock

import pytest

from gateway.metadata import keys
from gateway.metadata.records import BlobRef
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.repair import scan_job
from ops.keeper.repair import shard_scan as inventory
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.repair.ranges.records import RangeRequest, post_requests
from ops.keeper.repair.repair import RepairCoordination
from ops.keeper.repair.scan_state import load_scan
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.ids import BlobId
from placement.metastore.interface import DeleteRange, Txn, key_exists_condition
from storage_node.interface import ShardHolder, ShardId, ShardOutcome
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.repair_cluster import (
    DRIVES,
    Cluster,
    SteppedRepair,
    create_filled_cluster,
)


async def test_scan_resumes_where_a_node_failed_to_respond(monkeypatch: pytest.MonkeyPatch) -> None:
    """Restarting instead would never reach the last objects if a node restarts every few
    minutes.
    """
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)
    monkeypatch.setattr(inventory, "BLOBS_PER_NODE", 1)
    cluster = await create_filled_cluster()
    cluster.wipe(DRIVES[1])
    cluster.live = frozenset(DRIVES)
    holders, calls = cluster.node.holders, 0

    async def sometimes(blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        nonlocal calls
        calls += 1
        if calls % 4 == 0:
            raise PeerUnavailable("it restarts")
        return await holders(blobs)

    cluster.node.holders = sometimes  # type: ignore[method-assign]
    await cluster.repair.work()
    assert calls > 4
    assert cluster.repair.progress.examined == 40
    assert cluster.repair.progress.tolerance == 2

    async def never(blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        cluster.clock.seconds += 20.0
        raise PeerUnavailable("it hangs")

    cluster.node.holders = never  # type: ignore[method-assign]
    cluster.repair.scan.restart()
    with pytest.raises(PeerUnavailable):
        await cluster.repair.work()


@pytest.fixture
async def slow_cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A cluster whose scans take at least an hour, and whose last scan could not use one drive."""
    cluster = await create_filled_cluster()
    drive = cluster.node.drives[DRIVES[1]]
    drive.shards.clear()
    drive.fails = ShardOutcome.DRIVE_FAILED

    async def check_slowly(*arguments):
        cluster.clock.seconds += 3600.0
        return await inventory.check_placement(*arguments)

    monkeypatch.setattr(scan_job, "check_placement", check_slowly)
    await cluster.repair.work()
    assert cluster.repair.progress.missing
    return cluster


async def test_a_long_scan_that_met_a_brief_failure_is_soon_repeated(slow_cluster: Cluster) -> None:
    """The drive is back before the keeper has seen it fail, so nothing else starts a scan."""
    slow_cluster.node.drives[DRIVES[1]].fails = None
    slow_cluster.clock.seconds += 60.0
    await slow_cluster.repair.work()
    assert slow_cluster.repair.progress.pending_shard_count(slow_cluster.live) == 0


async def test_a_lasting_failure_does_not_keep_the_keeper_scanning(slow_cluster: Cluster) -> None:
    slow_cluster.clock.seconds += 60.0
    assert await slow_cluster.repair.work()
    for _ in range(2):
        slow_cluster.clock.seconds += 9 * 3600.0
        assert not await slow_cluster.repair.work()
        slow_cluster.clock.seconds += 100 * 3600.0
        assert await slow_cluster.repair.work()


async def test_a_lasting_failure_does_not_double_the_other_scans(slow_cluster: Cluster) -> None:
    slow_cluster.clock.seconds += 60.0
    await slow_cluster.repair.work()
    slow_cluster.repair.progress.covered -= {DRIVES[3]}  # another drive was offline for a moment
    assert await slow_cluster.repair.work()
    slow_cluster.clock.seconds += 60.0
    assert not await slow_cluster.repair.work()


@pytest.mark.parametrize("objects", [300, 900])
async def test_small_blobs_are_rebuilt_with_few_requests(objects, monkeypatch) -> None:
    """With one flush per blob, rebuilding a drive of small objects would take days."""
    cluster = await create_filled_cluster(objects, partitions=4)
    await cluster.repair.work()
    before = cluster.bodies()
    cluster.wipe(DRIVES[1])
    cluster.live = frozenset(DRIVES)
    await post_requests(
        cluster.metastore, RangeLayout(4), RangeRequest(everything=True, slots=(1,))
    )
    calls = mock.Mock()
    for owner, name in (
        *((cluster.node, name) for name in ("stat", "get", "put")),
        *((cluster.metastore, name) for name in ("get_many", "read")),
    ):
        calls.attach_mock(spy := mock.AsyncMock(side_effect=getattr(owner, name)), name)
        monkeypatch.setattr(owner, name, spy)
    await cluster.repair.finish_passes()
    assert cluster.bodies() == before
    assert len(calls.mock_calls) < 50 + objects / 10


@pytest.mark.parametrize("objects", [200, 600])
async def test_moves_that_the_range_leaders_missed_need_few_requests(objects, monkeypatch) -> None:
    """A range leader skips moves while a node is unreachable. Each request costs a wait."""
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)
    monkeypatch.setattr(inventory, "BLOBS_PER_NODE", 1)
    cluster = await create_filled_cluster(objects, partitions=4)
    repair, drives = cluster.repair, cluster.node.drives
    await repair.scan.work()
    await repair.finish_passes()
    before = {name: set(drive.shards) for name, drive in drives.items()}
    for ref in (ref for ref in cluster.refs if ref.k == 1):
        order, shard = cluster.placement.write_order(BlobId(ref.blob)), ShardId(BlobId(ref.blob), 0)
        drives[order[4].drive_id].shards[shard] = drives[order[0].drive_id].shards.pop(shard)
    monkeypatch.setattr(scan_job, "post_requests", spy := mock.AsyncMock(side_effect=post_requests))
    await repair.work()
    assert {name: set(drive.shards) for name, drive in drives.items()} == before
    assert (repair.progress.due, repair.progress.misplaced) == (False, 0)
    assert spy.call_count < 10


async def test_object_deleted_while_the_scan_waits_does_not_count_as_lost() -> None:
    """The scan reads a page, hands its misplaced shards over, and must then read it again."""
    cluster = await create_filled_cluster()
    repair = cluster.repair
    await repair.scan.work()
    await repair.finish_passes()
    await repair.scan.work()
    ref = next(ref for ref in cluster.refs if ref.k == 1)
    order, shard = cluster.placement.write_order(BlobId(ref.blob)), ShardId(BlobId(ref.blob), 0)
    home, spare = (cluster.node.drives[order[n].drive_id].shards for n in (0, 4))
    spare[shard] = home.pop(shard)
    await repair.scan.work()
    assert repair.scan._scan is not None
    await cluster.metastore.txn(Txn((), (DeleteRange(keys.OBJECTS, b"o0"),)))
    for drive in cluster.node.drives.values():
        drive.shards.clear()
    await repair.work()
    assert (repair.progress.due, repair.progress.unreadable) == (False, 0)


def _keeper_with_node_run(cluster: Cluster, run_id: bytes) -> SteppedRepair:
    return cluster.new_keeper(
        roles=RepairCoordination(node_runs=lambda: NodeProcessIds({"local": run_id}))
    )


@pytest.mark.parametrize("has_node_restarted", [False, True])
async def test_new_leader_resumes_the_scan_unless_the_nodes_restarted(
    monkeypatch: pytest.MonkeyPatch, has_node_restarted: bool
) -> None:
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)
    monkeypatch.setattr(inventory, "BLOBS_PER_NODE", 1)
    monkeypatch.setattr(scan_job, "STEP_TIME_LIMIT_SECONDS", 0.0)
    monkeypatch.setattr(scan_job, "SAVE_INTERVAL_SECONDS", 0.0)
    cluster = await create_filled_cluster()
    for drive in cluster.node.drives.values():  # the first object of the scan is lost
        drive.shards = {s: v for s, v in drive.shards.items() if s.blob != cluster.refs[0].blob}
    first = _keeper_with_node_run(cluster, b"1")
    while first.progress.examined < 20:
        await first.scan.work()
        await first.finish_passes()

    second = _keeper_with_node_run(cluster, b"2" if has_node_restarted else b"1")
    await second.work()
    assert second.progress.walked == (40 if has_node_restarted else 40 - first.progress.walked)
    assert (second.progress.due, second.progress.known) == (False, 40)
    assert second.progress.unreadable == 1
    counts = second.scan.redundancy.status(cluster.live)
    assert counts is not None
    assert [counts.by_tolerance[left].blobs for left in ("lost", "2")] == [1, 39]

    third = _keeper_with_node_run(cluster, b"1")  # nothing is left to resume
    await third.work()
    assert third.progress.walked == 40


async def test_former_leader_does_not_save_its_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    """A later leader would resume it, and trust findings from before another leader's term."""
    monkeypatch.setattr(scan_job, "SAVE_INTERVAL_SECONDS", 0.0)
    cluster = await create_filled_cluster(objects=1)
    lost = RepairCoordination(scan_leadership=lambda: (key_exists_condition(b"m/lead/repair"),))
    with pytest.raises(MetastoreUnavailable, match="another keeper"):
        await cluster.new_keeper(roles=lost).work()
    assert await load_scan(cluster.metastore) is None


async def test_shard_locations_are_queried_from_all_nodes_concurrently() -> None:
    everybody = asyncio.Barrier(3)

    class CountingNode(MemoryNode):
        async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
            async with asyncio.timeout(5):
                await everybody.wait()
            return await super().holders(blobs)

    nodes = {name: CountingNode([drive]) for name, drive in zip("abc", DRIVES, strict=False)}
    ref = BlobRef(blob=bytes(16), k=1, m=1, stripe_size_bytes=1, size_bytes=1)
    (found,) = await inventory.locate_blobs([ref], nodes)
    assert found.missing == (0, 1)


@pytest.mark.parametrize("has_leader_changed", [False, True])
async def test_scan_is_repeated_if_a_node_restarted_during_it(
    monkeypatch: pytest.MonkeyPatch, has_leader_changed: bool
) -> None:
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)
    monkeypatch.setattr(inventory, "BLOBS_PER_NODE", 1)
    monkeypatch.setattr(scan_job, "STEP_TIME_LIMIT_SECONDS", 0.0)
    monkeypatch.setattr(scan_job, "SAVE_INTERVAL_SECONDS", 0.0)
    cluster = await create_filled_cluster()
    runs = {"local": b"1"}
    keeper = cluster.new_keeper(
        roles=RepairCoordination(node_runs=lambda: NodeProcessIds(dict(runs)))
    )
    while keeper.progress.examined < 10:
        await keeper.scan.work()
        await keeper.finish_passes()
    runs["local"] = b"2"
    for drive in cluster.node.drives.values():  # the scan has already passed this object
        drive.shards = {s: v for s, v in drive.shards.items() if s.blob != cluster.refs[0].blob}
    await keeper.scan.work()
    if has_leader_changed:
        keeper = _keeper_with_node_run(cluster, b"2")
    while keeper.progress.due:
        await keeper.scan.work()
        await keeper.finish_passes()
    assert keeper.progress.unreadable == 1
