"""Garbage collection asks few drives, works in batches, and leaves no shard behind."""

import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from unittest.mock import AsyncMock

import msgspec
import pytest

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, GarbageRecord, decode, encode
from ops.keeper.gc import garbage
from ops.keeper.gc.garbage import (
    DRIVE_WAIT_SECONDS,
    GRACE_SECONDS,
    RETENTION_SECONDS,
    GarbageCollector,
)
from placement.cluster_map import DriveState, MapDrive
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import BlobId, DriveId
from placement.metastore.interface import DeleteRange, Put, Range, RangeResult, Txn, prefix_end
from placement.metastore.pages import has_keys
from storage_node.interface import ShardHolder, ShardId, ShardOutcome
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.queued_garbage import (
    FixedTopology,
    blob_ref,
    placement_of,
    queue_garbage,
)


class SearchedNode(MemoryNode):
    """A node that records the blobs for which all its drives were searched."""

    def __init__(self, drives: Sequence[DriveId], searched: set[BlobId]) -> None:
        super().__init__(drives)
        self._searched = searched

    async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        self._searched.update(blobs)
        return await super().holders(blobs)

    async def holders_on(self, blobs):
        self._called("holders_on")
        found: dict[BlobId, list[ShardHolder]] = {}
        for drive, wanted in blobs.items():
            shards = {} if self.drives[drive].fails else self.drives[drive].shards
            for blob in wanted:
                held = [(drive, index) for index in range(6) if ShardId(blob, index) in shards]
                found.setdefault(blob, []).extend(held)
        return found


class Cluster(Rig):
    """Ten nodes with three drives each."""

    def __init__(self) -> None:
        super().__init__()
        drives = {f"n{n}": [DriveId(bytes([n, d]) * 8) for d in range(3)] for n in range(10)}
        self.searched: set[BlobId] = set()
        self.nodes = {name: SearchedNode(ids, self.searched) for name, ids in drives.items()}
        self.drives = {d: node.drives[d] for node in self.nodes.values() for d in node.drives}
        self.topology = FixedTopology([placement_of(drives)])
        self.job = self.new_collector()
        self._random = random.Random(1)

    def new_collector(self) -> GarbageCollector:
        return GarbageCollector(self.faulty, None, self.nodes, self.clock, self.topology)  # type: ignore[arg-type]

    async def add_garbage(self, count: int) -> list[BlobRef]:
        refs = [blob_ref(self._random.randbytes(16)) for _ in range(count)]
        for ref in refs:
            self.store(ref, self.order(ref)[:6])
        await queue_garbage(self.memory, refs)
        return refs

    def order(self, ref: BlobRef) -> Sequence[MapDrive]:
        return self.topology.placements[0].read_order(BlobId(ref.blob), 6)

    def store(self, ref: BlobRef, drives: Sequence[MapDrive]) -> None:
        for index, drive in enumerate(drives):
            self.drives[drive.drive_id].store(ShardId(BlobId(ref.blob), index), b"", b"")

    def set_offline(self, *drives: DriveId) -> None:
        self.topology.offline = frozenset(drives)
        for drive_id, drive in self.drives.items():
            drive.fails = ShardOutcome.DRIVE_FAILED if drive_id in drives else None

    def blobs(self) -> set[bytes]:
        """Return the blobs that have a shard on an online drive."""
        return {s.blob for drive in self.drives.values() if not drive.fails for s in drive.shards}

    async def run_for(self, *pauses: float) -> None:
        for seconds in pauses:
            self.clock.seconds += seconds
            while await self.job.work():
                pass


async def test_correctly_placed_blobs_are_collected_in_batches_without_a_search() -> None:
    cluster = Cluster()
    await cluster.add_garbage(300)
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.blobs(), cluster.searched) == (set(), set())
    assert len(cluster.faulty.transactions) == 3
    assert sum(len(node.calls) for node in cluster.nodes.values()) <= 50
    await cluster.run_for(*[RETENTION_SECONDS] * 3)
    queue = await cluster.memory.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
    assert (queue.count, cluster.job.pending, cluster.job.deleted) == (0, 0, 300)
    assert len(cluster.faulty.transactions) < 10


