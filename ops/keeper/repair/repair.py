"""Repair: rebuilds missing shards where they belong.

Two sources of work. Nodes remember shards that they quarantined: those are rebuilt within seconds.
And the whole inventory is compared with the metadata after every start, when a drive failed, came
back or was replaced, and when a write had to leave a drive out. Damage marks are removed *before* such
an inventory is taken: a write that needs one while it runs makes a new mark, and so a new inventory.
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
"""Of a node's damaged shards that cannot be rebuilt so many are passed over: one message names them."""
MARKS_PER_TXN = 64
MARKS_PER_PAGE = 1000
SMALL_AT_ONCE = 8
"""Blobs of small shards that are mended at once: they mostly wait for flushes, and share them. Nodes let
fewer begin while clients are busy."""
AGAIN_SECONDS = 20.0
AGAIN_FACTOR = 10.0
"""After an inventory in which something could not be done (a node did not answer, a drive was
full) the next one comes so long later, and not before so many times as long as it took."""
REPORTED_SECONDS = 10.0
"""While an inventory runs, which may take hours, shards that were set aside are looked for so often."""
NODE_AGAIN_SECONDS = 3.0
NODE_SECONDS_MAX = 20.0
"""An inventory waits so long for a node that is registered and does not answer: longer than the lease of one that
died, and not so long that garbage is deleted meanwhile, which would be taken for lost."""

log = logging.getLogger("ostraka.keeper.repair")


@dataclass(frozen=True, slots=True)
class View:
    """The cluster as the keeper sees it now: placement and the drives that take writes. Those it
    `waits` for are away and may come back: what they hold is not rebuilt elsewhere. Of those `lost`
    their own nodes say that they cannot be used."""

    placement: Placement
    live: frozenset[DriveId]
    waits: frozenset[DriveId] = frozenset()
    lost: frozenset[DriveId] = frozenset()

    @property
    def takers(self) -> int:
        """How many drives new shards go to: not those that the map has emptied or given up, though
        they be there."""
        drives = self.placement.map.drives
        return sum(takes_writes(drive) and drive.drive_id in self.live for drive in drives)


@dataclass(slots=True)
class RepairProgress:
    """What the gauges show. `due` while an inventory is wanted or running; `covered` are the drives
    that the last whole inventory counted on; `reported` shards were set aside and not rebuilt yet;
    `misplaced` ones lie where the map of `epoch`, under which it ran, does not want them. `unseen`
    drives were away meanwhile and may come back: what they hold, nobody has seen. `unlisted` objects
    have a list of parts that could not be read: where those are, nobody knows."""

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
    """Blobs that all inventories looked at."""
    expected: int | None = None
    """Blobs that the one under way will look at, by the one before; None while there is none, or
    none was before."""
    known: int = 0
    """Blobs of the last whole inventory."""

    @property
    def unwalked(self) -> int | None:
        """Blobs that the inventory has still to look at; None while that is not known."""
        if not self.due:
            return 0
        return None if self.expected is None else max(self.expected - self.examined, 0)

    @property
    def pending(self) -> int:
        """Shards known to be missing; at least 1 until an inventory says that there are none."""
        known = max(self.missing, self.reported)
        return max(known, 1) if self.due else known

    def pending_with(self, live: frozenset[DriveId]) -> int:
        """The same when these drives are in use now: one that no inventory has counted on yet (it
        may have come back empty a moment ago) is not known to hold what it should."""
        return max(self.pending, 1) if live - self.covered else self.pending


