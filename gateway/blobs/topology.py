"""Follows the cluster map, and holds what depends on it: drive health, write plans, damage marks."""

import asyncio
import contextlib
import dataclasses
import logging
from collections.abc import Callable, Mapping, Sequence

from gateway.blobs.drives.damage_marks import DamageMarks
from gateway.blobs.drives.health import DriveHealth
from gateway.blobs.drives.write_plans import WritePlans
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode
from gateway.metadata.slow_hardware import SlowHardwareRecord, decode_slow_hardware
from gateway.metadata.transactions.write_windows import is_open, window_compare
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import (
    MetadataFormatTooNew,
    MetastoreUnavailable,
    PeerUnavailable,
    RevisionCompacted,
)
from placement.hashing import DriveOrder, Placement, partition_of
from placement.ids import BlobId, DriveId, Epoch, Partition
from placement.membership.view import MembershipView
from placement.metastore.interface import (
    Compare,
    Metastore,
    Range,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from storage_node.interface import NodeInterface

_log = logging.getLogger("ostraka.topology")

RETRY_SECONDS = 0.5
UPGRADE_REMINDER_SECONDS = 60.0
"""Interval between log messages saying that this program is too old for the cluster map."""

_CURRENT_MAP_RANGE = Range(keys.MAP_CURRENT)
_WRITE_WINDOWS_RANGE = Range(keys.WRITE_WINDOWS, prefix_end(keys.WRITE_WINDOWS), keys_only=True)
_SLOW_HARDWARE_RANGE = Range(keys.SLOW_HARDWARE)
_WATCHED_RANGES = (_CURRENT_MAP_RANGE, Range(keys.SLOW_HARDWARE, prefix_end(keys.WRITE_WINDOWS)))
"""The watched key ranges. They exclude the busy keys in between, which would wake every process."""
_MAPS_PER_READ = 64


class Topology:
    """One process's view of the cluster map and its placement tables.

    With a membership `view`, requests for a drive go to the node that currently serves it, whatever
    the map says.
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
        self.slow_hardware = SlowHardwareRecord()
        self.slow_hardware_compare = key_absent_condition(keys.SLOW_HARDWARE)
        """The transaction condition that `slow_hardware` is still current."""
        self.health: DriveHealth = DriveHealth(nodes, clock, view, lambda: self.plans.reset())
        self.plans: WritePlans = WritePlans(self.health)
        self.damage_marks = DamageMarks(metastore)
        self._watch: asyncio.Task[object] | None = None

    async def start(self) -> None:
        """Load and start following the map and drive health. Raises `MetastoreUnavailable`."""
        await self._load_cluster_maps()
        await self.health.poll()
        if self._view is not None:
            self._view.changed.append(self._on_members_changed)
        self._watch = start_restarting_task(
            self._watch_cluster_map, self._clock, "following the cluster map"
        )
        self.health.start_polling()

    async def close(self) -> None:
        if self._view is not None:
            with contextlib.suppress(ValueError):
                self._view.changed.remove(self._on_members_changed)
        watch, self._watch = self._watch, None
        if watch is not None:
            await cancel_and_wait(watch)
        await self.health.close()

    async def refresh(self) -> None:
        """Reload the cluster map immediately. Raises `MetastoreUnavailable`."""
        await self._load_cluster_maps()

    # Queries

    @property
    def placement(self) -> Placement:
        """The placement tables of the newest map."""
        assert self._placement is not None, "start() must be called first"
        return self._placement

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
        return self.health.offline

    def is_stable_since(self, moment: float) -> bool:
        """Return whether the cluster has been unchanged and healthy since a monotonic time."""
        return self.health.is_stable_since(moment)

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

    # Internals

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
        self.health.follow_map(self.placement, self.slow_hardware)

    def _rebuild_placements(self) -> None:
        """Rebuild the placement tables for the drives' current nodes, reusing unchanged ones."""
        newest, *earlier = [self._with_current_nodes(stored) for stored in self._stored]
        known = (
            list(self._earlier) if self._placement is None else [self._placement, *self._earlier]
        )
        self._placement = self._placement_of(newest, known)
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
        before = self.placement
        self._rebuild_placements()
        if before is self.placement:
            self.health.record_members_changed()
        else:
            self.health.follow_map(self.placement, self.slow_hardware)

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


def _is_topology_key(key: bytes) -> bool:
    return key in (keys.MAP_CURRENT, keys.SLOW_HARDWARE) or key.startswith(keys.WRITE_WINDOWS)
