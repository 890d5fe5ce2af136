"""Repair rebuilds missing shards and moves misplaced shards to their preferred drives.

Work comes from two sources. Nodes list the shards that they quarantined, and these are rebuilt
within seconds. A full shard scan compares the drives with the metadata after every start, when a
drive fails, returns or is replaced, and when a write had to skip a drive. Damage marks are deleted
*before* a scan, so a write that skips a drive during the scan makes a new mark and triggers another
scan.
"""

import contextlib
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import BlobRef
from gateway.objects.interface import Objects
from ops.keeper.blob_usage import BlobUsage, blob_ref_from_envelope, look_up_blob_usage
from ops.keeper.repair.blob_envelopes import StoredShard, read_blob_envelopes, read_stored_shard
from ops.keeper.repair.damaged_records import DamagedRecordRepair
from ops.keeper.repair.placement_view import (
    PlacementView,
    choose_destination,
    drive_order,
    encode_slots,
    is_stranded,
    movable_targets,
    target_drives,
)
from ops.keeper.repair.shard_rebuild import (
    RebuildDestination,
    RebuildSource,
    ShardRebuildError,
    geometry_of,
    rebuild_shard,
)
from ops.keeper.repair.shard_scan import LocatedBlob, ShardLocation, locate_blobs, scan_blobs
from ops.keeper.repair.tolerance_counts import RedundancyCounter, ToleranceCounts
from placement.cluster_map import MapDrive
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.membership.leadership import NO_TERM
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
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
SKIPPED_MAX = 1 << 16
"""The most unrepairable shards skipped per node. Their list must fit into one RPC message."""
MARKS_PER_TXN = 64
MARKS_PER_PAGE = 1000
SMALL_AT_ONCE = 8
"""The number of small blobs that are repaired concurrently, so that they share flushes.

Nodes admit fewer while clients are busy.
"""
RETRY_SECONDS = 20.0
RETRY_FACTOR = 10.0
"""The minimum delay before retrying an incomplete scan, as a multiple of that scan's duration.

A scan is incomplete if, for example, a node did not respond or a drive was full.
"""
QUARANTINE_POLL_SECONDS = 10.0
"""How often quarantined shards are repaired during a shard scan, which may take hours."""
NODE_RETRY_SECONDS = 3.0
NODE_SECONDS_MAX = 20.0
"""How long a shard scan waits for a registered node that does not respond.

This is longer than a dead node's lease, but shorter than the grace period of garbage, whose deleted
shards would otherwise count as lost.
"""

