"""Counts blobs and bytes by the number of drives that they can still lose.

Blobs are grouped by the set of drives that hold them, so the result follows a drive that goes
offline or returns without another scan. Every shard scan of repair updates the count. In between,
this job runs its own slow scan to include new writes.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec

from gateway.objects.store import ObjectStore
from ops.keeper.job_status import BlobAmount, RedundancyCount
from ops.keeper.repair.class_usage import ClassUsage
from ops.keeper.repair.loss_tolerance import loss_tolerance
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.shard_scan import (
    LocatedBlob,
    blobs_per_lookup,
    locate_blobs,
    scan_blob_pages,
)
from placement.drive_classes import drive_class_of
from placement.ids import DriveId
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.progress import note_progress
from placement.schemes import Scheme
from storage_node.interface import NodeInterface

DRIVE_SETS_MAX = 1 << 16
"""The most drive sets that are counted separately, which takes about 20 MB with 100 drives.

A store has about one set per partition and scheme in use.
"""
LOST = -1
"""The drive-loss tolerance reported for an unreadable blob, however many shards it lacks."""
PAUSE_FACTOR = 9.0
"""The pause after each page, as a multiple of the time that the page took."""
RECOUNT_INTERVAL_SECONDS = 60.0
RECOUNT_DELAY_FACTOR = 10.0
"""The minimum delay before the next count, as a multiple of the last count's duration.

Together with the pauses, this limits counting to about 1% of a keeper's time.
"""


class BlobTotal(msgspec.Struct, frozen=True):
    """A number of blobs and their total size before erasure coding."""

    blobs: int = 0
    size_bytes: int = 0

    def plus(self, other: "BlobTotal") -> "BlobTotal":
        return BlobTotal(self.blobs + other.blobs, self.size_bytes + other.size_bytes)


EMPTY_TOTAL = BlobTotal()


class DriveMasks(NamedTuple):
    """The drives that hold a blob's shards, as bit masks.

    Reading takes `k` shards on different drives. `alone` covers the usual case: drives that hold
    exactly one shard, which has no other copy. `others` has one mask for each remaining shard
    index.
    """

    k: int
    alone: int
    others: tuple[int, ...]

    def tolerance(self, live: int) -> int:
        """Return how many `live` drives the blob can still lose, or `LOST` if unreadable."""
        shards = [_bit_numbers(places & live) for places in self.others]
        return max(loss_tolerance(shards, self.k - (self.alone & live).bit_count()), LOST)


def _bit_numbers(mask: int) -> list[int]:
    numbers = []
    while mask:
        numbers.append(mask.bit_length() - 1)
        mask ^= 1 << numbers[-1]
    return numbers


class RedundancyCounter:
    """Counts blobs by the drives that hold them, from which their loss tolerance follows.

    Blobs beyond the first `sets_max` drive sets are in `coarse`, which records only their tolerance
    at the time.
    """

    def __init__(self, sets_max: int = DRIVE_SETS_MAX) -> None:
        self._sets_max = sets_max
        self._bits: dict[DriveId, int] = {}
        """Each drive's bit number in the masks."""
        self.held: dict[DriveMasks, BlobTotal] = {}
        self.coarse: dict[int, BlobTotal] = {}
        self._m = 0
        """The highest parity count of any blob."""
        self.schemes: set[tuple[int, int, str]] = set()
        """The k, m and drive class of the blobs."""
        self.is_complete = True
        """Whether `add` has been given every blob so far, so that `schemes` lacks none."""

    def add(self, blob: LocatedBlob) -> None:
        self._m = max(self._m, blob.ref.m)
        self.schemes.add((blob.ref.k, blob.ref.m, drive_class_of(blob.ref.blob)))
        one = BlobTotal(1, blob.ref.size_bytes)
        places = self._drive_bitmasks_of(blob)
        if places in self.held or len(self.held) < self._sets_max:
            self.held[places] = self.held.get(places, EMPTY_TOTAL).plus(one)
        else:
            left = max(blob.tolerance, LOST)
            self.coarse[left] = self.coarse.get(left, EMPTY_TOTAL).plus(one)

    def totals_by_tolerance(self, live: frozenset[DriveId]) -> dict[int, BlobTotal]:
        """Return the totals for each tolerance from `LOST` to m, given the readable drives.

        Coarsely counted blobs are assumed to lose a shard with every offline drive, which gives a
        lower bound.
        """
        mask = sum(1 << bit for drive, bit in self._bits.items() if drive in live)
        offline = len(self._bits) - mask.bit_count()
        totals = dict.fromkeys(range(LOST, self._m + 1), EMPTY_TOTAL)
        for places, amount in self.held.items():
            left = places.tolerance(mask)
            totals[left] = totals[left].plus(amount)
        for before, amount in self.coarse.items():
            left = max(before - offline, LOST)
            totals[left] = totals[left].plus(amount)
        return totals

    def totals(self) -> dict[int, tuple[int, int]]:
        """Return the blobs' number and size so far, by how many more drives they can lose."""
        totals = self.totals_by_tolerance(frozenset(self._bits))
        return {left: (total.blobs, total.size_bytes) for left, total in totals.items()}

    def add_totals(self, totals: Mapping[int, tuple[int, int]]) -> None:
        """Resume a count from saved `totals`, which lack the drives that each blob is on."""
        self.coarse = {left: BlobTotal(*total) for left, total in totals.items() if total[0]}
        self._m = max([0, *self.coarse])
        self.is_complete = False

    def _drive_bitmasks_of(self, blob: LocatedBlob) -> DriveMasks:
        masks = []
        seen = shared = 0
        for locations in blob.shards.values():
            mask = 0
            for location in locations:
                mask |= 1 << self._bits.setdefault(location.drive, len(self._bits))
            shared |= seen & mask
            seen |= mask
            masks.append(mask)
        alone, others = 0, []
        for mask in masks:
            if mask.bit_count() == 1 and not mask & shared:
                alone |= mask
            elif mask:
                others.append(mask)
        return DriveMasks(blob.ref.k, alone, tuple(sorted(others)))