class Repair:
    """The duty. `view` tells the present map and drives."""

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
        """`term` names the unbroken time for which no other keeper was at it; `NO_TERM` when one may
        be now. Asked before a shard of a blob in use is deleted, and told to nodes, which refuse
        what comes late: who stood still for a while knows an older map than who leads now."""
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
        """Takes the count of every whole inventory."""
        self.damaged_records = DamagedRecords(metastore, objects, nodes)
        self._told: set[str] = set()
        self._moved_some = False
        self._hindered = False
        self._again_at = 0.0
        self._away_meanwhile: frozenset[DriveId] = frozenset()
        self._lost_meanwhile: frozenset[DriveId] = frozenset()
        self._reported_at = 0.0
        self._passed: dict[str, int] = {}
        """By node: so many of the shards that it has set aside cannot be settled now."""
        self._relied_on: frozenset[DriveId] = frozenset()
        """Drives that took writes when the last whole inventory began."""
        self._relied_on_before: frozenset[DriveId] = frozenset()
        """And the one before."""
        self.unrepairable: set[BlobId] = set()
        """Blobs with a reported shard that have too few shards left. A failed read shows here before any inventory."""
        self.written_off: frozenset[DriveId] = frozenset()
        """Drives that were lost during all of the last complete inventory and have not come back since."""

    async def work(self) -> bool:
        """One round: reported damage, then, if it is due, a whole inventory. True if it found work."""
        self._term = self._term_now()
        self._told.clear()  # a node that restarts forgets
        busy = await self._reported()
        view = self._view()
        live = view.live
        # A drive that went is counted on no more: when it comes back, what it holds is looked at.
        self.progress.covered &= live
        self.written_off &= view.lost
        if (
            live - self.progress.covered
            # Not waited for any longer, and not back: what it held is to be rebuilt.
            or self.progress.unseen - view.waits - live
            # Where nobody writes no mark tells of it.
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
        """Another keeper may have led meanwhile: what was seen before counts no more."""
        self._beginnings += 1
        self.progress.covered = self.written_off = frozenset()
        self.progress.epoch = 0
        self.progress.due = True

    async def marks(self, passed_over: frozenset[bytes] = frozenset()) -> bool:
        """Whether a write has left a drive out since the last inventory began, other than those that are
        waited for or `passed_over`."""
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
        """As they end the keys of marks. Such marks stay until the drive is back, or out."""
        view = self._view()
        return _slots(view, view.waits)

    def _slots_done_without(self, view: View) -> frozenset[bytes]:
        """Likewise, of drives that took no writes when the last two inventories began, nor do now: they are
        full, or have failed. Writes are planned without them, and lack nothing, but every one leaves its
        mark: one inventory in a while does for all. Two, since gateways learn of it a moment later."""
        if self._clock.monotonic() >= self._again_at:
            return frozenset()
        drives = {drive.drive_id for drive in view.placement.map.drives}
        return _slots(view, drives - view.live - self._relied_on - self._relied_on_before)

    async def _forget_marks(self) -> None:
        """One pass over the marks: those that writes put meanwhile stay, for the next inventory."""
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
            log.info("the list of parts %s: %s", manifest.blob.hex(), error)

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
            # Not before the blobs were looked for: what was deleted meanwhile would be taken for lost.
            if self._clock.monotonic() - self._reported_at >= REPORTED_SECONDS:
                with contextlib.suppress(PeerUnavailable):
                    await self._reported()
        # What a record names that was mended just now is looked at next time.
        self._hindered = await self.damaged_records.mend() or self._hindered
        self.census.damaged = 0
        if beginnings != self._beginnings:
            return
        self.census.take(counting, began)
        # A drive that came back meanwhile, however short it was away, may hold what was missing: look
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
        # Where one made room, another may follow; where none could move, trying again is idle.
        self._moved_some = misplaced > 0 and self.progress.moved > moved_before
        ended = self._clock.monotonic()
        self._again_at = ended + max(AGAIN_SECONDS, AGAIN_FACTOR * (ended - began))
        self.progress.missing = missing
        self.progress.unreadable = unreadable
        self.progress.unlisted = unlisted
        self.progress.tolerance = tolerance

    async def _find(self, refs: Sequence[BlobRef]) -> list[Found]:
        """Where the blobs are. A node that does not answer is asked again, until it does or is not registered any
        more: were the inventory to begin anew, the last blobs might never have their turn. Raises
        PeerUnavailable."""
        end = self._clock.monotonic() + NODE_SECONDS_MAX
        while True:
            try:
                return await find(refs, await self._nodes_told())
            except PeerUnavailable as error:
                if self._clock.monotonic() >= end:
                    raise
                log.info("the inventory waits for a node: %s", error)
            await self._clock.sleep(NODE_AGAIN_SECONDS)
            self._told.clear()  # it may have started anew

    def _seen(self) -> View:
        """The present view. The inventory remembers which drives were away, or could not be used."""
        view = self._view()
        self._away_meanwhile |= view.waits
        self._lost_meanwhile |= view.lost
        return view

    async def _complete(self, blob: Found) -> None:
        """Rebuild what a blob misses, and bring home what lies elsewhere."""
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
        """The blob as it will be found when the drives are back that were waited for when it was looked
        for. The census leaves out what they hold for as long as they are away."""
        if not waits or not blob.missing:
            return blob
        order = _order(self._view(), blob)
        shards = dict(blob.shards)
        for index in blob.missing:
            if index < len(order) and order[index].drive_id in waits:
                shards[index] = [Holding(order[index].node, order[index].drive_id)]
        return Found(blob.ref, shards)

    async def _bring_home(self, blob: Found, seats: Mapping[int, MapDrive]) -> None:
        """Store these shards at home, beside whatever is there; only then those elsewhere go. Where
        one was at home already (a drive that was given up brings back what was rebuilt meanwhile),
        it is looked at before."""
        try:
            for index, drive in seats.items():
                held = blob.shards[index]
                kept = next((h for h in held if h.drive == drive.drive_id), None)
                if kept is None:
                    self._moved(await self._rebuild(blob, index, drive))
                elif len(held) > 1 and not await self._is_whole(blob, index, kept):
                    raise NotRebuilt(f"shard {index} at home cannot be relied on")
            for index, drive in seats.items():
                await self._delete_elsewhere(blob, index, drive.drive_id)
        except (NotRebuilt, PeerUnavailable) as error:
            self._hindered = True
            log.debug("shards of %s stay where they are: %s", blob.ref.blob.hex(), error)

    async def _is_whole(self, blob: Found, index: int, holding: Holding) -> bool:
        """While its index is made anew a drive also tells of shards that were deleted there: that it
        reads later. What we know of its condition is some moments old."""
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
                raise NotRebuilt("another keeper may lead now")
            await self._nodes[holding.node].delete_surplus(self._term, [(holding.drive, shard)])
            held.remove(holding)

    def _moved(self, size_bytes: int) -> None:
        self.progress.moved += 1
        self.progress.moved_bytes += size_bytes

    def _misplaced(self, blob: Found) -> int:
        """Shards on a drive that the newest map leaves out, or away from a home that they can go to."""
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
        """Rebuild one shard on a drive that has none of the blob; then delete others of its index."""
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
            log.debug("shard %d of %s is not rebuilt: %s", index, blob.ref.blob.hex(), error)

    def _free_drive(self, blob: Found, index: int) -> MapDrive:
        drive = destination_of(self._view(), blob.ref, index, blob.drives)
        if drive is None:
            raise NotRebuilt("no drive is free for it")
        return drive

    async def _rebuild(self, blob: Found, index: int, drive: MapDrive) -> int:
        """One shard more, on that drive; its bytes. Raises NotRebuilt."""
        sources = {
            i: Source(self._nodes[held[0].node], held[0].drive, i)
            for i, held in blob.shards.items()
            if held
        }
        if len(sources) < blob.ref.k:
            raise NotRebuilt(f"{len(sources)} of {blob.ref.k} shards are left")
        envelope = await self._envelope(blob.ref, list(sources.values()), index)
        node = (await self._nodes_told()).get(drive.node)
        if node is None:
            raise NotRebuilt(f"node {drive.node} has just gone")
        size_bytes = await rebuild_shard(
            blob.ref, sources, Destination(node, drive.drive_id, index, envelope)
        )
        blob.shards.setdefault(index, []).append(Holding(drive.node, drive.drive_id))
        return size_bytes

    async def _envelope(self, ref: BlobRef, sources: Sequence[Source], index: int) -> bytes:
        """For shard `index`: what two others say alike, or the only one. Where two disagree all are heard,
        and the metadata."""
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
            raise NotRebuilt("no envelope of the blob can be relied on")
        return encode_envelope(msgspec.structs.replace(envelope, index=index))

    async def _nodes_told(self) -> Mapping[str, NodeInterface]:
        """The nodes there are now, once each knows of our term: no keeper of an earlier one deletes
        what we see or store there from then on. Raises PeerUnavailable."""
        nodes = dict(self._nodes)
        for name in sorted(nodes.keys() - self._told):
            await nodes[name].begin_term(self._term)
            self._told.add(name)
        return nodes

    async def _reported(self) -> bool:
        """Rebuild shards that nodes have set aside, and forget those of blobs nobody uses. A round goes on
        behind those that the one before could not settle; behind the last it is their turn again."""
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
            else:  # there may be a second one, which its drive brought back: no inventory is due
                await self._complete(blob)
        # Rebuilt elsewhere, unused, or without a shard that says what it was: an inventory finds
        # what is missing by the records, so the note on the drive has done its duty. A shard that
        # was rebuilt on the same drive took its note away itself, and must not be deleted.
        (infos,) = await node.locate([shard.blob])
        if not any(info.drive == drive and info.shard == shard for info in infos):
            await node.delete_surplus(self._term, [(drive, shard)])

    async def _describe(self, blob: BlobId) -> ShardEnvelope | None:
        """What most shards of a blob say that is left, of those whose owner uses it; None when no owner
        does."""
        now_ms = self._clock.now_ms()
        for group in (await envelopes_of(self._nodes, blob)).by_owner:
            envelope = group[0].envelope
            if group[0].is_of(ref_of(envelope)) and (
                await usage_of(self._metastore, envelope, now_ms=now_ms) is Usage.USED
            ):
                return envelope
        return None


def _together(found: Sequence[Found]) -> list[list[Found]]:
    """In their order, those that are mended at once."""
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
    """The drives of the blob's shards, by index, as the present map wants them."""
    return view.placement.write_order(BlobId(blob.ref.blob), blob.ref.k + blob.ref.m)


def _seats(view: View, blob: Found, order: Sequence[MapDrive]) -> dict[int, MapDrive]:
    """The homes of a blob's shards, by index, that take writes or are known to hold theirs."""
    lies = blob.places
    return {
        index: drive
        for index, drive in enumerate(order[: blob.ref.k + blob.ref.m])
        if drive.drive_id in view.live
        or (drive.drive_id in lies.get(index, ()) and drive.drive_id not in view.waits)
    }


def _going_home(blob: Found, seats: Mapping[int, MapDrive]) -> dict[int, MapDrive]:
    """Those of them where the shard can lie, and nowhere else."""
    homes = {index: drive.drive_id for index, drive in seats.items()}
    return {index: seats[index] for index in relocatable(blob.places, homes)}


def _is_stranded(view: View, blob: Found, index: int) -> bool:
    """Whether a shard lies only on drives that the map empties or has given up, and can go elsewhere
    but not home, where that is full, say. One that is waited for it waits for, too."""
    order = _order(view, blob)
    return (
        {drive.drive_id for drive in order}.isdisjoint(blob.places[index])
        and view.waits.isdisjoint(drive.drive_id for drive in order[index : index + 1])
        and destination_of(view, blob.ref, index, blob.drives) is not None
    )


def _slots(view: View, drives: Collection[DriveId]) -> frozenset[bytes]:
    """Of these drives, as they end the keys of damage marks."""
    places = view.placement.map.drives
    return frozenset(d.slot.to_bytes(2, "big") for d in places if d.drive_id in drives)


def destination_of(view: View, ref: BlobRef, index: int, taken: set[DriveId]) -> MapDrive | None:
    """Where a missing shard goes: its own place, else the next live drive that has no shard of the
    blob; None when there is none."""
    order = view.placement.write_order(BlobId(ref.blob), ref.k + ref.m)
    preferred = order[index : index + 1] + order[ref.k + ref.m :] + order[: ref.k + ref.m]
    for drive in preferred:
        if drive.drive_id in view.live and drive.drive_id not in taken:
            return drive
    return None
