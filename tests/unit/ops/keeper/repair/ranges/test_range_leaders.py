"""Keepers share the ranges of partitions, and repair them in order of urgency."""

import asyncio
import dataclasses

import pytest

from ops.keeper.framework.layout import RangeLayout
from ops.keeper.framework.roster import ClusterRoster
from ops.keeper.repair import blob_repair
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges import leader, passes, plan, records, small_blobs
from ops.keeper.repair.repair import RepairCoordination
from ops.keeper.repair.shard_scan import ShardLocation, locate_blobs
from placement.cluster_map import DriveState, MapDrive
from placement.hashing import Placement
from placement.ids import BlobId, DriveId, Epoch, Partition, Slot
from placement.membership.leadership import Leadership
from storage_node.interface import NodeTooOld, ShardId
from storage_node.rpc.wire import BATCH_COUNT_MAX
from tests.support.doubles.memory_node import MemoryDrive
from tests.support.doubles.repair_cluster import DRIVES, create_filled_cluster

MANY = [DriveId(bytes([n]) * 16) for n in range(1, 25)]


@pytest.fixture
def large_store(monkeypatch):
    """Make a few hundred blobs count as a store that needs a pass for each partition."""
    monkeypatch.setattr(plan, "BLOBS_PER_PASS", 1)
    monkeypatch.setattr(passes, "PAGE_KEYS", 16)


def lose(cluster, *drives):
    cluster.wipe(*drives)
    cluster.lost |= set(drives)


async def tolerances(cluster):
    found = await locate_blobs(cluster.refs, {"local": cluster.node})
    return {blob.ref.blob: blob.tolerance for blob in found}


async def run_until(is_reached):
    for _ in range(100_000):
        if is_reached():
            return
        await asyncio.sleep(0)
    raise AssertionError("the repair makes no progress")


def record_listings(cluster):
    """Return a list that receives the partition at which each listing starts."""
    listed, shard_keys = [], cluster.node.shard_keys

    async def recording(start, end, limit):
        listed.append(cluster.placement.partition(start))
        return await shard_keys(start, end, limit)

    cluster.node.shard_keys = recording
    return listed


def add_surplus_copy(cluster):
    """Copy a shard to a spare drive. Return a function that tells whether the copy exists."""
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order, shard = cluster.placement.write_order(BlobId(ref.blob)), ShardId(BlobId(ref.blob), 0)
    home, spare = (cluster.node.drives[order[n].drive_id].shards for n in (0, 4))
    spare[shard] = home[shard]
    return lambda: shard in spare


def join(cluster, name):
    leadership = Leadership(cluster.metastore, name, cluster.clock)
    roles = RepairCoordination(ClusterRoster(cluster.metastore, leadership, name))
    return cluster.new_keeper(roles=roles), leadership


@pytest.mark.parametrize("partitions", [1, 16, 4096, 65536])
@pytest.mark.parametrize("keepers", [1, 3, 50, 100])
def test_every_blob_id_has_exactly_one_leader(partitions, keepers):
    layout = RangeLayout(partitions)
    shares = [layout.ranges_led_by(keeper, keepers) for keeper in range(keepers)]
    assert [p for share in shares for p in layout.partitions_in(share)] == list(range(partitions))
    assert [b for share in shares for b in layout.blob_id_first_bytes(share)] == list(range(256))
    for share in filter(None, shares):
        first = layout.first_id(layout.partitions_in(share).start)
        assert first == bytes([layout.blob_id_first_bytes(share).start, 0])


async def test_keepers_share_a_rebuild_and_take_over_from_one_that_leaves():
    cluster = await create_filled_cluster(objects=200, drives=MANY)
    (a, _), (b, _), (c, leaving) = (join(cluster, name) for name in "abc")
    for keeper in (a, b, c, a, b):
        await keeper.finish_passes()
    lose(cluster, MANY[0])
    for keeper in (a, b):
        await keeper.finish_passes()
    left = [blob for blob, tolerance in (await tolerances(cluster)).items() if tolerance < 2]
    assert left
    assert all(blob[0] in c.ranges.term.first_bytes for blob in left)
    shares = [keeper._own_report().rebuilt for keeper in (a, b)]
    assert all(shares)

    await leaving.close()
    for keeper in (a, b):
        await keeper.finish_passes()
    assert set((await tolerances(cluster)).values()) == {2}
    await b._roster.publish(b._own_report())
    assert (await a._read_totals()).rebuilt == sum(shares) + len(left)


async def test_a_lost_drive_concerns_only_its_own_partitions(large_store):
    cluster = await create_filled_cluster(objects=200, drives=MANY, partitions=64)
    await cluster.repair.work()
    listed = record_listings(cluster)
    lose(cluster, MANY[0])
    await cluster.repair.work()
    own = {
        partition
        for partition in range(64)
        if MANY[0]
        in [d.drive_id for d in cluster.placement.preferred_drives(Partition(partition), 6)]
    }
    assert set(listed) == own
    assert 0 < len(own) < 32
    assert cluster.repair.progress.tolerance == 2


