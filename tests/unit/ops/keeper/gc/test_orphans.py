"""The sweep quarantines orphans and deletes them only when a mistake is ruled out."""

import dataclasses
import os
from unittest import mock

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import encode
from ops.errors import OperationFailed
from ops.keeper.gc import orphan_rules
from ops.keeper.gc.orphan_ledger import read_ledger, read_sweep_state, resume_sweep
from ops.keeper.gc.sweep import EARLY_PASS_GAP_SECONDS, OrphanSweep
from ops.keeper.gc.sweep_listing import ScanPage
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges.records import read_requests
from placement.cluster_map import DriveState
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, DriveId
from placement.metastore.interface import DeleteRange, Put, Txn
from placement.metastore.pages import iter_keys_with_prefix
from storage_node.index.arrivals import ArrivalJournal
from storage_node.interface import DriveCondition
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.repair_cluster import DRIVES, Cluster, create_filled_cluster

HOUR = 3600.0
CODED, COPIED = 2, 1
"""The numbers of an erasure-coded object and of one that is stored as three copies."""


@pytest.fixture(autouse=True)
def no_grace(monkeypatch):
    monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)


def start_sweep(cluster: Cluster, **other_nodes: MemoryNode) -> OrphanSweep:
    return OrphanSweep(
        cluster.metastore,
        {"local": cluster.node, **other_nodes},
        lambda: PlacementView(cluster.placement, cluster.live),
        cluster.clock,
    )


async def lose_records(cluster: Cluster, *numbers: int) -> Txn:
    """Delete the records of these objects, and return the transaction that brings them back."""
    names = [keys.current_object_key(BucketId(bytes(8)), b"%d" % number) for number in numbers]
    records = await cluster.metastore.get_many(names)
    await cluster.metastore.txn(Txn((), tuple(map(DeleteRange, names))))
    return Txn((), tuple(Put(kv.key, kv.value) for kv in records if kv is not None))


async def pass_after(cluster: Cluster, sweep: OrphanSweep, hours: float) -> None:
    cluster.clock.seconds += hours * HOUR
    await sweep.work()


def holders(cluster: Cluster, number: int) -> list[DriveId]:
    blob = cluster.refs[number].blob
    drives = cluster.node.drives
    return [d for d in drives for shard in drives[d].shards if shard.blob == blob]


def keep_only(cluster: Cluster, number: int, shards: int) -> None:
    for drive in cluster.node.drives.values():
        for shard in list(drive.shards):
            if shard.blob == cluster.refs[number].blob and shard.index >= shards:
                del drive.shards[shard]


def report_full(cluster, drive) -> None:
    real_reports = cluster.node.reports

    async def reports():
        return tuple(
            msgspec.structs.replace(report, condition=DriveCondition.FULL)
            if report.drive == drive
            else report
            for report in await real_reports()
        )

    cluster.node.reports = reports


async def ledger_size(cluster: Cluster) -> int:
    return len(
        [
            kv
            async for kv in iter_keys_with_prefix(cluster.metastore, keys.QUARANTINE, page_keys=100)
        ]
    )


async def test_an_orphan_is_kept_for_72_hours_and_then_deleted():
    cluster = await create_filled_cluster()
    before, sweep = cluster.bodies(), start_sweep(cluster)
    await lose_records(cluster, CODED, COPIED)
    await sweep.work()
    await pass_after(cluster, sweep, 71.9)
    assert cluster.bodies() == before
    orphans = {cluster.refs[number].blob for number in (CODED, COPIED)}
    size = sum(len(body) for shard, body in before.items() if shard.blob in orphans)
    assert (sweep.progress.set_aside_blobs, sweep.progress.set_aside_bytes) == (2, size)
    await pass_after(cluster, sweep, 0.2)
    assert cluster.bodies() == {s: body for s, body in before.items() if s.blob not in orphans}
    assert (sweep.progress.set_aside_blobs, await ledger_size(cluster)) == (0, 0)


async def test_a_blob_whose_record_returns_is_kept_and_gets_a_new_retention_time_later():
    cluster = await create_filled_cluster()
    before, sweep = cluster.bodies(), start_sweep(cluster)
    restore = await lose_records(cluster, CODED)
    await sweep.work()
    await cluster.metastore.txn(restore)
    await pass_after(cluster, sweep, 100)
    assert (sweep.progress.set_aside_blobs, await ledger_size(cluster)) == (0, 0)
    await lose_records(cluster, CODED)
    await pass_after(cluster, sweep, 100)
    assert cluster.bodies() == before


