"""Mutations of the rules for shards, the cluster map, damage marks and offline drives."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

import msgspec

import gateway.blobs.read.local_small_reads
import gateway.blobs.read.reader
import gateway.blobs.store
import gateway.operations.objects.get_object
import ops.keeper.gc.garbage
import ops.keeper.reencoding.width_restoration
import ops.keeper.repair.absent_drives
import ops.keeper.repair.epoch_closing
import placement.map_changes
import storage_node.drive.committer
import storage_node.drive.reader
from gateway.blobs.drives.damage_marks import DamageMarks
from gateway.blobs.read.shard_presence import _ShardSearch
from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.objects.commits import Commits
from gateway.metadata.objects.read_leases import LongReadTracker
from ops.keeper.blob_usage import BlobUsage
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.gc.orphan_search import OrphanSearch
from ops.keeper.reencoding.width_restoration import WidthRestoration
from ops.keeper.repair.absent_drives import DriveStateTimer
from ops.keeper.repair.blob_envelopes import BlobEnvelopes
from ops.keeper.repair.blob_repair import BlobRepair
from ops.keeper.repair.epoch_closing import EpochClosingJob
from ops.keeper.repair.ranges.small_blobs import SmallBlobBatch
from ops.keeper.repair.ranges.terms import RangeLeadership
from ops.keeper.repair.scan_job import ShardScan
from ops.keeper.repair.term_fence import LeadershipFence
from ops.processes.keeper_command import ClusterJobs
from placement.cluster_map import MapDrive
from placement.codec import CHECKSUM_SIZE_BYTES
from placement.ids import BlobId, DriveId
from placement.map_changes import close_earlier_epochs
from storage_node.fencing import FencingTerms
from storage_node.formats.segment_record import HEADER_SIZE_BYTES
from storage_node.index.shard_location import ShardSpan
from storage_node.interface import ShardId
from tests.sim.mutations.registry import NeverRaised, always, mutation
from tests.sim.world import World


@mutation("shards are on stable storage before the commit", "fair")
def commit_before_the_quorum(world: World) -> None:
    """Acknowledge a small write while its shards are still in flight."""
    put_small = gateway.blobs.store.store_small_blob_shards
    under_way: list[Any] = []

    async def hurried(staged: Any, *rest: Any) -> set[int]:
        under_way.append(asyncio.ensure_future(put_small(staged, *rest)))
        staged.stored = dict(enumerate(staged.plan.targets))
        return set(staged.stored)

    gateway.blobs.store.store_small_blob_shards = hurried


@mutation("no flush is skipped", "power")
def skip_one_flush(world: World) -> None:
    """Make the group committer acknowledge writes without flushing them."""

    async def unflushed(self: Any, drives: Any) -> None:
        return None

    storage_node.drive.committer.Committer._flush_all = unflushed


@mutation("a moved shard is deleted only after its new copy is stored", "moves")
def delete_before_a_move_is_verified(world: World) -> None:
    """Delete a shard from its old drive before storing it on the new drive."""
    store, store_batch = BlobRepair._store, SmallBlobBatch._store

    async def hasty(self: BlobRepair, index: int, drive: MapDrive) -> None:
        for holding in self._blob.shards.get(index, []):
            await self._nodes[holding.node].delete([(holding.drive, ShardId(self._id, index))])
        await store(self, index, drive)

    async def hasty_batch(self: Any, shards: Any) -> None:
        for task, index, _, _ in shards:
            for holding in task.blob.shards.get(index, []):
                shard = ShardId(task.blob.ref.blob, index)
                await self._nodes[holding.node].delete([(holding.drive, shard)])
        await store_batch(self, shards)

    BlobRepair._store, SmallBlobBatch._store = hasty, hasty_batch


@mutation("bytes are checked end to end", "power")
def checksums_are_not_verified(world: World) -> None:
    """Make readers accept fragments without verifying their checksums."""
    gateway.blobs.read.reader.has_valid_checksums = lambda geometry, step, run, place: True
    gateway.blobs.read.local_small_reads.verify_fragment = lambda stored: memoryview(stored)[
        CHECKSUM_SIZE_BYTES:
    ]


@mutation("a read verifies that the stored record belongs to the requested shard", "power")
def record_headers_are_not_verified(world: World) -> None:
    """Return the bytes that the index points to without checking the record's header."""

    def believed(self: ShardSpan, pread: Any) -> Any:
        return pread(self.length, self.offset + self.skip)

    ShardSpan.read = believed


