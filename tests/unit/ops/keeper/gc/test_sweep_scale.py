"""In a large store the sweep checks new shards first, and spreads its full scan over many passes."""

import dataclasses

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, Record, decode, encode
from ops.keeper.gc import sweep_plan
from ops.keeper.gc.orphan_ledger import accept_orphans_put, read_sweep_state, resume_sweep
from ops.keeper.gc.sweep import OrphanSweep
from placement.cluster_map import DriveState
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import BucketId, DriveId, Epoch
from placement.metastore.interface import DeleteRange, Put, Txn
from storage_node.index.arrivals import ArrivalJournal
from storage_node.interface import NodeTooOld, ShardOutcome
from tests.support.doubles.repair_cluster import DRIVES, Cluster
from tests.unit.ops.keeper.gc.test_orphans import (
    holders,
    keep_only,
    ledger_size,
    lose_records,
    report_full,
    start_sweep,
)
from tests.unit.ops.keeper.repair.test_blob_envelopes import envelopes, garble

OBJECTS = 120
READ_SECONDS = 2.0
"""The time of one envelope read. A full scan takes 240 s, which is several routine passes."""


@pytest.fixture(autouse=True)
def large_store(monkeypatch):
    monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)
    monkeypatch.setattr(sweep_plan, "SMALL_STORE_SHARDS_PER_DRIVE", 0)
    monkeypatch.setattr(sweep_plan, "PAGE_SHARDS", 12)


class SlowCluster(Cluster):
    """Records the blobs whose envelopes are read, and lets time pass for each."""

    def __init__(self) -> None:
        super().__init__()
        self.read: list[bytes] = []
        stat = self.node.stat

        async def slow_stat(shards):
            self.read += [shard.blob for _, shard in shards]
            self.clock.seconds += READ_SECONDS * len(shards)
            return await stat(shards)

        self.node.stat = slow_stat  # type: ignore[method-assign, assignment]

    async def store_now(self, count: int) -> range:
        """Store objects that were written just now, and return their numbers."""
        numbers = range(len(self.refs), len(self.refs) + count)
        for number in numbers:
            await self.store(number, 4, 0)
            garble(self, self.refs[number], *range(6), created_ms=self.clock.now_ms())
        return numbers

    async def scan_number(self) -> int:
        state, _ = await read_sweep_state(self.metastore)
        return 0 if state.position is None else state.position.scan_number

    async def run_pass(self, sweep: OrphanSweep) -> None:
        passes = sweep.progress.passes
        while sweep.progress.passes == passes:
            await sweep.work()

    async def finish_scan(self, sweep: OrphanSweep) -> int:
        """Run passes until a full scan ends or the sweep halts, and return their number."""
        number = await self.scan_number()
        for passes in range(1, 30):
            await self.run_pass(sweep)
            if await self.scan_number() > number or sweep.progress.halted_orphans:
                return passes
        raise AssertionError("the scan does not end")


async def create_scanned_store() -> tuple[SlowCluster, OrphanSweep]:
    """Create a store that one full scan has found in order."""
    cluster = SlowCluster()
    for number in range(OBJECTS):
        await cluster.store(number, 4, 0)
    sweep = start_sweep(cluster)
    await cluster.finish_scan(sweep)
    cluster.read.clear()
    cluster.node.calls.clear()
    return cluster, sweep


async def test_a_scan_reads_one_envelope_per_blob_also_of_renamed_objects():
    cluster, sweep = await create_scanned_store()
    for number in range(0, OBJECTS, 2):
        key = keys.current_object_key(BucketId(bytes(8)), b"%d" % number)
        renamed = keys.current_object_key(BucketId(bytes(8)), b"renamed %d" % number)
        (kv,) = await cluster.metastore.get_many([key])
        assert kv is not None
        record = msgspec.structs.replace(decode(ObjectRecord, kv.value), group_owner=key)
        reference = Put(keys.group_reference_key(record.group, renamed), b"")
        await cluster.metastore.txn(
            Txn((), (DeleteRange(key), Put(renamed, encode(record)), reference))
        )
    assert await cluster.finish_scan(sweep) > 4
    assert sorted(cluster.read) == sorted(ref.blob for ref in cluster.refs)
    assert "locate" not in cluster.node.calls


