"""Rules of shards, the map, damage marks and departures that mutation tests remove."""

# What is taken out is a name inside a module: mypy cannot know that on purpose.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

import gateway.objects.local_small_reads
import gateway.objects.reader
import gateway.objects.store
import gateway.operations.objects.get_object
import ops.keeper.gc.garbage
import ops.keeper.gc.orphan_search
import ops.keeper.repair.absent_drives
import ops.keeper.repair.epoch_closing
import ops.keeper.repair.width_restoration
import placement.map_changes
import storage_node.drive.committer
import storage_node.drive.reader
from gateway.metadata import keys
from gateway.metadata.objects.commits import Commits
from gateway.metadata.objects.long_reads import LongReads
from gateway.objects.store import ObjectStore
from gateway.objects.topology import Topology
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.gc.orphan_search import OrphanSearch
from ops.keeper.repair.absent_drives import DriveStateTimer
from ops.keeper.repair.blob_envelopes import BlobEnvelopes, read_blob_envelopes
from ops.keeper.repair.epoch_closing import EpochClosing
from ops.keeper.repair.repair import Repair
from ops.keeper.repair.shard_scan import LocatedBlob
from ops.keeper.repair.width_restoration import WidthRestoration
from ops.processes.keeper_command import ClusterJobs
from placement.cluster_map import MapDrive
from placement.codec import CHECKSUM_SIZE_BYTES
from placement.ids import BlobId, DriveId
from placement.map_changes import close_epochs
from placement.membership.leadership import NO_TERM
from storage_node.fencing import FencingTerms
from storage_node.formats.segment_record import HEADER_SIZE_BYTES
from storage_node.index.shard_location import ShardSpan
from storage_node.interface import ShardId
from tests.sim.broken.registry import Nothing, always, rule
from tests.sim.world import World


@rule("shards are stable before the commit", "fair")
def commit_before_the_quorum(world: World) -> None:
    """A small write is acknowledged while its shards are still on their way."""
    put_small = gateway.objects.store.put_small
    under_way: list[Any] = []

    async def hurried(staged: Any, *rest: Any) -> set[int]:
        under_way.append(asyncio.ensure_future(put_small(staged, *rest)))
        staged.stored = dict(enumerate(staged.plan.targets))
        return set(staged.stored)

    gateway.objects.store.put_small = hurried


@rule("no flush is skipped", "power")
def skip_one_flush(world: World) -> None:
    """The group committer answers without having flushed."""

    async def unflushed(self: Any, drives: Any) -> None:
        return None

    storage_node.drive.committer.Committer._flush_all = unflushed


@rule("what moves is deleted when it is stored", "moves")
def delete_before_a_move_is_verified(world: World) -> None:
    """What moves is deleted in its former place before it is stored in the new one."""
    rebuild = Repair._rebuild

    async def hasty(self: Any, blob: LocatedBlob, index: int, drive: MapDrive) -> int:
        for holding in blob.shards.get(index, []):
            shard = ShardId(blob.ref.blob, index)
            await self._nodes[holding.node].delete([(holding.drive, shard)])
        return await rebuild(self, blob, index, drive)

    Repair._rebuild = hasty


@rule("bytes are checked end to end", "power")
def answers_unchecked(world: World) -> None:
    """Readers trust the bytes that come."""
    gateway.objects.reader.has_valid_checksums = lambda geometry, step, run, place: True
    gateway.objects.local_small_reads.verify_fragment = lambda stored: memoryview(stored)[
        CHECKSUM_SIZE_BYTES:
    ]


@rule("what is read says whose it is", "power")
def places_are_believed(world: World) -> None:
    """Whatever lies where the index says is taken for the shard."""

    def believed(self: ShardSpan, pread: Any) -> Any:
        return pread(self.length, self.offset + self.skip)

    ShardSpan.read = believed


