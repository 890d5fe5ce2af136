"""The sweep finds blobs that no record refers to, quarantines them, and deletes them later.

A pass has two stages. It first scans all drives, and stops if it finds more new orphans than failed
writes explain. Only then does it update the ledger and delete the orphans whose retention has
expired. Quarantine does not touch a blob's shards, so the blob is in use again as soon as a record
refers to it.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import msgspec

from gateway.objects.interface import Objects
from ops.keeper.blob_usage import BlobUsage, blob_ref_from_envelope
from ops.keeper.gc import orphan_rules
from ops.keeper.gc.orphan_ledger import (
    OrphanLedger,
    SweepState,
    add_entries,
    read_ledger,
    read_sweep_state,
    remove_entries,
    write_sweep_state,
)
from ops.keeper.gc.orphan_moves import leaving_drives, move_off_leaving_drives
from ops.keeper.gc.orphan_rules import OrphanCount, is_low_on_space, is_unreadable_remnant
from ops.keeper.gc.orphan_search import NotOrphanReason, OrphanSearch, SuspectShard
from ops.keeper.repair.blob_envelopes import BlobEnvelopes
from ops.keeper.repair.placement_view import PlacementView
from placement.cluster_map import DriveState
from placement.ids import BlobId, DriveId
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from storage_node.interface import LOST, DriveReport, NodeInterface, ShardId

GRACE_SECONDS = 30.0
"""Shards younger than this are ignored, because their commit may still arrive."""
FIRST_AFTER_SECONDS = 35.0
EVERY_SECONDS = 600.0
POLL_SECONDS = 5.0
"""How often the keeper checks whether a sweep pass is due."""
EARLY_PASS_GAP_SECONDS = 30.0
"""Minimum time between passes that a full or draining drive triggers."""
IDLE_SAVE_MS = 300_000
"""With an empty ledger the state is saved at most this often."""
PAGE_SHARDS = 500
NAMED_MAX = 10
"""Maximum number of disputed blobs that the status names."""

log = logging.getLogger("ostraka.keeper.sweep")


@dataclass(slots=True)
class SweepProgress:
    """The sweep's figures for status and metrics."""

    orphans: int = 0
    """Suspected orphans that the last pass could neither quarantine nor delete."""
    removed: int = 0
    """Shards deleted, in all passes."""
    passes: int = 0
    scanned: int = 0
    """Shards scanned, in all passes."""
    corrected: int = 0
    """Shards that named another owner than the rest of their blob, and were rewritten."""
    disputed: tuple[str, ...] = ()
    """Blobs whose shards name different owners, with no majority. They are never deleted."""
    left: int | None = 0
    """Estimated shards that the current pass has still to scan, or None if unknown."""
    set_aside_blobs: int = 0
    set_aside_bytes: int = 0
    """The space that quarantined blobs take on the drives."""
    halted_orphans: int = 0
    """How many unexplained orphans made the last pass stop, or 0 if it did not stop."""
    reclaimed_early_blobs: int = 0
    """Blobs recently deleted before their retention time because a drive was low on space."""


@dataclass(slots=True)
class _SweepPassState:
    """The state of one sweep pass. Its size is bounded by the size of the ledger."""

    ledger: OrphanLedger
    search: OrphanSearch
    count: OrphanCount
    orphans: dict[BlobId, int] = field(default_factory=dict)
    """The orphans that belong in the ledger, with the bytes of their shards."""
    new: set[BlobId] = field(default_factory=set)
    undecided: set[BlobId] = field(default_factory=set)
    overflow: int = 0
    """Shards of orphans for which the ledger has no room."""
    on_low_drives: set[BlobId] = field(default_factory=set)
    on_leaving_drives: set[BlobId] = field(default_factory=set)
    drives: set[DriveId] = field(default_factory=set)
    """The drives that hold any of `orphans`."""

    @property
    def must_halt(self) -> bool:
        return self.count.is_unexplained and not self.ledger.state.resumed


