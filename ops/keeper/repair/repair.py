"""Repair rebuilds missing shards and moves misplaced shards to their preferred drives.

Work comes from two sources. Nodes list the shards that they quarantined, and these are rebuilt
within seconds. A full shard scan compares the drives with the metadata after every start, when a
drive fails, returns or is replaced, and when a write had to skip a drive. Damage marks are deleted
*before* a scan, so a write that skips a drive during the scan makes a new mark and triggers another
scan.
"""

import contextlib
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import BlobRef
from gateway.objects.interface import Objects
from ops.keeper.blob_usage import Usage, ref_of, usage_of
from ops.keeper.repair.blob_envelopes import HeldShard, envelopes_of, held_shard
from ops.keeper.repair.damaged_records import DamagedRecords
from ops.keeper.repair.relocation import relocatable
from ops.keeper.repair.shard_rebuild import (
    Destination,
    NotRebuilt,
    Source,
    geometry_of,
    rebuild_shard,
)
from ops.keeper.repair.shard_scan import Found, Holding, blobs, find
from ops.keeper.repair.tolerance_counts import Counting, ToleranceCounts
from placement.cluster_map import MapDrive
from placement.errors import PeerUnavailable
from placement.hashing import Placement, takes_writes
from placement.ids import BlobId, DriveId
from placement.membership.leadership import NO_TERM
from placement.metastore.interface import DeleteRange, Metastore, Range, Txn, prefix_end, unchanged
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import (
    READABLE,
    SEGMENT_SHARD_SIZE_BYTES_MAX,
    NodeInterface,
    ShardId,
    ShardInfo,
)

DAMAGED_PER_ROUND = 64
PASSED_MAX = 1 << 16
"""The most unrepairable shards that are skipped per node. The list must fit into one RPC
message.
"""
MARKS_PER_TXN = 64
MARKS_PER_PAGE = 1000
SMALL_AT_ONCE = 8
"""The number of small blobs that are repaired concurrently, so that they share flushes.

Nodes admit fewer while clients are busy.
"""
AGAIN_SECONDS = 20.0
AGAIN_FACTOR = 10.0
"""The minimum delay before retrying an incomplete scan, as a multiple of that scan's duration.

A scan is incomplete if, for example, a node did not respond or a drive was full.
"""
REPORTED_SECONDS = 10.0
"""How often quarantined shards are repaired during a shard scan, which may take hours."""
NODE_AGAIN_SECONDS = 3.0
NODE_SECONDS_MAX = 20.0
"""How long a shard scan waits for a registered node that does not respond.

This is longer than a dead node's lease, but shorter than the grace period of garbage, whose deleted
shards would otherwise count as lost.
"""

log = logging.getLogger("ostraka.keeper.repair")


@dataclass(frozen=True, slots=True)
class View:
    """The keeper's current view of shard placement and drive availability.

    `live` drives accept writes. `waits` drives are offline but may return, so their shards are not
    rebuilt elsewhere. `lost` drives are reported as unusable by their own nodes.
    """

    placement: Placement
    live: frozenset[DriveId]
    waits: frozenset[DriveId] = frozenset()
    lost: frozenset[DriveId] = frozenset()

    @property
    def takers(self) -> int:
        """The number of live drives that receive new shards, which excludes draining and out
        drives.
        """
        drives = self.placement.map.drives
        return sum(takes_writes(drive) and drive.drive_id in self.live for drive in drives)


