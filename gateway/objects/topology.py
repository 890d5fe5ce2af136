"""Follows the cluster map and the health of its drives, to decide where shards go.

A gateway learns of a failed drive immediately from its own operations, and otherwise from the
nodes' reports. It polls once a second: every node of a small cluster, and in a large one the nodes
that its operations or the membership records call into question (see `poll_schedule`). A drive that
failed an operation is avoided until a report requested after the failure shows that it is up.
A process that reads nothing stops polling until a node reports trouble or misses a heartbeat.
"""

import asyncio
import contextlib
import dataclasses
import logging
import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from gateway.domain.storage.drive_load import DriveLoads
from gateway.domain.storage.poll_schedule import SMALL_CLUSTER_NODES, PollSchedule
from gateway.domain.storage.write_plan import (
    FULL_COPY_SIZE_BYTES_MAX,
    WritePlan,
    avoid_slow_drives,
    choose_drive_class,
    plan_write,
    scheme_for_blob_size,
    without_retired_class,
)
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode
from gateway.metadata.slow_hardware import SlowHardwareRecord, decode_slow_hardware
from gateway.metadata.transactions.write_windows import is_open, window_compare
from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.drive_classes import with_drive_class
from placement.errors import (
    MetadataFormatTooNew,
    MetastoreUnavailable,
    OutcomeUnknown,
    PeerUnavailable,
    RevisionCompacted,
)
from placement.hashing import DriveOrder, Placement, drive_accepts_writes, partition_of
from placement.ids import BlobId, DriveId, Epoch, Partition, Slot
from placement.membership.view import MembershipView
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from placement.schemes import Scheme, widest_scheme_that_fits
from storage_node.interface import (
    LOST,
    READABLE,
    DriveCondition,
    DriveReport,
    NodeInterface,
    ShardOutcome,
)
from storage_node.rpc.node_watches import NodeHealthWatches

_log = logging.getLogger("ostraka.topology")

POLL_SECONDS = 1.0
POLL_TIMEOUT_SECONDS = 3.0
"""A node that takes longer than this to report counts as offline."""
RETRY_SECONDS = 0.5
UPGRADE_REMINDER_SECONDS = 60.0
"""Interval between log messages saying that this program is too old for the cluster map."""
CACHED_DAMAGE_MARKS_MAX = 1 << 16
DAMAGE_MARK_RETRIES = 2
AVOID_SLOW_DRIVE_SECONDS = 5.0
"""How long reads avoid a drive after a slow response."""

_CURRENT_MAP_RANGE = Range(keys.MAP_CURRENT)
_WRITE_WINDOWS_RANGE = Range(keys.WRITE_WINDOWS, prefix_end(keys.WRITE_WINDOWS), keys_only=True)
_SLOW_HARDWARE_RANGE = Range(keys.SLOW_HARDWARE)
_WATCHED_RANGES = (_CURRENT_MAP_RANGE, Range(keys.SLOW_HARDWARE, prefix_end(keys.WRITE_WINDOWS)))
"""The watched key ranges. They exclude the busy keys in between, which would wake every process."""
_MAPS_PER_READ = 64
_WRITABLE_DRIVE_CONDITIONS = (DriveCondition.UP, DriveCondition.RECOVERING)


@dataclasses.dataclass(frozen=True, slots=True)
class _PlanCache:
    """Cached write plans by partition. `fitting` is `target`, narrowed to the writable drives."""

    target: Scheme
    fitting: Scheme
    writable: frozenset[Slot]
    """The writable drives of the scheme's drive class."""
    plans: list[WritePlan | None]


