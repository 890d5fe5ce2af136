"""Shard repair, tested on in-memory nodes."""

import dataclasses
import itertools
import random
from collections.abc import Sequence

import msgspec
import pytest

from gateway.blobs.errors import BlobUnavailable
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, GarbageRecord, ObjectRecord, decode, encode
from ops.keeper.repair.shard_scan import locate_blobs
from placement.cluster_map import DriveState
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, DriveId, Epoch, Partition, Slot
from placement.metastore.interface import DeleteRange, KeyValue, Put, Range, RangeResult, Txn
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardId, ShardInfo, ShardOutcome
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.repair_cluster import DRIVES, STRIPE, Cluster, create_filled_cluster
from tests.support.doubles.sweeps import ImmediateSweep


async def test_two_shards_of_a_blob_are_never_rebuilt_on_one_drive() -> None:
    cluster = await create_filled_cluster()
    cluster.wipe(DRIVES[0], DRIVES[3])
    await cluster.repair.work()
    for found in await locate_blobs(cluster.refs, {"local": cluster.node}):
        held = [holding.drive for where in found.shards.values() for holding in where]
        assert len(held) == len(set(held))
        # Replicated blobs find spare drives. 4+2 has no spare, which is reported.
        assert found.tolerance == (2 if found.ref.k == 1 else 0)
    assert cluster.repair.progress.pending_shard_count(cluster.live) > 0
    assert cluster.repair.progress.tolerance == 0


@pytest.mark.parametrize("pair", [(0, 1), (2, 5), (3, 4)])
async def test_drives_that_return_empty_get_all_their_shards_back(pair: tuple[int, int]) -> None:
    cluster = await create_filled_cluster()
    before = cluster.bodies()
    cluster.wipe(*(DRIVES[n] for n in pair))
    await cluster.repair.work()
    cluster.live = frozenset(DRIVES)
    assert cluster.repair.progress.pending_shard_count(cluster.live) > 0
    await cluster.repair.work()
    assert cluster.repair.progress.pending_shard_count(cluster.live) == 0
    assert cluster.repair.progress.tolerance == 2
    assert cluster.bodies() == before
    for found in await locate_blobs(cluster.refs, {"local": cluster.node}):
        order = cluster.placement.write_order(BlobId(found.ref.blob))
        for index, held in found.shards.items():
            assert [h.drive for h in held] == [order[index].drive_id]


async def test_unreadable_blob_is_counted_and_not_rebuilt() -> None:
    cluster = await create_filled_cluster()
    cluster.wipe(*DRIVES[:3])
    cluster.live = frozenset(DRIVES)
    await cluster.repair.work()
    assert cluster.repair.progress.unreadable > 0
    assert cluster.repair.progress.pending_shard_count(cluster.live) > 0


class UnreadablePartTables:
    """A blob reader that cannot read any part table."""

    async def read_bytes(self, ref: BlobRef) -> bytes:
        raise BlobUnavailable("away")


async def test_unreadable_part_table_blocks_only_the_closing_of_the_epoch() -> None:
    cluster = await create_filled_cluster()
    listed = keys.current_object_key(BucketId(bytes(8)), b"0-listed")
    lost = BlobRef(blob=bytes(16), k=4, m=2, stripe_size_bytes=STRIPE, size_bytes=9)
    record = ObjectRecord(
        owner="1", group=lost.blob, size_bytes=1, etag=b"", modified_ms=0, commit_id=b"",
        manifest=lost,
    )  # fmt: skip
    await cluster.metastore.txn(Txn((), (Put(listed, encode(record)),)))
    cluster.repair = cluster.new_keeper(UnreadablePartTables())
    for drive in (DRIVES[0], DRIVES[1]):
        cluster.node.drives[drive].shards.clear()
    await cluster.repair.work()
    assert cluster.repair.progress.unlisted == 1
    assert cluster.repair.progress.unreadable == 1
    assert not cluster.repair.progress.due
    for ref in cluster.refs:
        (blob,) = await locate_blobs([ref], {"local": cluster.node})
        assert blob.missing == ()
    counts = cluster.repair.scan.redundancy.status(cluster.live)
    assert counts is not None
    assert counts.by_tolerance["lost"].blobs == 1
    await cluster.metastore.txn(Txn((), (DeleteRange(listed),)))
    cluster.clock.seconds += 1000
    await cluster.repair.work()  # the unreadable table is retried
    assert cluster.repair.progress.unlisted == 0


