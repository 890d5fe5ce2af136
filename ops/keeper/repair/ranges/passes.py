"""Repairs neighboring partitions in steps: list their shards, then repair blobs that need it."""

import asyncio
import logging
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from gateway.metadata.records import BlobRef
from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.framework.layout import id_fraction
from ops.keeper.repair.blob_repair import REPAIR_ERRORS, BlobRepair, BlobRepairs
from ops.keeper.repair.drive_listing import PAGE_KEYS, ShardLocations, list_blobs
from ops.keeper.repair.placement_view import PlacementView, count_misplaced
from ops.keeper.repair.ranges.small_blobs import SmallBlobBatch, next_batch_size
from ops.keeper.repair.ranges.suspects import RepairNeedEstimator
from ops.keeper.repair.ranges.terms import RangeLeadership
from ops.keeper.repair.shard_scan import LocatedBlob, locate_blobs
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from placement.runtime.clock import Clock
from storage_node.formats.shard import ShardEnvelope
from storage_node.interface import MOVE_PRIORITY, NodeInterface

INITIAL_PASS_PRIORITY = -1
"""The priority of a repair pass that has not listed any shards yet. It precedes all repairs."""
STEP_TIME_LIMIT_SECONDS = 10.0
"""A step starts no further repair after this long, so that a more urgent pass can take over."""
CONCURRENT_BLOBS_PER_PARTITION = 8
"""The most blobs of one partition in repair at once. They all wait for the same few drives."""
HEALTHY_PARTITION_PAGE_KEYS = 4096
"""The shards listed per drive and page while a partition seems to need no repair."""

log = logging.getLogger("ostraka.keeper.repair")


class SuspectBlob(NamedTuple):
    """A blob that may need repair, judging by the locations of its shards."""

    blob: BlobId
    shards: ShardLocations
    priority: int


class PartitionPass:
    """Lists and repairs the blobs of some partitions, which are the keys of `signatures`.

    The pass takes the priority of the most urgent blob that it has seen, and skips less urgent
    blobs. It comes back for those when it has reached the end.
    """

    def __init__(
        self,
        term: RangeLeadership,
        repairs: BlobRepairs,
        clock: Clock,
        signatures: Mapping[int, int],
    ) -> None:
        self._term = term
        self._repairs = repairs
        self._clock = clock
        self.signatures = signatures
        self.first, self.last = min(signatures), max(signatures)
        self._position = term.layout.first_id(self.first)
        self._end = term.layout.first_id(self.last + 1)
        self._first_skipped: bytes | None = None
        self._skipped = 0
        self._tried_up_to = INITIAL_PASS_PRIORITY
        """The priority up to which all blobs have been tried, including those that failed."""
        self._page_keys = PAGE_KEYS
        self._suspects_in_page = 0
        self._suspects_after_page = 0.0
        self.priority = INITIAL_PASS_PRIORITY
        self.is_done = False
        self.has_failures = False
        self.misplaced = 0
        """The number of shards that could not be moved or deleted."""
        self.examined = 0
        """The number of blobs that were examined, and repaired if necessary."""
        self.blobs_per_partition = 0.0
        """The estimated number of blobs in a partition, based on the last page listed."""

    @property
    def suspects_left(self) -> float:
        """An estimate of the number of blobs that remain to be repaired."""
        return self._skipped + self._suspects_in_page + self._suspects_after_page

    def reset_priority(self) -> None:
        """Reset the pass's priority, because a drive change may have made its blobs more urgent."""
        self.priority = self._tried_up_to = INITIAL_PASS_PRIORITY

    async def step(self, view: PlacementView, rules: RepairNeedEstimator) -> None:
        """List one page, and repair its blobs unless the pass's priority has to change first.

        Raises PeerUnavailable, in which case the step can be repeated.
        """
        nodes = await self._term.fence()
        suspects, page_end = await self._list_suspects(nodes, view, rules)
        urgent = min((suspect.priority for suspect in suspects), default=MOVE_PRIORITY)
        if self.priority == INITIAL_PASS_PRIORITY or urgent < self.priority:
            self.priority = urgent
            if suspects:
                return
        is_clean = not suspects and self.first == self.last
        self._page_keys = HEALTHY_PARTITION_PAGE_KEYS if is_clean else PAGE_KEYS
        priority = self.priority  # `reset_priority` may reset it during the repairs
        self._position = await self._repair_suspects(nodes, view, suspects, priority) or page_end
        if self._position < self._end:
            return
        if self._first_skipped is None:
            self.is_done = True
        else:
            self._position, self._tried_up_to = self._first_skipped, priority
            self.priority = INITIAL_PASS_PRIORITY
            self._suspects_after_page, self._first_skipped, self._skipped = self._skipped, None, 0

    async def _list_suspects(
        self, nodes: Mapping[str, NodeInterface], view: PlacementView, rules: RepairNeedEstimator
    ) -> tuple[list[SuspectBlob], bytes]:
        """Return the next page's blobs that may need repair, and the id at which the page ends."""
        page = await list_blobs(nodes, self._position, self._end, self._page_keys)
        suspects = [
            SuspectBlob(blob, shards, priority)
            for blob, shards in page.blobs.items()
            if (partition := view.placement.partition(blob)) in self.signatures
            and (priority := rules.priority(blob, partition, shards)) is not None
            and priority > self._tried_up_to
        ]
        start, middle, end = map(id_fraction, (self._position, page.end, self._end))
        listed = max(middle - start, 1e-12)
        self.blobs_per_partition = len(page.blobs) / listed / self._term.layout.partition_count
        self._suspects_in_page = len(suspects)
        self._suspects_after_page = len(suspects) * (end - middle) / listed
        return suspects, page.end

    async def _repair_suspects(
        self,
        nodes: Mapping[str, NodeInterface],
        view: PlacementView,
        suspects: list[SuspectBlob],
        priority: int,
    ) -> bytes | None:
        """Repair the blobs up to `priority`. If time runs out, return the next blob's id."""
        deadline = self._clock.monotonic() + STEP_TIME_LIMIT_SECONDS
        room = asyncio.Semaphore(CONCURRENT_BLOBS_PER_PARTITION * len(self.signatures))

        async def repair(suspect: SuspectBlob, envelope: ShardEnvelope | None) -> None:
            await self._repair(nodes, view, suspect, envelope)
            room.release()

        queue, repairs = deque(suspects), self._repairs
        async with asyncio.TaskGroup() as group:
            while queue and self._clock.monotonic() < deadline:
                batch = self._take_batch(queue, priority)
                left = await _repair_small_blobs(self._term, repairs, nodes, view, batch, priority)
                self._suspects_in_page -= len(batch) - len(left)
                self.examined += len(batch) - len(left)
                for suspect, envelope in left:
                    await room.acquire()
                    await repairs.start(group, suspect.priority, partial(repair, suspect, envelope))
        return queue[0].blob if queue else None

    def _take_batch(self, queue: deque[SuspectBlob], priority: int) -> list[SuspectBlob]:
        """Take the next blobs up to `priority`, and remember to come back for the others."""
        batch: list[SuspectBlob] = []
        while queue and len(batch) < self._repairs.batch_size:
            if (suspect := queue.popleft()).priority <= priority:
                batch.append(suspect)
            else:
                self._first_skipped = self._first_skipped or suspect.blob
                self._skipped += 1
                self._suspects_in_page -= 1
        return batch

    async def _repair(
        self,
        nodes: Mapping[str, NodeInterface],
        view: PlacementView,
        suspect: SuspectBlob,
        envelope: ShardEnvelope | None,
    ) -> None:
        repairs = self._repairs
        try:
            async with repairs.lock_blob(suspect.blob):
                envelope = envelope or await repairs.identify_used_blob(nodes, *suspect)
                if envelope is not None:
                    ref = blob_ref_from_envelope(envelope)
                    # A larger index comes from a damaged drive index.
                    shards = {i: held for i, held in suspect.shards.items() if i < ref.k + ref.m}
                    blob = LocatedBlob(ref, shards)
                    repair = BlobRepair(repairs, nodes, view, blob, envelope)
                    if not await repair.repair(self._term.delete_surplus):
                        self.has_failures = True
                    self.misplaced += count_misplaced(view, blob)
        except REPAIR_ERRORS as error:
            self.has_failures = True
            log.debug("blob %s was not examined: %s", suspect.blob.hex(), error)
        self._suspects_in_page -= 1
        self.examined += 1


