"""One pass of the sweep, which runs in steps and saves its position after each.

A pass first looks for orphans: among the shards that arrived since the previous pass, among the
possible and quarantined orphans of earlier passes, on drained drives, and in the next part of the
full scan. It halts if it finds more than failed writes explain. Only then does it quarantine new
orphans and delete those whose retention time has expired.

The full scan sees a fraction of a large store in one pass. Its orphans therefore remain suspects,
which every pass counts again, until the scan is complete.
"""

import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import msgspec
from msgspec.structs import replace

from ops.keeper.batches import chunks
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.gc import orphan_rules, sweep_plan
from ops.keeper.gc.orphan_findings import OrphanFindings
from ops.keeper.gc.orphan_ledger import (
    OrphanLedger,
    SuspectRecord,
    SweepState,
    SweepStateStore,
    add_to_quarantine,
    unquarantine,
    write_suspects,
)
from ops.keeper.gc.orphan_moves import drained_drives, leaving_drives, move_off_leaving_drives
from ops.keeper.gc.orphan_search import OrphanSearch
from ops.keeper.gc.sweep_listing import (
    NewShardReader,
    OnlineDrives,
    list_shards_on_drained_drives,
    read_scan_page,
)
from ops.keeper.gc.sweep_plan import ScanUrgency, SweepPosition
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges.records import RangeRequest, post_requests
from placement.ids import BlobId
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface

STEP_TIME_LIMIT_SECONDS = 15.0
"""How long a sweep step may start new batches. A restart repeats at most one step."""
NEW_SHARD_CHECK_SECONDS_MAX = 600.0
"""The time after which a pass leaves the remaining new shards to the next pass."""
BATCH_BLOBS = 500
IDLE_SAVE_INTERVAL_MS = 300_000
"""While passes scan the whole store and find nothing, the state is saved at most this often."""
_REQUESTED_PARTITIONS_MAX = 16

log = logging.getLogger("ostraka.keeper.sweep")


class SweepContext(msgspec.Struct, frozen=True):
    """The clients and the state store that all sweep passes of one keeper share."""

    metastore: Metastore
    nodes: Mapping[str, NodeInterface]
    view: Callable[[], PlacementView]
    clock: Clock
    store: SweepStateStore


def has_map_change_completed(view: PlacementView, swept_epoch: int) -> bool:
    """Return whether the cluster map has changed since `swept_epoch`, and its moves are done.

    The sweep must then clear the unused shards from draining drives, so that they can be removed.
    """
    cluster_map = view.placement.map
    return cluster_map.epoch != swept_epoch and not cluster_map.open_epochs


