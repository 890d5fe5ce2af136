"""Counts blobs and bytes by the number of drives that they can still lose.

Blobs are grouped by the set of drives that hold them, so the result follows a drive that goes
offline or returns without another scan. Every shard scan of repair updates the count. In between,
this job runs its own slow scan to include new writes. That scan also finds any blob that is
incomplete although no restart or write has given a reason to check it.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

import msgspec

from gateway.metadata.records import BlobRef
from ops.keeper.job_status import BlobAmount, RedundancyCount
from ops.keeper.repair.catch_up.follower import CatchUp, CatchUpContext
from ops.keeper.repair.catch_up.records import FINISHED_COUNT_KEY, RUNNING_COUNT_KEY
from ops.keeper.repair.catch_up.rules import needs_repair
from ops.keeper.repair.catch_up.saved_counts import CounterState, decode_count, encode_count
from ops.keeper.repair.class_usage import ClassUsage
from ops.keeper.repair.loss_tolerance import loss_tolerance
from ops.keeper.repair.placement_view import PlacementView, drive_order
from ops.keeper.repair.shard_scan import (
    LocatedBlob,
    ScanPosition,
    blobs_per_lookup,
    check_placement,
    scan_blob_pages,
)
from placement.cluster_map import MapDrive
from placement.drive_classes import drive_class_of
from placement.ids import DriveId
from placement.runtime.progress import note_progress
from placement.schemes import Scheme

DRIVE_SETS_MAX = 1 << 16
"""The most drive sets that are counted separately, which takes about 20 MB with 100 drives.

A store has about one set per partition and scheme in use.
"""
LOST = -1
"""The drive-loss tolerance reported for an unreadable blob, however many shards it lacks."""
_ALL_DRIVES = -1
"""The bit mask that includes every drive."""
TIME_SHARE = 0.01
"""The share of a keeper's time that counting may take."""
SAVED_UP_SECONDS_MAX = 2.0
"""The most unused time that a count may catch up on, so that a small store is counted quickly."""
STEP_SECONDS_MAX = 0.5
RECOUNT_INTERVAL_SECONDS = 60.0
SAVE_INTERVAL_SECONDS = 300.0


class BlobTotal(msgspec.Struct, frozen=True):
    """A number of blobs and their total size before erasure coding."""

    blobs: int = 0
    size_bytes: int = 0

    def plus(self, other: BlobTotal) -> BlobTotal:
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

    def add(self, blob: LocatedBlob, *, is_counted: bool = True) -> None:
        """Add a blob. Without `is_counted`, only note that some blob has its drives and scheme."""
        self._add(blob.ref, self._drive_bitmasks_of(blob), is_counted)

    def add_placed(
        self, ref: BlobRef, drives: Sequence[MapDrive], *, is_counted: bool = True
    ) -> None:
        """Count a blob that has one shard on each of the `drives`."""
        bits, mask = self._bits, 0
        for drive in drives:
            mask |= 1 << bits.setdefault(drive.drive_id, len(bits))
        self._add(ref, DriveMasks(ref.k, mask, ()), is_counted)

    def _add(self, ref: BlobRef, places: DriveMasks, is_counted: bool) -> None:
        self._m = max(self._m, ref.m)
        self.schemes.add((ref.k, ref.m, drive_class_of(ref.blob)))
        one = BlobTotal(1, ref.size_bytes) if is_counted else EMPTY_TOTAL
        if places in self.held or len(self.held) < self._sets_max:
            self.held[places] = self.held.get(places, EMPTY_TOTAL).plus(one)
        else:
            left = places.tolerance(_ALL_DRIVES)
            self.coarse[left] = self.coarse.get(left, EMPTY_TOTAL).plus(one)

    def totals_by_tolerance(self, live: frozenset[DriveId]) -> dict[int, BlobTotal]:
        """Return the totals for each tolerance from `LOST` to m, given the readable drives.

        Coarsely counted blobs are assumed to lose a shard with every offline drive, which gives a
        lower bound.
        """
        mask = sum(1 << bit for drive, bit in self._bits.items() if drive in live)
        offline = len(self._bits) - mask.bit_count()
        totals = dict.fromkeys(range(LOST, self._m + 1), EMPTY_TOTAL)
        amounts = [(places.tolerance(mask), amount) for places, amount in self.held.items()]
        amounts += [(max(left - offline, LOST), amount) for left, amount in self.coarse.items()]
        for left, amount in amounts:
            totals[left] = totals[left].plus(amount)
        for left in {left for left, _ in amounts if not totals[left].blobs}:
            totals[left] = BlobTotal(1, 0)  # a blob that changed its owner during the scan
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

    def state(self) -> CounterState:
        size = (len(self._bits) + 7) // 8
        held = [
            (
                masks.k,
                masks.alone.to_bytes(size, "little"),
                [mask.to_bytes(size, "little") for mask in masks.others],
                total.blobs,
                total.size_bytes,
            )
            for masks, total in self.held.items()
        ]
        coarse = {left: (total.blobs, total.size_bytes) for left, total in self.coarse.items()}
        return CounterState(
            list(self._bits), held, coarse, self._m, sorted(self.schemes), self.is_complete
        )

    @classmethod
    def from_state(cls, state: CounterState) -> RedundancyCounter:
        counter = cls()
        counter._bits = {drive: bit for bit, drive in enumerate(state.drives)}
        for k, alone, others, blobs, size_bytes in state.held:
            first, *rest = [int.from_bytes(mask, "little") for mask in (alone, *others)]
            counter.held[DriveMasks(k, first, tuple(rest))] = BlobTotal(blobs, size_bytes)
        counter.coarse = {left: BlobTotal(*total) for left, total in state.coarse.items()}
        counter._m, counter.schemes = state.m, set(state.schemes)
        counter.is_complete = state.is_complete
        return counter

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


