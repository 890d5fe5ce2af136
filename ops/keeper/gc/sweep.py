"""The sweep finds blobs that no record refers to, quarantines them, and deletes them later.

This module decides when a pass runs (`sweep_pass`) and reports its figures. Quarantine does not
touch a blob's shards, so the blob is in use again as soon as a record refers to it.
"""

import logging
from collections.abc import Callable, Mapping

from gateway.blobs.store import ObjectStore
from ops.keeper.gc.orphan_findings import OrphanFindings
from ops.keeper.gc.orphan_ledger import (
    SweepState,
    SweepStateChanged,
    SweepStateStore,
    read_ledger,
    read_sweep_state,
)
from ops.keeper.gc.orphan_moves import leaving_drives
from ops.keeper.gc.orphan_search import OrphanSearch
from ops.keeper.gc.sweep_listing import read_online_drives
from ops.keeper.gc.sweep_pass import SweepContext, SweepPass, has_map_change_completed
from ops.keeper.job_status import SweepStatus
from ops.keeper.part_tables import PartTableCache
from ops.keeper.repair.placement_view import PlacementView
from placement.ids import DriveId
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from storage_node.interface import NodeInterface, NodeTooOld

GRACE_SECONDS = 30.0
"""Shards younger than this are ignored, because their commit may still arrive."""
FIRST_PASS_DELAY_SECONDS = 35.0
EVERY_SECONDS = 600.0
POLL_SECONDS = 5.0
"""How often the keeper checks whether a sweep pass is due."""
EARLY_PASS_GAP_SECONDS = 30.0
"""Minimum time between passes that a full or draining drive triggers."""
DISPUTED_BLOBS_SHOWN_MAX = 10
"""The most blobs that the status lists because their shards disagree on the owning record."""

log = logging.getLogger("ostraka.keeper.sweep")


class OrphanSweep:
    """The background job that quarantines and deletes orphans."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        clock: Clock,
        objects: ObjectStore | None = None,
    ) -> None:
        """Without `objects` to read large multipart objects' part lists, their parts are kept."""
        self._store = SweepStateStore(metastore, clock)
        self._context = SweepContext(metastore, nodes, view, clock, self._store)
        self._clock = clock
        self._objects = objects
        self._tables: PartTableCache | None = None
        self._started = clock.monotonic()
        self.first_after_seconds = FIRST_PASS_DELAY_SECONDS
        self.every_seconds = EVERY_SECONDS
        self.progress = SweepStatus(left=0)
        self.scanned_shards = 0
        self._pass: SweepPass | None = None
        self._ended_state: SweepState | None = None
        """The sweep's state after its previous pass, kept here since idle passes do not save it."""
        self._ended_at: float | None = None
        """When the previous pass ended, or None if the sweep has more to do at once."""
        self._swept_epoch = 0
        self._drives_to_revisit: set[DriveId] = set()

    async def is_due(self) -> bool:
        """Return whether a step is due: on schedule, after a resume, or for a full or draining
        drive.
        """
        if self._ended_at is None:
            return True
        waited = self._clock.monotonic() - self._ended_at
        if waited >= self.every_seconds:
            return True
        if self.progress.halted_orphans:
            state, _ = await read_sweep_state(self._context.metastore)
            return state.resumed
        view = self._context.view()
        leaving = leaving_drives(view)
        drained = leaving if has_map_change_completed(view, self._swept_epoch) else frozenset()
        if waited < EARLY_PASS_GAP_SECONDS or not (drained or self._drives_to_revisit):
            return False
        drives = await read_online_drives(self._context.nodes)
        if drained & drives.with_shards:
            return True
        if drained:
            self._swept_epoch = view.placement.map.epoch
        return not self._drives_to_revisit.isdisjoint(drives.low_on_space | leaving)

    async def work(self) -> bool:
        """Run one step of the current pass or of a new one. Return whether more is due at once."""
        # Take these, so that after a failure the next step continues from the saved state.
        current, state = self._pass, self._ended_state
        self._pass = self._ended_state = self._ended_at = self.progress.eta_seconds = None
        if await self._store.refresh():
            current = state = None
        current = current or await self._begin_pass(state or self._store.saved)
        try:
            has_more = await current.run_step()
        except SweepStateChanged:
            return True
        except NodeTooOld:
            log.info("the sweep waits until all nodes are upgraded")
            self._store.pause_clock()
            self._ended_at, self._drives_to_revisit = self._clock.monotonic(), set()
            return False
        finally:
            self._add_to_totals(current)
        if has_more:
            self._pass = current
        else:
            self._end_pass(current)
        return self._ended_at is None

    async def forget(self) -> None:
        """Make the next step due, and let it continue from the saved state."""
        self._pass = self._ended_state = self._ended_at = None

    async def _begin_pass(self, state: SweepState) -> SweepPass:
        context = self._context
        self._swept_epoch = context.view().placement.map.epoch
        if self._tables is not None and state.position is not None and state.position.cursors:
            self._tables.retry_unreadable()
        elif self._objects is not None:
            self._tables = PartTableCache(self._objects)
        ledger = await read_ledger(context.metastore, state)
        drives = await read_online_drives(context.nodes)
        search = OrphanSearch(context.metastore, context.nodes, context.clock, self._tables)
        findings = OrphanFindings(
            ledger, search, context.nodes, context.view, self._min_age_seconds
        )
        return SweepPass(context, state, ledger, drives, search, findings)

    def _min_age_seconds(self) -> float | None:
        # Shards from before a node's start have no known age, so this process's uptime counts too.
        return GRACE_SECONDS if self._clock.monotonic() - self._started >= GRACE_SECONDS else None

    def _add_to_totals(self, current: SweepPass) -> None:
        """Add a pass's counters to the sweep's totals, and reset them."""
        progress, state = self.progress, current.state
        self.scanned_shards += current.scanned_shards
        progress.removed += current.findings.removed_shards
        progress.corrected += current.search.corrected
        current.scanned_shards = current.findings.removed_shards = current.search.corrected = 0
        progress.left = current.unscanned_shards
        progress.halted_orphans = 0 if state.resumed else state.halted_orphans
        progress.reclaimed_early_blobs = state.reclaimed_early_blobs

    def _end_pass(self, ended: SweepPass) -> None:
        progress, findings = self.progress, ended.findings
        progress.passes += 1
        # The recent rate says nothing between two passes.
        progress.eta_seconds = ended.estimate_scan_seconds(self.every_seconds)
        progress.disputed = ended.search.disputed[:DISPUTED_BLOBS_SHOWN_MAX]
        progress.orphans = progress.halted_orphans or len(findings.suspects) + findings.overflow
        if ended.has_updated_ledger:
            kept = findings.quarantined.values()
            progress.set_aside_blobs = len(kept)
            progress.set_aside_bytes = sum(orphan.size_bytes for orphan in kept)
            orphans = [*kept, *findings.new.values()]
            self._drives_to_revisit = {drive for orphan in orphans for drive in orphan.drives}
            self._drives_to_revisit |= ended.drives_with_leftovers
        self._ended_state = ended.state
        self._ended_at = None if ended.needs_next_pass_immediately else self._clock.monotonic()