@pytest.mark.parametrize("count", [700, 2800])
async def test_cost_per_entry_is_a_few_shared_calls_at_any_size(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This covers an entry's whole life, with a step every three seconds."""
    cluster = Cluster()
    await cluster.add_garbage(count)
    reads: Counter[str] = Counter()

    def count_calls(name: str) -> None:
        read = getattr(cluster.faulty, name)

        async def counted(request):
            result = await read(request)
            reads["calls"] += 1
            reads["rows"] += len(result.kvs) if isinstance(result, RangeResult) else 0
            return result

        monkeypatch.setattr(cluster.faulty, name, counted)

    for name in ("get_many", "range", "read"):
        count_calls(name)
    await cluster.run_for(*[3.0] * 70)
    assert not await has_keys(cluster.memory, keys.GARBAGE)
    assert (cluster.blobs(), cluster.job.deleted) == (set(), count)
    assert len(cluster.faulty.transactions) <= 2 * count / 100 + 5
    assert sum(len(node.calls) for node in cluster.nodes.values()) <= count / 7 + 20
    assert reads["calls"] <= count / 20 + 130
    assert reads["rows"] <= 200 * 210 + 2 * count


async def test_keepers_collect_only_their_shares_and_one_counts_for_all() -> None:
    cluster = Cluster()
    refs = await cluster.add_garbage(60)
    first = cluster.job
    second = cluster.new_collector()
    first.share.ranges, second.share.ranges = range(16), range(16, 64)
    first.share.read_other_counters = AsyncMock(side_effect=lambda: [second.share.counters()])

    async def count_pending() -> int:
        await first.counts.work(AsyncMock(return_value=True))
        return first.totals().pending

    assert await count_pending() == 60, "although nothing has been collected or even read"
    await cluster.run_for(0, GRACE_SECONDS)
    assert cluster.blobs() == {ref.blob for ref in refs if ref.blob[0] >= 64}
    assert await count_pending() == len(cluster.blobs()) < 60
    cluster.job = second
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.blobs(), await count_pending(), first.totals().deleted) == (set(), 0, 60)
    first.share.ranges, second.share.ranges = range(32), range(32, 64)
    for cluster.job in (first, second) * 4:
        await cluster.run_for(RETENTION_SECONDS)
    assert not await has_keys(cluster.memory, keys.GARBAGE)
    assert [one.share.counters()["collected"] for one in (first, second)] == [0, 0]


@pytest.mark.parametrize("other_copies", [0, 50])
async def test_groups_that_copies_use_are_kept_among_their_neighbors(other_copies: int) -> None:
    """With many references between the entries' groups, each group's are read separately."""
    cluster = Cluster()
    refs = sorted(await cluster.add_garbage(20), key=lambda ref: ref.blob)
    used = {refs[0].blob, refs[7].blob, refs[-1].blob}
    groups = [*used, *(refs[3].blob[:8] + bytes([255] * 7 + [n]) for n in range(other_copies))]
    references = tuple(Put(keys.group_reference_key(group, b"o/copy"), b"") for group in groups)
    await cluster.memory.txn(Txn((), references))
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.blobs(), cluster.job.pending) == (used, 0)


async def test_entry_that_is_queued_again_is_not_dropped_with_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    again, *_ = await cluster.add_garbage(10)
    await cluster.run_for(0, GRACE_SECONDS, RETENTION_SECONDS / 2)
    drop = cluster.job._delete_queue_entries

    async def queue_first(batch) -> None:
        await queue_garbage(cluster.memory, [again])
        await drop(batch)

    monkeypatch.setattr(cluster.job, "_delete_queue_entries", queue_first)
    await cluster.run_for(RETENTION_SECONDS)
    queue = await cluster.memory.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
    assert [kv.key for kv in queue.kvs] == [keys.garbage(again.blob)]


async def test_only_blobs_with_missing_shards_or_on_spares_are_searched_everywhere() -> None:
    cluster = Cluster()
    moved, copied, *_ = await cluster.add_garbage(20)
    cluster.drives[cluster.order(moved)[0].drive_id].shards.pop(ShardId(BlobId(moved.blob), 0))
    cluster.store(moved, cluster.order(moved)[20:21])
    cluster.store(copied, cluster.order(copied)[6:10])
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.blobs(), cluster.searched) == (set(), {moved.blob, copied.blob})