@pytest.mark.parametrize("objects", [OBJECTS, 3 * OBJECTS])
async def test_a_pass_on_fast_drives_scans_no_more_in_a_larger_store(objects, monkeypatch):
    monkeypatch.setattr(sweep_plan, "SCAN_SHARDS_PER_PASS_MIN", 60)
    cluster = Cluster()
    for number in range(objects):
        await cluster.store(number, 4, 0)
    sweep = start_sweep(cluster)
    await sweep.work()
    assert sweep.progress.passes == 1
    assert 60 <= sweep.scanned_shards < 200
    estimate = sweep.progress.eta_seconds
    while sweep.progress.left:
        await sweep.work()
    assert estimate == pytest.approx((sweep.progress.passes - 1) * sweep.every_seconds, rel=0.5)
    assert sweep.scanned_shards == 6 * objects


async def test_a_failed_write_is_quarantined_and_deleted_without_a_full_scan(monkeypatch):
    cluster, sweep = await create_scanned_store()
    monkeypatch.setitem(sweep_plan.SCAN_SECONDS_PER_PASS, sweep_plan.ScanUrgency.ROUTINE, 0.0)
    monkeypatch.setattr("ops.keeper.gc.sweep_listing.NEW_SHARDS_PER_DRIVE_MAX", 2)
    *_, failed = await cluster.store_now(5)
    await lose_records(cluster, failed)
    await cluster.run_pass(sweep)
    assert (sweep.progress.set_aside_blobs, await ledger_size(cluster)) == (1, 1)
    cluster.clock.seconds += 73 * 3600
    await cluster.run_pass(sweep)
    assert not holders(cluster, failed)
    assert await cluster.scan_number() == 1
    assert len(set(cluster.read)) < OBJECTS / 3


async def test_a_new_keeper_continues_the_scan_and_repeats_at_most_one_step():
    cluster, _ = await create_scanned_store()
    shard_keys, calls = cluster.node.shard_keys, 0

    async def failing(*arguments):
        nonlocal calls
        if (calls := calls + 1) == 30:
            raise PeerUnavailable("the keeper dies")
        return await shard_keys(*arguments)

    cluster.node.shard_keys = failing  # type: ignore[method-assign]
    for _ in range(40):
        if await cluster.scan_number() == 1:
            try:
                await start_sweep(cluster).work()
            except PeerUnavailable:
                assert calls >= 30
    assert await cluster.scan_number() == 2
    assert len(set(cluster.read)) == OBJECTS
    assert (len(cluster.read) - OBJECTS) * READ_SECONDS <= 60


async def test_lost_records_halt_the_sweep_although_each_pass_and_keeper_finds_few():
    cluster, _ = await create_scanned_store()
    before = cluster.bodies()
    await lose_records(cluster, *range(35))
    for _ in range(40):
        sweep = start_sweep(cluster)
        await cluster.run_pass(sweep)
        assert await ledger_size(cluster) == 0
        if sweep.progress.halted_orphans:
            break
    assert sweep.progress.halted_orphans > 30
    assert not await sweep.is_due()
    await resume_sweep(cluster.metastore)
    assert await cluster.finish_scan(start_sweep(cluster)) <= 2
    assert await ledger_size(cluster) == 35
    assert not (await read_sweep_state(cluster.metastore))[0].resumed
    assert cluster.bodies() == before


async def test_a_halt_lasts_and_stops_the_clock_until_a_scan_is_complete(monkeypatch):
    cluster, sweep = await create_scanned_store()
    (failed,) = await cluster.store_now(1)
    await lose_records(cluster, failed)
    await cluster.run_pass(sweep)
    restore = await lose_records(cluster, *range(OBJECTS))
    await cluster.finish_scan(sweep)
    await cluster.metastore.txn(restore)
    monkeypatch.setitem(sweep_plan.SCAN_SECONDS_PER_PASS, sweep_plan.ScanUrgency.NOW, 100.0)
    for _ in range(2):
        cluster.clock.seconds += 100 * 3600
        await cluster.run_pass(sweep)
        assert sweep.progress.halted_orphans
        assert await sweep.is_due()
    await cluster.run_pass(sweep)
    assert (sweep.progress.halted_orphans, len(holders(cluster, failed))) == (0, 6)


async def test_failed_writes_that_a_restarted_node_has_forgotten_do_not_halt_the_sweep(monkeypatch):
    cluster, sweep = await create_scanned_store()
    await lose_records(cluster, *await cluster.store_now(35))
    for drive in cluster.node.drives.values():
        drive.arrivals = ArrivalJournal(b"second")
    later_ms = cluster.clock.now_ms() + 3_600_000
    monkeypatch.setattr(cluster.clock, "now_ms", lambda: later_ms)
    assert await cluster.finish_scan(sweep) > 1
    assert (sweep.progress.halted_orphans, sweep.progress.set_aside_blobs) == (0, 35)