@dataclass(slots=True)
class RepairProgress:
    """The state of repair, for status and metrics.

    `due` is true while a shard scan is needed or running. `covered` are the drives that the last
    complete scan covered, and `unseen` are drives that were offline during that scan and may
    return. `reported` counts quarantined shards that are not rebuilt yet. `misplaced` counts shards
    that are not where the map of `epoch` wants them. `unlisted` counts objects whose part table was
    unreadable.
    """

    due: bool = True
    covered: frozenset[DriveId] = frozenset()
    unseen: frozenset[DriveId] = frozenset()
    missing: int = 0
    reported: int = 0
    rebuilt: int = 0
    unreadable: int = 0
    unlisted: int = 0
    tolerance: int | None = None
    misplaced: int = 0
    moved: int = 0
    moved_bytes: int = 0
    examined: int = 0
    epoch: int = 0
    walked: int = 0
    """The number of blobs examined by all scans."""
    expected: int | None = None
    """The estimated number of blobs in the running scan. None without a running or an earlier
    scan.
    """
    known: int = 0
    """The number of blobs in the last complete scan."""

    @property
    def unwalked(self) -> int | None:
        """The number of blobs that the scan has yet to examine, or None if unknown."""
        if not self.due:
            return 0
        return None if self.expected is None else max(self.expected - self.examined, 0)

    @property
    def pending(self) -> int:
        """The number of shards known to be missing. It is at least 1 while a scan is due."""
        known = max(self.missing, self.reported)
        return max(known, 1) if self.due else known

    def pending_with(self, live: frozenset[DriveId]) -> int:
        """Return `pending`, but at least 1 if no scan has covered one of the `live` drives.

        Such a drive may have just returned empty.
        """
        return max(self.pending, 1) if live - self.covered else self.pending