@rule("a blob is deleted only when all its shards name the same owner", "power")
def one_shard_decides(world: World) -> None:
    """The sweep believes each envelope, as it lies there."""

    def unverified(shard: Any, entry: Any, pread: Any) -> Any:
        data = pread(entry.envelope_length, entry.offset + HEADER_SIZE_BYTES)
        return None if data is None else bytes(data)

    unclear, told = OrphanSearch._filter_candidates, {}

    async def remembered(self: OrphanSearch, envelopes: Any) -> Any:
        found = await unclear(self, envelopes)
        told.update({envelope.blob: envelope for envelope in found})
        return found

    async def the_one(nodes: Any, blob: Any) -> Any:
        found = await read_blob_envelopes(nodes, blob)
        return BlobEnvelopes(tuple(h for h in found.shards if h.envelope == told.get(blob)), 0)

    OrphanSearch._filter_candidates = remembered
    storage_node.drive.reader.read_envelope = unverified
    ops.keeper.gc.orphan_search.read_blob_envelopes = the_one


@rule("a commit compares the map that it was placed by", "moves")
def commits_ignore_the_epoch(world: World) -> None:
    """What was placed under an older map is committed all the same."""
    Topology.map_compare = property(always)


@rule("a commit compares the map that its shards were placed by, not the present one", "moves")
def plans_outlive_their_map(world: World) -> None:
    """What was placed under an older map is committed under the present one."""
    judged = ObjectStore._require_quorum

    async def misplaced(self: ObjectStore, blob: Any, *rest: Any, **named: Any) -> Any:
        blob.map_compare = self._topology.map_compare
        return await judged(self, blob, *rest, **named)

    ObjectStore._require_quorum = misplaced


@rule("marks are removed before an inventory", "absent drives")
def marks_forgotten_after_the_inventory(world: World) -> None:
    """Damage marks are removed when an inventory ends, those put meanwhile too."""
    forget, take = Repair._delete_damage_marks, Repair._scan_all_shards

    async def nothing(self: Repair) -> None:
        return None

    async def then_forget(self: Repair) -> None:
        await take(self)
        await forget(self)

    Repair._delete_damage_marks = nothing
    Repair._scan_all_shards = then_forget


@rule("a drive that was left out is marked", "absent drives")
def writes_leave_no_marks(world: World) -> None:
    """A drive that was left out of a write is not marked."""

    async def unmarked(self: Topology, *ignored: Any) -> list[bytes]:
        return []

    Topology.ensure_marks = unmarked


@rule("an epoch closes when its moves are verified", "moves")
def epochs_closed_unverified(world: World) -> None:
    """An epoch is closed at once, while its moves are still running; then drives are forgotten."""

    async def work(self: EpochClosing) -> None:
        await self._maps.change(close_epochs)

    EpochClosing.work = work


@rule("an epoch closes when an inventory counted on every drive that shards belong on", "moves")
def epochs_closed_before_homes_are_known(world: World) -> None:
    """A new drive that the keeper has not asked yet is passed over."""
    ops.keeper.repair.epoch_closing.uncovered_drives = lambda *_: frozenset()


@rule(
    "a keeper that leads anew begins with the newest map, and with nothing it saw before", "moves"
)
def terms_are_not_told_apart(world: World) -> None:
    """It goes on with what it knows, whoever led meanwhile."""

    async def begin(self: ClusterJobs, name: str) -> bool:
        term = self._terms[name] = self._leadership.term(name)
        return term != NO_TERM

    ClusterJobs._begin = begin
    ClusterJobs._repair_leader_preconditions = lambda self: ()


@rule("nodes refuse what comes late from a term that is over", "moves")
def late_deletes_count(world: World) -> None:
    """Whoever sent it, and whenever."""

    @asynccontextmanager
    async def within(self: FencingTerms, term: int) -> AsyncIterator[None]:
        yield

    FencingTerms.within = within


@rule("k + 1 shards are the least", "absent drives")
def too_few_shards_suffice(world: World) -> None:
    """A write is acknowledged with one shard fewer than can be read."""
    plan_type = gateway.objects.store.WritePlan
    plan_type.min_shards = property(lambda self: max(self.scheme.k - 1, 1))


@rule("a commit that left a drive out compares its mark", "absent drives")
def commits_ignore_the_marks(world: World) -> None:
    """That a mark was there once is enough."""
    gateway.objects.store.exists = always