class ToleranceCounts:
    """The background job that keeps counting blobs by how many more drives they can lose."""

    def __init__(
        self,
        metastore: Metastore,
        objects: ObjectStore,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._objects = objects
        self._nodes = nodes
        self._view = view
        self._clock = clock
        self.damaged = 0
        """The number of records that the last count could not decode. A shard scan repairs them."""
        self.class_usage: ClassUsage | None = None
        """The schemes and drive classes that the last count found, until they are in the map."""
        self._newest: RedundancyCounter | None = None
        self._began_at = 0.0
        self._recount_at = 0.0
        self._cached_totals: tuple[frozenset[DriveId], dict[int, BlobTotal]] | None = None

    def store_scan_result(self, counter: RedundancyCounter, began: float, epoch: int) -> None:
        """Store the result of a scan that started at the monotonic time `began`, in map `epoch`."""
        schemes = frozenset(Scheme(k, m, drive_class=name) for k, m, name in counter.schemes)
        self.class_usage = ClassUsage(epoch, schemes, counter.is_complete)
        now = self._clock.monotonic()
        self._newest, self._cached_totals = counter, None
        self._began_at = round(self._clock.now_ns() / 1e9 - (now - began), 3)
        self._recount_at = now + max(RECOUNT_INTERVAL_SECONDS, RECOUNT_DELAY_FACTOR * (now - began))

    async def work(self) -> None:
        """Recount the blobs by redundancy if due. The first count comes from the shard scan.

        The old count is kept while a drive that may return is offline, because a new count would
        miss its shards.
        """
        is_due = self._newest is not None and self._clock.monotonic() >= self._recount_at
        if not is_due or self._view().awaited:
            return
        began = turn = self._clock.monotonic()
        counter, epoch = RedundancyCounter(), self._view().placement.map.epoch
        damaged: set[bytes] = set()
        replaced = self._newest
        # An unreadable part table counts as one lost blob.
        size = blobs_per_lookup(len(self._nodes))
        async for page in scan_blob_pages(self._metastore, self._objects, blobs_min=size):
            damaged.update(kv.key for kv in page.damaged)
            counter.is_complete &= not (page.damaged or page.unlisted)
            for blob in await locate_blobs(page.refs, self._nodes, self._view().placement):
                counter.add(blob)
            note_progress()
            await self._clock.sleep((self._clock.monotonic() - turn) * PAUSE_FACTOR)
            turn = self._clock.monotonic()
        self.damaged = len(damaged)
        # A count that a shard scan has stored since is newer than the start of this one.
        if not self._view().awaited and self._newest is replaced:
            self.store_scan_result(counter, began, epoch)

    def status(self, live: frozenset[DriveId]) -> RedundancyCount | None:
        """Return the latest count of blobs by redundancy, or None if there is none yet."""
        if self._newest is None:
            return None
        if self._cached_totals is None or self._cached_totals[0] != live:
            self._cached_totals = live, self._newest.totals_by_tolerance(live)
        return RedundancyCount(
            began_at_seconds=self._began_at,
            coarse=sum(amount.blobs for amount in self._newest.coarse.values()),
            by_tolerance={
                "lost" if left == LOST else str(left): BlobAmount(amount.blobs, amount.size_bytes)
                for left, amount in self._cached_totals[1].items()
            },
            class_schemes=sorted(one for one in self._newest.schemes if one[2]) or msgspec.UNSET,
        )
