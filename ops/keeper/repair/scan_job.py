"""The shard scan, which verifies against the metadata that every blob is complete and in place.

The range leaders repair what they can see on the drives. Only the records show a blob that has no
shard left, or one that lacks its last shards for no visible reason. So one keeper waits for the
range leaders, and then looks up the shards of every blob in the metadata. It rebuilds the odd
missing shard itself, and asks the range leaders for anything more. It never deletes a shard. Its
result is what status reports, and what allows an epoch to close.

A scan runs when the map changes, when a drive fails or is replaced, and when a drive returns without
proof that it has kept its shards. While the scan's checkpoint holds (`catch_up`), a restart, a change of
the map's schemes or a write that skips a drive needs no scan. Without one, they do: damage marks are
deleted *before* the records are read, so a write that skips a drive during the scan makes a new mark
and triggers another scan.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial

import msgspec

from gateway.metadata.records import BlobRef
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.framework.roster import KeeperReport
from ops.keeper.repair import damage_marks
from ops.keeper.repair.blob_repair import BlobRepair
from ops.keeper.repair.catch_up.follower import (
    CatchUp,
    CatchUpContext,
    CheckpointLost,
    discard_checkpoint,
)
from ops.keeper.repair.catch_up.map_layouts import is_layout_unchanged_since
from ops.keeper.repair.catch_up.records import ScanSummary
from ops.keeper.repair.catch_up.rules import CHECKPOINT_FORMAT, why_checkpoint_is_unusable
from ops.keeper.repair.damaged_records import DamagedRecordRepair
from ops.keeper.repair.placement_view import (
    PlacementView,
    count_misplaced,
    drive_order,
    encode_slots,
    needs_moves,
    rebuildable_shards,
    with_offline_locations,
)
from ops.keeper.repair.ranges.records import RangeRequest, has_open_requests, post_requests
from ops.keeper.repair.scan_state import (
    SavedScan,
    ScanFindings,
    ScanProgress,
    load_scan,
    save_scan,
)
from ops.keeper.repair.shard_scan import (
    PAGE_BLOBS,
    BlobPage,
    LocatedBlob,
    ScanPosition,
    blobs_per_lookup,
    check_placement,
    locate_blobs,
    scan_blob_pages,
)
from ops.keeper.repair.tolerance_counts import RedundancyCounter, ToleranceCounts
from placement.cluster_map import DriveState
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface

STEP_TIME_LIMIT_SECONDS = 1.0
SAVE_INTERVAL_SECONDS = 20.0
REQUEST_POLL_SECONDS_MIN = 0.02
REQUEST_POLL_SECONDS_MAX = 0.5
RETRY_SECONDS = 20.0
"""The delay before an incomplete scan is retried for the first time, because the cause may be brief.

A scan is incomplete if, for example, a node did not respond or a drive was full.
"""
RETRY_FACTOR = 10.0
"""The minimum delay before each further retry, as a multiple of the last scan's duration."""
NODE_RETRY_SECONDS = 1.0
NODE_WAIT_SECONDS_MAX = 20.0
"""How long a registered node may fail to respond before that is reported as a failure of the job."""
ABSENCE_WAIT_SECONDS_MAX = 900.0
BLOBS_PER_SECOND = 10_000
"""About how fast a scan is. It waits for an absent drive for as long as starting over would take."""
REBUILDS_BEFORE_DELEGATING = 16
"""The number of missing shards per drive at which the scan hands their rebuild to all keepers."""
MOVES_BEFORE_DELEGATING = 16
"""The number of misplaced blobs at which the scan has all keepers search for the others.

Naming them page by page takes half a second per page, because the other keepers poll for requests.
Each further search needs this many times as many blobs, because a search may not help.
"""

log = logging.getLogger("ostraka.keeper.repair")