@rule("that nothing fitted is believed of what was there, and of no more", "absent drives")
def nothing_ever_fits_again(world: World) -> None:
    """Where nothing that was queued could be stored again, whatever is queued later waits for other
    drives."""
    reencode = WidthRestoration._reencode

    async def waiting(self: WidthRestoration, entry: Any, walk: Any) -> None:
        walk.waiting += 1
        await reencode(self, entry, walk)

    WidthRestoration._reencode = waiting
    ops.keeper.repair.width_restoration.FUTILE_SECONDS = float("inf")


@rule("a copy is queued for re-encoding as its source is", "copies")
def copies_stay_narrow(world: World) -> None:
    """Only what was written on too few drives is queued, not what shares its bytes."""

    async def never(self: Commits, source_key: bytes) -> bool:
        return False

    Commits._has_reduced_width = never


@rule("what was placed by another map is placed anew", "moves")
def renewed_wherever_they_lie(world: World) -> None:
    """A commit that another map refused is tried again under it, wherever the shards are."""

    async def renew(self: ObjectStore, staged: Any) -> Any:
        partition = self._topology.partition(BlobId(staged.ref.blob))
        self._topology.forget_marks(
            [keys.damage(partition, drive.slot) for drive in self._topology.map.drives]
        )
        await self._topology.refresh()
        staged.map_compare = self._topology.map_compare
        return await self._require_quorum(staged, staged.stored, marks_in_commit=True)

    ObjectStore.renew = renew


@rule("one planned move at a time", "moves")
def moves_do_not_wait_for_each_other(world: World) -> None:
    """A drive may be removed while it is still being emptied."""
    placement.map_changes._require_no_open_epochs = lambda now: None


@rule("nobody is put out while two failure domains are missing", "absent drives")
def put_out_in_twos(world: World) -> None:
    """Whoever is away for long is put out."""
    ops.keeper.repair.absent_drives.auto_out_blocker = lambda now, lost: None


@rule("grace counts only while etcd is well", "absent drives")
def absences_are_counted_unseen(world: World) -> None:
    """Whoever is away after an outage was away all the time."""

    def see(self: DriveStateTimer, now: float, away: Iterable[DriveId]) -> None:
        step = 0.0 if self._seen_at is None else now - self._seen_at
        self._seen_at = now
        self._seconds = {drive: self._seconds.get(drive, -step) + step for drive in away}

    DriveStateTimer.observe = see
    DriveStateTimer.record_gap = lambda self: None


@rule("who was put out for an absence is taken in again", "absent drives")
def absent_drives_stay_out(world: World) -> None:
    """An operator has to say so."""
    ops.keeper.repair.absent_drives._returned_drives = lambda now, there: []


@rule("a GET that misses shards reads its record again", "copies")
def records_are_not_read_again(world: World) -> None:
    """Shards that are not there are lost, it says."""
    gateway.operations.objects.get_object.BlobDamaged = Nothing


@rule("garbage waits longer than a GET", "power")
def garbage_does_not_wait(world: World) -> None:
    """What was replaced is deleted under its readers."""
    ops.keeper.gc.garbage.GRACE_SECONDS = 0.0


@rule("who reads for long says so, and gets all", "power")
def long_reads_are_silent(world: World) -> None:
    """Garbage waits for nobody who takes longer than it does."""

    async def announce(self: LongReads, sizes: dict[bytes, int]) -> None:
        return

    LongReads._register = announce


@rule("ages come from a monotonic clock", "late commits")
def ages_by_the_wall_clock(world: World) -> None:
    """Garbage is as old as the clock on the wall says."""

    class Wall:
        def __init__(self, clock: Any) -> None:
            self.now_ns = clock.now_ns
            self.now_ms = clock.now_ms

        def monotonic(self) -> float:
            return float(self.now_ns()) / 1e9

    begin = GarbageCollector.__init__

    def begun(self: GarbageCollector, metastore: Any, objects: Any, nodes: Any, clock: Any) -> None:
        begin(self, metastore, objects, nodes, Wall(clock))

    GarbageCollector.__init__ = begun