@pytest.mark.parametrize("home_is_whole", [True, False])
async def test_duplicate_shard_is_deleted_only_if_the_preferred_copy_is_intact(
    home_is_whole: bool,
) -> None:
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    shard = ShardId(BlobId(ref.blob), 0)
    home, spare = cluster.node.drives[order[0].drive_id], cluster.node.drives[order[4].drive_id]
    spare.shards[shard] = home.shards[shard]
    if not home_is_whole:
        stat = cluster.node.stat

        async def damaged(shards, *, verify=False):
            return [ShardOutcome.DAMAGED for _ in shards] if verify else await stat(shards)

        cluster.node.stat = damaged  # type: ignore[method-assign]
    cluster.repair.scan.restart()
    await cluster.repair.work()
    assert (shard in spare.shards) is not home_is_whole


async def test_node_failure_during_a_transfer_affects_only_that_shard() -> None:
    cluster = await create_filled_cluster()
    cluster.wipe(DRIVES[1], DRIVES[2])
    cluster.live = frozenset(DRIVES)
    now = cluster.placement.map
    places = [dataclasses.replace(d, node="gone" if d.slot == 2 else d.node) for d in now.drives]
    cluster.placement = Placement(dataclasses.replace(now, drives=tuple(places)))
    await cluster.repair.work()
    assert cluster.node.drives[DRIVES[1]].shards
    assert cluster.repair.progress.tolerance == 1


async def test_shards_of_an_awaited_drive_are_not_rebuilt_elsewhere() -> None:
    cluster = await create_filled_cluster()
    before = cluster.bodies()
    lost = DRIVES[2]
    cluster.wipe(lost)
    cluster.waits = frozenset({lost})
    await cluster.repair.work()
    assert cluster.repair.totals().rebuilt == 0
    assert cluster.repair.progress.tolerance == 1
    assert cluster.repair.progress.pending_shard_count(cluster.live) > 0
    mark = keys.damage_mark_key(Partition(3), Slot(2))
    await cluster.metastore.txn(Txn((), (Put(mark, b""),)))
    assert not await cluster.repair.scan.has_damage_marks()  # the mark belongs to the awaited drive
    other = keys.damage_mark_key(Partition(3), Slot(1))
    await cluster.metastore.txn(Txn((), (Put(other, b""),)))
    assert await cluster.repair.scan.has_damage_marks()
    await cluster.repair.work()
    left = await cluster.metastore.get_many([mark, other])
    assert [kv is not None for kv in left] == [True, False]
    cluster.waits = frozenset()
    cluster.live = frozenset(DRIVES)
    await cluster.repair.work()
    assert cluster.bodies() == before
    assert cluster.repair.progress.pending_shard_count(cluster.live) == 0