class _RunningScan(msgspec.Struct):
    """A running shard scan. `findings` is None while it first waits for all keepers' repairs."""

    save_at: float
    moved_before: int
    view: tuple[object, ...]
    """The state of the drives when the keepers were last asked to finish their repairs."""
    waiting_since: float | None
    """When the keepers were last asked to finish their repairs, or None if they have finished."""
    findings: ScanFindings | None = None
    counter: RedundancyCounter = msgspec.field(default_factory=RedundancyCounter)
    began: float = 0.0
    node_runs: Mapping[str, bytes] = msgspec.field(default_factory=dict)
    walk_seconds: float = 0.0
    unreachable_since: float | None = None
    missing_by_slot: Counter[int] = msgspec.field(default_factory=Counter)
    requested_slots: set[int] = msgspec.field(default_factory=set)
    """The drives whose missing shards this scan has already asked the keepers to rebuild."""
    misplaced_blobs: int = 0
    search_at_blobs: int = MOVES_BEFORE_DELEGATING
    """The value of `misplaced_blobs` at which the keepers are next asked to search for more."""
    is_page_handed_over: bool = False
    """Whether the keepers were already asked to move the misplaced shards of the current page."""
    proven_position: ScanPosition = ScanPosition()
    """The scan's position at the last checkpoint. A drive may lose the repairs since, unnoticed."""
    paused_at: float | None = None