@pytest.mark.parametrize("shards", [6, 2])
async def test_a_hold_that_begins_during_a_step_stops_its_deletions(shards):
    """A returning node holds deletion and then registers, so a running step can list its shards."""
    cluster = await create_filled_cluster()
    settings = encode(StoreSettings(orphan_retention_hours=0))
    await cluster.metastore.txn(Txn((), (Put(keys.STORE_SETTINGS, settings),)))
    sweep, reports = start_sweep(cluster), cluster.node.reports
    await lose_records(cluster, CODED)
    keep_only(cluster, CODED, shards)

    async def hold_and_report():
        await cluster.metastore.txn(Txn((), (Put(keys.METADATA_REBUILT, b"held"),)))
        return await reports()

    with mock.patch.object(cluster.node, "reports", hold_and_report):
        await sweep.work()
    assert len(holders(cluster, CODED)) == shards
    await cluster.metastore.txn(Txn((), (DeleteRange(keys.METADATA_REBUILT),)))
    await sweep.work()
    assert not holders(cluster, CODED)


async def test_retention_survives_restarts_and_does_not_count_downtime():
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await lose_records(cluster, CODED)
    await sweep.work()
    await pass_after(cluster, sweep, 40)
    sweep = start_sweep(cluster)
    await pass_after(cluster, sweep, 1000)
    assert len(holders(cluster, CODED)) == 6
    await pass_after(cluster, sweep, 33)
    assert holders(cluster, CODED) == []


async def test_the_retention_time_is_a_setting():
    cluster = await create_filled_cluster()
    settings = encode(StoreSettings(orphan_retention_hours=1))
    await cluster.metastore.txn(Txn((), (Put(keys.STORE_SETTINGS, settings),)))
    sweep = start_sweep(cluster)
    await lose_records(cluster, CODED)
    await sweep.work()
    assert holders(cluster, CODED)
    await pass_after(cluster, sweep, 1.1)
    assert not holders(cluster, CODED)


async def test_a_damaged_ledger_starts_the_retention_time_again():
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await lose_records(cluster, CODED)
    await sweep.work()
    for key in (keys.SWEEP, keys.QUARANTINE + cluster.refs[CODED].blob):
        await pass_after(cluster, sweep, 70)
        await cluster.metastore.txn(Txn((), (Put(key, b"\xff"),)))
        await pass_after(cluster, sweep, 0 if key == keys.SWEEP else 70)
        assert len(holders(cluster, CODED)) == 6
    await pass_after(cluster, sweep, 73)
    assert not holders(cluster, CODED)


async def test_a_full_drive_reclaims_only_its_own_orphans_early_and_reports_it_for_a_day():
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await lose_records(cluster, CODED, COPIED)
    await sweep.work()
    cluster.clock.seconds += EARLY_PASS_GAP_SECONDS
    assert not await sweep.is_due()
    full = next(drive for drive in DRIVES if drive not in holders(cluster, COPIED))
    report_full(cluster, full)
    assert await sweep.is_due()
    await sweep.work()
    assert (len(holders(cluster, CODED)), len(holders(cluster, COPIED))) == (0, 3)
    sweep = start_sweep(cluster)
    await sweep.work()
    assert sweep.progress.reclaimed_early_blobs == 1
    await pass_after(cluster, sweep, 25)
    assert sweep.progress.reclaimed_early_blobs == 0


async def test_many_records_that_vanish_halt_the_sweep_until_they_return_or_an_operator_resumes():
    cluster = await create_filled_cluster()
    before, sweep = cluster.bodies(), start_sweep(cluster)
    await lose_records(cluster, 39)
    await sweep.work()
    with pytest.raises(OperationFailed):
        await resume_sweep(cluster.metastore)

    restore = await lose_records(cluster, *range(35))
    report_full(cluster, DRIVES[0])
    for _ in range(2):
        sweep = start_sweep(cluster)
        await pass_after(cluster, sweep, 100)
        await pass_after(cluster, sweep, 100)
        assert sweep.progress.halted_orphans > 30
        assert cluster.bodies() == before
    del cluster.node.reports
    await cluster.metastore.txn(restore)
    await sweep.work()
    assert (sweep.progress.halted_orphans, sweep.progress.set_aside_blobs) == (0, 1)

    await lose_records(cluster, *range(35))
    await sweep.work()
    assert not await sweep.is_due()
    await resume_sweep(cluster.metastore)
    assert await sweep.is_due()
    await sweep.work()
    assert (sweep.progress.halted_orphans, sweep.progress.set_aside_blobs) == (0, 36)
    assert cluster.bodies() == before


