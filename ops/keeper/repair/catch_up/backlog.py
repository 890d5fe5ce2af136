"""Checks the backlog's blobs in order, and has the range leaders repair those that need it."""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from gateway.metadata.records import BlobRef
from ops.keeper.batches import run_concurrently
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.repair.blob_repair import BLOBS_AT_ONCE, BlobRepairs
from ops.keeper.repair.catch_up import rules
from ops.keeper.repair.catch_up.records import BACKLOG_PREFIX, BacklogPage, ChangedBlob
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges.records import RangeRequest, has_open_requests, post_requests
from ops.keeper.repair.shard_scan import PAGE_BLOBS, LocatedBlob, locate_blobs
from ops.keeper.tolerant_reads import try_decode
from placement.ids import BlobId
from placement.metastore.interface import Metastore, Range
from placement.metastore.pages import get_all
from placement.runtime.clock import Clock
from placement.runtime.progress import note_progress
from storage_node.interface import MOVE_PRIORITY, NodeInterface

PAGES_PER_READ = 32
REQUEST_POLL_SECONDS = 0.05
REPAIR_ATTEMPTS_MAX = 6
RETRY_SECONDS = 1.0
"""The pause before a batch's second repair. Another keeper may learn of a drive's return later."""


class BacklogStuck(Exception):
    """The backlog is damaged, or one of its blobs cannot be repaired."""


class _Batch(msgspec.Struct):
    """The blobs of some pages that are not known to be in order. `end` follows the last page."""

    blobs: Sequence[ChangedBlob]
    end: bytes
    attempts: int = 0
    retry_at: float = 0.0


class BacklogCheck:
    """Checks the backlog in steps. All pages before the key `position` have been checked."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        repairs: BlobRepairs,
        on_request: Callable[[], None],
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._clock = clock
        self._repairs = repairs
        self._on_request = on_request
        self._batch: _Batch | None = None
        self.position = BACKLOG_PREFIX
        self.examined = 0

    def start_over(self) -> None:
        self.position, self._batch = BACKLOG_PREFIX, None

    async def step(self, view: PlacementView, end: bytes) -> None:
        """Advance `position` toward `end`. Raises BacklogStuck and PeerUnavailable."""
        batch = self._batch = self._batch or await self._read_batch(end)
        if batch.blobs:
            if self._clock.monotonic() < batch.retry_at or await has_open_requests(self._metastore):
                await self._clock.sleep(REQUEST_POLL_SECONDS)
                return
            batch.blobs = await self._find_blobs_to_repair(view, batch.blobs)
        if not batch.blobs:
            self.position, self._batch = batch.end, None
            note_progress()
            return
        if batch.attempts >= REPAIR_ATTEMPTS_MAX:
            raise BacklogStuck(f"blob {batch.blobs[0].ref.blob.hex()} could not be repaired")
        refs = tuple({one.ref: None for one in batch.blobs})[:PAGE_BLOBS]
        layout = RangeLayout(view.placement.map.partition_count)
        await post_requests(self._metastore, layout, RangeRequest(blobs=refs))
        self._on_request()
        batch.retry_at = self._clock.monotonic() + batch.attempts * RETRY_SECONDS
        batch.attempts += 1

    async def _read_batch(self, end: bytes) -> _Batch:
        found = await self._metastore.range(Range(self.position, end, PAGES_PER_READ))
        blobs: list[ChangedBlob] = []
        end = found.next_key or end
        for kv in found.kvs:
            if (page := try_decode(BacklogPage, kv)) is None:
                raise BacklogStuck("the list of blobs to check is damaged")
            if blobs and len(blobs) + len(page.blobs) > PAGE_BLOBS:
                end = kv.key
                break
            blobs += page.blobs
        self.examined += len(blobs)
        return _Batch(blobs, end)

    async def _find_blobs_to_repair(
        self, view: PlacementView, blobs: Sequence[ChangedBlob]
    ) -> list[ChangedBlob]:
        """Return the blobs that need repair and are still in use."""
        nodes = dict(self._nodes)
        # All drives are asked, because a write that timed out may have left a surplus copy.
        located = await locate_blobs([one.ref for one in blobs], nodes)
        faulty = {blob.ref: blob for blob in located if rules.needs_repair(view, blob)}
        named = [one for one in blobs if one.ref in faulty and one.key]
        records = await get_all(self._metastore, [one.key for one in named])
        used: set[BlobRef] = {
            one.ref
            for one, kv in zip(named, records, strict=True)
            if kv is not None and kv.mod_revision == one.revision
        }

        async def look_up(blob: LocatedBlob) -> None:
            name = BlobId(blob.ref.blob)
            if await self._repairs.identify_used_blob(nodes, name, blob.shards, MOVE_PRIORITY):
                used.add(blob.ref)

        # The others were deleted, or their records have changed or moved.
        others = [blob for blob in faulty.values() if blob.ref not in used and blob.shards]
        await run_concurrently(look_up, iter(others), min(len(others), BLOBS_AT_ONCE))
        return [one for one in blobs if one.ref in used]