@mutation("a blob is deleted only when all its shards name the same owner", "power")
def one_shard_decides(world: World) -> None:
    """Make the sweep trust a single, unverified shard envelope."""

    def unverified(shard: Any, entry: Any, pread: Any) -> Any:
        data = pread(entry.envelope_length, entry.offset + HEADER_SIZE_BYTES)
        return None if data is None else bytes(data)

    evaluate = OrphanSearch._classify_blob

    async def by_one_shard(self: OrphanSearch, found: Any, min_age_seconds: float) -> Any:
        for envelope in [held.envelope for held in found.shards]:
            if await self._usage(envelope) is BlobUsage.ORPHAN:
                shards = [
                    msgspec.structs.replace(
                        held, envelope=msgspec.structs.replace(envelope, index=held.shard.index)
                    )
                    for held in found.shards
                ]
                found = BlobEnvelopes(tuple(shards), 0)
        return await evaluate(self, found, min_age_seconds)

    OrphanSearch._classify_blob = by_one_shard
    storage_node.drive.reader.read_envelope = unverified


@mutation("a commit requires that the map that placed its shards is still current", "moves")
def commits_ignore_the_epoch(world: World) -> None:
    """Commit shards that were placed under an older map."""
    Topology.map_compare = property(always)


@mutation("a commit checks the map that placed its shards, not the map at commit time", "moves")
def plans_outlive_their_map(world: World) -> None:
    """Check the current map instead of the map under which the shards were placed."""
    require_quorum = ObjectStore._require_quorum

    async def misplaced(self: ObjectStore, blob: Any, *rest: Any, **named: Any) -> Any:
        blob.map_compare = self._topology.map_compare
        return await require_quorum(self, blob, *rest, **named)

    ObjectStore._require_quorum = misplaced


@mutation("damage marks are removed before a shard scan", "offline drives")
def marks_are_removed_after_the_scan(world: World) -> None:
    """Remove damage marks after a shard scan, including marks that were added during the scan."""
    forget, finish = ShardScan._delete_damage_marks, ShardScan._finish

    async def nothing(self: ShardScan) -> None:
        return None

    async def then_forget(self: ShardScan, *arguments: Any) -> None:
        await finish(self, *arguments)
        await forget(self)

    ShardScan._delete_damage_marks = nothing
    ShardScan._finish = then_forget


@mutation("a write that skips a drive leaves a damage mark", "offline drives")
def writes_leave_no_marks(world: World) -> None:
    """Write no damage mark for a drive that a write skipped."""

    async def unmarked(self: DamageMarks, *ignored: Any) -> list[bytes]:
        return []

    DamageMarks.ensure = unmarked


@mutation("an epoch closes when its moves are verified", "moves")
def epochs_closed_unverified(world: World) -> None:
    """Close an epoch while its moves are still running, which allows drives to be removed."""

    async def work(self: EpochClosingJob) -> None:
        await self._maps.change(close_earlier_epochs)

    EpochClosingJob.work = work


@mutation(
    "an epoch closes only after a shard scan has covered every drive that should hold shards",
    "moves",
)
def epochs_close_before_new_drives_are_polled(world: World) -> None:
    """Close an epoch although the keeper has not yet polled a new drive."""
    ops.keeper.repair.epoch_closing.incompletely_scanned_drives = lambda *_: frozenset()


@mutation("a keeper starts each leadership term with the newest map and no earlier state", "moves")
def keeper_state_outlives_its_term(world: World) -> None:
    """Let a keeper continue with its old state after another keeper has been the leader."""

    ClusterJobs._prepare_term = lambda self, election, term: asyncio.sleep(0, True)
    ClusterJobs._repair_leader_preconditions = lambda self: ()
    LeadershipFence.is_intact = lambda self: asyncio.sleep(0, True)


@mutation("nodes reject late requests from an expired leadership term", "moves")
def expired_terms_are_accepted(world: World) -> None:
    """Make nodes accept requests from any leadership term."""

    @asynccontextmanager
    async def within(self: FencingTerms, term: int, blobs: Any) -> AsyncIterator[None]:
        yield

    FencingTerms.guard_delete = within


@mutation("a range leader announces its term before it lists a node's shards", "moves")
def range_leaders_announce_no_term(world: World) -> None:
    """Let a range leader list and delete shards without fencing the nodes."""

    async def fence(self: RangeLeadership) -> Any:
        return dict(sorted(self._nodes.items()))

    RangeLeadership.fence = fence


@mutation("a range leader deletes a shard only if the roster of keepers is unchanged", "moves")
def deletes_ignore_the_roster(world: World) -> None:
    """Let a former range leader continue to delete shards."""

    async def no_refusal(self: RangeLeadership) -> None:
        return None

    RangeLeadership._why_deletion_is_blocked = no_refusal


@mutation("a range leader deletes a shard only if its map is still current", "moves")
def deletes_ignore_the_map(world: World) -> None:
    """Let a range leader delete shards that are surplus only under an older map."""
    RangeLeadership._is_map_current = staticmethod(lambda used, current: True)


@mutation("a write needs at least k + 1 shards", "offline drives")
def too_few_shards_suffice(world: World) -> None:
    """Acknowledge a write with one shard fewer than a read needs."""
    plan_type = gateway.blobs.store.WritePlan
    plan_type.min_shards = property(lambda self: max(self.scheme.k - 1, 1))