async def test_shards_on_spares_are_found_while_their_preferred_drives_are_offline() -> None:
    cluster = Cluster()
    (ref,) = await cluster.add_garbage(1)
    first, second = cluster.order(ref)[:2]
    cluster.store(ref, cluster.order(ref)[15:17])
    cluster.drives[first.drive_id].fails = ShardOutcome.DRIVE_FAILED
    for drive in cluster.nodes.pop(second.node).drives.values():
        drive.fails = ShardOutcome.DRIVE_FAILED
    await cluster.run_for(0, GRACE_SECONDS)
    assert cluster.blobs() == set()


async def test_a_blob_with_more_than_m_drives_offline_is_deleted_when_they_return() -> None:
    cluster = Cluster()
    waiting, _ = await cluster.add_garbage(2)
    cluster.topology.offline = frozenset(d.drive_id for d in cluster.order(waiting)[:3])
    for drive in cluster.topology.offline:
        cluster.drives[drive].fails = ShardOutcome.DRIVE_FAILED
    await cluster.run_for(0, *[RETENTION_SECONDS] * 4)
    assert (cluster.job.deleted, cluster.job.pending) == (1, 1)
    for drive in cluster.topology.offline:
        cluster.drives[drive].fails = None
    cluster.topology.offline = frozenset()
    await cluster.run_for(GRACE_SECONDS)
    assert waiting.blob not in cluster.blobs()


@pytest.mark.parametrize("changes_keeper", [False, True])
async def test_garbage_on_a_drive_that_was_briefly_offline_is_deleted_when_it_returns(
    changes_keeper: bool,
) -> None:
    cluster = Cluster()
    refs = await cluster.add_garbage(40)
    cluster.set_offline(cluster.order(refs[0])[0].drive_id)
    await cluster.run_for(0, *[RETENTION_SECONDS] * 4)
    queued = await cluster.memory.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
    await cluster.job.counts.work(AsyncMock(return_value=True))
    assert (cluster.blobs(), cluster.job.totals().pending) == (set(), 0)
    cluster.set_offline()
    assert 0 < len(cluster.blobs()) == queued.count < 40
    cluster.searched.clear()
    if changes_keeper:
        cluster.job = cluster.new_collector()
    await cluster.run_for(0, *[RETENTION_SECONDS] * 3)
    assert cluster.blobs() == set()
    assert not await has_keys(cluster.memory, keys.GARBAGE)
    assert changes_keeper or (cluster.searched, cluster.job.deleted) == (set(), 40)


async def test_part_table_is_kept_until_an_offline_drive_has_lost_its_parts() -> None:
    cluster = Cluster()
    table, *parts = [blob_ref(bytes([number * 20]) * 16) for number in range(12)]
    for ref in (table, *parts):
        cluster.store(ref, cluster.order(ref)[:6])
    entry = GarbageRecord(commit_id=b"", queued_ms=0, manifest=table)
    await cluster.memory.txn(Txn((), (Put(keys.garbage(table.blob), encode(entry)),)))

    async def read_part_table(_: BlobRef) -> list[BlobRef]:
        return parts if table.blob in cluster.blobs() else []

    cluster.job._read_part_table = read_part_table  # type: ignore[method-assign,assignment]
    cluster.set_offline(cluster.order(parts[0])[0].drive_id)
    await cluster.run_for(0, GRACE_SECONDS)
    assert cluster.blobs() == {table.blob}
    cluster.set_offline()
    await cluster.run_for(0)
    assert cluster.blobs() == set()