log = logging.getLogger("ostraka.keeper.repair")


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
    """The running scan's estimated number of blobs, or None if there is no estimate."""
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

    def pending_shard_count(self, live: frozenset[DriveId]) -> int:
        """Return the number of missing shards, but at least 1 if a `live` drive has not been
        scanned.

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
        view: Callable[[], PlacementView],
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
        self._restarts = 0
        self._metastore = metastore
        self._objects = objects
        self._nodes = nodes
        self._view = view
        self.progress = RepairProgress()
        self.redundancy = ToleranceCounts(metastore, objects, nodes, lambda: view().awaited, clock)
        """Receives the redundancy count of every complete scan."""
        self.damaged_records = DamagedRecordRepair(metastore, objects, nodes)
        self._fenced_nodes: set[str] = set()
        self._moved_some = False
        self._needs_retry = False
        self._retry_at = 0.0
        self._offline_during_scan: frozenset[DriveId] = frozenset()
        self._lost_during_scan: frozenset[DriveId] = frozenset()
        self._reported_at = 0.0
        self._skipped: dict[str, int] = {}
        """The number of quarantined shards that cannot be repaired at present, by node."""
        self._writable_at_last_scan: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the last complete scan began."""
        self._writable_at_previous_scan: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the second-to-last complete scan began."""
        self.unrepairable: set[BlobId] = set()
        """Blobs with a quarantined shard and too few shards left, known before any scan."""
        self.written_off: frozenset[DriveId] = frozenset()
        """Drives that were lost during the whole last scan and have not returned since."""

    async def work(self) -> bool:
        """Repair quarantined shards, then scan all shards if due. Return True after any work."""
        self._term = self._term_now()
        self._fenced_nodes.clear()  # a restarted node has forgotten the term
        busy = await self._repair_quarantined()
        view = self._view()
        live = view.live
        # An offline drive is no longer covered, so it is scanned again when it returns.
        self.progress.covered &= live
        self.written_off &= view.lost
        if (
            live - self.progress.covered
            # An offline drive is no longer waited for, so its shards must be rebuilt.
            or self.progress.unseen - view.awaited - live
            # A drive was lost. Without writes, no damage mark would report that.
            or (self._writable_at_last_scan & view.lost) - view.awaited
            or view.placement.map.epoch > self.progress.epoch
            or self._moved_some
            or self.redundancy.damaged > self.damaged_records.count
            or (self._needs_retry and self._clock.monotonic() >= self._retry_at)
            or await self.has_damage_marks(self._unwritable_slots(view))
        ):
            self.progress.due = True
        if self.progress.due:
            await self._scan_all_shards()
            busy = True
        return busy

    def restart(self) -> None:
        """Discard the results of earlier scans, because another keeper may have led since."""
        self._restarts += 1
        self.progress.covered = self.written_off = frozenset()
        self.progress.epoch = 0
        self.progress.due = True

    async def has_damage_marks(self, ignored_slots: frozenset[bytes] = frozenset()) -> bool:
        """Return whether a write has skipped a drive since the last shard scan began.

        Marks of drives that are waited for, and of the slots in `ignored_slots`, are ignored.
        """
        start, end = keys.DAMAGE, prefix_end(keys.DAMAGE)
        ignored_slots |= self._temporarily_offline_slots()
        limit = MARKS_PER_PAGE if ignored_slots else 1
        while True:
            found = await self._metastore.range(Range(start, end, limit=limit, keys_only=True))
            if any(keys.slot_of_damage_mark(kv.key) not in ignored_slots for kv in found.kvs):
                return True
            if not found.more:
                return False
            start = found.kvs[-1].key + b"\x00"

    def _temporarily_offline_slots(self) -> frozenset[bytes]:
        """Return the encoded map slots of the offline drives that are expected to come back."""
        view = self._view()
        return encode_slots(view, view.awaited)

    def _unwritable_slots(self, view: PlacementView) -> frozenset[bytes]:
        """Return the slots of drives that have been full or failed throughout the last two scans.

        Writes avoid these drives and lack no shards, but each still requests a scan with a damage
        mark, so an occasional scan is enough. Two scans are required because gateways learn of a
        failure slightly later.
        """
        if self._clock.monotonic() >= self._retry_at:
            return frozenset()
        drives = {drive.drive_id for drive in view.placement.map.drives}
        return encode_slots(
            view, drives - view.live - self._writable_at_last_scan - self._writable_at_previous_scan
        )

    async def _delete_damage_marks(self) -> None:
        """Delete the records of writes that skipped a drive. Concurrent ones stay for the next
        scan.
        """
        start, end = keys.DAMAGE, prefix_end(keys.DAMAGE)
        waited_for = self._temporarily_offline_slots()
        while True:
            page = await self._metastore.range(Range(start, end, limit=MARKS_PER_TXN))
            if not page.kvs:
                return
            marks = [kv for kv in page.kvs if keys.slot_of_damage_mark(kv.key) not in waited_for]
            if marks:
                await self._metastore.txn(
                    Txn(
                        compares=tuple(
                            key_unchanged_condition(kv.key, kv.mod_revision) for kv in marks
                        ),
                        success=tuple(DeleteRange(kv.key) for kv in marks),
                    )
                )
            start = page.kvs[-1].key + b"\x00"

    async def _scan_all_shards(self) -> None:
        began, restarts = self._clock.monotonic(), self._restarts
        self._needs_retry = False
        await self._delete_damage_marks()
        view = self._view()
        live, epoch, lost = view.live, view.placement.map.epoch, view.lost
        self._offline_during_scan, self._lost_during_scan = view.awaited, view.lost
        missing = unreadable = misplaced = 0
        moved_before = self.progress.moved
        self.progress.examined = 0
        self.progress.expected = self.progress.known or None
        tolerance: int | None = None
        counter = RedundancyCounter()
        unlisted = 0
        self.damaged_records.begin()

        def cannot_be_read(manifest: BlobRef, error: Exception) -> None:
            nonlocal unlisted
            unlisted += 1
            self._needs_retry = True
            log.info("part table %s cannot be read: %s", manifest.blob.hex(), error)

        async for refs in scan_blobs(
            self._metastore, self._objects, cannot_be_read, self.damaged_records.note
        ):
            awaited = self._view().awaited
            found = await self._locate(refs)
            found.sort(key=lambda blob: blob.tolerance)  # least remaining tolerance first
            view, settled, others = self._observe_view(), list[LocatedBlob](), list[LocatedBlob]()
            for blob in found:
                (settled if blob.is_correctly_placed(drive_order(view, blob)) else others).append(
                    blob
                )
            for some in (settled, *_concurrent_batches(others)):
                if some is not settled:
                    await gather_all(map(self._repair_blob, some))
                    misplaced += sum([self._count_misplaced(blob) for blob in some])
                for blob in some:
                    counter.add(self._include_offline_locations(blob, awaited))
                    self.progress.examined += 1
                    self.progress.walked += 1
                    left = blob.tolerance
                    missing += blob.ref.m - left
                    unreadable += left < 0
                    tolerance = left if tolerance is None else min(tolerance, left)
            # This comes after locating the page's blobs, or blobs deleted during the delay would
            # count as lost.
            if self._clock.monotonic() - self._reported_at >= QUARANTINE_POLL_SECONDS:
                with contextlib.suppress(PeerUnavailable):
                    await self._repair_quarantined()
        # The blobs of records that were just repaired are examined in the next scan.
        self._needs_retry = await self.damaged_records.repair() or self._needs_retry
        self.redundancy.damaged = 0
        if restarts != self._restarts:
            return
        self.redundancy.take(counter, began)
        # A drive that was offline during the scan, however briefly, may hold missing shards: scan
        # again.
        now = self._view()
        self.progress.covered = (
            (live & now.live) - self._offline_during_scan - self._lost_during_scan
        )
        self._writable_at_last_scan, self._writable_at_previous_scan = (
            live,
            self._writable_at_last_scan,
        )
        self.progress.unseen = self._offline_during_scan
        self.written_off = (lost & now.lost) - self._offline_during_scan
        self.progress.due = (
            bool(now.live - self.progress.covered) or now.placement.map.epoch > epoch
        )
        self.progress.epoch = epoch
        self.progress.known, self.progress.expected = self.progress.examined, None
        self.progress.misplaced = misplaced
        # A move may have made room for another. If nothing moved, scanning again would not help.
        self._moved_some = misplaced > 0 and self.progress.moved > moved_before
        ended = self._clock.monotonic()
        self._retry_at = ended + max(RETRY_SECONDS, RETRY_FACTOR * (ended - began))
        self.progress.missing = missing
        self.progress.unreadable = unreadable
        self.progress.unlisted = unlisted
        self.progress.tolerance = tolerance

    async def _locate(self, refs: Sequence[BlobRef]) -> list[LocatedBlob]:
        """Locate the shards of the blobs. Raises PeerUnavailable.

        An unresponsive node is retried until it responds or is no longer registered. Restarting the
        scan instead could starve the last blobs.
        """
        end = self._clock.monotonic() + NODE_SECONDS_MAX
        while True:
            try:
                return await locate_blobs(refs, await self._fence_nodes())
            except PeerUnavailable as error:
                if self._clock.monotonic() >= end:
                    raise
                log.info("the shard scan is waiting for a node: %s", error)
            await self._clock.sleep(NODE_RETRY_SECONDS)
            self._fenced_nodes.clear()  # the node may have restarted

    def _observe_view(self) -> PlacementView:
        """Return the current view, and note which drives are offline or lost in this scan."""
        view = self._view()
        self._offline_during_scan |= view.awaited
        self._lost_during_scan |= view.lost
        return view

    async def _repair_blob(self, blob: LocatedBlob) -> None:
        """Rebuild a blob's missing shards, and move misplaced shards to their preferred drives."""
        view = self._observe_view()
        order = drive_order(view, blob)
        if blob.is_correctly_placed(order):
            return
        for index in blob.missing:
            if index >= len(order) or order[index].drive_id not in view.awaited:
                await self._try_rebuild(blob, index)
        targets = target_drives(view, blob, order)
        moving = movable_targets(blob, targets)
        await self._move_to_targets(blob, moving)
        for index, drives in blob.drives_by_index.items():
            if not drives or (index in targets and targets[index].drive_id in drives):
                continue
            if not blob.has_exclusive_drive(index) or (
                index not in moving and is_stranded(view, blob, index)
            ):
                await self._try_rebuild(blob, index)

    def _include_offline_locations(
        self, blob: LocatedBlob, awaited: frozenset[DriveId]
    ) -> LocatedBlob:
        """Return the blob's locations as if the offline drives in `awaited` still held their
        shards.
        """
        if not awaited or not blob.missing:
            return blob
        order = drive_order(self._view(), blob)
        shards = dict(blob.shards)
        for index in blob.missing:
            if index < len(order) and order[index].drive_id in awaited:
                shards[index] = [ShardLocation(order[index].node, order[index].drive_id)]
        return LocatedBlob(blob.ref, shards)

    async def _move_to_targets(self, blob: LocatedBlob, targets: Mapping[int, MapDrive]) -> None:
        """Store the shards on their target drives, and only then delete their other copies.

        A copy that is already on its target drive is verified first. That happens when a drive that
        was marked out returns after its shards were rebuilt.
        """
        try:
            for index, drive in targets.items():
                held = blob.shards[index]
                kept = next((h for h in held if h.drive == drive.drive_id), None)
                if kept is None:
                    self._count_move(await self._rebuild(blob, index, drive))
                elif len(held) > 1 and not await self._is_intact(blob, index, kept):
                    raise ShardRebuildError(
                        f"shard {index} on its preferred drive failed verification"
                    )
            for index, drive in targets.items():
                await self._delete_other_copies(blob, index, drive.drive_id)
        except (ShardRebuildError, PeerUnavailable) as error:
            self._needs_retry = True
            log.debug("shards of %s were not moved: %s", blob.ref.blob.hex(), error)

    async def _is_intact(self, blob: LocatedBlob, index: int, location: ShardLocation) -> bool:
        """Return whether a shard is intact and its drive is fully readable at this moment.

        A drive that is rebuilding its index also lists deleted shards, and the view may be slightly
        out of date.
        """
        node, shard = self._nodes[location.node], ShardId(BlobId(blob.ref.blob), index)
        conditions = {report.drive: report.condition for report in await node.reports()}
        if conditions.get(location.drive) not in READABLE:
            return False
        (info,) = await node.stat([(location.drive, shard)], verify=True)
        return isinstance(info, ShardInfo)

    async def _delete_other_copies(self, blob: LocatedBlob, index: int, kept: DriveId) -> None:
        held = blob.shards[index]
        shard = ShardId(BlobId(blob.ref.blob), index)
        for location in [location for location in held if location.drive != kept]:
            if self._term == NO_TERM or self._term_now() != self._term:
                raise ShardRebuildError(
                    "surplus copies of the shard were not deleted, because this keeper may no "
                    "longer be the leader"
                )
            await self._nodes[location.node].delete_surplus(self._term, [(location.drive, shard)])
            held.remove(location)

    def _count_move(self, size_bytes: int) -> None:
        self.progress.moved += 1
        self.progress.moved_bytes += size_bytes

    def _count_misplaced(self, blob: LocatedBlob) -> int:
        """Count the shards that are on an excluded drive or could move to their preferred one."""
        view = self._view()
        order = drive_order(view, blob)
        if blob.is_correctly_placed(order):
            return 0
        takers = {drive.drive_id for drive in order}
        moving = movable_targets(blob, target_drives(view, blob, order))
        count = 0
        for index, held in blob.shards.items():
            for location in held:
                is_misplaced = index in moving and location.drive != moving[index].drive_id
                count += is_misplaced or location.drive not in takers
        return count

    async def _try_rebuild(self, blob: LocatedBlob, index: int) -> None:
        """Rebuild a shard on a drive without shards of the blob, then delete its other copies."""
        is_moved = bool(blob.shards.get(index))
        try:
            drive = self._choose_rebuild_drive(blob, index)
            size_bytes = await self._rebuild(blob, index, drive)
            if is_moved:
                self._count_move(size_bytes)
                await self._delete_other_copies(blob, index, drive.drive_id)
            else:
                self.progress.rebuilt += 1
        except (ShardRebuildError, PeerUnavailable) as error:
            self._needs_retry = True
            log.debug("shard %d of %s was not rebuilt: %s", index, blob.ref.blob.hex(), error)

    def _choose_rebuild_drive(self, blob: LocatedBlob, index: int) -> MapDrive:
        drive = choose_destination(self._view(), blob.ref, index, blob.drives)
        if drive is None:
            raise ShardRebuildError("no drive is available for the shard")
        return drive

    async def _rebuild(self, blob: LocatedBlob, index: int, drive: MapDrive) -> int:
        """Rebuild a shard on `drive`, and return its size in bytes. Raises ShardRebuildError."""
        sources = {
            i: RebuildSource(self._nodes[held[0].node], held[0].drive, i)
            for i, held in blob.shards.items()
            if held
        }
        if len(sources) < blob.ref.k:
            raise ShardRebuildError(
                f"only {len(sources)} of the {blob.ref.k} required shards are left"
            )
        envelope = await self._build_shard_envelope(blob.ref, list(sources.values()), index)
        node = (await self._fence_nodes()).get(drive.node)
        if node is None:
            raise ShardRebuildError(f"node {drive.node} has just gone offline")
        size_bytes = await rebuild_shard(
            blob.ref, sources, RebuildDestination(node, drive.drive_id, index, envelope)
        )
        blob.shards.setdefault(index, []).append(ShardLocation(drive.node, drive.drive_id))
        return size_bytes

    async def _build_shard_envelope(
        self, ref: BlobRef, sources: Sequence[RebuildSource], index: int
    ) -> bytes:
        """Build the envelope of a rebuilt shard from those of the source shards.

        Two sources that agree, or a single remaining one, are enough. Otherwise all shards and the
        metadata are consulted.
        """
        blob = BlobId(ref.blob)
        first: StoredShard | None = None
        for source in sources:
            held = await read_stored_shard(source.node, source.drive, ShardId(blob, source.index))
            if held is None or not held.belongs_to(ref):
                continue
            if first is not None:
                if held.owner != first.owner:
                    first = None
                break
            first = held
        envelope = await self._find_used_envelope(blob) if first is None else first.envelope
        if envelope is None or blob_ref_from_envelope(envelope) != ref:
            raise ShardRebuildError(
                "cannot rebuild the shard's header: the headers of the blob's other shards are "
                "missing or inconsistent"
            )
        return encode_envelope(msgspec.structs.replace(envelope, index=index))

    async def _fence_nodes(self) -> Mapping[str, NodeInterface]:
        """Send this keeper's term to the current nodes, and return them. Raises PeerUnavailable.

        From then on, a keeper of an earlier term cannot delete shards on these nodes.
        """
        nodes = dict(self._nodes)
        for name in sorted(nodes.keys() - self._fenced_nodes):
            await nodes[name].begin_term(self._term)
            self._fenced_nodes.add(name)
        return nodes

    async def _repair_quarantined(self) -> bool:
        """Rebuild or drop the shards that nodes have quarantined, and return whether there were
        any.

        Each round skips the shards that earlier rounds could not repair, and starts over at the end
        of the list.
        """
        busy = False
        left = 0
        self._reported_at = self._clock.monotonic()
        for name, node in (await self._fence_nodes()).items():
            skipped = self._skipped.get(name, 0)
            reported = await node.damaged(skipped + DAMAGED_PER_ROUND)
            stuck = len(reported[:skipped])
            for drive, shard in reported[skipped:]:
                try:
                    await self._repair_quarantined_shard(node, drive, shard)
                    busy = True
                except (ShardRebuildError, PeerUnavailable) as error:
                    stuck += 1
                    log.info(
                        "damaged shard %d of blob %s was not repaired: %s",
                        shard.index,
                        shard.blob.hex(),
                        error,
                    )
            self._skipped[name] = stuck if len(reported) > skipped and stuck < SKIPPED_MAX else 0
            left += stuck
        self.progress.reported = left
        if not left:
            self.unrepairable.clear()
        return busy

    async def _repair_quarantined_shard(
        self, node: NodeInterface, drive: DriveId, shard: ShardId
    ) -> None:
        envelope = await self._find_used_envelope(shard.blob)
        if envelope is None:
            self.unrepairable.discard(shard.blob)
        else:
            (blob,) = await locate_blobs(
                [blob_ref_from_envelope(envelope)], await self._fence_nodes()
            )
            if blob.tolerance >= 0:
                self.unrepairable.discard(shard.blob)
            elif len(self.unrepairable) < SKIPPED_MAX:
                self.unrepairable.add(shard.blob)
            if shard.index in blob.missing:
                await self._rebuild(
                    blob, shard.index, self._choose_rebuild_drive(blob, shard.index)
                )
                self.progress.rebuilt += 1
            else:  # a returning drive may have brought a duplicate, and no scan is due for that
                await self._repair_blob(blob)
        # The shard is rebuilt elsewhere, unused, or unidentifiable. A scan finds missing shards
        # from the records, so the quarantine entry is no longer needed. A shard that was rebuilt on
        # the same drive has replaced its entry and must not be deleted.
        (infos,) = await node.locate([shard.blob])
        if not any(info.drive == drive and info.shard == shard for info in infos):
            await node.delete_surplus(self._term, [(drive, shard)])

    async def _find_used_envelope(self, blob: BlobId) -> ShardEnvelope | None:
        """Return the blob's most common envelope whose owner still uses it, or None."""
        now_ms = self._clock.now_ms()
        for group in (await read_blob_envelopes(self._nodes, blob)).by_owner:
            envelope = group[0].envelope
            if group[0].belongs_to(blob_ref_from_envelope(envelope)) and (
                await look_up_blob_usage(self._metastore, envelope, now_ms=now_ms) is BlobUsage.USED
            ):
                return envelope
        return None


def _concurrent_batches(found: Sequence[LocatedBlob]) -> list[list[LocatedBlob]]:
    """Split blobs, in order, into batches to repair concurrently. Large blobs go alone."""
    groups: list[list[LocatedBlob]] = []
    was_small = False
    for blob in found:
        is_small = geometry_of(blob.ref).shard_size_bytes <= SEGMENT_SHARD_SIZE_BYTES_MAX
        if not (is_small and was_small) or len(groups[-1]) == SMALL_AT_ONCE:
            groups.append([])
        groups[-1].append(blob)
        was_small = is_small
    return groups