async def test_recent_orphans_halt_the_sweep_only_in_much_larger_numbers(monkeypatch):
    cluster = await create_filled_cluster()
    await lose_records(cluster, *range(35))
    sweep = start_sweep(cluster)
    with monkeypatch.context() as patched:
        patched.setattr(orphan_rules, "RECENT_ORPHANS_PER_DRIVE_MAX", 5)
        await sweep.work()
        assert sweep.progress.halted_orphans
    await sweep.work()
    assert (sweep.progress.halted_orphans, sweep.progress.set_aside_blobs) == (0, 35)


async def test_deleted_objects_on_a_returning_drive_do_not_halt_the_sweep():
    """Unreadable remnants are deleted at once. A complete copy is quarantined like any orphan."""
    cluster = await create_filled_cluster(objects=80)
    sweep = start_sweep(cluster)
    await sweep.work()
    await lose_records(cluster, *range(80))
    for number in range(80):
        keep_only(cluster, number, 2)
    await sweep.work()
    assert (sweep.progress.halted_orphans, sweep.progress.set_aside_blobs) == (0, 40)
    assert (len(holders(cluster, CODED)), len(holders(cluster, COPIED))) == (0, 2)


async def test_a_remnant_is_kept_while_offline_drives_may_hold_the_rest():
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    keep_only(cluster, CODED, 2)
    for drive in [d for d in DRIVES if d not in holders(cluster, CODED)][:2]:
        del cluster.node.drives[drive]  # The keeper has not heard of it yet.
    await start_sweep(cluster).work()
    assert len(holders(cluster, CODED)) == 2


async def test_a_remnant_is_kept_if_drives_were_reopened_while_it_was_listed(monkeypatch):
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    keep_only(cluster, CODED, 4)
    flapping, locate = holders(cluster, CODED)[:2], cluster.node.locate

    async def locate_during_a_reset(blobs):
        closed = {drive: cluster.node.drives.pop(drive) for drive in flapping}
        found = await locate(blobs)
        for drive in closed.values():
            drive.arrivals = ArrivalJournal(os.urandom(8))
        cluster.node.drives.update(closed)
        return found

    monkeypatch.setattr(cluster.node, "locate", locate_during_a_reset)
    await start_sweep(cluster).work()
    assert len(holders(cluster, CODED)) == 4


async def test_a_remnant_is_kept_while_only_old_copies_of_its_other_drives_are_online():
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    keep_only(cluster, CODED, 4)
    failed = holders(cluster, CODED)[:2]
    for drive in failed:
        del cluster.node.drives[drive]
    await start_sweep(cluster, clone=MemoryNode(failed)).work()
    assert len(holders(cluster, CODED)) == 2


async def test_orphans_beyond_the_size_of_the_ledger_wait_for_their_turn(monkeypatch):
    monkeypatch.setattr(orphan_rules, "QUARANTINED_BLOBS_MAX", 3)
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await lose_records(cluster, *range(5))
    await sweep.work()
    assert await ledger_size(cluster) == 3
    assert sweep.progress.orphans
    await pass_after(cluster, sweep, 73)
    await sweep.work()
    assert sum(bool(holders(cluster, number)) for number in range(5)) == 2
    assert (await ledger_size(cluster), sweep.progress.orphans) == (2, 0)


async def test_an_orphan_moves_off_a_draining_drive():
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await lose_records(cluster, COPIED)
    await sweep.work()
    before, draining = cluster.bodies(), holders(cluster, COPIED)[0]
    drives = tuple(
        dataclasses.replace(d, state=DriveState.DRAINING) if d.drive_id == draining else d
        for d in cluster.placement.map.drives
    )
    cluster.placement = Placement(dataclasses.replace(cluster.placement.map, drives=drives))
    cluster.clock.seconds += EARLY_PASS_GAP_SECONDS
    assert await sweep.is_due()
    await sweep.work()
    assert draining not in holders(cluster, COPIED)
    assert cluster.bodies() == before


