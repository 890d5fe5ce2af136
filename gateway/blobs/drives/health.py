"""Tracks which drives accept writes, and which reads should avoid.

A gateway learns of a failed drive immediately from its own operations, and otherwise from the
nodes' reports. It polls once a second: every node of a small cluster, and in a large one the nodes
that its operations or the membership records call into question (see `poll_schedule`). A drive that
failed an operation is avoided until a report requested after the failure shows that it is up.
A process that reads nothing stops polling until a node reports trouble or misses a heartbeat.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping, Sequence

from gateway.domain.storage.drive_load import DriveLoads
from gateway.domain.storage.poll_schedule import SMALL_CLUSTER_NODES, PollSchedule
from gateway.metadata.slow_hardware import SlowHardwareRecord
from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import DriveId, Slot
from placement.membership.view import MembershipView
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from storage_node.interface import (
    LOST,
    READABLE,
    DriveCondition,
    DriveReport,
    NodeInterface,
    ShardOutcome,
)
from storage_node.rpc.node_watches import NodeHealthWatches

POLL_SECONDS = 1.0
POLL_TIMEOUT_SECONDS = 3.0
"""A node that takes longer than this to report counts as offline."""
AVOID_SLOW_DRIVE_SECONDS = 5.0
"""How long reads avoid a drive after a slow response."""

_WRITABLE_DRIVE_CONDITIONS = (DriveCondition.UP, DriveCondition.RECOVERING)

log = logging.getLogger("ostraka.topology")


class DriveHealth:
    """One process's view of the health of the drives in the newest map.

    With a membership `view`, a drive is writable only while its node's lease is alive.
    """

    def __init__(
        self,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        view: MembershipView | None,
        on_writable_changed: Callable[[], None],
    ) -> None:
        self._nodes = nodes
        self._view = view
        self._clock = clock
        self._on_writable_changed = on_writable_changed
        self._placement: Placement | None = None
        self._drives: dict[DriveId, MapDrive] = {}
        """The drives of the newest map, with the nodes that currently serve them."""
        self._schedule = PollSchedule(start=int(clock.monotonic() * 1e6))
        self._conditions: dict[DriveId, DriveCondition] = {}
        self._failed_at: dict[DriveId, float] = {}
        self._full_at: dict[DriveId, float] = {}
        self._slow_until: dict[DriveId, float] = {}
        self.slow_slots: frozenset[Slot] = frozenset()
        """The slots of the drives that the keeper has found to be slow."""
        self.loads = DriveLoads()
        """The estimated load of each drive, from reads and from the nodes' reports."""
        self.writable: frozenset[Slot] = frozenset()
        """The drives that currently accept writes, by their slot number in the cluster map."""
        self.recovering: frozenset[DriveId] = frozenset()
        """The online drives that are still rebuilding their index of shards."""
        self.lost: frozenset[DriveId] = frozenset()
        """The drives that their own nodes report as unusable."""
        self.unreachable: frozenset[DriveId] = frozenset()
        """The drives that take no writes, although no node reports them as lost or full."""
        self.outage_seen_at = -math.inf
        """The monotonic time at which a drive that is not marked out was last seen offline."""
        self.unhealthy: frozenset[Slot] = frozenset()
        """The failed, unreadable or slow drives that reads should avoid, by number in the map."""
        self._steady_since = math.inf
        self._polled_at = -math.inf
        self._stalled_nodes: set[str] = set()
        self._node_watches = NodeHealthWatches(nodes, clock)
        self._tasks: list[asyncio.Task[object]] = []

    def start_polling(self) -> None:
        self._tasks = [start_restarting_task(self._poll_forever, self._clock, "polling the drives")]

    async def close(self) -> None:
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            await cancel_and_wait(task)
        await self._node_watches.close()

    def follow_map(self, placement: Placement, slow_hardware: SlowHardwareRecord) -> None:
        """Take over a newly loaded map, or one whose drives are served by other nodes."""
        drives = placement.map.drives
        self._placement, self._drives = placement, {drive.drive_id: drive for drive in drives}
        self.slow_slots = frozenset(drive.slot for drive in filter(slow_hardware.includes, drives))
        self.loads.set_drive_classes({drive.drive_id: drive.drive_class for drive in drives})
        self._recompute_health(changed=True)

    def record_members_changed(self) -> None:
        """Take into account that a node has registered, or has lost its lease."""
        self._steady_since = math.inf
        self._recompute_health()

    # Queries

    @property
    def placement(self) -> Placement:
        """The placement tables of the map whose drives are tracked."""
        assert self._placement is not None, "follow_map() must be called first"
        return self._placement

    @property
    def map(self) -> ClusterMap:
        return self.placement.map

    @property
    def offline(self) -> frozenset[DriveId]:
        """The drives in the map that are known to be partly or completely unreadable."""
        return frozenset(filter(self.is_offline, [drive.drive_id for drive in self.map.drives]))

    def is_offline(self, drive: DriveId) -> bool:
        return drive in self._failed_at or self._conditions.get(drive) not in READABLE

    def is_full(self, drive: DriveId) -> bool:
        return drive in self._full_at or self._conditions.get(drive) is DriveCondition.FULL

    def is_stable_since(self, moment: float) -> bool:
        """Return whether the cluster has been unchanged and healthy since a monotonic time.

        That means no change of the map or the membership, no shards to move, and no drive in use
        that is offline, full, slow or recovering.
        """
        return self._steady_since < moment

    def is_stable_without_repairs_since(self, moment: float) -> bool:
        """Return whether the cluster has been stable, with no shard to repair, since `moment`."""
        names = self._nodes if self._view is None else self._view.nodes
        return self.is_stable_since(moment) and self._node_watches.are_healthy_since(names, moment)

    def is_slow(self, drive: DriveId) -> bool:
        """Return whether writes avoid a drive as slow, so its shards may be on other drives."""
        return drive in self._drives and self._drives[drive].slot in self.slow_slots

    # Observations from reads and writes

    def record_outcome(self, drive: DriveId, outcome: ShardOutcome) -> None:
        """Record an operation's outcome on a drive, so that failed and full drives are avoided."""
        if outcome is ShardOutcome.DRIVE_FAILED:
            self._record_drive_failure_timestamps(self._failed_at, [drive])
        elif outcome is ShardOutcome.DRIVE_FULL:
            self._record_drive_failure_timestamps(self._full_at, [drive])

    def record_unreachable(self, node: str) -> None:
        """Avoid an unreachable node's drives until the node reports again."""
        drives = [drive.drive_id for drive in self._drives.values() if drive.node == node]
        self._record_drive_failure_timestamps(self._failed_at, drives)

    def record_connected(self, node: str) -> None:
        """Poll a newly connected node at once, so that its drives are used without delay."""
        if self._tasks:  # otherwise polling has not started, or has ended
            self._tasks = [task for task in self._tasks if not task.done()]
            self._tasks.append(asyncio.create_task(self.poll([node])))

    def record_slow(self, drive: DriveId) -> None:
        """Record a slow read, so that reads prefer other drives for `AVOID_SLOW_DRIVE_SECONDS`."""
        if (placed := self._drives.get(drive)) is not None:
            self._slow_until[drive] = self._clock.monotonic() + AVOID_SLOW_DRIVE_SECONDS
            self.unhealthy |= {placed.slot}
            self._schedule.request(placed.node)

    def _record_drive_failure_timestamps(
        self, times: dict[DriveId, float], drives: Sequence[DriveId]
    ) -> None:
        """Record the time of a failure of these drives, and have their nodes polled."""
        is_new = any(drive not in times for drive in drives)
        for drive in drives:
            times[drive] = self._clock.monotonic()
            if (placed := self._drives.get(drive)) is not None:
                self._schedule.request(placed.node)
        if is_new:
            self._recompute_health()

    # Polling

    async def poll(self, names: Sequence[str] | None = None) -> list[DriveReport]:
        """Fetch the state of the drives of these nodes, or of all, and return their reports.

        Nodes that do not respond are left out.
        """
        nodes = self._nodes
        polls = [self._poll_node(name, nodes[name]) for name in (nodes if names is None else names)]
        responses = [await polls[0]] if len(polls) == 1 else await asyncio.gather(*polls)
        for table in (self._conditions, self._failed_at, self._full_at, self._slow_until):
            for drive in table.keys() - self._drives.keys():
                del table[drive]
        self._recompute_health()
        return [report for reports in responses for report in reports]

    async def poll_due_nodes(self) -> None:
        """Fetch the drive states from the nodes that are scheduled to be polled now."""
        if self._can_skip_poll():
            for node in self._nodes.values():
                node.close_deleted_files()
            self.loads.decay(self._drives)
            return
        self._polled_at = self._clock.monotonic()
        for name, node in self._nodes.items():
            # A client that reads a local node's files uses the reports to close deleted files.
            if node.local_reader is not None:
                self._schedule.request(name)
        for drive in self._drives.values():
            if self._contradicts_membership(drive):
                self._schedule.request(drive.node)
        await self.poll(self._schedule.next_round(list(self._nodes)))
        self.loads.decay(self._drives)

    def _can_skip_poll(self) -> bool:
        """Return whether polling is needless: no reads run, and nodes would report failures.

        A cluster's nodes must send heartbeats, because one that hangs or is cut off reports nothing.
        """
        return (
            len(self._nodes) <= SMALL_CLUSTER_NODES
            and not (self.unhealthy or self.loads.is_reading)
            and self._clock.monotonic() - self._polled_at < SAFETY_POLL_SECONDS
            and self.is_stable_without_repairs_since(self._polled_at)
            and (
                self._view is None
                or all(map(self._node_watches.has_recent_heartbeat, self._view.nodes))
            )
        )

    def _contradicts_membership(self, drive: MapDrive) -> bool:
        """Return whether a drive's node lost its lease, or published a state other than we saw."""
        if self._view is None:
            return False
        record = self._view.drives.get(drive.drive_id)
        if record is None:
            return drive.node not in self._view.nodes
        condition = self._conditions.get(drive.drive_id)
        return condition is None or condition.value != record.condition

    async def _poll_node(self, name: str, node: NodeInterface) -> Sequence[DriveReport]:
        requested_at = self._clock.monotonic()
        # A node that has missed a heartbeat has already been silent for a round.
        waited = POLL_SECONDS if self._node_watches.has_recent_heartbeat(name) is False else 0.0
        try:
            async with asyncio.timeout(POLL_TIMEOUT_SECONDS - waited):
                reports = await node.reports()
        except (PeerUnavailable, TimeoutError) as error:
            # A short stall leaves no other trace, because the connection and the lease survive it.
            if isinstance(error, TimeoutError) and name not in self._stalled_nodes:
                self._stalled_nodes.add(name)
                log.warning("node %s does not respond, so its drives get no writes", name)
            self.record_unreachable(name)
            return ()
        if name in self._stalled_nodes:
            self._stalled_nodes.remove(name)
            log.info("node %s responds again", name)
        for report in reports:
            if self._is_drive_on_another_node(name, report.drive):
                continue
            self._conditions[report.drive] = report.condition
            self.loads.record_operations_in_flight(report.drive, report.busy)
            for times in (self._failed_at, self._full_at):
                if times.get(report.drive, requested_at) < requested_at:
                    del times[report.drive]
                elif report.drive in times:
                    self._schedule.request(name)
        return reports

    def _is_drive_on_another_node(self, node: str, drive: DriveId) -> bool:
        """Return whether another node serves the drive, so that `node` has a stale copy."""
        record = None if self._view is None else self._view.drives.get(drive)
        return record is not None and record.node != node

    def _is_registered(self, drive: DriveId) -> bool:
        """Return whether a node with a live lease serves the drive."""
        return self._view is None or drive in self._view.drives

    def _recompute_health(self, *, changed: bool = False) -> None:
        """Recompute the sets of drives by health, and the time since which they are stable."""
        now, was_writable = self._clock.monotonic(), self.writable
        writable = set()
        unhealthy = set()
        recovering = set()
        lost = set()
        unreachable = set()
        for drive in self.map.drives:
            condition = self._conditions.get(drive.drive_id)
            failed = drive.drive_id in self._failed_at
            registered = self._is_registered(drive.drive_id)
            full = drive.drive_id in self._full_at
            if condition in _WRITABLE_DRIVE_CONDITIONS and registered and not failed and not full:
                writable.add(drive.slot)
            if (condition not in READABLE or failed) and drive.state is not DriveState.OUT:
                self.outage_seen_at = now
            slow = self._slow_until.get(drive.drive_id, 0.0) > now
            if condition not in READABLE or failed or slow:
                unhealthy.add(drive.slot)
            if registered and condition is DriveCondition.RECOVERING:
                recovering.add(drive.drive_id)
            elif registered and condition in LOST:
                lost.add(drive.drive_id)
            elif not registered or failed or condition is None:
                unreachable.add(drive.drive_id)
        if changed or writable != self.writable:
            self.writable = frozenset(writable)
            self._on_writable_changed()
        self.unhealthy = self.slow_slots | unhealthy
        self.recovering, self.lost = frozenset(recovering), frozenset(lost)
        self.unreachable = frozenset(unreachable)
        in_use = {drive.slot for drive in self.map.drives if drive.state is not DriveState.OUT}
        if recovering or self.slow_slots or self.map.open_epochs or not in_use <= writable:
            self._steady_since = math.inf
        elif changed or was_writable != writable or self._steady_since == math.inf:
            self._steady_since = now

    async def _poll_forever(self) -> None:
        while True:
            await self._clock.sleep(pause_until_tick(self._clock.monotonic(), POLL_SECONDS))
            await self.poll_due_nodes()
