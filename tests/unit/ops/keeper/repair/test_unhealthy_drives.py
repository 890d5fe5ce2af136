"""Repair with full, failed and recovering drives."""

import dataclasses

import msgspec
import pytest

from gateway.metadata import keys
from ops.keeper.repair import quarantined_shards
from ops.keeper.repair.shard_scan import locate_blobs
from placement.cluster_map import DriveState
from placement.hashing import Placement
from placement.ids import BlobId, Epoch, Partition, Slot
from placement.metastore.interface import Put, Range, RangeResult, Txn
from storage_node.interface import DriveCondition, DriveReport, ShardId
from tests.support.doubles.repair_cluster import DRIVES, create_filled_cluster


@pytest.mark.parametrize("is_known", [True, False])
async def test_no_shard_is_deleted_as_a_duplicate_of_one_on_a_recovering_drive(
    is_known: bool,
) -> None:
    """The drive may not yet have replayed the shard's deletion.

    The keeper also learns of the drive's condition with a delay.
    """
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    shard, home = ShardId(BlobId(ref.blob), 0), order[0].drive_id
    spare = cluster.node.drives[order[4].drive_id]
    spare.shards[shard] = cluster.node.drives[home].shards[shard]
    reports = cluster.node.reports

    async def recovering() -> tuple[DriveReport, ...]:
        return tuple(
            msgspec.structs.replace(report, condition=DriveCondition.RECOVERING)
            if report.drive == home
            else report
            for report in await reports()
        )

    cluster.node.reports = recovering  # type: ignore[method-assign]
    if is_known:
        cluster.live, cluster.waits = cluster.live - {home}, frozenset({home})
    cluster.repair.scan.restart()
    await cluster.repair.work()
    assert shard in spare.shards
    cluster.node.reports = reports  # type: ignore[method-assign]
    cluster.live, cluster.waits = frozenset(DRIVES), frozenset()
    cluster.clock.seconds += 3600.0
    await cluster.repair.work()
    assert shard not in spare.shards


@pytest.mark.parametrize("during_scan", [False, True])
async def test_shards_of_a_failed_drive_are_rebuilt_in_an_idle_store(during_scan: bool) -> None:
    """The drive fails either after a shard scan or during one, after the objects were scanned."""
    cluster = await create_filled_cluster()
    read = cluster.metastore.range

    async def and_it_fails(wanted: Range) -> RangeResult:
        if during_scan and wanted.key.startswith(keys.BLOB_GROUP_REFERENCES):
            cluster.wipe(DRIVES[0])
        return await read(wanted)

    cluster.metastore.range = and_it_fails  # type: ignore[method-assign,assignment]
    await cluster.repair.work()
    cluster.metastore.range = read  # type: ignore[method-assign]
    cluster.wipe(DRIVES[0])
    assert not await cluster.repair.work()  # its node has not reported the failure yet
    cluster.lost = frozenset({DRIVES[0]})
    assert await cluster.repair.work()
    found = await locate_blobs(cluster.refs, {"local": cluster.node})
    assert {blob.tolerance for blob in found if blob.ref.k == 1} == {2}
    assert not await cluster.repair.work()  # once is enough


async def test_writes_that_skip_a_full_drive_do_not_trigger_repeated_scans() -> None:
    """Every write leaves a damage mark for as long as the drive is full."""
    cluster = await create_filled_cluster()

    async def write_without(slot: int) -> None:
        mark = keys.damage_mark_key(Partition(3), Slot(slot))
        await cluster.metastore.txn(Txn((), (Put(mark, b""),)))

    await cluster.repair.work()
    cluster.live -= {DRIVES[0]}
    for _ in range(2):  # it may have filled up during a write, leaving one shard missing
        await write_without(0)
        assert await cluster.repair.work()
    await write_without(0)
    assert not await cluster.repair.work()
    await write_without(1)
    assert await cluster.repair.work()
    await write_without(0)
    assert not await cluster.repair.work()
    assert await cluster.repair.scan.has_damage_marks()
    cluster.clock.seconds += 3600.0
    assert await cluster.repair.work()
    assert not await cluster.repair.scan.has_damage_marks()


async def test_unrepairable_damage_does_not_block_other_repairs(monkeypatch) -> None:
    monkeypatch.setattr(quarantined_shards, "DAMAGED_PER_ROUND", 3)
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    lost, whole = [ref for ref in cluster.refs if ref.k == 4 and ref.size_bytes][:2]
    order = cluster.placement.write_order(BlobId(lost.blob))
    for index in range(3):
        del cluster.node.drives[order[index].drive_id].shards[ShardId(BlobId(lost.blob), index)]
    home = cluster.placement.write_order(BlobId(whole.blob))[0].drive_id
    damaged = ShardId(BlobId(whole.blob), 0)
    body = cluster.node.drives[home].shards.pop(damaged)
    hopeless = [(order[i].drive_id, ShardId(BlobId(lost.blob), i)) for i in range(3)]
    cluster.node.reported = [*hopeless, (home, damaged)]
    await cluster.repair.work()
    assert cluster.repair.totals().quarantined == 3
    assert damaged not in cluster.node.drives[home].shards
    await cluster.repair.work()
    assert cluster.node.drives[home].shards[damaged] == body
    assert cluster.repair.totals().quarantined == 3


async def test_a_damaged_shard_that_only_awaits_deletion_is_no_pending_repair() -> None:
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    cluster.repair.is_deletion_held = True
    cluster.node.reported = [(DRIVES[0], ShardId(BlobId(bytes(16)), 0))]
    assert not await cluster.repair.quarantine.work()
    assert cluster.repair.quarantine.waiting == 0


async def test_draining_drive_is_emptied_although_a_preferred_drive_is_full() -> None:
    """Otherwise the epoch stays open, and no drive can be added to a cluster that needs space."""
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    leaving, full = DRIVES[5], DRIVES[0]
    drives = tuple(
        dataclasses.replace(d, state=DriveState.DRAINING) if d.drive_id == leaving else d
        for d in cluster.placement.map.drives
    )
    now = dataclasses.replace(
        cluster.placement.map, epoch=Epoch(2), drives=drives, open_epochs=(Epoch(1),)
    )
    cluster.placement = Placement(now)
    cluster.live -= {full}
    cluster.refs = [ref for ref in cluster.refs if ref.k == 1]
    await cluster.repair.work()
    for found in await locate_blobs(cluster.refs, {"local": cluster.node}):
        assert leaving not in found.drives
        assert found.tolerance == 2


async def test_shard_whose_preferred_drive_is_full_does_not_count_as_misplaced() -> None:
    """A shard whose preferred drive is full occupies another's. Neither can move, and no epoch
    waits.
    """
    cluster = await create_filled_cluster()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = [d.drive_id for d in cluster.placement.write_order(BlobId(ref.blob))]
    first, second = (ShardId(BlobId(ref.blob), index) for index in range(2))
    drives = cluster.node.drives
    drives[order[3]].shards[first] = drives[order[0]].shards.pop(first)
    drives[order[0]].shards[second] = drives[order[1]].shards.pop(second)
    cluster.live -= {order[1]}
    await cluster.repair.work()
    assert not cluster.repair.progress.misplaced
    cluster.live |= {order[1]}
    await cluster.repair.work()
    assert first in drives[order[0]].shards
    assert second in drives[order[1]].shards