@pytest.mark.parametrize("blobs_per_pass", [1, 512])
async def test_least_redundant_blobs_are_rebuilt_first(monkeypatch, blobs_per_pass):
    monkeypatch.setattr(plan, "BLOBS_PER_PASS", blobs_per_pass)
    monkeypatch.setattr(leader, "WORKERS", 1)
    cluster = await create_filled_cluster(objects=200, drives=MANY[:12], partitions=64)
    await cluster.repair.work()
    lose(cluster, *MANY[:2])
    before, stored, put = await tolerances(cluster), [], cluster.node.put

    async def recording(shards, payload, **options):
        stored.append(before[shards[0].blob])
        return await put(shards, payload, **options)

    cluster.node.put = recording  # type: ignore[method-assign]
    await cluster.repair.finish_passes()
    assert set(stored) == {0, 1}
    assert stored == sorted(stored)
    assert set((await tolerances(cluster)).values()) == {2}


async def test_shards_of_a_drive_marked_out_are_rebuilt_without_the_scan():
    """The last shard of a blob is rebuilt too, although the indexes do not show its absence."""
    cluster = await create_filled_cluster(objects=200, drives=MANY[:8])
    cluster.wipe(MANY[0])
    old = cluster.placement.map
    drives = (dataclasses.replace(old.drives[0], state=DriveState.OUT), *old.drives[1:])
    new = dataclasses.replace(old, epoch=Epoch(2), drives=drives, open_epochs=(Epoch(1),))
    cluster.placement = Placement(new, [old])
    await cluster.repair.finish_passes()
    assert set((await tolerances(cluster)).values()) == {2}