@mutation(
    "a commit that skipped a drive requires that the drive's damage mark exists", "offline drives"
)
def commits_ignore_the_marks(world: World) -> None:
    """Commit even if the damage mark has been removed since the write created it."""
    gateway.blobs.store.key_exists_condition = always


@mutation(
    "a futile pass of width restoration does not delay objects that are queued later",
    "offline drives",
)
def futile_pass_blocks_width_restoration(world: World) -> None:
    """After a pass that restored no object's width, make later objects wait for other drives."""
    reencode = WidthRestoration._reencode

    async def waiting(self: WidthRestoration, entry: Any, walk: Any) -> None:
        walk.waiting += 1
        await reencode(self, entry, walk)

    WidthRestoration._reencode = waiting
    ops.keeper.reencoding.width_restoration.TOO_FEW_DRIVES_RETRY_SECONDS = float("inf")


@mutation("a copy of a reduced-width object is queued for re-encoding too", "copies")
def copies_keep_reduced_width(world: World) -> None:
    """Queue only the original reduced-width object, not the copies that share its blobs."""

    async def never(self: Commits, source_key: bytes) -> bool:
        return False

    Commits._awaits_reencoding = never


@mutation("shards that a newer map would place differently are written again", "moves")
def retried_commits_ignore_placement(world: World) -> None:
    """Retry a commit under the new map without checking where its shards are stored."""

    async def renew(self: ObjectStore, staged: Any) -> Any:
        partition = self._topology.partition(BlobId(staged.ref.blob))
        self._topology.damage_marks.forget(
            [keys.damage_mark_key(partition, drive.slot) for drive in self._topology.map.drives]
        )
        await self._topology.refresh()
        staged.map_compare = self._topology.map_compare
        return await self._require_quorum(staged, staged.stored, marks_in_commit=True)

    ObjectStore.renew = renew


@mutation("only one planned move runs at a time", "moves")
def moves_do_not_wait_for_each_other(world: World) -> None:
    """Allow a drive to be removed while it is still being drained."""
    placement.map_changes._require_moves_finished = lambda now: None


@mutation("no drive is marked out while two failure domains are offline", "offline drives")
def two_hosts_are_marked_out(world: World) -> None:
    """Mark out every drive that is offline for longer than the grace period."""
    ops.keeper.repair.absent_drives.why_cannot_mark_out = lambda now, lost: None


@mutation("the grace period runs only while etcd is healthy", "offline drives")
def grace_runs_during_etcd_outages(world: World) -> None:
    """Count an etcd outage toward the grace period of drives that are offline afterwards."""

    def see(self: DriveStateTimer, now: float, offline: Iterable[DriveId]) -> None:
        step = 0.0 if self._seen_at is None else now - self._seen_at
        self._seen_at = now
        self._seconds = {drive: self._seconds.get(drive, -step) + step for drive in offline}

    DriveStateTimer.observe = see
    DriveStateTimer.record_gap = lambda self: None


@mutation(
    "a drive that was marked out for being offline is marked in when it returns", "offline drives"
)
def absent_drives_stay_out(world: World) -> None:
    """Leave a returned drive out until an operator marks it in."""
    ops.keeper.repair.absent_drives._returned_drives = lambda now, there: []


@mutation("a GET that finds no shards reads its record again", "copies")
def records_are_not_read_again(world: World) -> None:
    """Report missing shards as lost without checking whether the object was replaced."""
    gateway.operations.objects.get_object.BlobDamaged = NeverRaised


@mutation("garbage collection waits for running GETs", "power")
def garbage_does_not_wait(world: World) -> None:
    """Delete the shards of a replaced object while clients are still reading them."""
    ops.keeper.gc.garbage.GRACE_SECONDS = 0.0


@mutation("a long read takes a lease that protects its blobs", "power")
def long_reads_take_no_lease(world: World) -> None:
    """Take no lease for reads that outlast the grace period of garbage collection."""

    async def announce(self: LongReadTracker, sizes: dict[bytes, int]) -> None:
        return

    LongReadTracker._write_long_read_keys = announce


@mutation("ages come from a monotonic clock", "late commits")
def ages_by_the_wall_clock(world: World) -> None:
    """Measure the age of garbage entries with the wall clock."""

    class Wall:
        def __init__(self, clock: Any) -> None:
            self.now_ns = clock.now_ns
            self.now_ms = clock.now_ms

        def monotonic(self) -> float:
            return float(self.now_ns()) / 1e9

    begin = GarbageCollector.__init__

    def begun(
        self: Any, metastore: Any, objects: Any, nodes: Any, clock: Any, *more: Any, **options: Any
    ) -> None:
        begin(self, metastore, objects, nodes, Wall(clock), *more, **options)

    GarbageCollector.__init__ = begun


@mutation("a blob is reported lost only if the search has covered its drives", "power")
def returned_drives_count_as_searched(world: World) -> None:
    """Consider only the drives that are still offline at the end of a search for shards."""

    def forget_earlier(self: _ShardSearch) -> None:
        self._offline = set(self._topology.offline)

    _ShardSearch._note_offline_drives = forget_earlier
