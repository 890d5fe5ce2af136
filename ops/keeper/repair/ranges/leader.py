"""The job with which every keeper repairs the ranges of partitions that it leads.

The job watches the list of keepers, the state of the drives and the shard scan's requests, and
plans a repair pass for each partition that a change affects. Workers run the steps of the passes,
most urgent first.
"""

import asyncio
import heapq
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping

from ops.keeper.framework.layout import RangeLayout
from ops.keeper.framework.roster import Assignment, KeeperReport, KeeperRoster
from ops.keeper.repair.blob_repair import BlobRepairs
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges import records
from ops.keeper.repair.ranges.passes import INITIAL_PASS_PRIORITY, PartitionPass, repair_known_blobs
from ops.keeper.repair.ranges.plan import RepairPlan, partitions_per_pass
from ops.keeper.repair.ranges.suspects import PartitionSignatures, RepairNeedEstimator
from ops.keeper.repair.ranges.terms import MayDelete, RangeLeadership
from placement.errors import PeerUnavailable
from placement.ids import Partition
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, wait_at_most
from storage_node.interface import NodeInterface, NodeTooOld

WORKERS = 24
"""The most repair passes that run at once. In a large store, each keeps one set of drives busy."""
POLL_SECONDS = 0.5
IDLE_POLL_SECONDS = 1.0
PUBLISH_INTERVAL_SECONDS = 1.0
SAVE_INTERVAL_SECONDS = 20.0
"""Repair saves its progress after this much work, and when it has nothing left to do."""
RETRY_SECONDS = 300.0
"""The delay before a repair pass with failures is repeated, unless its drives change first."""
NODE_RETRY_SECONDS = 1.0
NODE_WAIT_SECONDS_MAX = 20.0
"""How long repair waits for an unresponsive registered node. A dead node's lease is shorter."""
PARTITIONS_PER_YIELD = 256
"""How many partitions are checked for drive changes before yielding to the event loop."""

log = logging.getLogger("ostraka.keeper.repair")