async def test_a_restarted_keeper_skips_the_partitions_that_were_done(large_store, monkeypatch):
    monkeypatch.setattr(leader, "SAVE_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(leader, "WORKERS", 1)
    cluster = await create_filled_cluster(objects=200, drives=MANY[:12], partitions=64)
    await cluster.repair.work()
    lose(cluster, MANY[0])
    await records.post_requests(
        cluster.metastore, RangeLayout(64), records.RangeRequest(everything=True)
    )
    ranges = cluster.repair.ranges
    await ranges.update()
    await run_until(lambda: ranges.partitions_left <= 10)
    await ranges.update()
    await ranges.close()

    listed = record_listings(cluster)
    await cluster.new_keeper().finish_passes()
    assert 0 < len(set(listed)) <= 10
    assert set((await tolerances(cluster)).values()) == {2}
    assert not await records.has_open_requests(cluster.metastore)


@pytest.mark.parametrize("is_new", [True, False])
async def test_only_a_new_drive_has_its_partitions_listed_after_an_absence(large_store, is_new):
    """A keeper sees each new drive as absent until it next polls the nodes."""
    cluster = await create_filled_cluster(objects=200, drives=MANY[:8], partitions=64)
    await cluster.repair.work()
    old = cluster.placement.map
    drives = (*old.drives, MapDrive(Slot(8), MANY[8], "local", "local", "local"))
    new = dataclasses.replace(old, epoch=Epoch(2), drives=drives, open_epochs=(Epoch(1),))
    added = cluster.node.drives[MANY[8]] = MemoryDrive(MANY[8])
    cluster.placement, absent = Placement(new, [old]), {MANY[8] if is_new else MANY[0]}

    def view():
        live, unreachable = frozenset(MANY[:9]) - absent, frozenset(absent)
        return PlacementView(cluster.placement, live, earlier_maps=(old,), unreachable=unreachable)

    cluster.view = view  # type: ignore[method-assign]
    keeper = cluster.new_keeper()
    await keeper.finish_passes()
    absent.clear()
    listed = record_listings(cluster)
    await keeper.finish_passes()
    assert bool(listed) == is_new
    moved_by_leader = set(added.shards)
    await keeper.work()
    assert not is_new or moved_by_leader == set(added.shards) != set()


async def test_the_next_leader_repeats_a_pass_that_left_a_surplus_copy():
    """The shard scan does not see such a copy, so it would stay."""
    cluster = await create_filled_cluster()
    exists = add_surplus_copy(cluster)
    cluster.repair.is_deletion_held = True
    await cluster.repair.finish_passes()
    assert exists()
    await cluster.new_keeper().finish_passes()
    assert not exists()


async def test_bytes_left_are_estimated_during_a_rebuild(monkeypatch):
    monkeypatch.setattr(blob_repair, "BLOBS_AT_ONCE", 1)
    monkeypatch.setattr(small_blobs, "SHARD_SIZE_BYTES_MAX", -1)
    cluster = await create_filled_cluster(objects=200, drives=MANY[:12])
    repair = cluster.repair
    await repair.work()
    lose(cluster, MANY[0])
    await repair.ranges.update()
    await run_until(lambda: repair.totals().rebuilt >= 30)
    midway = repair.totals()
    await repair.finish_passes()
    end = repair.totals()
    assert midway.bytes_left == pytest.approx(end.rebuilt_bytes - midway.rebuilt_bytes, rel=0.4)
    assert (end.bytes_left, end.partitions_left) == (0, 0)


async def test_shards_are_rebuilt_and_moved_while_a_node_is_too_old_to_list_them():
    """An operator waits for that before upgrading the next machine."""
    cluster = await create_filled_cluster()

    async def too_old(*_):
        raise NodeTooOld("unknown verb")

    cluster.node.shard_keys = too_old  # type: ignore[method-assign]
    before = {drive: set(held.shards) for drive, held in cluster.node.drives.items()}
    cluster.wipe(DRIVES[0])
    await cluster.repair.work()  # small objects get a copy on a spare drive
    cluster.live = frozenset(DRIVES)
    await cluster.repair.work()
    assert cluster.repair.totals().moved
    assert {drive: set(held.shards) for drive, held in cluster.node.drives.items()} == before
    assert not cluster.repair.progress.misplaced


async def test_a_leader_of_an_earlier_release_is_not_fenced_off():
    """It sends no requests to the roster, so nobody else would move the shards that it finds."""
    cluster = await create_filled_cluster()
    earlier = Leadership(cluster.metastore, "earlier", cluster.clock)
    assert await earlier.try_acquire("repair")
    keeper, leadership = join(cluster, "a")
    exists = add_surplus_copy(cluster)
    await keeper.finish_passes()
    await keeper.quarantine.work()
    assert (exists(), set(cluster.node.terms)) == (True, {0})
    await earlier.close()
    assert await leadership.try_acquire("repair")
    await keeper.finish_passes()
    assert not exists()


async def test_two_tasks_of_a_keeper_never_repair_one_blob_at_once():
    cluster = await create_filled_cluster()
    exists = add_surplus_copy(cluster)
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    async with cluster.repair._repairs.lock_blob(BlobId(ref.blob)):
        repairing = asyncio.create_task(cluster.repair.finish_passes())
        await asyncio.wait([repairing], timeout=0.05)
        assert exists()
    await repairing
    assert not exists()


@pytest.mark.parametrize("obstacle", ["new roster", "new map", "later term", "deletion on hold"])
async def test_a_surplus_copy_stays_if_the_leader_may_be_outdated(obstacle):
    """The obstacle arises after the leader has listed the copy."""
    cluster = await create_filled_cluster()
    repair, stat = cluster.repair, cluster.node.stat
    exists = add_surplus_copy(cluster)
    old = cluster.placement

    async def interfering(shards, *, verify=False):
        if verify and obstacle == "new roster":
            cluster.term += 1
        elif verify and obstacle == "new map":
            cluster.placement = Placement(dataclasses.replace(old.map, epoch=Epoch(2)))
            await repair._store_epoch()
        elif verify and obstacle == "later term":
            await cluster.node.begin_term(cluster.term + 1)
        repair.is_deletion_held = obstacle == "deletion on hold"
        return await stat(shards, verify=verify)

    cluster.node.stat = interfering  # type: ignore[method-assign]
    await repair.ranges.update()
    await asyncio.gather(*repair.ranges._workers)
    assert exists()
    assert repair.totals().misplaced == 1

    cluster.node.stat, repair.is_deletion_held = stat, False  # type: ignore[method-assign]
    cluster.term += 1
    await repair.work()
    assert not exists()


async def test_a_keeper_that_a_node_rejects_takes_a_new_term():
    cluster = await create_filled_cluster()
    keeper, _ = join(cluster, "a")
    await keeper.work()
    exists = add_surplus_copy(cluster)
    await cluster.node.begin_term(keeper.ranges.term.assignment.term + 1)  # an earlier release
    keeper.scan.restart()
    await keeper.work()
    assert not exists()


async def test_nodes_learn_the_term_before_every_listing():
    """A node that has restarted has forgotten it."""
    cluster = await create_filled_cluster()
    for _ in range(2):
        cluster.repair.scan.restart()
        await cluster.repair.work()
    calls = [call for call in cluster.node.calls if call in ("begin_term", "shard_keys")]
    assert len(calls) >= 4
    assert calls == ["begin_term", "shard_keys"] * (len(calls) // 2)
    assert set(cluster.node.terms) == {cluster.term}


async def test_the_moves_of_all_passes_together_fit_into_the_nodes_requests():
    """A node rejects a larger request, and then each blob would be moved again on its own."""
    cluster = await create_filled_cluster(1)
    await cluster.repair.work()
    term, sizes = cluster.repair.ranges.term, []
    assert term is not None

    async def record(_, shards):
        sizes.append(len(shards))
        await asyncio.sleep(0)

    cluster.node.delete_surplus = record  # type: ignore[method-assign]
    shards = [ShardId(BlobId(bytes(16)), 0)] * small_blobs.BATCH_BLOBS_MAX
    drive = ShardLocation("local", DRIVES[0])
    await asyncio.gather(
        *(term.delete_surplus(Epoch(1), drive, shards) for _ in range(leader.WORKERS))
    )
    assert sum(sizes) == leader.WORKERS * len(shards)
    assert len(shards) < max(sizes) <= BATCH_COUNT_MAX