async def _repair_small_blobs(
    term: RangeLeadership,
    repairs: BlobRepairs,
    nodes: Mapping[str, NodeInterface],
    view: PlacementView,
    suspects: Sequence[SuspectBlob],
    priority: int,
) -> list[tuple[SuspectBlob, ShardEnvelope | None]]:
    """Repair what a batch can. Return the other blobs, with the envelopes of those known to be used."""
    if not suspects:
        return []
    batch = SmallBlobBatch(repairs, nodes, view, priority, term.delete_surplus)
    left = await batch.repair({suspect.blob: suspect.shards for suspect in suspects})
    repairs.batch_size = next_batch_size(repairs.batch_size, len(suspects), len(left))
    return [(suspect, left[suspect.blob]) for suspect in suspects if suspect.blob in left]


async def repair_known_blobs(
    term: RangeLeadership, repairs: BlobRepairs, view: PlacementView, refs: Sequence[BlobRef]
) -> None:
    """Repair blobs that the shard scan found out of place. The scan checks the result."""
    try:
        nodes = await term.fence()
        found = await locate_blobs(refs, nodes)
    except PeerUnavailable as error:
        log.info("%d misplaced blobs were not located: %s", len(refs), error)
        return

    async def repair(blob: LocatedBlob) -> None:
        async with repairs.lock_blob(BlobId(blob.ref.blob)):
            await BlobRepair(repairs, nodes, view, blob).repair(term.delete_surplus)

    async with asyncio.TaskGroup() as group:
        while found:
            some, found = found[: repairs.batch_size], found[repairs.batch_size :]
            batch = [
                SuspectBlob(BlobId(blob.ref.blob), blob.shards, MOVE_PRIORITY) for blob in some
            ]
            priority = min(max(b.tolerance, 0) if b.missing else MOVE_PRIORITY for b in some)
            left = await _repair_small_blobs(term, repairs, nodes, view, batch, priority)
            unfinished = {suspect.blob for suspect, _ in left}
            for blob in some:
                if blob.ref.blob in unfinished:
                    await repairs.start(group, MOVE_PRIORITY, partial(repair, blob))