@pytest.mark.parametrize("has_failed", [False, True])
async def test_drive_that_was_briefly_offline_during_a_scan_is_scanned_again(
    has_failed: bool,
) -> None:
    """Otherwise its shards would never be counted or moved to their preferred drives."""
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    away, locate, read = DRIVES[2], cluster.node.locate, cluster.metastore.range

    async def without_it(blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        cluster.live = frozenset(DRIVES) - {away}
        cluster.waits = frozenset() if has_failed else frozenset({away})
        cluster.lost = frozenset({away}) if has_failed else frozenset()
        found = await locate(blobs)
        return tuple(tuple(info for info in infos if info.drive != away) for infos in found)

    async def with_it_again(wanted: Range) -> RangeResult:
        if wanted.key.startswith(keys.BLOB_GROUP_REFERENCES):  # after the objects were scanned
            cluster.live, cluster.waits, cluster.lost = (
                frozenset(DRIVES),
                frozenset(),
                frozenset(),
            )
            cluster.node.locate = locate  # type: ignore[method-assign]
        return await read(wanted)

    cluster.node.locate = without_it  # type: ignore[method-assign]
    cluster.metastore.range = with_it_again  # type: ignore[method-assign,assignment]
    cluster.repair.scan.restart()
    await cluster.repair.work()
    assert cluster.repair.progress.missing
    await cluster.repair.work()
    assert cluster.repair.progress.pending_shard_count(cluster.live) == 0
    assert cluster.repair.progress.tolerance == 2


async def test_unscanned_drive_is_reported_until_a_scan_covers_it() -> None:
    """A draining drive and its target are offline, together and then in turn.

    The moves are not known to be complete while either drive may return.
    """
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    assert cluster.repair.progress.unseen == frozenset()
    leaving, home = DRIVES[5], DRIVES[0]
    drives = tuple(
        dataclasses.replace(d, state=DriveState.DRAINING) if d.drive_id == leaving else d
        for d in cluster.placement.map.drives
    )
    cluster.placement = Placement(
        dataclasses.replace(
            cluster.placement.map, epoch=Epoch(2), drives=drives, open_epochs=(Epoch(1),)
        )
    )

    async def scan_without(*gone: DriveId) -> frozenset[DriveId]:
        for drive in cluster.node.drives.values():
            drive.fails = ShardOutcome.DRIVE_FAILED if drive.drive_id in gone else None
        cluster.live, cluster.waits = frozenset(DRIVES) - set(gone), frozenset(gone)
        await cluster.repair.work()
        return cluster.repair.progress.unseen

    assert await scan_without(leaving, home) == {leaving, home}
    assert await scan_without(leaving) == {leaving}
    assert await scan_without() == frozenset()
    # Every shard that had an available target has moved.
    for found in await locate_blobs(cluster.refs, {"local": cluster.node}):
        if found.ref.k == 1:
            assert leaving not in found.drives
            assert found.tolerance == 2


async def test_failed_deletion_of_a_duplicate_shard_is_retried_later() -> None:
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    shard = ShardId(BlobId(ref.blob), 0)
    home, spare = cluster.node.drives[order[0].drive_id], cluster.node.drives[order[4].drive_id]
    spare.shards[shard] = home.shards[shard]
    cluster.repair.scan.restart()
    delete, cluster.node.delete = cluster.node.delete, _unreachable  # type: ignore[method-assign,assignment]
    await cluster.repair.work()
    assert cluster.repair.progress.misplaced == 1
    cluster.node.delete = delete  # type: ignore[method-assign]
    await cluster.repair.work()  # too soon
    assert shard in spare.shards
    cluster.clock.seconds += 3600.0
    await cluster.repair.work()
    assert shard not in spare.shards
    assert not cluster.repair.progress.misplaced
    cluster.clock.seconds += 3600.0
    assert not await cluster.repair.work()


async def test_scan_results_are_discarded_after_a_leader_change() -> None:
    cluster = await create_filled_cluster()

    def seen() -> tuple[bool, int]:
        return cluster.repair.progress.due, cluster.repair.progress.epoch

    await cluster.repair.work()
    assert seen() == (False, 1)
    cluster.repair.scan.restart()
    assert seen() == (True, 0)
    # The result of a scan that began before the leader change is discarded too.
    located = cluster.node.locate

    async def change_leader(blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        cluster.repair.scan.restart()
        return await located(blobs)

    cluster.node.locate = change_leader  # type: ignore[method-assign]
    await cluster.repair.work()
    assert seen() == (True, 0)
    cluster.node.locate = located  # type: ignore[method-assign]
    await cluster.repair.work()
    assert seen() == (False, 1)


@pytest.mark.parametrize("places", [(3, 1, 2, 0, 4, 5), (1, 2, 0, 4, 3, 5), (1, 2, 3, 4, 5, 0)])
async def test_swapped_shards_move_to_their_preferred_drives_with_none_missing(
    places: tuple[int, ...],
) -> None:
    """Every preferred drive is occupied, and there is no spare drive."""
    cluster = await create_filled_cluster()
    before = cluster.bodies()
    ref = next(ref for ref in cluster.refs if ref.k == 4 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    held = [cluster.node.drives[drive.drive_id].shards for drive in order]
    shards = [ShardId(BlobId(ref.blob), index) for index in range(6)]
    taken = [held[index].pop(shards[index]) for index in range(6)]
    for index, place in enumerate(places):
        held[place][shards[index]] = taken[index]
    delete = cluster.node.delete

    async def watched(wanted: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        done = await delete(wanted)
        (found,) = await locate_blobs([ref], {"local": cluster.node})
        assert found.tolerance == 2
        return done

    cluster.node.delete = watched  # type: ignore[method-assign,assignment]
    await cluster.repair.work()
    assert cluster.repair.progress.misplaced == 0
    assert cluster.bodies() == before
    for index, shard in enumerate(shards):
        assert [n for n in range(6) if shard in held[n]] == [index]


@pytest.mark.parametrize("seed", range(60))
async def test_randomly_placed_shards_reach_preferred_drives_without_losing_tolerance(
    seed: int,
) -> None:
    """Mix duplicate shards, several shards per drive, and swapped shards at random.

    A shard that cannot reach its preferred drive would keep the epoch open and block map changes.
    """
    cluster = await create_filled_cluster(objects=6)
    rng = random.Random(seed)
    before = cluster.bodies()
    borne = {}
    for ref in cluster.refs:
        scatter(cluster, ref, rng)
        borne[ref.blob] = await tolerated_losses(cluster, ref)
    delete = cluster.node.delete

    async def watched(wanted: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        done = await delete(wanted)
        for ref in cluster.refs:
            if any(shard.blob == ref.blob for _, shard in wanted):
                now = await tolerated_losses(cluster, ref)
                assert now >= min(borne[ref.blob], ref.m)
        return done

    cluster.node.delete = watched  # type: ignore[method-assign,assignment]
    for _ in range(4):
        await cluster.repair.work()
        cluster.clock.seconds += 3600.0
    assert not cluster.repair.progress.due
    assert cluster.repair.progress.misplaced == 0
    assert cluster.bodies() == before
    for found in await locate_blobs(cluster.refs, {"local": cluster.node}):
        order = cluster.placement.write_order(BlobId(found.ref.blob))
        for index, held in found.shards.items():
            assert [h.drive for h in held] == [order[index].drive_id]


async def test_duplicate_shard_does_not_hide_two_swapped_shards() -> None:
    """Two power failures during moves leave three copies on four drives."""
    cluster = await create_filled_cluster()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    held = [cluster.node.drives[drive.drive_id].shards for drive in order]
    first, second = (ShardId(BlobId(ref.blob), index) for index in (1, 2))
    held[2][first], held[1][second] = held[1].pop(first), held[2].pop(second)
    held[4][first] = held[2][first]
    await cluster.repair.work()
    assert cluster.repair.progress.misplaced == 0
    assert [n for n in range(6) if first in held[n]] == [1]
    assert [n for n in range(6) if second in held[n]] == [2]


def scatter(cluster: Cluster, ref: BlobRef, rng: random.Random) -> None:
    """Place each shard of the blob on one or more random drives, which shards may share."""
    drives = list(cluster.node.drives.values())
    at_home = [
        (drive, shard) for drive in drives for shard in drive.shards if shard.blob == ref.blob
    ]
    shards = {shard: drive.shards.pop(shard) for drive, shard in at_home}
    distinct_drives = rng.sample(drives, len(shards))
    for (shard, content), own in zip(shards.items(), distinct_drives, strict=True):
        places = [own if rng.random() < 0.8 else rng.choice(drives)]
        places += rng.sample(drives, rng.choice([0, 0, 0, 1, 2]))
        for drive in places:
            drive.shards[shard] = content


async def tolerated_losses(cluster: Cluster, ref: BlobRef) -> int:
    """Return the largest number of arbitrary drives that the blob can lose and stay readable."""
    (found,) = await locate_blobs([ref], {"local": cluster.node})
    for count in range(1, len(DRIVES) + 1):
        for lost in itertools.combinations(DRIVES, count):
            left = sum(not set(places) <= set(lost) for places in found.drives_by_index.values())
            if left < ref.k:
                return count - 1
    raise AssertionError("a blob needs some drive")


async def _unreachable(*_: object) -> tuple[ShardOutcome, ...]:
    raise PeerUnavailable("the connection broke")


async def test_corrupt_envelope_stops_neither_repair_nor_sweep() -> None:
    cluster = await create_filled_cluster()
    ref = next(ref for ref in cluster.refs if ref.k == 4 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    lost = ShardId(BlobId(ref.blob), 5)
    decayed = {(order[i].drive_id, ShardId(BlobId(ref.blob), i)) for i in range(4)}
    for drive, shard in decayed:
        shards = cluster.node.drives[drive].shards
        shards[shard] = (shards[shard][0], b"\xff decayed")
    del cluster.node.drives[order[5].drive_id].shards[lost]
    await cluster.repair.work()
    assert lost in cluster.node.drives[order[5].drive_id].shards
    assert set(cluster.node.reported) <= decayed
    cluster.node.reported.clear()
    sweep = ImmediateSweep(cluster.metastore, {"local": cluster.node}, cluster.clock)
    cluster.clock.seconds += 3600.0
    await sweep.work()
    assert set(cluster.node.reported) == decayed
    assert (sweep.progress.passes, sweep.progress.removed) == (1, 0)


class CountingMetastore(MemoryMetastore):
    """A metastore that counts read calls."""

    calls = 0

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        self.calls += 1
        return await super().get_many(keys)

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        self.calls += 1
        return await super().read(requests)


async def test_sweep_batches_metadata_reads_for_new_shards() -> None:
    """Under load, most shards that the sweep finds were just written by clients."""
    cluster = await create_filled_cluster()
    counting = CountingMetastore(cluster.clock)
    found = await cluster.metastore.range(Range(b"\x00", b"\xff"))
    for kv in found.kvs:
        await counting.txn(Txn((), (Put(kv.key, kv.value),)))
    sweep = ImmediateSweep(counting, {"local": cluster.node}, cluster.clock)
    await sweep.work()
    assert sweep.progress.orphans == 0
    assert sweep.scanned_shards > 5 * len(cluster.node.drives)
    assert counting.calls <= 2 * len(cluster.node.drives)


async def test_a_reported_shard_shows_at_once_that_its_blob_is_unreadable():
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    ref = next(ref for ref in cluster.refs if ref.k == 4 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    lost = [(order[i].drive_id, ShardId(BlobId(ref.blob), i)) for i in (3, 4, 5)]
    bodies = [cluster.node.drives[drive].shards.pop(shard) for drive, shard in lost]
    cluster.node.reported = lost[:1]
    await cluster.repair.work()
    assert cluster.repair.quarantine.unrepairable == {ref.blob}
    cluster.node.drives[lost[2][0]].shards[lost[2][1]] = bodies[2]
    for _ in range(2):
        await cluster.repair.work()
    assert not cluster.repair.quarantine.unrepairable


async def test_damaged_shard_is_rebuilt_if_only_a_copy_uses_its_queued_blob() -> None:
    cluster = await create_filled_cluster()
    ref = next(ref for ref in cluster.refs if ref.k == 4 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    shard = ShardId(BlobId(ref.blob), 1)
    drive = cluster.node.drives[order[1].drive_id]
    owner = decode_envelope(drive.shards[shard][1]).owner_key
    copied = keys.current_object_key(BucketId(bytes(8)), b"copy")
    (found,) = await cluster.metastore.get_many([owner])
    assert found is not None
    record = msgspec.structs.replace(decode(ObjectRecord, found.value), group_owner=owner)
    queued = GarbageRecord(commit_id=b"", queued_ms=0, group=ref.blob, owner_key=owner)
    operations = (
        Put(copied, encode(record)),
        Put(keys.group_reference_key(ref.blob, copied), b""),
        DeleteRange(owner),
        Put(keys.garbage(ref.blob), encode(queued)),
    )
    await cluster.metastore.txn(Txn((), operations))
    await cluster.repair.work()
    body = drive.shards.pop(shard)
    cluster.node.reported = [(drive.drive_id, shard)]
    await cluster.repair.work()
    assert drive.shards[shard] == body


async def test_damaged_shard_is_replaced_by_an_intact_duplicate_from_another_drive() -> None:
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    ref = next(ref for ref in cluster.refs if ref.k == 1 and ref.size_bytes)
    order = cluster.placement.write_order(BlobId(ref.blob))
    shard = ShardId(BlobId(ref.blob), 2)
    home, other = cluster.node.drives[order[2].drive_id], cluster.node.drives[order[3].drive_id]
    body = other.shards[shard] = home.shards.pop(shard)
    cluster.node.reported = [(order[2].drive_id, shard)]
    await cluster.repair.work()
    assert home.shards[shard] == body
    assert shard not in other.shards