def drain_first_drive(cluster, epoch, open_epochs):
    first, *others = cluster.placement.map.drives
    drives = (dataclasses.replace(first, state=DriveState.DRAINING), *others)
    cluster.placement = Placement(
        dataclasses.replace(
            cluster.placement.map, drives=drives, epoch=epoch, open_epochs=open_epochs
        )
    )
    cluster.clock.seconds += EARLY_PASS_GAP_SECONDS


async def test_a_drain_does_not_wait_for_a_drive_that_is_only_unwritable():
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    for drive in DRIVES[3:]:
        cluster.node.drives[drive].shards.clear()
    drain_first_drive(cluster, 2, ())
    cluster.live -= {DRIVES[-1]}
    await start_sweep(cluster).work()
    assert holders(cluster, CODED) == list(DRIVES[1:3])


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_drain_keeps_an_orphan_whose_other_shards_are_offline(is_known):
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    drain_first_drive(cluster, 2, ())
    for drive in DRIVES[3:]:
        del cluster.node.drives[drive]
        if is_known:
            cluster.live -= {drive}
    await start_sweep(cluster).work()
    assert holders(cluster, CODED) == list(DRIVES[:3])


async def test_a_drain_keeps_an_orphan_whose_drives_return_while_it_is_listed(monkeypatch):
    cluster = await create_filled_cluster()
    await lose_records(cluster, CODED)
    drain_first_drive(cluster, 2, ())
    offline = {drive: cluster.node.drives.pop(drive) for drive in DRIVES[3:]}
    cluster.live -= set(offline)
    locate = cluster.node.locate

    async def locate_then_return(blobs):
        found = await locate(blobs)
        state, _ = await read_sweep_state(cluster.metastore)
        if (await read_ledger(cluster.metastore, state)).quarantined:
            cluster.node.drives.update(offline)
            cluster.live |= set(offline)
        return found

    monkeypatch.setattr(cluster.node, "locate", locate_then_return)
    await start_sweep(cluster).work()
    assert set(offline) <= cluster.live
    assert DRIVES[0] in holders(cluster, CODED)


async def test_the_end_of_a_drain_triggers_one_pass_for_the_shards_that_are_left():
    cluster = await create_filled_cluster()
    sweep = start_sweep(cluster)
    await sweep.work()
    await lose_records(cluster, CODED)

    drain_first_drive(cluster, 2, (1,))
    assert not await sweep.is_due(), "shards are still moving"
    drain_first_drive(cluster, 3, ())
    assert await sweep.is_due()
    await sweep.work()
    assert sweep.progress.set_aside_blobs == 1


async def test_used_shards_on_a_drained_drive_are_handed_to_repair():
    cluster = await create_filled_cluster()
    drain_first_drive(cluster, 2, (1,))
    await start_sweep(cluster).work()
    assert not await read_requests(cluster.metastore, range(255)), "shards are still moving"
    drain_first_drive(cluster, 3, ())
    await start_sweep(cluster).work()
    requests = await read_requests(cluster.metastore, range(255))
    requested = {each for _, request in requests.values() for each in request.partitions}
    assert cluster.placement.partition(BlobId(cluster.refs[CODED].blob)) in requested


async def test_a_drain_does_not_wait_for_a_full_scan_to_find_what_garbage_collection_missed(
    monkeypatch,
):
    """Repair moved a shard just as its blob was deleted, and the garbage entry is still there."""

    async def nothing_yet(nodes, start, end, turn):
        return ScanPage([], 0, end)

    cluster = await create_filled_cluster()
    sweep, blob = start_sweep(cluster), cluster.refs[CODED].blob
    await sweep.work()
    draining = cluster.placement.map.drives[0].drive_id
    for drive_id, drive in cluster.node.drives.items():
        for shard in list(drive.shards):
            if (shard.blob == blob) != (drive_id == draining):
                del drive.shards[shard]
    await lose_records(cluster, CODED)
    await cluster.metastore.txn(Txn((), (Put(keys.garbage(blob), b""),)))
    drain_first_drive(cluster, 3, ())
    await sweep.work()
    assert holders(cluster, CODED) == [draining]

    monkeypatch.setattr("ops.keeper.gc.sweep_pass.read_scan_page", nothing_yet)
    await cluster.metastore.txn(Txn((), (DeleteRange(keys.garbage(blob)),)))
    for is_due in (True, True, False):
        cluster.clock.seconds += EARLY_PASS_GAP_SECONDS
        assert await sweep.is_due() == is_due
        await sweep.work()
        assert holders(cluster, CODED) == []