class Topology:
    """One gateway process's view of the cluster map, its placement tables and the drives' health.

    With a membership `view`, requests for a drive go to the node that currently serves it, whatever
    the map says, and the drive is writable only while that node's lease is alive.
    """

    def __init__(
        self,
        nodes: Mapping[str, NodeInterface],
        metastore: Metastore,
        clock: Clock,
        *,
        view: MembershipView | None = None,
    ) -> None:
        self.on_format_too_new: Callable[[], None] = lambda: None
        """Called when a newer release has changed the stored format. A server must then stop."""
        self._nodes = nodes
        self._view = view
        self._metastore = metastore
        self._clock = clock
        self._placement: Placement | None = None
        self._earlier: tuple[Placement, ...] = ()
        self._stored: tuple[ClusterMap, ...] = ()
        self._by_epoch: dict[Epoch, ClusterMap] = {}
        self.map_revision = 0
        """The revision of the key naming the current map. Commits require it to be unchanged."""
        self._read_revision = 0
        """The metadata revision at which the map was read."""
        self._map_compare = key_absent_condition(keys.MAP_CURRENT)
        self._windows: frozenset[int] = frozenset()
        self._window_compare = window_compare(())
        self._drives: dict[DriveId, MapDrive] = {}
        """The drives of the newest map, with the nodes that currently serve them."""
        self._schedule = PollSchedule(start=int(clock.monotonic() * 1e6))
        self._conditions: dict[DriveId, DriveCondition] = {}
        self._failed_at: dict[DriveId, float] = {}
        self._full_at: dict[DriveId, float] = {}
        self._slow_until: dict[DriveId, float] = {}
        self.slow_hardware = SlowHardwareRecord()
        self.slow_hardware_compare = key_absent_condition(keys.SLOW_HARDWARE)
        """The transaction condition that `slow_hardware` is still current."""
        self.slow_slots: frozenset[Slot] = frozenset()
        """The slots of the drives that `slow_hardware` includes."""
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
        self._writable_counts: Counter[str] = Counter()
        """The number of writable drives that get new shards, by drive class and in total under ""."""
        self._uses_drive_classes = False
        self.unhealthy: frozenset[Slot] = frozenset()
        """The failed, unreadable or slow drives that reads should avoid, by number in the map."""
        self._plans: dict[tuple[bool, bool | None, Scheme | None], _PlanCache] = {}
        """Write plans by whether the blob is stored as copies, by whether it counts as small (None if
        that does not matter), and by the requested scheme."""
        self._steady_since = math.inf
        self._polled_at = -math.inf
        self._node_watches = NodeHealthWatches(nodes, clock)
        self._marks: set[bytes] = set()
        self._tasks: list[asyncio.Task[object]] = []

    async def start(self) -> None:
        """Load and start following the map and drive health. Raises `MetastoreUnavailable`."""
        await self._load_cluster_maps()
        await self.poll()
        if self._view is not None:
            self._view.changed.append(self._on_members_changed)
        self._tasks = [
            start_restarting_task(
                self._watch_cluster_map, self._clock, "following the cluster map"
            ),
            start_restarting_task(self._poll_forever, self._clock, "polling the drives"),
        ]

    async def close(self) -> None:
        if self._view is not None:
            with contextlib.suppress(ValueError):
                self._view.changed.remove(self._on_members_changed)
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            await cancel_and_wait(task)
        await self._node_watches.close()

    # Queries

    @property
    def map(self) -> ClusterMap:
        return self.placement.map

    @property
    def earlier_maps(self) -> tuple[ClusterMap, ...]:
        """The earlier cluster maps whose shards may not all have been moved yet."""
        return tuple(placement.map for placement in self._earlier)

    @property
    def map_compare(self) -> Compare:
        """The transaction condition that the newest known cluster map is still current."""
        return self._map_compare

    @property
    def window_compare(self) -> Compare:
        """The transaction condition that limits how late a blob stored now may be committed."""
        return self._window_compare

    def is_open(self, window: Compare) -> bool:
        """Return whether the commit deadline `window` had not passed when the map was last read."""
        return is_open(window, self._windows)

    @property
    def offline(self) -> frozenset[DriveId]:
        """The drives in the map that are known to be partly or completely unreadable."""
        return frozenset(filter(self.is_offline, [drive.drive_id for drive in self.map.drives]))

    def is_offline(self, drive: DriveId) -> bool:
        return drive in self._failed_at or self._conditions.get(drive) not in READABLE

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

    def partition(self, blob: BlobId) -> Partition:
        return partition_of(blob, self.placement.map.partition_count)

    def write_order(self, blob: BlobId, width: int = 0) -> DriveOrder:
        """Return the drives for a new blob of `width` shards, in order of preference."""
        return self.placement.write_order(blob, width)

    def expected_drives(self, blob: BlobId, width: int) -> tuple[MapDrive, ...]:
        """Return the drive on which the newest map expects each of a blob's shards."""
        return self.placement.expected_drives(blob, width)

    def candidate_drives_per_map(self, blob: BlobId, width: int = 0) -> list[DriveOrder]:
        """Return the drives that may hold a blob's shards under each map in use, newest first."""
        placements = (self.placement, *self._earlier)
        return [placement.read_order(blob, width) for placement in placements]

    def plan_write(
        self, blob: BlobId, size_bytes: int, scheme: Scheme | None = None, *, by_size: bool = True
    ) -> WritePlan | None:
        """Choose the drives for a new blob, using the map's scheme unless `scheme` is given.

        Return None if fewer than m + 1 drives of the scheme's drive class are writable. Without
        `by_size`, the setting for small objects is ignored. The blob must be stored under the id
        that `bind_blob_id` returns.
        """
        limit = self._uses_drive_classes and by_size and self.map.small_object_bytes
        is_small = size_bytes <= limit if limit else None
        key = (size_bytes <= FULL_COPY_SIZE_BYTES_MAX, is_small, scheme)
        cache = self._plans.get(key)
        if cache is None:
            wanted = without_retired_class(self.map, scheme or self.map.scheme)
            counts = self._writable_counts
            target = scheme_for_blob_size(wanted, size_bytes)
            if limit:
                target = choose_drive_class(self.map, wanted, size_bytes, counts)
            fitting = widest_scheme_that_fits(target, counts[target.drive_class])
            if fitting is None:
                return None
            writable = self.writable & {d.slot for d in self._drives_of(target.drive_class)}
            cache = self._plans[key] = _PlanCache(
                target, fitting, writable, [None] * self.map.partition_count
            )
        partition = partition_of(blob, len(cache.plans))
        plan = cache.plans[partition]
        if plan is None:
            placement = self.placement.of_class(cache.target.drive_class)
            order = placement.write_order_for_width(partition, cache.fitting.width)
            plan = plan_write(cache.target, cache.fitting, order, self.writable)
            # Until a rebalance ends, repair moves every shard to its preferred drive.
            if self.slow_slots and not self.map.open_epochs:
                plan = avoid_slow_drives(plan, order, cache.writable, self.slow_slots)
            cache.plans[partition] = plan
        return plan

    def bind_blob_id(self, blob: BlobId, plan: WritePlan) -> BlobId:
        """Return a new blob's id with the tag of its plan's drive class. The partition is the same."""
        return with_drive_class(blob, plan.scheme.drive_class) if self._uses_drive_classes else blob

    def writable_count(self, drive_class: str) -> int:
        """Return how many drives of a class, or of all with "", can take new shards now."""
        return self._writable_counts[drive_class]

    def _drives_of(self, drive_class: str) -> list[MapDrive]:
        return [drive for drive in self.map.drives if drive_class in ("", drive.drive_class)]

    def is_blocked_by_full_drives(self, scheme: Scheme) -> bool:
        """Return whether writes with a scheme lack enough drives only because some are full."""
        full = [
            drive
            for drive in self._drives_of(scheme.drive_class)
            if drive.drive_id in self._full_at
            or self._conditions.get(drive.drive_id) is DriveCondition.FULL
        ]
        return bool(full) and len(full) + self.writable_count(scheme.drive_class) > scheme.m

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
        if self._tasks:  # otherwise the topology has not started, or is closed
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

    # Damage marks

    async def ensure_damage_marks(self, partition: Partition, slots: Sequence[Slot]) -> list[bytes]:
        """Store repair requests for these drives of a partition, and return their metadata keys.

        Those this process already wrote are assumed to exist. Raises `MetastoreUnavailable`.
        """
        marks = [keys.damage_mark_key(partition, slot) for slot in slots]
        for mark in marks:
            if mark not in self._marks:
                await self._write_damage_mark(mark)
                if len(self._marks) >= CACHED_DAMAGE_MARKS_MAX:
                    self._marks.clear()
                self._marks.add(mark)
        return marks

    async def _write_damage_mark(self, mark: bytes) -> None:
        """Store a repair request. The write is idempotent, so retry it if the response is lost.

        Repairs are needed when a machine stops, which is also when etcd may change its leader.
        """
        txn = Txn((key_absent_condition(mark),), (Put(mark, keys.DAMAGE_MARK_VALUE),))
        for _ in range(DAMAGE_MARK_RETRIES):
            with contextlib.suppress(OutcomeUnknown):
                await self._metastore.txn(txn)
                return
        await self._metastore.txn(txn)

    def evict_cached_damage_marks(self, marks: Sequence[bytes]) -> None:
        """Forget these cached repair requests, so that `ensure_damage_marks` writes them again."""
        self._marks.difference_update(marks)

    async def refresh(self) -> None:
        """Reload the cluster map immediately. Raises `MetastoreUnavailable`."""
        await self._load_cluster_maps()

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
            if hasattr(node, "try_get_sync"):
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
        except (PeerUnavailable, TimeoutError):
            self.record_unreachable(name)
            return ()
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

    # Internals

    @property
    def placement(self) -> Placement:
        """The placement tables of the newest map."""
        assert self._placement is not None, "start() must be called first"
        return self._placement

    async def _load_cluster_maps(self) -> int:
        """Load every cluster map still in use, and return the revision to watch from."""
        known = self._read_revision
        for _ in range(8):
            found_current, found_windows, found_slow = await self._metastore.read(
                [_CURRENT_MAP_RANGE, _WRITE_WINDOWS_RANGE, _SLOW_HARDWARE_RANGE]
            )
            if not found_current.kvs:
                raise MetastoreUnavailable(
                    "there is no cluster map yet: not all machines have joined,"
                    " or `ostraka admin init` was not run"
                )
            (current,) = found_current.kvs
            epoch = Epoch(decode(CurrentMapEpochRecord, current.value).epoch)
            (found,) = await self._metastore.get_many([keys.map_epoch_key(epoch)])
            if found is None:
                continue  # a newer epoch was published between the reads
            newest = ClusterMap.decode(found.value)
            by_epoch = await self._load_earlier_maps(newest)
            if found_current.revision < self._read_revision != known:
                return found_current.revision  # a concurrent call loaded a newer state
            earlier = [by_epoch[e] for e in newest.open_epochs if e in by_epoch]
            slow = next(iter(found_slow.kvs), None)
            self.slow_hardware = decode_slow_hardware(slow)
            self.slow_hardware_compare = key_unchanged_since_read_condition(
                keys.SLOW_HARDWARE, slow
            )
            self._adopt_maps(newest, earlier, by_epoch)
            self._read_revision = found_current.revision
            self.map_revision = current.mod_revision
            self._map_compare = key_unchanged_condition(keys.MAP_CURRENT, current.mod_revision)
            self._windows = frozenset(keys.write_window_number(kv.key) for kv in found_windows.kvs)
            self._window_compare = window_compare(self._windows)
            return found_current.revision
        raise MetastoreUnavailable("the cluster map changes faster than it can be read")

    async def _load_earlier_maps(self, newest: ClusterMap) -> dict[Epoch, ClusterMap]:
        """Load the earlier maps still in use, and the maps from which placement is derived."""
        known = {epoch: stored for epoch, stored in self._by_epoch.items() if epoch < newest.epoch}
        wanted = {*newest.open_epochs, *newest.lineage}
        while True:
            for epoch in wanted & known.keys():
                wanted.update(known[epoch].lineage)
            missing = sorted(wanted - known.keys())[:_MAPS_PER_READ]
            if not missing:
                return {epoch: known[epoch] for epoch in wanted}
            for kv in await self._metastore.get_many([keys.map_epoch_key(e) for e in missing]):
                if kv is None:
                    raise MetastoreUnavailable(
                        "an earlier cluster map that the current one depends on is missing"
                    )
                stored = ClusterMap.decode(kv.value)
                known[stored.epoch] = stored

    def _adopt_maps(
        self,
        newest: ClusterMap,
        earlier: Sequence[ClusterMap],
        by_epoch: Mapping[Epoch, ClusterMap],
    ) -> None:
        self._stored = (newest, *earlier)
        self._by_epoch = {**by_epoch, newest.epoch: newest}
        self._rebuild_placements()
        self._recompute_health(changed=True)

    def _rebuild_placements(self) -> None:
        """Rebuild the placement tables for the drives' current nodes, reusing unchanged ones."""
        newest, *earlier = [self._with_current_nodes(stored) for stored in self._stored]
        known = (
            list(self._earlier) if self._placement is None else [self._placement, *self._earlier]
        )
        self._placement = self._placement_of(newest, known)
        self._drives = {drive.drive_id: drive for drive in self._placement.map.drives}
        self._earlier = tuple([self._placement_of(cluster, known) for cluster in earlier])

    def _placement_of(self, cluster: ClusterMap, known: Sequence[Placement]) -> Placement:
        for placement in known:
            if placement.map == cluster:
                return placement
        ancestors = [self._by_epoch[epoch] for epoch in cluster.lineage]
        return Placement(cluster, ancestors, known[0] if known else None)

    def _with_current_nodes(self, stored: ClusterMap) -> ClusterMap:
        if self._view is None:
            return stored
        drives = self._view.drives
        served = tuple(
            drive
            if (record := drives.get(drive.drive_id)) is None or record.node == drive.node
            else dataclasses.replace(drive, node=record.node)
            for drive in stored.drives
        )
        return stored if served == stored.drives else dataclasses.replace(stored, drives=served)

    def _on_members_changed(self) -> None:
        before, self._steady_since = self.placement, math.inf
        self._rebuild_placements()
        self._recompute_health(changed=before is not self.placement)

    def _recompute_health(self, *, changed: bool = False) -> None:
        """Recompute the sets of drives by health, and drop cached write plans if they are stale."""
        now, was_writable = self._clock.monotonic(), self.writable
        writable = set()
        unhealthy = set()
        recovering = set()
        lost = set()
        unreachable = set()
        for drive in self.placement.map.drives:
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
        if changed:
            slow_drives = filter(self.slow_hardware.includes, self.map.drives)
            self.slow_slots = frozenset(drive.slot for drive in slow_drives)
            self._uses_drive_classes = self.map.uses_drive_classes
            self.loads.set_drive_classes({d.drive_id: d.drive_class for d in self.map.drives})
        if changed or writable != self.writable:
            self.writable = frozenset(writable)
            eligible = [drive for drive in self.placement.map.drives if drive_accepts_writes(drive)]
            classes = [drive.drive_class for drive in eligible if drive.slot in writable]
            self._writable_counts = Counter({**Counter(classes), "": len(classes)})
            self._plans.clear()
        self.unhealthy = self.slow_slots | unhealthy
        self.recovering, self.lost = frozenset(recovering), frozenset(lost)
        self.unreachable = frozenset(unreachable)
        in_use = {drive.slot for drive in self.map.drives if drive.state is not DriveState.OUT}
        if recovering or self.slow_slots or self.map.open_epochs or not in_use <= writable:
            self._steady_since = math.inf
        elif changed or was_writable != writable or self._steady_since == math.inf:
            self._steady_since = now

    async def _watch_cluster_map(self) -> None:
        async with asyncio.TaskGroup() as group:
            for watched in _WATCHED_RANGES:
                group.create_task(self._watch_range(watched))

    async def _watch_range(self, watched: Range) -> None:
        """Load the map and watch a range for changes, starting again whenever the watch fails."""
        while True:
            try:
                revision = await self._load_cluster_maps()
                watch = self._metastore.watch(
                    watched.key, watched.range_end, start_revision=revision + 1
                )
                async for batch in watch:
                    if any(_is_topology_key(event.kv.key) for event in batch.events):
                        await self._load_cluster_maps()
            except MetadataFormatTooNew as error:
                _log.error("%s", error)
                self.on_format_too_new()
                await self._clock.sleep(UPGRADE_REMINDER_SECONDS)
            except (MetastoreUnavailable, RevisionCompacted, PeerUnavailable) as error:
                _log.info("the watch of the cluster map ended: %s", error)
            await self._clock.sleep(RETRY_SECONDS)

    async def _poll_forever(self) -> None:
        while True:
            await self._clock.sleep(pause_until_tick(self._clock.monotonic(), POLL_SECONDS))
            await self.poll_due_nodes()


def _is_topology_key(key: bytes) -> bool:
    return key in (keys.MAP_CURRENT, keys.SLOW_HARDWARE) or key.startswith(keys.WRITE_WINDOWS)