class SweepPass:
    """Runs one pass of the sweep in steps. If a step fails, the pass must be abandoned."""

    def __init__(
        self,
        context: SweepContext,
        state: SweepState,
        ledger: OrphanLedger,
        drives: OnlineDrives,
        search: OrphanSearch,
        findings: OrphanFindings,
    ) -> None:
        self._context = context
        self._clock = context.clock
        self._ledger = ledger
        self._drives = drives
        self._began_ms = context.clock.now_ms()
        self._arrivals = NewShardReader(context.nodes, drives)
        self._arrivals_until = context.clock.monotonic() + NEW_SHARD_CHECK_SECONDS_MAX
        self._step_until = self._scan_seconds = 0.0
        self._shards_in_scan = 0
        self._leaving = leaving_drives(context.view())
        self.drives_with_leftovers = drained_drives(context.view()) & drives.with_shards
        """The drives whose drain waits for the sweep or for garbage collection."""
        self.search = search
        self.findings = findings
        self.state = state
        """The state as of the last save, or of the end of the pass."""
        self._position = self._initial_position()
        self._stages: deque[Callable[[], Awaitable[None]]] = deque([self._check_new_shards])
        self._stages += _batched_calls(findings.review_suspects, list(ledger.suspects))
        self._stages += _batched_calls(findings.review_quarantined, list(ledger.quarantined))
        self._stages += [self._check_drained_drives, self._scan, self._update_quarantine]
        self.scanned_shards = 0
        self.has_halted = False
        self.has_updated_ledger = False

    @property
    def unscanned_shards(self) -> int:
        """The estimated number of shards that the current full scan has still to list."""
        return round(self._drives.shards * sweep_plan.unscanned_fraction(self._position))

    def estimate_scan_seconds(self, pause_seconds: float) -> float | None:
        """Return how long the rest of the full scan takes in passes like this ended one, if known."""
        if not self._shards_in_scan or self.has_halted or self.needs_next_pass_immediately:
            return None
        return self.unscanned_shards / self._shards_in_scan * (pause_seconds + self._scan_seconds)

    @property
    def needs_next_pass_immediately(self) -> bool:
        return self._position.urgency is ScanUrgency.NOW and not self.has_halted

    async def run_step(self) -> bool:
        """Work for about `STEP_TIME_LIMIT_SECONDS`, and return whether the pass needs another step."""
        self._step_until = self._clock.monotonic() + STEP_TIME_LIMIT_SECONDS
        while self._stages:
            await self._stages.popleft()()
            if self._must_halt:
                await self._halt()
            elif self._stages and self._clock.monotonic() >= self._step_until:
                await self._save()
                return True
        return False

    def _initial_position(self) -> SweepPosition:
        position, view = self.state.position, self._context.view()
        if position is None:
            is_awaited = self.state.resumed or self.state.halted_orphans
            position = SweepPosition(urgency=ScanUrgency.NOW if is_awaited else ScanUrgency.SOON)
        if has_map_change_completed(view, position.swept_epoch):
            position = replace(position, swept_epoch=view.placement.map.epoch)
            if self._leaving & self._drives.with_shards:
                position = sweep_plan.request_scan(position, ScanUrgency.NOW)
        return position

    # -- Looking for orphans --

    async def _check_new_shards(self) -> None:
        page = await self._arrivals.read(self._position.marks)
        record = SuspectRecord(checked_until_ms=self.state.checked_until_ms, has_arrived=True)
        await self.findings.add_candidates(await self.search.find_candidates(page.to_read), record)
        self.scanned_shards += page.shard_count
        self._position = replace(self._position, marks=page.marks)
        is_behind = page.has_more and self._clock.monotonic() >= self._arrivals_until
        if page.has_gap or is_behind or self.findings.overflow:
            self._position = sweep_plan.request_scan(self._position, ScanUrgency.SOON)
        if page.has_more and not is_behind:
            self._stages.appendleft(self._check_new_shards)

    async def _check_drained_drives(self) -> None:
        """Check drained drives for orphans, which the full scan may have skipped as garbage."""
        shards = await list_shards_on_drained_drives(
            self._context.nodes, self._drives, self.drives_with_leftovers
        )
        record = SuspectRecord(checked_until_ms=self.state.checked_until_ms)
        candidates = await self.search.find_candidates(shards)
        await self.findings.add_candidates(candidates, record)
        # A surplus copy can appear after repair has passed, and no shard scan would see it.
        if others := {each.shard.blob for each in shards}.difference(candidates):
            placement = self._context.view().placement
            partitions = sorted(set(map(placement.partition, others)))[:_REQUESTED_PARTITIONS_MAX]
            await post_requests(
                self._context.metastore,
                RangeLayout(placement.map.partition_count),
                RangeRequest(partitions=tuple(partitions)),
            )

    async def _scan(self) -> None:
        """Continue the scan of all blob ids until the step or the pass has done its part."""
        drives, began = self._drives, self._clock.monotonic()
        if not self._position.cursors:
            self._position = sweep_plan.begin_scan(
                self._position, len(drives.reports), drives.shards, self._began_ms
            )
        least = ScanUrgency.SOON if drives.low_on_space else ScanUrgency.ROUTINE
        allowed_seconds = sweep_plan.SCAN_SECONDS_PER_PASS[max(self._position.urgency, least)]
        until = min(self._step_until, began + allowed_seconds - self._scan_seconds)
        overflow = self.findings.overflow
        await gather_all(self._scan_id_range(n, until) for n in range(len(self._position.cursors)))
        overflow = self._position.overflow + self.findings.overflow - overflow
        self._position = replace(self._position, overflow=overflow)
        self._scan_seconds += self._clock.monotonic() - began
        is_done = self._has_scanned_enough or sweep_plan.is_scan_complete(self._position)
        if self._scan_seconds < allowed_seconds and not is_done:
            self._stages.appendleft(self._scan)

    @property
    def _has_scanned_enough(self) -> bool:
        """Whether this pass has kept the scan on schedule. A drive that needs space cannot wait."""
        wanted = sweep_plan.shards_per_pass(self._position.urgency, self._drives.shards)
        return self._shards_in_scan >= wanted and not self._drives.low_on_space

    async def _scan_id_range(self, lane: int, until: float) -> None:
        shards, drives = self._drives.shards, len(self._drives.reports)
        is_small = shards <= sweep_plan.SMALL_STORE_SHARDS_PER_DRIVE * drives
        width = sweep_plan.page_id_range_width(drives, shards)
        turn = None if is_small else self._position.scan_number
        record = SuspectRecord(checked_until_ms=self.state.checked_until_ms)
        while (ids := sweep_plan.next_page(self._position, lane, width)) is not None:
            page = await read_scan_page(self._context.nodes, *ids, turn)
            candidates = await self.search.find_candidates(page.to_read)
            await self.findings.add_candidates(candidates, record)
            self.scanned_shards += page.shard_count
            self._shards_in_scan += page.shard_count
            self._position = sweep_plan.advance_cursor(self._position, lane, page.end)
            if self._must_halt or self._has_scanned_enough or self._clock.monotonic() >= until:
                return

    @property
    def _must_halt(self) -> bool:
        is_accepted = self.state.resumed or self.has_updated_ledger
        return self.findings.count.suggests_lost_records and not is_accepted

    async def _halt(self) -> None:
        """Halt the sweep because of too many orphans. Their retention pauses until a full scan."""
        total = self.findings.count.total
        log.error(
            "the sweep is halted: it found at least %d objects on the drives that no record refers"
            " to, more than failed writes explain. List them with `ostraka admin orphans list`",
            total,
        )
        self._stages.clear()
        self.has_halted = True
        self.state = replace(self.state, halted_orphans=total)
        self._position = sweep_plan.restart_scan(self._position)
        self._context.store.pause_clock()
        await self._save()

    # -- Acting on the findings --

    async def _update_quarantine(self) -> None:
        """Quarantine new orphans, save the state, and plan the deletions and moves."""
        findings, store = self.findings, self._context.store
        is_complete = sweep_plan.is_scan_complete(self._position)
        if self.state.halted_orphans and not (self.state.resumed or is_complete):
            store.pause_clock()
            await self._save()
            return
        self.has_updated_ledger = True
        is_idle = is_complete and self._has_nothing_to_save()
        if not is_idle:
            await self._save(advances_clock=True)  # fails if another keeper has taken over
        await self._quarantine(is_all_counted=is_complete or self.state.resumed)
        self._record_pass_result(is_complete)
        if is_idle:
            self.state = replace(self.state, position=self._position)
            return
        await self._save()
        now, retention = self.state.clock_seconds, self._ledger.retention_seconds
        low = self._drives.low_on_space
        expired, early, to_move = [], [], []
        for blob, orphan in findings.quarantined.items():
            if now - self._ledger.quarantined.get(blob, now) >= retention:
                expired.append(blob)
            elif not low.isdisjoint(orphan.drives):
                early.append(blob)
            elif not self._leaving.isdisjoint(orphan.drives):
                to_move.append(blob)
        self._stages += _batched_calls(self._delete, expired)
        self._stages += _batched_calls(partial(self._delete, is_early=True), early)
        self._stages += [partial(self._move_off_leaving_drives, blob) for blob in to_move]

    def _has_nothing_to_save(self) -> bool:
        saved, ledger = self._context.store.saved, self._ledger
        return abs(self._began_ms - saved.checked_until_ms) < IDLE_SAVE_INTERVAL_MS and not (
            ledger.quarantined
            or ledger.suspects
            or self.findings.suspects
            or saved.resumed
            or saved.halted_orphans
            or saved.reclaimed_early_blobs
            or (saved.position is not None and saved.position.cursors)
        )

    async def _quarantine(self, *, is_all_counted: bool) -> None:
        """Release quarantined blobs that are no longer orphans, and add new ones up to a limit."""
        findings, metastore = self.findings, self._context.metastore
        outdated = [blob for blob in self._ledger.quarantined if blob not in findings.quarantined]
        await unquarantine(metastore, outdated)
        ready = findings.new.keys() if is_all_counted else findings.from_failed_writes
        room = max(orphan_rules.QUARANTINED_BLOBS_MAX - len(findings.quarantined), 0)
        added = sorted(ready)[:room]
        await add_to_quarantine(metastore, added, self.state.clock_seconds)
        for blob in added:
            findings.quarantined[blob] = findings.new.pop(blob)
            del findings.suspects[blob]

    def _record_pass_result(self, is_complete: bool) -> None:
        """Record what the pass has covered, and decide how urgent the next pass is."""
        state, position, waiting = self.state, self._position, self.findings.new.values()
        if is_complete:
            has_leftovers = bool(position.overflow or waiting)
            state = replace(
                state,
                resumed=state.resumed and has_leftovers,
                checked_until_ms=max(state.checked_until_ms, position.scan_began_ms),
            )
            position = sweep_plan.end_scan(position)
        if (
            position.urgency is ScanUrgency.ROUTINE
        ):  # the journals have had no gap since the last scan
            state = replace(state, checked_until_ms=self._began_ms)
        pressed = self._drives.low_on_space | self._leaving
        if is_complete and has_leftovers:
            position = sweep_plan.request_scan(position, ScanUrgency.SOON)
        elif not is_complete and any(not pressed.isdisjoint(orphan.drives) for orphan in waiting):
            position = replace(position, urgency=ScanUrgency.NOW)
        reported_seconds = state.clock_seconds - state.reclaimed_early_at_seconds
        if reported_seconds >= orphan_rules.EARLY_DELETION_NOTICE_SECONDS:
            state = replace(state, reclaimed_early_blobs=0)
        self.state, self._position = replace(state, halted_orphans=0), position

    async def _delete(self, blobs: Sequence[BlobId], *, is_early: bool = False) -> None:
        """Delete the blobs that are still orphans now."""
        examination = await self.findings.examine(blobs)
        deleted = await self.findings.delete(examination.orphans)
        for blob in deleted:
            del self.findings.quarantined[blob]
        await unquarantine(self._context.metastore, deleted)
        if is_early and deleted:
            log.warning(
                "%d orphans were deleted early because a drive is low on space", len(deleted)
            )
            self.state = replace(
                self.state,
                reclaimed_early_blobs=self.state.reclaimed_early_blobs + len(deleted),
                reclaimed_early_at_seconds=self.state.clock_seconds,
            )
            await self._save()

    async def _move_off_leaving_drives(self, blob: BlobId) -> None:
        context, examination = self._context, await self.findings.examine([blob])
        for orphan in examination.orphans:
            await move_off_leaving_drives(
                orphan, examination.unseen_drives, context.view(), context.nodes
            )

    async def _save(self, *, advances_clock: bool = False) -> None:
        """Save the possible orphans first, and then the sweep's position. Raises SweepStateChanged."""
        await write_suspects(self._context.metastore, self._ledger.suspects, self.findings.suspects)
        self._ledger.suspects = dict(self.findings.suspects)
        state = replace(self.state, position=self._position)
        self.state = await self._context.store.save(state, advances_clock=advances_clock)


def _batched_calls(
    stage: Callable[[Sequence[BlobId]], Awaitable[None]], blobs: Sequence[BlobId]
) -> list[Callable[[], Awaitable[None]]]:
    return [partial(stage, some) for some in chunks(blobs, BATCH_BLOBS)]