@pytest.mark.parametrize(("entries_max", "seconds"), [(1000, DRIVE_WAIT_SECONDS), (0, 0.0)])
async def test_wait_for_an_offline_drive_is_bounded(
    entries_max: int, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(garbage_backlog, "ENTRIES_BEFORE_SLOWDOWN", entries_max)
    cluster = Cluster()
    (ref,) = await cluster.add_garbage(1)
    cluster.set_offline(cluster.order(ref)[0].drive_id)
    await cluster.run_for(0, GRACE_SECONDS, seconds, *[RETENTION_SECONDS] * 2)
    assert not await has_keys(cluster.memory, keys.GARBAGE)


async def test_new_keeper_does_not_search_all_drives_for_what_is_already_deleted() -> None:
    cluster = Cluster()
    await cluster.add_garbage(20)
    await cluster.run_for(0, GRACE_SECONDS)
    cluster.job = cluster.new_collector()
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.job.pending, cluster.searched) == (0, set())


@pytest.mark.parametrize(
    ("state", "is_epoch_open"),
    [(DriveState.DRAINING, True), (DriveState.DRAINING, False), (DriveState.OUT, False)],
)
async def test_both_copies_of_moved_shards_are_deleted(
    state: DriveState, is_epoch_open: bool
) -> None:
    """A leftover shard would hold up a drain, and more than m count towards halting the sweep."""
    cluster = Cluster()
    refs = await cluster.add_garbage(40)
    (old,) = cluster.topology.placements
    drives = tuple(replace(d, state=state) if d.slot < 12 else d for d in old.map.drives)
    new = Placement(replace(old.map, drives=drives), [old.map])
    cluster.topology.placements = [new, old] if is_epoch_open else [new]
    for ref in refs[:20] if is_epoch_open else refs:
        cluster.store(ref, cluster.order(ref)[:6])
    await cluster.run_for(0, GRACE_SECONDS)
    assert (cluster.blobs(), cluster.searched) == (set(), set())


async def test_entries_stay_queued_until_an_unreachable_node_responds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(garbage, "STEP_ENTRIES_MAX", 20)
    monkeypatch.setattr(garbage, "PAGE_ENTRIES", 10)
    cluster = Cluster()
    await cluster.add_garbage(70)
    await cluster.run_for(0)
    cluster.nodes["n3"].down = True
    with pytest.raises(PeerUnavailable):
        await cluster.run_for(GRACE_SECONDS)
    assert cluster.job.pending == 70
    cluster.nodes["n3"].down = False
    await cluster.run_for(0, 0)
    assert (cluster.blobs(), cluster.job.pending, cluster.job.deleted) == (set(), 0, 70)


async def test_group_that_is_queued_again_during_a_step_gets_a_new_grace_period(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its last copy was deleted just now, and a reader may be about to open the shards."""
    cluster = Cluster()
    again, used, *_ = await cluster.add_garbage(10)
    await cluster.memory.txn(Txn((), (Put(keys.group_reference_key(used.blob, b"o/copy"), b""),)))
    await cluster.run_for(0)
    read = cluster.faulty.range

    async def queue_after_the_page(request: Range) -> RangeResult:
        if request.key == keys.LONG_READS:
            monkeypatch.setattr(cluster.faulty, "range", read)
            await queue_garbage(cluster.memory, [again])
        return await read(request)

    monkeypatch.setattr(cluster.faulty, "range", queue_after_the_page)
    await cluster.run_for(GRACE_SECONDS)
    assert cluster.blobs() == {again.blob, used.blob}
    await cluster.run_for(GRACE_SECONDS)
    assert cluster.blobs() == {used.blob}


async def test_an_entry_waits_while_the_record_of_its_owner_is_damaged() -> None:
    cluster = Cluster()
    waiting, _ = await cluster.add_garbage(2)
    key, owner_key = keys.garbage(waiting.blob), keys.OBJECTS + b"12345678damaged"
    (queued,) = await cluster.memory.get_many([key])
    assert queued is not None
    entry = msgspec.structs.replace(decode(GarbageRecord, queued.value), owner_key=owner_key)
    await cluster.memory.txn(Txn((), (Put(key, encode(entry)), Put(owner_key, b"\x01\xc1"))))
    await cluster.run_for(0, *[RETENTION_SECONDS] * 4)
    assert cluster.blobs() == {waiting.blob}

    await cluster.memory.txn(Txn((), (DeleteRange(owner_key),)))
    await cluster.run_for(GRACE_SECONDS)
    assert cluster.blobs() == set()