class _RunningCount(msgspec.Struct):
    """A count up to `position`. `began_at_seconds` is a Unix time."""

    counter: RedundancyCounter
    epoch: int
    began_at_seconds: float
    save_at: float
    position: ScanPosition = ScanPosition()
    is_saved: bool = False
    damaged: set[bytes] = msgspec.field(default_factory=set)


class ToleranceCounts:
    """The background job that keeps counting blobs by how many more drives they can lose."""

    def __init__(
        self,
        context: CatchUpContext,
        view: Callable[[], PlacementView],
        catch_up: Callable[[], CatchUp | None],
        on_counted: Callable[[Mapping[int, int]], None],
    ) -> None:
        """`catch_up` returns the catch-up, provided that the last shard scan left nothing undone.

        `on_counted` receives the number of blobs by tolerance, after each count of this job.
        """
        self._on_counted = on_counted
        self._metastore = context.metastore
        self._objects = context.objects
        self._nodes = context.nodes
        self._view = view
        self._clock = context.clock
        self._catch_up = catch_up
        self._damaged: set[bytes] | None = None
        """The keys of the damaged records, if a count has ended since the last shard scan."""
        self.class_usage: ClassUsage | None = None
        """The schemes and drive classes that the last count found, until they are in the map."""
        self._newest: RedundancyCounter | None = None
        self._running: _RunningCount | None = None
        self._saved: tuple[int, CounterState] | None = None
        self._began_at = 0.0
        self._recount_at = math.inf
        self._time_left, self._time_added_at = SAVED_UP_SECONDS_MAX, self._clock.monotonic()
        self._cached_totals: tuple[frozenset[DriveId], dict[int, BlobTotal]] | None = None

    def has_seen_other_damage(self, known: set[bytes]) -> bool:
        """Return whether records were damaged or replaced since a shard scan left those `known`."""
        has_new = self._running is not None and not self._running.damaged <= known
        return has_new or self._damaged not in (None, known)

    def forget_damage(self) -> None:
        self._damaged = None
        if self._running is not None:
            self._running.damaged.clear()

    def store_scan_result(self, counter: RedundancyCounter, began: float, epoch: int) -> None:
        """Store the result of a scan that started at the monotonic time `began`, in map `epoch`."""
        began_at = self._clock.now_ns() / 1e9 - (self._clock.monotonic() - began)
        self._finish(_RunningCount(counter, epoch, began_at, save_at=0.0))

    def _finish(self, count: _RunningCount) -> None:
        counter = count.counter
        schemes = frozenset(Scheme(k, m, drive_class=name) for k, m, name in counter.schemes)
        self.class_usage = ClassUsage(count.epoch, schemes, counter.is_complete)
        self._newest, self._cached_totals, self._running = counter, None, None
        self._began_at = round(count.began_at_seconds, 3)
        self._recount_at = self._clock.monotonic() + RECOUNT_INTERVAL_SECONDS

    async def load(self, since: int) -> None:
        """Take over the counts that belong to a checkpoint, and continue counting at once."""
        stored = await self._metastore.get_many([FINISHED_COUNT_KEY, RUNNING_COUNT_KEY])
        finished, running = [decode_count(kv, since) for kv in stored]
        self._newest = self._cached_totals = self._running = self._saved = None
        self._recount_at = now = self._clock.monotonic()
        if finished is not None:
            saved, state = finished
            self._newest, self._saved = RedundancyCounter.from_state(state), (since, state)
            self._began_at = saved.began_at_seconds
        if running is not None:
            saved, state = running
            counter, save_at = RedundancyCounter.from_state(state), now + SAVE_INTERVAL_SECONDS
            self._running = _RunningCount(
                counter, saved.epoch, saved.began_at_seconds, save_at, saved.position, is_saved=True
            )

    async def save(self) -> None:
        """Store the latest count for the next leader, if it has changed."""
        if (catch_up := self._catch_up()) is None or self._newest is None:
            return
        since, state = catch_up.checkpoint.since, self._newest.state()
        if (since, state) != self._saved:
            value = encode_count(
                state,
                since=since,
                epoch=0,
                began_at_seconds=self._began_at,
                position=ScanPosition(),
            )
            await catch_up.store(FINISHED_COUNT_KEY, value)
            self._saved = since, state

    async def work(self) -> None:
        """Continue the count, or begin one if it is due. The first comes from the shard scan.

        Nothing is counted while a drive that may return is offline, because its shards would be
        missed.
        """
        began = self._clock.monotonic()
        earned, self._time_added_at = (began - self._time_added_at) * TIME_SHARE, began
        self._time_left = min(
            max(self._time_left, -SAVED_UP_SECONDS_MAX) + earned, SAVED_UP_SECONDS_MAX
        )
        if began < self._recount_at or self._time_left <= 0 or not self._can_count():
            return
        if (count := self._running) is None:
            count = self._running = _RunningCount(
                RedundancyCounter(),
                self._view().placement.map.epoch,
                self._clock.now_ns() / 1e9,
                began + SAVE_INTERVAL_SECONDS,
            )
        try:
            until = began + min(self._time_left, STEP_SECONDS_MAX)
            is_complete = await self._count_pages(count, until)
        finally:
            self._time_left -= self._clock.monotonic() - began
        if count is not self._running:
            return  # a shard scan has stored a newer count
        if is_complete:
            self._damaged = count.damaged
            self._finish(count)
            self._on_counted({left: blobs for left, (blobs, _) in count.counter.totals().items()})
            await self.save()
        await self._save_position(count, is_complete=is_complete)

    def _can_count(self) -> bool:
        view, catch_up = self._view(), self._catch_up()
        return not (view.awaited or view.absent) and (catch_up is None or catch_up.is_settled)

    async def _count_pages(self, count: _RunningCount, until: float) -> bool:
        """Count pages of blobs until the monotonic time `until`. Return True after the last."""
        size = blobs_per_lookup(len(self._nodes))
        pages = scan_blob_pages(self._metastore, self._objects, count.position, size)
        async with aclosing(pages):
            async for page in pages:
                placed, found = await check_placement(
                    page.refs, self._nodes, self._view().placement
                )
                if not self._can_count():
                    return False
                repaired = self._request_repairs(found)
                for ref, drives in (*placed, *repaired.items()):
                    count.counter.add_placed(ref, drives, is_counted=ref.blob in page.counted)
                for blob in found:
                    if blob.ref not in repaired:
                        count.counter.add(blob, is_counted=blob.ref.blob in page.counted)
                count.damaged.update(kv.key for kv in page.damaged)
                # An unreadable part table counts as one lost blob.
                count.counter.is_complete &= not (page.damaged or page.unlisted)
                count.position = page.next
                note_progress()
                if self._clock.monotonic() >= until:
                    return False
        return True

    def _request_repairs(
        self, found: Sequence[LocatedBlob]
    ) -> Mapping[BlobRef, Sequence[MapDrive]]:
        """Hand the blobs that need repair to the catch-up, and return the drives that they will have.

        Status reports them until they are repaired. The count would do so until the next count.
        """
        view = self._view()
        faulty = {
            blob.ref: drive_order(view, blob)[: blob.ref.k + blob.ref.m]
            for blob in found
            if needs_repair(view, blob) and blob.tolerance >= 0
        }
        if not faulty or not (catch_up := self._catch_up()) or not catch_up.suspect(list(faulty)):
            return {}
        return faulty

    async def _save_position(self, count: _RunningCount, *, is_complete: bool) -> None:
        """Store a long count's progress now and then, and delete it at the end."""
        now = self._clock.monotonic()
        if (catch_up := self._catch_up()) is None:
            return
        if is_complete and count.is_saved:
            await catch_up.store(RUNNING_COUNT_KEY, None)
        elif not is_complete and now >= count.save_at:
            count.save_at, count.is_saved = now + SAVE_INTERVAL_SECONDS, True
            value = encode_count(
                count.counter.state(),
                since=catch_up.checkpoint.since,
                epoch=count.epoch,
                began_at_seconds=count.began_at_seconds,
                position=count.position,
            )
            await catch_up.store(RUNNING_COUNT_KEY, value)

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