class Sweep:
    """The background job that quarantines and deletes orphans, one pass per `work` call."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        clock: Clock,
        objects: Objects | None = None,
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._view = view
        self._clock = clock
        self._objects = objects
        self._started = clock.monotonic()
        self.first_after_seconds = FIRST_AFTER_SECONDS
        self.every_seconds = EVERY_SECONDS
        self.progress = SweepProgress()
        self._shards_per_pass: int | None = None
        self._ended_at: float | None = None
        self._swept_epoch = 0
        self._drives_with_orphans: set[DriveId] = set()
        self._last_save: tuple[int, float] | None = None
        """The revision and monotonic time of the state that this process saved last."""

    async def is_due(self) -> bool:
        """Return whether a pass is due: on schedule, after a resume, or for a full or draining
        drive.
        """
        if self._ended_at is None:
            return True
        waited = self._clock.monotonic() - self._ended_at
        if waited >= self.every_seconds:
            return True
        if self.progress.halted_orphans:
            state, _ = await read_sweep_state(self._metastore)
            return state.resumed
        if waited < EARLY_PASS_GAP_SECONDS:
            return False
        view = self._view()
        cluster_map = view.placement.map
        if cluster_map.epoch != self._swept_epoch and not cluster_map.open_epochs:
            # Repair has moved every shard in use. What is left keeps a drain from finishing.
            leaving = leaving_drives(view)
            if any(r.shards and r.drive in leaving for _, r in await self._drives()):
                return True
            self._swept_epoch = cluster_map.epoch
        if not self._drives_with_orphans:
            return False
        low = {report.drive for _, report in await self._drives() if is_low_on_space(report)}
        return not self._drives_with_orphans.isdisjoint(low | leaving_drives(view))

    async def work(self) -> None:
        """Run one pass over every drive of every node."""
        began, began_ms = self._clock.monotonic(), self._clock.now_ms()
        self._swept_epoch = self._view().placement.map.epoch
        ledger = await read_ledger(self._metastore)
        scan = _SweepPassState(
            ledger,
            OrphanSearch(self._metastore, self._nodes, self._clock, self._objects),
            OrphanCount(len(self._view().placement.map.drives), ledger.state.previous_pass_ms),
        )
        scanned_before = self.progress.scanned
        self.progress.left = self._shards_per_pass
        for node, report in await self._drives():
            await self._scan_drive(scan, node, report)
        if scan.must_halt:
            await self._halt(scan)
        else:
            await self._finish(scan, began, began_ms)
            self._shards_per_pass = self.progress.scanned - scanned_before
        self.progress.corrected += scan.search.corrected
        self.progress.disputed = tuple(scan.search.disputed[:NAMED_MAX])
        self.progress.passes += 1
        self.progress.left = 0
        self._ended_at = self._clock.monotonic()

    async def _drives(self) -> list[tuple[NodeInterface, DriveReport]]:
        return [
            (node, report)
            for node in list(self._nodes.values())
            for report in await node.reports()
            if report.condition not in LOST
        ]

    async def _scan_drive(
        self, scan: _SweepPassState, node: NodeInterface, report: DriveReport
    ) -> None:
        after: ShardId | None = None
        is_low, is_leaving = is_low_on_space(report), report.drive in leaving_drives(self._view())
        while not scan.must_halt and (page := await node.list(report.drive, after, PAGE_SHARDS)):
            for suspect in await scan.search.suspects(node, page):
                blob = suspect.info.shard.blob
                if not await self._classify(scan, suspect):
                    continue
                scan.orphans[blob] = scan.orphans.get(blob, 0) + suspect.info.length
                scan.drives.add(report.drive)
                if is_low:
                    scan.on_low_drives.add(blob)
                if is_leaving:
                    scan.on_leaving_drives.add(blob)
            self.progress.scanned += len(page)
            if self.progress.left is not None:
                self.progress.left = max(self.progress.left - len(page), 0)
            after = page[-1].shard

    async def _classify(self, scan: _SweepPassState, suspect: SuspectShard) -> bool:
        """Classify a suspect shard. Return whether its blob belongs in the ledger."""
        blob, envelope = suspect.info.shard.blob, suspect.envelope
        if blob in scan.orphans or blob in scan.undecided:
            return blob in scan.orphans
        if envelope is not None and blob in scan.ledger.quarantined:
            return await scan.search.usage(envelope) is BlobUsage.ORPHAN
        unseen = self._count_unlistable_drives()
        orphan = await self._examine_suspect_blob(scan, blob)
        if orphan is None:
            return False
        envelope, shards = orphan.shards[0].envelope, len({s.shard.index for s in orphan.shards})
        if is_unreadable_remnant(
            blob_ref_from_envelope(envelope), shards, max(unseen, self._count_unlistable_drives())
        ):
            self.progress.removed += await scan.search.delete(envelope)
            return False
        if not scan.ledger.state.resumed:
            scan.count.add(envelope, shards)
        if len(scan.ledger.quarantined) + len(scan.new) >= orphan_rules.SET_ASIDE_MAX:
            scan.overflow += 1
            return False
        scan.new.add(blob)
        return True

    async def _examine_suspect_blob(
        self, scan: _SweepPassState, blob: BlobId
    ) -> BlobEnvelopes | None:
        # Shards from before a node's start have no known age, so this process's uptime counts too.
        is_starting = self._clock.monotonic() - self._started < GRACE_SECONDS
        found = await scan.search.examine(blob, GRACE_SECONDS)
        if found is NotOrphanReason.UNDECIDED or (
            is_starting and found is not NotOrphanReason.SETTLED
        ):
            scan.undecided.add(blob)
            return None
        return None if isinstance(found, NotOrphanReason) else found

    def _count_unlistable_drives(self) -> int:
        """Return how many drives may hold shards that cannot be listed now."""
        view = self._view()
        return sum(
            drive.state is not DriveState.OUT and drive.drive_id not in view.live
            for drive in view.placement.map.drives
        )

    async def _halt(self, scan: _SweepPassState) -> None:
        """Record that the pass stopped. The ledger's clock is paused until a pass completes."""
        log.error(
            "the sweep is halted: it found at least %d objects on the drives that no record refers"
            " to, more than failed writes explain. List them with `ostraka admin orphans list`",
            scan.count.total,
        )
        state = msgspec.structs.replace(scan.ledger.state, halted_orphans=scan.count.total)
        self.progress.halted_orphans = self.progress.orphans = scan.count.total
        self._last_save = None
        if state != scan.ledger.state:
            await write_sweep_state(self._metastore, state, scan.ledger.revision)

    async def _finish(self, scan: _SweepPassState, began: float, began_ms: int) -> None:
        """Update the ledger, delete expired orphans, and move the rest off leaving drives."""
        ledger = scan.ledger
        if not await self._advance_ledger_clock(scan, began, began_ms):
            return
        now = ledger.state.clock_seconds
        await remove_entries(
            self._metastore, sorted(ledger.quarantined.keys() - scan.orphans.keys())
        )
        expired = {
            blob
            for blob in scan.orphans
            if now - ledger.quarantined.get(blob, now) >= ledger.retention_seconds
        }
        deleted = await self._delete(scan, expired)
        early = await self._delete(scan, scan.on_low_drives - expired)
        deleted |= early
        if early:
            await self._record_early_deletions(ledger, len(early))
        await remove_entries(self._metastore, sorted(deleted - scan.new))
        await add_entries(self._metastore, sorted(scan.new - deleted), now)
        for blob in sorted(scan.on_leaving_drives - deleted):
            if (orphan := await self._examine_suspect_blob(scan, blob)) is not None:
                await move_off_leaving_drives(orphan, self._view(), self._nodes)
        kept = [size for blob, size in scan.orphans.items() if blob not in deleted]
        self._drives_with_orphans = scan.drives if kept or scan.overflow else set()
        self.progress.set_aside_blobs, self.progress.set_aside_bytes = len(kept), sum(kept)
        self.progress.orphans = len(scan.undecided) + scan.overflow
        self.progress.halted_orphans = 0
        self.progress.reclaimed_early_blobs = ledger.state.reclaimed_early_blobs

    async def _advance_ledger_clock(
        self, scan: _SweepPassState, began: float, began_ms: int
    ) -> bool:
        """Save the state after a complete scan. Return False if another process changed it."""
        ledger, old = scan.ledger, scan.ledger.state
        is_idle = not (
            scan.orphans or old.resumed or old.halted_orphans or old.reclaimed_early_blobs
        )
        if is_idle and began_ms - old.previous_pass_ms < IDLE_SAVE_MS:
            return True
        if self._last_save is not None and self._last_save[0] == ledger.revision:
            began = self._last_save[1]
        now = old.clock_seconds + self._clock.monotonic() - began
        is_reported = now - old.reclaimed_early_at_seconds < orphan_rules.EARLY_REPORT_SECONDS
        state = SweepState(
            clock_seconds=now,
            previous_pass_ms=began_ms,
            resumed=old.resumed and scan.overflow > 0,
            reclaimed_early_blobs=old.reclaimed_early_blobs if is_reported else 0,
            reclaimed_early_at_seconds=old.reclaimed_early_at_seconds,
        )
        return await self._save(ledger, state)

    async def _record_early_deletions(self, ledger: OrphanLedger, blobs: int) -> None:
        log.warning("%d orphans were deleted early because a drive is low on space", blobs)
        state = msgspec.structs.replace(
            ledger.state,
            reclaimed_early_blobs=ledger.state.reclaimed_early_blobs + blobs,
            reclaimed_early_at_seconds=ledger.state.clock_seconds,
        )
        await self._save(ledger, state)

    async def _save(self, ledger: OrphanLedger, state: SweepState) -> bool:
        saved_at = self._clock.monotonic()
        revision = await write_sweep_state(self._metastore, state, ledger.revision)
        if revision is None:
            return False
        ledger.state, ledger.revision = state, revision
        self._last_save = (revision, saved_at)
        return True

    async def _delete(self, scan: _SweepPassState, blobs: set[BlobId]) -> set[BlobId]:
        """Delete the blobs that are still orphans now, and return them."""
        deleted: set[BlobId] = set()
        for blob in sorted(blobs):
            orphan = await self._examine_suspect_blob(scan, blob)
            if orphan is not None and (
                shards := await scan.search.delete(orphan.shards[0].envelope)
            ):
                self.progress.removed += shards
                deleted.add(blob)
        return deleted