class Repair:
    """The background job that rebuilds missing shards and moves misplaced ones."""

    def __init__(
        self,
        metastore: Metastore,
        objects: Objects,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], View],
        clock: Clock,
        *,
        term: Callable[[], int],
    ) -> None:
        """`view` returns the current map and drives. `term` returns the leadership term.

        The term is `NO_TERM` if another keeper may be leading. It is checked before a shard of a
        live blob is deleted, and sent to the nodes, which reject deletions from earlier terms: a
        keeper that stalled may know an older map than the current leader.
        """
        self._clock = clock
        self._term_now = term
        self._term = NO_TERM
        self._beginnings = 0
        self._metastore = metastore
        self._objects = objects
        self._nodes = nodes
        self._view = view
        self.progress = RepairProgress()
        self.census = ToleranceCounts(metastore, objects, nodes, lambda: view().waits, clock)
        """Receives the redundancy count of every complete scan."""
        self.damaged_records = DamagedRecords(metastore, objects, nodes)
        self._told: set[str] = set()
        self._moved_some = False
        self._hindered = False
        self._again_at = 0.0
        self._away_meanwhile: frozenset[DriveId] = frozenset()
        self._lost_meanwhile: frozenset[DriveId] = frozenset()
        self._reported_at = 0.0
        self._passed: dict[str, int] = {}
        """The number of quarantined shards that cannot be repaired at present, by node."""
        self._relied_on: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the last complete scan began."""
        self._relied_on_before: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the second-to-last complete scan began."""
        self.unrepairable: set[BlobId] = set()
        """Blobs with a quarantined shard and too few shards left. A failed read shows here before
        any scan.
        """
        self.written_off: frozenset[DriveId] = frozenset()
        """Drives that were lost during all of the last complete scan and have not returned
        since.
        """

    async def work(self) -> bool:
        """Repair quarantined shards, then run a full shard scan if one is due. Return True if there
        was work.
        """
        self._term = self._term_now()
        self._told.clear()  # a restarted node has forgotten the term
        busy = await self._reported()
        view = self._view()
        live = view.live
        # An offline drive is no longer covered, so it is scanned again when it returns.
        self.progress.covered &= live
        self.written_off &= view.lost
        if (
            live - self.progress.covered
            # An offline drive is no longer waited for, so its shards must be rebuilt.
            or self.progress.unseen - view.waits - live
            # A drive was lost. Without writes, no damage mark would report that.
            or (self._relied_on & view.lost) - view.waits
            or view.placement.map.epoch > self.progress.epoch
            or self._moved_some
            or self.census.damaged > self.damaged_records.count
            or (self._hindered and self._clock.monotonic() >= self._again_at)
            or await self.marks(self._slots_done_without(view))
        ):
            self.progress.due = True
        if self.progress.due:
            await self._inventory()
            busy = True
        return busy

    def begin_anew(self) -> None:
        """Discard the results of earlier scans, because another keeper may have led since."""
        self._beginnings += 1
        self.progress.covered = self.written_off = frozenset()
        self.progress.epoch = 0
        self.progress.due = True

    async def marks(self, passed_over: frozenset[bytes] = frozenset()) -> bool:
        """Return whether a write has skipped a drive since the last shard scan began.

        Marks of drives that are waited for, and of the slots in `passed_over`, are ignored.
        """
        start, end = keys.DAMAGE, prefix_end(keys.DAMAGE)
        passed_over |= self._slots_waited_for()
        limit = MARKS_PER_PAGE if passed_over else 1
        while True:
            found = await self._metastore.range(Range(start, end, limit=limit, keys_only=True))
            if any(keys.marked_slot(kv.key) not in passed_over for kv in found.kvs):
                return True
            if not found.more:
                return False
            start = found.kvs[-1].key + b"\x00"

    def _slots_waited_for(self) -> frozenset[bytes]:
        """Return the encoded slots of awaited drives, whose marks stay until they return or are
        out.
        """
        view = self._view()
        return _slots(view, view.waits)

    def _slots_done_without(self, view: View) -> frozenset[bytes]:
        """Return the encoded slots of drives that were full or failed during the last two scans and
        still are.

        Writes avoid these drives and lack no shards, but each still leaves a damage mark, so an
        occasional scan is enough. Two scans are required because gateways learn of a failure
        slightly later.
        """
        if self._clock.monotonic() >= self._again_at:
            return frozenset()
        drives = {drive.drive_id for drive in view.placement.map.drives}
        return _slots(view, drives - view.live - self._relied_on - self._relied_on_before)

    async def _forget_marks(self) -> None:
        """Delete the damage marks in one pass. Marks written concurrently stay for the next
        scan.
        """
        start, end = keys.DAMAGE, prefix_end(keys.DAMAGE)
        waited_for = self._slots_waited_for()
        while True:
            page = await self._metastore.range(Range(start, end, limit=MARKS_PER_TXN))
            if not page.kvs:
                return
            marks = [kv for kv in page.kvs if keys.marked_slot(kv.key) not in waited_for]
            if marks:
                await self._metastore.txn(
                    Txn(
                        compares=tuple(unchanged(kv.key, kv.mod_revision) for kv in marks),
                        success=tuple(DeleteRange(kv.key) for kv in marks),
                    )
                )
            start = page.kvs[-1].key + b"\x00"

    async def _inventory(self) -> None:
        began, beginnings = self._clock.monotonic(), self._beginnings
        self._hindered = False
        await self._forget_marks()
        view = self._view()
        live, epoch, lost = view.live, view.placement.map.epoch, view.lost
        self._away_meanwhile, self._lost_meanwhile = view.waits, view.lost
        missing = unreadable = misplaced = 0
        moved_before = self.progress.moved
        self.progress.examined = 0
        self.progress.expected = self.progress.known or None
        tolerance: int | None = None
        counting = Counting()
        unlisted = 0
        self.damaged_records.begin()

        def cannot_be_read(manifest: BlobRef, error: Exception) -> None:
            nonlocal unlisted
            unlisted += 1
            self._hindered = True
            log.info("part table %s cannot be read: %s", manifest.blob.hex(), error)

        async for refs in blobs(
            self._metastore, self._objects, cannot_be_read, self.damaged_records.note
        ):
            waits = self._view().waits
            found = await self._find(refs)
            found.sort(key=lambda blob: blob.tolerance)  # least remaining tolerance first
            view, settled, others = self._seen(), list[Found](), list[Found]()
            for blob in found:
                (settled if blob.is_settled(_order(view, blob)) else others).append(blob)
            for some in (settled, *_together(others)):
                if some is not settled:
                    await gather_all(map(self._complete, some))
                    misplaced += sum([self._misplaced(blob) for blob in some])
                for blob in some:
                    counting.add(self._with_awaited(blob, waits))
                    self.progress.examined += 1
                    self.progress.walked += 1
                    left = blob.tolerance
                    missing += blob.ref.m - left
                    unreadable += left < 0
                    tolerance = left if tolerance is None else min(tolerance, left)
            # This comes after locating the page's blobs, or blobs deleted during the delay would
            # count as lost.
            if self._clock.monotonic() - self._reported_at >= REPORTED_SECONDS:
                with contextlib.suppress(PeerUnavailable):
                    await self._reported()
        # The blobs of records that were just repaired are examined in the next scan.
        self._hindered = await self.damaged_records.mend() or self._hindered
        self.census.damaged = 0
        if beginnings != self._beginnings:
            return
        self.census.take(counting, began)
        # A drive that was offline during the scan, however briefly, may hold missing shards: scan
        # again.
        now = self._view()
        self.progress.covered = (live & now.live) - self._away_meanwhile - self._lost_meanwhile
        self._relied_on, self._relied_on_before = live, self._relied_on
        self.progress.unseen = self._away_meanwhile
        self.written_off = (lost & now.lost) - self._away_meanwhile
        self.progress.due = (
            bool(now.live - self.progress.covered) or now.placement.map.epoch > epoch
        )
        self.progress.epoch = epoch
        self.progress.known, self.progress.expected = self.progress.examined, None
        self.progress.misplaced = misplaced
        # A move may have made room for another. If nothing moved, scanning again would not help.
        self._moved_some = misplaced > 0 and self.progress.moved > moved_before
        ended = self._clock.monotonic()
        self._again_at = ended + max(AGAIN_SECONDS, AGAIN_FACTOR * (ended - began))
        self.progress.missing = missing
        self.progress.unreadable = unreadable
        self.progress.unlisted = unlisted
        self.progress.tolerance = tolerance

    async def _find(self, refs: Sequence[BlobRef]) -> list[Found]:
        """Locate the shards of the blobs. Raises PeerUnavailable.

        An unresponsive node is retried until it responds or is no longer registered. Restarting the
        scan instead could starve the last blobs.
        """
        end = self._clock.monotonic() + NODE_SECONDS_MAX
        while True:
            try:
                return await find(refs, await self._nodes_told())
            except PeerUnavailable as error:
                if self._clock.monotonic() >= end:
                    raise
                log.info("the shard scan is waiting for a node: %s", error)
            await self._clock.sleep(NODE_AGAIN_SECONDS)
            self._told.clear()  # the node may have restarted

    def _seen(self) -> View:
        """Return the current view, and remember the drives that are offline or lost during this
        scan.
        """
        view = self._view()
        self._away_meanwhile |= view.waits
        self._lost_meanwhile |= view.lost
        return view

    async def _complete(self, blob: Found) -> None:
        """Rebuild a blob's missing shards, and move misplaced shards to their preferred drives."""
        view = self._seen()
        order = _order(view, blob)
        if blob.is_settled(order):
            return
        for index in blob.missing:
            if index >= len(order) or order[index].drive_id not in view.waits:
                await self._try(blob, index)
        seats = _seats(view, blob, order)
        going = _going_home(blob, seats)
        await self._bring_home(blob, going)
        for index, drives in blob.places.items():
            if not drives or (index in seats and seats[index].drive_id in drives):
                continue
            if not blob.alone(index) or (index not in going and _is_stranded(view, blob, index)):
                await self._try(blob, index)

    def _with_awaited(self, blob: Found, waits: frozenset[DriveId]) -> Found:
        """Return the blob's locations, assuming that the drives in `waits` hold their missing
        shards.

        The redundancy count ignores those shards while their drives are offline.
        """
        if not waits or not blob.missing:
            return blob
        order = _order(self._view(), blob)
        shards = dict(blob.shards)
        for index in blob.missing:
            if index < len(order) and order[index].drive_id in waits:
                shards[index] = [Holding(order[index].node, order[index].drive_id)]
        return Found(blob.ref, shards)

    async def _bring_home(self, blob: Found, seats: Mapping[int, MapDrive]) -> None:
        """Store the shards on their target drives, and only then delete their other copies.

        A copy that is already on its target drive is verified first. That happens when a drive that
        was marked out returns after its shards were rebuilt.
        """
        try:
            for index, drive in seats.items():
                held = blob.shards[index]
                kept = next((h for h in held if h.drive == drive.drive_id), None)
                if kept is None:
                    self._moved(await self._rebuild(blob, index, drive))
                elif len(held) > 1 and not await self._is_whole(blob, index, kept):
                    raise NotRebuilt(f"shard {index} on its preferred drive failed verification")
            for index, drive in seats.items():
                await self._delete_elsewhere(blob, index, drive.drive_id)
        except (NotRebuilt, PeerUnavailable) as error:
            self._hindered = True
            log.debug("shards of %s were not moved: %s", blob.ref.blob.hex(), error)

    async def _is_whole(self, blob: Found, index: int, holding: Holding) -> bool:
        """Return whether a shard is intact and its drive is fully readable at this moment.

        A drive that is rebuilding its index also lists deleted shards, and the view may be slightly
        out of date.
        """
        node, shard = self._nodes[holding.node], ShardId(BlobId(blob.ref.blob), index)
        conditions = {report.drive: report.condition for report in await node.reports()}
        if conditions.get(holding.drive) not in READABLE:
            return False
        (info,) = await node.stat([(holding.drive, shard)], verify=True)
        return isinstance(info, ShardInfo)

    async def _delete_elsewhere(self, blob: Found, index: int, kept: DriveId) -> None:
        held = blob.shards[index]
        shard = ShardId(BlobId(blob.ref.blob), index)
        for holding in [holding for holding in held if holding.drive != kept]:
            if self._term == NO_TERM or self._term_now() != self._term:
                raise NotRebuilt("another keeper may be the leader")
            await self._nodes[holding.node].delete_surplus(self._term, [(holding.drive, shard)])
            held.remove(holding)

    def _moved(self, size_bytes: int) -> None:
        self.progress.moved += 1
        self.progress.moved_bytes += size_bytes

    def _misplaced(self, blob: Found) -> int:
        """Count the blob's shards that are on a drive the map excludes, or could move to their
        preferred drive.
        """
        view = self._view()
        order = _order(view, blob)
        if blob.is_settled(order):
            return 0
        takers = {drive.drive_id for drive in order}
        going = _going_home(blob, _seats(view, blob, order))
        count = 0
        for index, held in blob.shards.items():
            for holding in held:
                away = index in going and holding.drive != going[index].drive_id
                count += away or holding.drive not in takers
        return count

    async def _try(self, blob: Found, index: int) -> None:
        """Rebuild one shard on a drive that holds no shard of the blob, then delete its other
        copies.
        """
        is_moved = bool(blob.shards.get(index))
        try:
            drive = self._free_drive(blob, index)
            size_bytes = await self._rebuild(blob, index, drive)
            if is_moved:
                self._moved(size_bytes)
                await self._delete_elsewhere(blob, index, drive.drive_id)
            else:
                self.progress.rebuilt += 1
        except (NotRebuilt, PeerUnavailable) as error:
            self._hindered = True
            log.debug("shard %d of %s was not rebuilt: %s", index, blob.ref.blob.hex(), error)

    def _free_drive(self, blob: Found, index: int) -> MapDrive:
        drive = destination_of(self._view(), blob.ref, index, blob.drives)
        if drive is None:
            raise NotRebuilt("no drive is available for the shard")
        return drive

    async def _rebuild(self, blob: Found, index: int, drive: MapDrive) -> int:
        """Rebuild shard `index` on `drive`, and return its size in bytes. Raises NotRebuilt."""
        sources = {
            i: Source(self._nodes[held[0].node], held[0].drive, i)
            for i, held in blob.shards.items()
            if held
        }
        if len(sources) < blob.ref.k:
            raise NotRebuilt(f"only {len(sources)} of the {blob.ref.k} required shards are left")
        envelope = await self._envelope(blob.ref, list(sources.values()), index)
        node = (await self._nodes_told()).get(drive.node)
        if node is None:
            raise NotRebuilt(f"node {drive.node} has just gone offline")
        size_bytes = await rebuild_shard(
            blob.ref, sources, Destination(node, drive.drive_id, index, envelope)
        )
        blob.shards.setdefault(index, []).append(Holding(drive.node, drive.drive_id))
        return size_bytes

    async def _envelope(self, ref: BlobRef, sources: Sequence[Source], index: int) -> bytes:
        """Build the envelope for shard `index` from two other shards that agree, or from the only
        one.

        If the two disagree, all shards and the metadata are consulted.
        """
        blob = BlobId(ref.blob)
        first: HeldShard | None = None
        for source in sources:
            held = await held_shard(source.node, source.drive, ShardId(blob, source.index))
            if held is None or not held.is_of(ref):
                continue
            if first is not None:
                if held.owner != first.owner:
                    first = None
                break
            first = held
        envelope = await self._describe(blob) if first is None else first.envelope
        if envelope is None or ref_of(envelope) != ref:
            raise NotRebuilt("the blob has no trustworthy envelope")
        return encode_envelope(msgspec.structs.replace(envelope, index=index))

    async def _nodes_told(self) -> Mapping[str, NodeInterface]:
        """Send this keeper's term to the current nodes, and return them. Raises PeerUnavailable.

        From then on, a keeper of an earlier term cannot delete shards on these nodes.
        """
        nodes = dict(self._nodes)
        for name in sorted(nodes.keys() - self._told):
            await nodes[name].begin_term(self._term)
            self._told.add(name)
        return nodes

    async def _reported(self) -> bool:
        """Rebuild quarantined shards, and drop those of unused blobs. Return True if any was
        handled.

        Each round skips the shards that earlier rounds could not repair, and starts over at the end
        of the list.
        """
        busy = False
        left = 0
        self._reported_at = self._clock.monotonic()
        for name, node in (await self._nodes_told()).items():
            passed = self._passed.get(name, 0)
            reported = await node.damaged(passed + DAMAGED_PER_ROUND)
            stuck = len(reported[:passed])
            for drive, shard in reported[passed:]:
                try:
                    await self._settle(node, drive, shard)
                    busy = True
                except (NotRebuilt, PeerUnavailable) as error:
                    stuck += 1
                    log.info("shard %d of %s: %s", shard.index, shard.blob.hex(), error)
            self._passed[name] = stuck if len(reported) > passed and stuck < PASSED_MAX else 0
            left += stuck
        self.progress.reported = left
        if not left:
            self.unrepairable.clear()
        return busy

    async def _settle(self, node: NodeInterface, drive: DriveId, shard: ShardId) -> None:
        envelope = await self._describe(shard.blob)
        if envelope is None:
            self.unrepairable.discard(shard.blob)
        else:
            (blob,) = await find([ref_of(envelope)], await self._nodes_told())
            if blob.tolerance >= 0:
                self.unrepairable.discard(shard.blob)
            elif len(self.unrepairable) < PASSED_MAX:
                self.unrepairable.add(shard.blob)
            if shard.index in blob.missing:
                await self._rebuild(blob, shard.index, self._free_drive(blob, shard.index))
                self.progress.rebuilt += 1
            else:  # a returning drive may have brought a duplicate, and no scan is due for that
                await self._complete(blob)
        # The shard is rebuilt elsewhere, unused, or unidentifiable. A scan finds missing shards
        # from the records, so the quarantine entry is no longer needed. A shard that was rebuilt on
        # the same drive has replaced its entry and must not be deleted.
        (infos,) = await node.locate([shard.blob])
        if not any(info.drive == drive and info.shard == shard for info in infos):
            await node.delete_surplus(self._term, [(drive, shard)])

    async def _describe(self, blob: BlobId) -> ShardEnvelope | None:
        """Return the blob's most common envelope whose owner still uses it, or None if there is
        none.
        """
        now_ms = self._clock.now_ms()
        for group in (await envelopes_of(self._nodes, blob)).by_owner:
            envelope = group[0].envelope
            if group[0].is_of(ref_of(envelope)) and (
                await usage_of(self._metastore, envelope, now_ms=now_ms) is Usage.USED
            ):
                return envelope
        return None