async def test_a_drive_that_returns_behind_the_scan_gets_a_second_fast_scan():
    cluster, sweep = await create_scanned_store()
    first = min(range(OBJECTS), key=lambda number: cluster.refs[number].blob)
    await lose_records(cluster, first)
    keep_only(cluster, first, 1)
    (offline,) = holders(cluster, first)
    cluster.node.drives[DriveId(offline)].fails = ShardOutcome.DRIVE_FAILED
    await cluster.run_pass(sweep)
    cluster.node.drives[DriveId(offline)].fails = None
    assert await cluster.finish_scan(sweep) + await cluster.finish_scan(sweep) <= 4
    assert not holders(cluster, first)


async def confirm_rebuild(cluster: SlowCluster) -> None:
    await cluster.metastore.txn(Txn((), (accept_orphans_put(),)))


async def end_drain(cluster: SlowCluster) -> None:
    first, *others = cluster.placement.map.drives
    drives = (dataclasses.replace(first, state=DriveState.DRAINING), *others)
    cluster.placement = Placement(
        dataclasses.replace(cluster.placement.map, drives=drives, epoch=Epoch(3))
    )


@pytest.mark.parametrize("event", [confirm_rebuild, end_drain])
async def test_a_scan_that_an_operator_waits_for_runs_without_a_pause(event):
    cluster, sweep = await create_scanned_store()
    await sweep.work()
    await lose_records(cluster, *range(0, OBJECTS, 12))
    await event(cluster)
    await cluster.run_pass(sweep)
    if event is end_drain:
        cluster.clock.seconds += 30
    while await sweep.is_due() and await ledger_size(cluster) < 10:
        await cluster.run_pass(sweep)
    assert await ledger_size(cluster) == 10


async def test_a_full_drive_gets_the_space_of_old_orphans_soon():
    cluster, sweep = await create_scanned_store()
    await lose_records(cluster, 7)
    report_full(cluster, DRIVES[0])
    assert await cluster.finish_scan(sweep) <= 2
    assert (holders(cluster, 7), sweep.progress.reclaimed_early_blobs) == ([], 1)


async def test_successive_scans_find_the_wrong_envelope_of_any_shard(monkeypatch):
    cluster, sweep = await create_scanned_store()
    monkeypatch.setitem(sweep_plan.SCAN_SECONDS_PER_PASS, sweep_plan.ScanUrgency.ROUTINE, 1e6)
    before = [envelopes(cluster, ref) for ref in cluster.refs[:6]]
    for index, ref in enumerate(cluster.refs[:6]):
        garble(cluster, ref, index)
    for _ in range(6):
        await cluster.finish_scan(sweep)
    assert [envelopes(cluster, ref) for ref in cluster.refs[:6]] == before


class ReleasedSweepState(Record, frozen=True, kw_only=True):
    """The sweep's state as release 5d71307a reads and writes it."""

    clock_seconds: float = 0.0
    previous_pass_ms: int = 0
    halted_orphans: int = 0
    resumed: bool = False
    reclaimed_early_blobs: int = 0
    reclaimed_early_at_seconds: float = 0.0


async def test_retention_continues_across_keepers_and_nodes_of_the_previous_release():
    async def too_old(*_):
        raise NodeTooOld("the node rejected ARRIVALS")

    cluster, sweep = await create_scanned_store()
    (failed,) = await cluster.store_now(1)
    await lose_records(cluster, failed)
    await cluster.run_pass(sweep)
    (kv,) = await cluster.metastore.get_many([keys.SWEEP])
    assert kv is not None
    state = decode(ReleasedSweepState, kv.value)
    state = msgspec.structs.replace(state, clock_seconds=state.clock_seconds + 71 * 3600)
    await cluster.metastore.txn(Txn((), (Put(keys.SWEEP, encode(state)),)))
    cluster.node.arrivals = too_old  # type: ignore[method-assign]
    assert not await sweep.work()
    del cluster.node.arrivals
    for hours, shards in ((100, 6), (1.1, 0)):
        cluster.clock.seconds += hours * 3600
        await cluster.run_pass(sweep)
        assert len(holders(cluster, failed)) == shards