class RangeLeader:
    """Rebuilds and moves shards in the ranges of partitions that are assigned to this keeper."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        repairs: BlobRepairs,
        roster: KeeperRoster,
        *,
        view: Callable[[], PlacementView],
        refresh_map: Callable[[], Awaitable[None]],
        may_delete: MayDelete,
        report: Callable[[], KeeperReport],
    ) -> None:
        """`report` returns the repair counters that this keeper publishes to the others."""
        self._metastore = metastore
        self._nodes = nodes
        self._clock = clock
        self._repairs = repairs
        self._roster = roster
        self._view = view
        self._refresh_map = refresh_map
        self._may_delete = may_delete
        self._report = report
        self._layout = RangeLayout(view().placement.map.partition_count)
        self._plan = RepairPlan(self._layout)
        self.term: RangeLeadership | None = None
        self._signed: tuple[int, bool] | None = None
        """A checksum of all drives' states, and whether the store was small, when last planned."""
        self._needs_planning = False
        self._requests: dict[int, tuple[int, records.RangeRequest]] = {}
        self._passes: dict[PartitionPass, None] = {}
        self._queue: list[tuple[int, int, PartitionPass]] = []
        self._arrivals = itertools.count()
        self._workers: list[asyncio.Task[None]] = []
        self._blob_requests: dict[asyncio.Task[None], set[int]] = {}
        """The tasks that repair blobs named by the shard scan, with their partition ranges."""
        self._woken = asyncio.Event()
        self._unreachable_since: float | None = None
        self._failed: dict[int, int] = {}
        """The number of misplaced shards in each partition whose last repair left work undone."""
        self._retry_at = self._publish_at = 0.0
        self._published: KeeperReport | None = None
        self._unsaved_seconds = 0.0
        self._has_ended = False
        """Whether the last pass has ended since the progress was saved."""
        self._absent = view().absent
        self._examined = self._bytes_before = 0
        """The blobs examined since repair was last idle, and the bytes stored before that."""

    @property
    def is_busy(self) -> bool:
        return bool(self._passes or self._needs_planning or self._requests)

    @property
    def partitions_left(self) -> int:
        return self._plan.partitions_left

    @property
    def misplaced(self) -> int:
        return sum(self._failed.values())

    def estimate_bytes_left(self) -> int | None:
        """Estimate the bytes that remain to be stored, or return None if it is too early to tell."""
        left = sum(one.suspects_left for one in self._passes)
        examined = self._examined + sum(one.examined for one in self._passes)
        if not left:
            return 0
        return (
            round(left * (self._stored_bytes - self._bytes_before) / examined) if examined else None
        )

    @property
    def _stored_bytes(self) -> int:
        return self._repairs.counts.rebuilt_bytes + self._repairs.counts.moved_bytes

    def has_work(self) -> bool:
        """Return whether `work` has something to do even if no drive, keeper or request changes."""
        is_active = self.is_busy or self._workers or self._failed or self._woken.is_set()
        return bool(is_active) or self._published != self._report()

    def wake(self) -> None:
        """End the wait in `work`, because there is something new to act on."""
        self._woken.set()

    async def work(self) -> bool:
        """Plan repairs for any changes, wait a moment, and return whether work remains.

        The passes continue between calls.
        """
        self._woken.clear()
        await self.update()
        began, was_busy = self._clock.monotonic(), bool(self._passes)
        pause = pause_until_tick(
            self._clock.monotonic(), POLL_SECONDS if self.is_busy else IDLE_POLL_SECONDS
        )
        await wait_at_most(pause, self._woken.wait())
        if was_busy:
            self._unsaved_seconds += self._clock.monotonic() - began
        return self.has_work()

    async def update(self) -> None:
        """Plan and start repair passes, and publish their progress. Raises MetastoreUnavailable."""
        self._reap_workers()
        assignment = await self._roster.refresh()
        term = (
            self.term
            if self.term and self.term.assignment == assignment
            else await self._take_assignment(assignment)
        )
        requests = await records.read_requests(self._metastore, term.ranges)
        new = {n: one for n, one in requests.items() if one != self._requests.get(n)}
        if new:
            await (
                self._refresh_map()
            )  # the request may follow from a map that is new to this keeper
        await self._find_changed_partitions(term)
        for number, (revision, request) in new.items():
            self._plan.add_repair_request(number, revision, request)
        self._requests = requests
        self._plan_passes(term, has_new_requests=bool(new))
        if refs := [ref for _, request in new.values() for ref in request.blobs]:
            task = asyncio.create_task(repair_known_blobs(term, self._repairs, self._view(), refs))
            task.add_done_callback(lambda _: self.wake())
            self._workers.append(task)
            self._blob_requests[task] = set(new)
        while len(self._workers) - len(self._blob_requests) < min(WORKERS, len(self._passes)):
            self._workers.append(asyncio.create_task(self._run_pass_steps(term)))
        await self._report_progress()

    async def close(self) -> None:
        """Cancel all repair passes and wait for them to end."""
        workers, self._workers, self.term = self._workers, [], None
        for worker in workers:
            worker.cancel()
        for worker in workers:
            await cancel_and_wait(worker)
        self._passes.clear()
        self._queue.clear()
        self._blob_requests.clear()

    def _reap_workers(self) -> None:
        """Forget the workers that have ended, and raise the error of one that crashed."""
        for worker in [worker for worker in self._workers if worker.done()]:
            self._workers.remove(worker)
            self._blob_requests.pop(worker, None)
            worker.result()

    async def _take_assignment(self, assignment: Assignment) -> RangeLeadership:
        await self.close()
        term = RangeLeadership(
            assignment, self._layout, self._roster, self._metastore, self._nodes, self._may_delete
        )
        await self._refresh_map()
        self._plan.forget(self._failed)
        self._plan.assign_ranges(
            term.ranges, await records.read_progress(self._metastore, term.ranges)
        )
        self.term, self._signed, self._requests, self._failed = term, None, {}, {}
        if assignment.keeper_count > 1 or not assignment.is_active:
            log.info(
                "this keeper now repairs %d of the %d ranges of partitions",
                len(term.ranges),
                self._layout.range_count,
            )
        return term

    async def _find_changed_partitions(self, term: RangeLeadership) -> None:
        """Work out which partitions need repair again after a drive or the cluster map has changed.

        In a small store, listing everything costs less than finding the affected partitions.
        """
        view = self._view()
        signatures = PartitionSignatures(view)
        before, self._absent = self._absent, view.absent
        if (
            view.absent - before
        ):  # the blobs that these drives share with a lost one are more urgent
            self._reset_priorities(self._passes)
        is_small = self._plan.pass_size > self._layout.range_size
        if self._signed == (signatures.of_all_drives, is_small):
            return
        current = dict.fromkeys(self._layout.partitions_in(term.ranges), signatures.of_all_drives)
        for partition in () if is_small else current:
            current[partition] = signatures.of(Partition(partition))
            if partition % PARTITIONS_PER_YIELD == 0:
                await asyncio.sleep(0)
        self._plan.set_signatures(current)
        self._signed, self._needs_planning = (signatures.of_all_drives, is_small), True
        self._reset_priorities([p for p in self._passes if self._plan.has_changed(p.signatures)])

    def _reset_priorities(self, passes: Iterable[PartitionPass]) -> None:
        for one in passes:
            one.reset_priority()
        self._queue = sorted((one.priority, arrival, one) for _, arrival, one in self._queue)

    def _plan_passes(self, term: RangeLeadership, *, has_new_requests: bool) -> None:
        if self._failed and self._clock.monotonic() >= self._retry_at:
            self._plan.forget(self._failed)
            self._retry_at, self._needs_planning = self._clock.monotonic() + RETRY_SECONDS, True
        if not (self._needs_planning or has_new_requests):
            return
        self._needs_planning = False
        if not self._passes:
            self._examined, self._bytes_before = 0, self._stored_bytes
            self._unreachable_since = None
        for signatures in self._plan.plan_passes():
            one = PartitionPass(term, self._repairs, self._clock, signatures)
            self._passes[one] = None
            self._enqueue_pass(one)

    def _enqueue_pass(self, one: PartitionPass) -> None:
        heapq.heappush(self._queue, (one.priority, next(self._arrivals), one))

    async def _run_pass_steps(self, term: RangeLeadership) -> None:
        while self._queue:
            _, _, one = heapq.heappop(self._queue)
            is_survey = one.priority == INITIAL_PASS_PRIORITY and not one.examined
            try:
                await self._step(one)
            except Exception:
                self._finish_pass(one, has_failed=True)
                raise
            size = partitions_per_pass(one.blobs_per_partition, term.layout.partition_count)
            if one.is_done:
                self._finish_pass(one, has_failed=one.has_failures)
            elif is_survey and one.last - one.first >= 4 * size:
                self._split_pass(one, size)
            else:
                self._enqueue_pass(one)

    async def _step(self, one: PartitionPass) -> None:
        """Run one step of a repair pass. If a node does not respond, wait or fail the pass."""
        view = self._view()
        slots = {slot for _, request in self._requests.values() for slot in request.slots}
        try:
            await one.step(view, RepairNeedEstimator(view, slots))
            self._unreachable_since = None
        except PeerUnavailable as error:
            now = self._clock.monotonic()
            if self._unreachable_since is None:
                self._unreachable_since = now
                log.info("repair cannot list the shards of a node: %s", error)
            if (
                isinstance(error, NodeTooOld)
                or now - self._unreachable_since >= NODE_WAIT_SECONDS_MAX
            ):
                one.is_done = one.has_failures = True
            else:
                await self._clock.sleep(NODE_RETRY_SECONDS)

    def _split_pass(self, one: PartitionPass, size: int) -> None:
        """Replace a pass that turned out to be long by shorter ones, which can run in parallel."""
        del self._passes[one]
        self._plan.split(one.signatures, size)
        self._needs_planning = True
        self.wake()

    def _finish_pass(self, one: PartitionPass, *, has_failed: bool) -> None:
        del self._passes[one]
        self._examined += one.examined
        self._needs_planning |= self._plan.finish(one.signatures)
        if not self._failed:
            self._retry_at = self._clock.monotonic() + RETRY_SECONDS
        for partition in one.signatures:
            self._failed.pop(partition, None)
        if has_failed or one.misplaced:
            self._failed |= dict.fromkeys(one.signatures, 0) | {one.first: one.misplaced}
        if not self._passes:
            self._has_ended = True
            self.wake()

    async def _report_progress(self) -> None:
        """Publish the repair counters, delete finished requests, and save progress if due."""
        waiting = self._plan.ranges_with_requested_work().union(*self._blob_requests.values())
        done = {n: revision for n, (revision, _) in self._requests.items() if n not in waiting}
        # The report goes first, because the shard scan reads it once the requests are closed.
        if done or self._clock.monotonic() >= self._publish_at:
            await self._roster.publish(report := self._report())
            self._published = report
            self._publish_at = self._clock.monotonic() + PUBLISH_INTERVAL_SECONDS
        if done:
            await records.close_requests(self._metastore, done)
        if self._unsaved_seconds >= SAVE_INTERVAL_SECONDS or (self._has_ended and not self._passes):
            if progress := self._plan.unsaved_progress(self._failed):
                await records.save_progress(self._metastore, progress)
                self._plan.mark_saved(progress)
            self._unsaved_seconds, self._has_ended = 0.0, False