def _together(found: Sequence[Found]) -> list[list[Found]]:
    """Split blobs, in order, into batches to repair concurrently. A large blob is a batch of its
    own.
    """
    groups: list[list[Found]] = []
    was_small = False
    for blob in found:
        is_small = geometry_of(blob.ref).shard_size_bytes <= SEGMENT_SHARD_SIZE_BYTES_MAX
        if not (is_small and was_small) or len(groups[-1]) == SMALL_AT_ONCE:
            groups.append([])
        groups[-1].append(blob)
        was_small = is_small
    return groups


def _order(view: View, blob: Found) -> Sequence[MapDrive]:
    """Return the drives in the current map's order of preference for the blob's shards."""
    return view.placement.write_order(BlobId(blob.ref.blob), blob.ref.k + blob.ref.m)


def _seats(view: View, blob: Found, order: Sequence[MapDrive]) -> dict[int, MapDrive]:
    """Return, by shard index, the preferred drives that accept writes or already hold their
    shard.
    """
    lies = blob.places
    return {
        index: drive
        for index, drive in enumerate(order[: blob.ref.k + blob.ref.m])
        if drive.drive_id in view.live
        or (drive.drive_id in lies.get(index, ()) and drive.drive_id not in view.waits)
    }


def _going_home(blob: Found, seats: Mapping[int, MapDrive]) -> dict[int, MapDrive]:
    """Return the target drives of the shards that can move there without sharing the drive."""
    homes = {index: drive.drive_id for index, drive in seats.items()}
    return {index: seats[index] for index in relocatable(blob.places, homes)}