class ShardScan:
    """The background job that runs shard scans, in steps."""

    def __init__(
        self,
        context: CatchUpContext,
        *,
        view: Callable[[], PlacementView],
        read_totals: Callable[[], Awaitable[KeeperReport]],
    ) -> None:
        """`read_totals` adds up the current reports of all range leaders."""
        self._context = context
        self._metastore = metastore = context.metastore
        self._objects = objects = context.objects
        self._nodes = nodes = context.nodes
        self._clock = context.clock
        self._repairs = context.repairs
        self._view = view
        self._read_totals = read_totals
        self._on_request = context.on_request
        self._led = context.led
        self._node_runs = context.node_runs
        self._catch_up: CatchUp | None = None
        self._is_checkpoint_loaded = False
        self.progress = ScanProgress()
        self.redundancy = ToleranceCounts(
            context, view, self._catch_up_after_clean_scan, self._adopt_count
        )
        """The count of blobs by how many drives they can lose. Every complete scan updates it."""
        self.damaged_records = DamagedRecordRepair(metastore, objects, nodes)
        self._scan: _RunningScan | None = None
        self._restarts = 0
        self._may_resume = True
        self._is_saved = False
        self._moved_some = False
        self._needs_retry = False
        self._retry_at = 0.0
        self._slow: frozenset[DriveId] = frozenset()
        """The drives that have been slow at some time since the last scan began."""
        self._writable_at_last_scan: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the last complete scan began."""
        self._writable_at_previous_scan: frozenset[DriveId] = frozenset()
        """The drives that accepted writes when the second-to-last complete scan began."""

    def restart(self) -> None:
        """Discard the results of earlier scans, because another keeper may have led since."""
        self._restarts += 1
        self._scan, self._may_resume = None, True
        self._catch_up, self._is_checkpoint_loaded = None, False
        self.progress.covered = self.progress.written_off = frozenset()
        self.progress.epoch = 0
        self.progress.due = True

    def has_work(self) -> bool:
        """Return whether a scan may become due without a drive change or a degraded write."""
        return (
            self.progress.due
            or self._moved_some
            or self._needs_retry
            or self.redundancy.has_seen_other_damage(self.damaged_records.scanned)
            or (self._catch_up is not None and self._catch_up.has_work())
        )

    async def has_damage_marks(self) -> bool:
        """Return whether a write since the last scan skipped a drive that is not expected back."""
        return await damage_marks.has_marks(self._metastore, _awaited_drive_slots(self._view()))

    async def work(self) -> bool:
        """Run one step of a scan if one is due, and return whether there was anything to do."""
        view, restarts = self._view(), self._restarts
        # An offline drive is no longer covered, so it is scanned again when it returns.
        self.progress.covered &= view.live
        self.progress.written_off &= view.lost
        self._slow |= view.slow
        if not self._is_checkpoint_loaded:
            await self._load_checkpoint(view)
        if self._catch_up is not None and (
            reason := why_checkpoint_is_unusable(view, self._catch_up.checkpoint.drives)
        ):
            self._stop_catching_up(reason)
        scan = self._scan
        if scan is None:
            # A drive that is no longer slow lacks the shards that writes have put on spares.
            self.progress.covered -= self._slow - view.slow
            self._slow = view.slow
            scanned = self.progress.epoch
            self.progress.carry_over(scanned, await self._newest_covered_epoch(scanned, view))
            if not (self.progress.due or await self._is_scan_needed(view)):
                return await self._follow_writes(view)
            self.progress.due = True
            scan = await self._begin(view)
            self._scan = scan if restarts == self._restarts else None
        elif await self._follow_writes(view):
            return True
        elif scan.waiting_since is None:
            await self._scan_next_records(scan)
        else:
            await self._wait_for_range_leaders(scan, scan.waiting_since)
        if scan is self._scan and self._clock.monotonic() >= scan.save_at:
            await self._save(scan)
        return True

    async def _is_scan_needed(self, view: PlacementView) -> bool:
        progress = self.progress
        if (
            view.placement.map.epoch > progress.epoch
            or self._moved_some
            # An offline drive is no longer waited for, so its shards must be rebuilt.
            or progress.unseen - view.awaited - view.live
            or self.redundancy.has_seen_other_damage(self.damaged_records.scanned)
            or (self._needs_retry and self._clock.monotonic() >= self._retry_at)
        ):
            return True
        return self._catch_up is None and bool(
            view.live - progress.covered
            or self._has_node_restarted(view)
            # A drive was lost. Without writes, no damage mark would report that.
            or (self._writable_at_last_scan & view.lost) - view.awaited
            or await damage_marks.has_marks(
                self._metastore, _awaited_drive_slots(view) | self._unwritable_slots(view)
            )
        )

    async def _newest_covered_epoch(self, scanned: int, view: PlacementView) -> int:
        """Return the view's epoch if a scan under the map `scanned` holds for it, or else `scanned`."""
        cluster = view.placement.map
        if not scanned or self._catch_up is None:
            return scanned
        is_unchanged = await is_layout_unchanged_since(self._metastore, scanned, cluster)
        return cluster.epoch if is_unchanged else scanned

    def _has_node_restarted(self, view: PlacementView) -> bool:
        """Return whether a node with drives in use has started since the last scan began."""
        return bool(self._node_runs().restarted_drives(view.placement.map, self.progress.node_runs))

    def _unwritable_slots(self, view: PlacementView) -> frozenset[bytes]:
        """Return the slots of drives that have been full or failed throughout the last two scans.

        Writes avoid these drives and lack no shards, but each still requests a scan by skipping a
        drive, so an occasional scan is enough. Two scans are required because gateways learn of a
        failure slightly later.
        """
        if self._clock.monotonic() >= self._retry_at:
            return frozenset()
        drives = {drive.drive_id for drive in view.placement.map.drives}
        return encode_slots(
            view, drives - view.live - self._writable_at_last_scan - self._writable_at_previous_scan
        )

    # -- Following the writes since the scan began --

    async def _load_checkpoint(self, view: PlacementView) -> None:
        """Take over an earlier leader's checkpoint, and the result of its scan if it has one."""
        restarts = self._restarts
        catch_up = await CatchUp.resume(self._context)
        summary, cluster = catch_up.checkpoint.summary if catch_up else None, view.placement.map
        # Only a scan of this leader's own term may close an epoch (see `epoch_closing`).
        if summary and (
            cluster.open_epochs
            or not await is_layout_unchanged_since(self._metastore, summary.epoch, cluster)
        ):
            summary = None
        if catch_up and summary:
            await self.redundancy.load(catch_up.checkpoint.since)
        if restarts != self._restarts:
            return
        self._catch_up, self._is_checkpoint_loaded = catch_up, True
        if catch_up is None or summary is None:
            return
        # No drive is covered yet. Each has to prove that it has kept its shards.
        progress = self.progress
        progress.due, progress.epoch, progress.known = False, summary.epoch, summary.blobs
        progress.missing = progress.unreadable = progress.unlisted = progress.misplaced = 0
        progress.tolerance, progress.unseen = summary.tolerance, frozenset()
        progress.node_runs = {}
        self._writable_at_last_scan = frozenset(catch_up.checkpoint.drives)
        self._may_resume = self._moved_some = self._needs_retry = False

    def _summary(self) -> ScanSummary | None:
        """Return the last scan's result, if a new leader could rely on it and needs no more."""
        done = self.progress
        has_faults = done.missing or done.unreadable or done.unlisted or done.misplaced
        if done.due or has_faults or self._needs_retry or self.damaged_records.count:
            return None
        return ScanSummary(epoch=done.epoch, blobs=done.known, tolerance=done.tolerance)

    def _catch_up_after_clean_scan(self) -> CatchUp | None:
        return self._catch_up if self._summary() else None

    def _adopt_count(self, blobs_by_tolerance: Mapping[int, int]) -> None:
        """Update the last scan's figures, which no restart renews while its checkpoint holds."""
        if self._catch_up_after_clean_scan():
            counted = {left: blobs for left, blobs in blobs_by_tolerance.items() if blobs}
            self.progress.known = sum(counted.values())
            self.progress.tolerance = min(counted, default=None)

    async def _follow_writes(self, view: PlacementView, *, must_advance: bool = False) -> bool:
        """Run a step of the catch-up, if there is one, and return whether more is due at once."""
        if (catch_up := self._catch_up) is None:
            return False
        scan, examined = self._scan, catch_up.backlog.examined
        checkpoints, reopenings = catch_up.checkpoints, catch_up.reopenings
        try:
            if must_advance:
                await catch_up.advance(view, self._summary())
                return not catch_up.is_settled or catch_up.reopenings != reopenings
            may_repair = scan is None or scan.waiting_since is None
            return await catch_up.work(view, self._summary(), may_repair=may_repair)
        except CheckpointLost as error:
            if catch_up is self._catch_up:
                self._stop_catching_up(str(error), uncovers_all_drives=True)
            return True
        finally:
            self.progress.walked += catch_up.backlog.examined - examined
            if catch_up is self._catch_up and not self.progress.due:
                self.progress.covered = catch_up.verified_drives(view)
                self.progress.node_runs = catch_up.verified_runs(view, self.progress.node_runs)
            elif catch_up is self._catch_up and scan is not None and scan.findings is not None:
                scan.node_runs = catch_up.verified_runs(view, scan.node_runs)
                if catch_up.reopenings != reopenings:
                    scan.findings.position = scan.proven_position
                elif catch_up.checkpoints != checkpoints:
                    scan.proven_position = scan.findings.position

    def _stop_catching_up(self, reason: str, *, uncovers_all_drives: bool = False) -> None:
        """Go back to scans. The drives need one now, if the catch-up had not finished with them."""
        catch_up, self._catch_up = self._catch_up, None
        if catch_up is None:
            return
        doubtful = catch_up.absent
        if uncovers_all_drives or catch_up.has_unverified_present_drives:
            log.info("all blobs will be scanned, because %s", reason)
            doubtful, self.progress.due = frozenset(catch_up.checkpoint.drives), True
        self.progress.covered -= doubtful
        if self._scan is not None and self._scan.findings is not None:
            self._scan.findings.interrupted |= doubtful

    async def _pause_for_absent_drives(self, scan: _RunningScan, findings: ScanFindings) -> bool:
        """Wait a moment while a drive is absent, unless the scan has done too little to keep."""
        if self._catch_up is None or (self._catch_up.is_settled and not self._view().absent):
            scan.paused_at = None
            return False
        now = self._clock.monotonic()
        scan.paused_at = now if scan.paused_at is None else scan.paused_at
        timeout = min(findings.examined / BLOBS_PER_SECOND, ABSENCE_WAIT_SECONDS_MAX)
        if now - scan.paused_at >= timeout:
            self._stop_catching_up("a drive is offline")
            return False
        await self._clock.sleep(NODE_RETRY_SECONDS)
        return True

    # -- Starting and resuming --

    async def _begin(self, view: PlacementView) -> _RunningScan:
        """Ask all keepers to finish their repairs, and return a new or resumed shard scan."""
        now, moved = self._clock.monotonic(), (await self._read_totals()).moved
        scan = _RunningScan(
            now + SAVE_INTERVAL_SECONDS, moved, _drive_states(view), waiting_since=now
        )
        self.progress.examined, self.progress.expected = 0, self.progress.known or None
        self.damaged_records.begin()
        saved = await load_scan(self._metastore) if self._may_resume else None
        self._is_saved |= saved is not None
        if not (saved and await self._relies_on_checkpoint(saved, view)):
            self._stop_catching_up("the last check was interrupted")
            if view.placement.map.stored_format >= CHECKPOINT_FORMAT:
                await discard_checkpoint(self._metastore, self._led())
        if saved is not None and self._resume(scan, saved, view):
            await self._request_range_repairs(scan, RangeRequest())
        else:
            partitions, slots = await damage_marks.read_marks(
                self._metastore, _awaited_drive_slots(view)
            )
            # A drive that returns or drains may hold surplus shards of any partition.
            everything = bool(
                view.live - self.progress.covered
                or self.progress.misplaced
                or any(drive.state is DriveState.DRAINING for drive in view.placement.map.drives)
            )
            request = RangeRequest(
                everything=everything,
                partitions=() if everything else tuple(sorted(partitions)),
                slots=tuple(sorted(slots)),
            )
            await self._request_range_repairs(scan, request)
        self._may_resume = False
        return scan

    async def _relies_on_checkpoint(self, saved: SavedScan, view: PlacementView) -> bool:
        """Return whether a saved scan can continue, together with the loaded checkpoint."""
        is_current = saved.findings is not None and await is_layout_unchanged_since(
            self._metastore, saved.findings.epoch, view.placement.map
        )
        return bool(
            is_current and self._catch_up and saved.since == self._catch_up.checkpoint.since
        )

    def _resume(self, scan: _RunningScan, saved: SavedScan, view: PlacementView) -> bool:
        """Resume an earlier leader's shard scan, or return False if too little of it is valid.

        Without its checkpoint, the scan is valid only under its own map, and only for the nodes that
        have not restarted since.
        """
        cluster, runs, findings = view.placement.map, self._node_runs(), saved.findings
        uninterrupted = runs.uninterrupted_drives(cluster, saved.node_runs)
        if self._catch_up is not None:
            uninterrupted = frozenset(view.drives_by_id)
        elif saved.since or view.live.isdisjoint(uninterrupted):
            return False
        self.progress.expected = saved.known or None
        if findings is not None and (self._catch_up is not None or findings.epoch == cluster.epoch):
            findings.interrupted |= {drive.drive_id for drive in cluster.drives} - uninterrupted
            findings.needs_retry |= findings.damaged_records > 0
            scan.findings, scan.began = findings, self._clock.monotonic()
            scan.node_runs, scan.proven_position = runs.by_node, findings.position
            scan.counter.add_totals(saved.totals)
            self.progress.examined = findings.examined
        return True

    async def _save(self, scan: _RunningScan) -> None:
        await self._follow_writes(self._view(), must_advance=True)  # it must cover the position
        saved = SavedScan(
            findings=scan.findings,
            since=self._catch_up.checkpoint.since if self._catch_up else 0,
            totals=scan.counter.totals(),
            node_runs=dict(self._node_runs().by_node if scan.findings is None else scan.node_runs),
            known=self.progress.expected or 0,
        )
        self._is_saved = True
        await save_scan(self._metastore, saved, self._led())
        scan.save_at = self._clock.monotonic() + SAVE_INTERVAL_SECONDS

    # -- Working with the range leaders --

    async def _request_range_repairs(self, scan: _RunningScan, request: RangeRequest) -> None:
        view = self._view()
        layout = RangeLayout(view.placement.map.partition_count)
        await post_requests(self._metastore, layout, request)
        scan.view, scan.waiting_since = _drive_states(view), self._clock.monotonic()
        self._on_request()

    async def _wait_for_range_leaders(self, scan: _RunningScan, since: float) -> None:
        pause = (self._clock.monotonic() - since) / 4 + REQUEST_POLL_SECONDS_MIN
        await self._clock.sleep(min(pause, REQUEST_POLL_SECONDS_MAX))
        if scan.findings is not None and self._catch_up is None:
            scan.findings.observe(self._view())
        if not await has_open_requests(self._metastore):
            scan.waiting_since = None

    async def _delegate_to_range_leaders(
        self, scan: _RunningScan, view: PlacementView, blobs: Sequence[LocatedBlob]
    ) -> bool:
        """Hand shard moves and large rebuilds to all keepers. Return whether there were any."""
        missing = scan.missing_by_slot.copy()
        for blob in blobs:
            order = drive_order(view, blob)
            if blob.tolerance >= 0:
                missing.update(
                    order[i].slot for i in rebuildable_shards(view, blob) if i < len(order)
                )
        slots = missing.keys() - scan.requested_slots
        misplaced = [blob.ref for blob in blobs if needs_moves(view, blob)]
        if any(missing[slot] >= REBUILDS_BEFORE_DELEGATING for slot in slots):
            await self._request_range_repairs(
                scan, RangeRequest(everything=True, slots=tuple(sorted(slots)))
            )
            scan.requested_slots |= slots
        elif misplaced and not scan.is_page_handed_over:
            await self._delegate_moves(scan, misplaced)
        else:
            scan.missing_by_slot, scan.is_page_handed_over = missing, False
        return scan.waiting_since is not None

    async def _delegate_moves(self, scan: _RunningScan, misplaced: Sequence[BlobRef]) -> None:
        """Name a page's misplaced blobs to the keepers, or have them search if there are many."""
        found = scan.misplaced_blobs + len(misplaced)
        if found >= scan.search_at_blobs:
            await self._request_range_repairs(scan, RangeRequest(everything=True))
            scan.search_at_blobs = found * MOVES_BEFORE_DELEGATING
        else:
            request = RangeRequest(blobs=tuple(misplaced[:PAGE_BLOBS]))
            await self._request_range_repairs(scan, request)
            scan.misplaced_blobs, scan.is_page_handed_over = found, True

    # -- Reading the records --

    async def _scan_next_records(self, scan: _RunningScan) -> None:
        """Check the shards of the next metadata records, and finish the scan after the last."""
        if _drive_states(self._view()) != scan.view:
            await self._request_range_repairs(scan, RangeRequest())
            return
        began = self._clock.monotonic()
        if scan.findings is None:
            await self._delete_damage_marks()
            view, runs = self._view(), self._node_runs().by_node
            catch_up = await CatchUp.begin(self._context, view)
            if scan is not self._scan:
                return
            scan.findings, scan.began = ScanFindings.from_placement_view(view), began
            scan.node_runs, self._catch_up = runs, catch_up
        if await self._pause_for_absent_drives(scan, scan.findings):
            return
        try:
            is_complete = await self._examine_pages(
                scan, scan.findings, began + STEP_TIME_LIMIT_SECONDS
            )
            scan.unreachable_since = None
        except PeerUnavailable as error:
            # The scan continues from the same page. Starting over could starve the last blobs.
            if scan.unreachable_since is None:
                scan.unreachable_since = began
                log.info("the shard scan is waiting for a node: %s", error)
            if self._clock.monotonic() - scan.unreachable_since >= NODE_WAIT_SECONDS_MAX:
                raise
            await self._clock.sleep(NODE_RETRY_SECONDS)
            return
        scan.walk_seconds += self._clock.monotonic() - began
        if is_complete and not await self._follow_writes(self._view(), must_advance=True):
            await self._finish(scan, scan.findings)

    async def _delete_damage_marks(self) -> None:
        awaited = _awaited_drive_slots(self._view())
        await damage_marks.delete_marks_except(self._metastore, awaited, self._led())

    async def _examine_pages(
        self, scan: _RunningScan, findings: ScanFindings, until: float
    ) -> bool:
        """Check pages of blobs until the monotonic time `until`. Return True after the last."""
        pages = scan_blob_pages(
            self._metastore, self._objects, findings.position, blobs_per_lookup(len(self._nodes))
        )
        async with aclosing(pages):
            async for page in pages:
                if (
                    not await self._check_blobs(scan, findings, page)
                    or self._clock.monotonic() >= until
                ):
                    return False
        return True

    async def _check_blobs(
        self, scan: _RunningScan, findings: ScanFindings, page: BlobPage
    ) -> bool:
        """Check and count a page's blobs. Return False if they must be rechecked after repair."""
        awaited, nodes = self._view().awaited, dict(self._nodes)
        placed, found = await check_placement(page.refs, nodes, self._view().placement)
        if unreadable := [blob.ref for blob in found if blob.tolerance < 0]:
            # Shards that move during a lookup can be missed on both drives.
            found = [b for b in found if b.tolerance >= 0] + await locate_blobs(unreadable, nodes)
        view = self._view()
        if self._catch_up is not None and (awaited or view.absent):
            return False
        findings.observe(view)
        others = [blob for blob in found if not blob.is_correctly_placed(drive_order(view, blob))]
        if await self._delegate_to_range_leaders(scan, view, others):
            return False
        await self._rebuild_missing(findings, nodes, view, others)
        findings.misplaced += sum(count_misplaced(view, blob) for blob in others)
        for ref, drives in placed:
            findings.count_blob(ref, ref.m)
            scan.counter.add_placed(ref, drives, is_counted=ref.blob in page.counted)
        for blob in found:
            findings.count_blob(blob.ref, blob.tolerance)
            located = with_offline_locations(view, blob, awaited)
            scan.counter.add(located, is_counted=blob.ref.blob in page.counted)
        for manifest, error in page.unlisted:
            log.info("part table %s cannot be read: %s", manifest.blob.hex(), error)
        for kv in page.damaged:
            self.damaged_records.add_damaged_record(kv)
        findings.unlisted += len(page.unlisted)
        findings.damaged_records += len(page.damaged)
        findings.position = page.next
        self.progress.examined = findings.examined
        self.progress.walked += len(placed) + len(found)
        return True

    async def _rebuild_missing(
        self,
        findings: ScanFindings,
        nodes: Mapping[str, NodeInterface],
        view: PlacementView,
        blobs: Sequence[LocatedBlob],
    ) -> None:
        async def rebuild(blob: LocatedBlob) -> None:
            async with self._repairs.lock_blob(BlobId(blob.ref.blob)):
                await BlobRepair(self._repairs, nodes, view, blob).rebuild_missing()
            order = drive_order(view, blob)
            findings.needs_retry |= any(
                index >= len(order) or order[index].drive_id not in view.awaited
                for index in blob.missing
            )

        async with asyncio.TaskGroup() as group:
            for blob in sorted(blobs, key=lambda blob: blob.tolerance):
                if blob.missing:
                    await self._repairs.start(group, max(blob.tolerance, 0), partial(rebuild, blob))

    async def _finish(self, scan: _RunningScan, findings: ScanFindings) -> None:
        # The blobs of records that were just repaired are examined in the next scan.
        findings.needs_retry |= await self.damaged_records.repair()
        self.redundancy.forget_damage()
        totals = await self._read_totals()
        if self._is_saved:
            await save_scan(self._metastore, None, self._led())
            self._is_saved = False
        epoch = await self._newest_covered_epoch(findings.epoch, self._view())
        if scan is not self._scan:
            return
        self._scan = None
        scan.counter.is_complete &= not (findings.damaged_records or findings.unlisted)
        self.redundancy.store_scan_result(scan.counter, scan.began, findings.epoch)
        now, progress, live = self._view(), self.progress, frozenset(findings.live)
        # A drive that was offline during the scan, however briefly, may hold missing shards: scan
        # again.
        progress.covered = (live & now.live) - findings.offline - findings.interrupted
        progress.unseen = frozenset(findings.offline)
        progress.written_off = (now.lost & findings.lost) - findings.offline
        progress.due = bool(now.live - progress.covered) or now.placement.map.epoch > epoch
        progress.epoch, progress.node_runs = epoch, scan.node_runs
        progress.due |= self._catch_up is None and self._has_node_restarted(now)
        progress.known, progress.expected = findings.examined, None
        progress.missing, progress.unreadable = findings.missing, findings.unreadable
        progress.unlisted, progress.tolerance = findings.unlisted, findings.tolerance
        # Only the range leaders see surplus copies of shards that are also in their place.
        progress.misplaced = max(findings.misplaced, totals.misplaced)
        self._writable_at_previous_scan = self._writable_at_last_scan
        self._writable_at_last_scan = live
        # A move may have made room for another. If nothing moved, scanning again would not help.
        self._moved_some = progress.misplaced > 0 and totals.moved > scan.moved_before
        is_retry = self._needs_retry
        self._needs_retry = findings.needs_retry or bool(findings.unlisted or progress.misplaced)
        is_first_failure = self._needs_retry and not is_retry
        pause = max(RETRY_SECONDS, 0.0 if is_first_failure else RETRY_FACTOR * scan.walk_seconds)
        self._retry_at = self._clock.monotonic() + pause
        if not progress.due:  # a restart right after `ok` must find the result
            await self.redundancy.save()
            await self._follow_writes(now)


def _awaited_drive_slots(view: PlacementView) -> frozenset[bytes]:
    """Return the encoded map slots of the offline drives that are expected to come back."""
    return encode_slots(view, view.awaited)


def _drive_states(view: PlacementView) -> tuple[object, ...]:
    """Return a value that changes with the cluster map and with the offline and lost drives."""
    return view.placement.map.epoch, view.lost, view.awaited