def _is_stranded(view: View, blob: Found, index: int) -> bool:
    """Return whether a shard is only on draining or out drives, and a substitute drive is
    available.

    This is false while the shard's preferred drive is offline and waited for.
    """
    order = _order(view, blob)
    return (
        {drive.drive_id for drive in order}.isdisjoint(blob.places[index])
        and view.waits.isdisjoint(drive.drive_id for drive in order[index : index + 1])
        and destination_of(view, blob.ref, index, blob.drives) is not None
    )


def _slots(view: View, drives: Collection[DriveId]) -> frozenset[bytes]:
    """Return the drives' slots, encoded as in the keys of damage marks."""
    places = view.placement.map.drives
    return frozenset(d.slot.to_bytes(2, "big") for d in places if d.drive_id in drives)


def destination_of(view: View, ref: BlobRef, index: int, taken: set[DriveId]) -> MapDrive | None:
    """Choose the drive for a missing shard, or return None if no drive is available.

    The first choice is its preferred drive, then the next live drive that is not in `taken`.
    """
    order = view.placement.write_order(BlobId(ref.blob), ref.k + ref.m)
    preferred = order[index : index + 1] + order[ref.k + ref.m :] + order[: ref.k + ref.m]
    for drive in preferred:
        if drive.drive_id in view.live and drive.drive_id not in taken:
            return drive
    return None
