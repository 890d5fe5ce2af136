"""Marks drives out in the cluster map after a long absence, and back in when they return.

No drive is marked out while more than one failure domain is offline or shortly after that, while
the metadata store is unavailable, or if the remaining drives could not hold the data. Absences are
measured on this process's monotonic clock, and only between two successful reads of the metadata
store. A drive that an operator marked out or was draining does not return automatically.
"""

import logging
from collections.abc import Callable, Collection, Iterable

from ops.keeper.job_status import OfflineDrivesStatus
from ops.keeper.repair.epoch_closing import cluster_drive_conditions_reader
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.map_changes import MapChangeError, mark_out, return_to_service, why_cannot_mark_out
from placement.membership.view import MembershipView
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from storage_node.interface import LOST

GRACE_SECONDS = 600.0
SETTLING_TO_GRACE_RATIO = 0.1
"""How long to wait for drives to stabilize, as a fraction of the offline grace period.

A drive that was marked out must be online this long before it is used again. After a larger outage,
the last drives also get this long to return, because machines do not all start equally fast.
"""
OBSERVATION_GAP_SECONDS_MAX = 5.0
"""The longest gap between two observations that counts in full toward a drive's offline time."""
_LOST_CONDITIONS = frozenset(condition.value for condition in LOST)

log = logging.getLogger("ostraka.keeper.departures")


class DriveStateTimer:
    """Tracks for how long each drive has been continuously observed in a state, such as offline."""

    def __init__(self) -> None:
        self._seconds: dict[DriveId, float] = {}
        self._seen_at: float | None = None

    def record_gap(self) -> None:
        """Record a gap in the observations. The time until the next observation is not counted."""
        self._seen_at = None

    def observe(self, now: float, drives: Iterable[DriveId]) -> None:
        """Record that exactly these drives are in the tracked state at the monotonic time `now`."""
        step = (
            0.0 if self._seen_at is None else min(now - self._seen_at, OBSERVATION_GAP_SECONDS_MAX)
        )
        self._seen_at = now
        self._seconds = {drive: self._seconds.get(drive, -step) + step for drive in drives}

    def drives_in_state_for(self, seconds: float) -> frozenset[DriveId]:
        """Return the drives that have been in the tracked state for at least `seconds`."""
        return frozenset(drive for drive, elapsed in self._seconds.items() if elapsed >= seconds)

    @property
    def seconds(self) -> dict[DriveId, float]:
        return dict(self._seconds)


class OfflineDriveMonitor:
    """The background job that marks long-offline drives out, and marks returned drives back in."""

    def __init__(
        self,
        membership: Metastore,
        maps: MapStore,
        view: MembershipView,
        clock: Clock,
        grace_seconds: float = GRACE_SECONDS,
    ) -> None:
        self._read_conditions = cluster_drive_conditions_reader(membership)
        self._maps = maps
        self._view = view
        self._clock = clock
        self._grace_seconds = grace_seconds
        self._settled_seconds = grace_seconds * SETTLING_TO_GRACE_RATIO
        self._held_back_at = float("-inf")
        self._absences = DriveStateTimer()
        self._returns = DriveStateTimer()
        self._failed: frozenset[DriveId] = frozenset()
        self._blocker = ""
        self.put_out = 0
        self.taken_back = 0

    def waiting(self) -> frozenset[DriveId]:
        """Return the offline drives that are expected back, and whose shards are not yet rebuilt.

        A drive that its own node reports as failed is not included.
        """
        return frozenset(self._absences.seconds) - self._failed

    def has_work(self) -> bool:
        """Return whether a drive's time offline, or its time since it returned, is being counted."""
        return bool(self._absences.seconds or self._returns.seconds)

    def status(self) -> OfflineDrivesStatus:
        return OfflineDrivesStatus(
            away={d.hex(): round(s, 1) for d, s in self._absences.seconds.items()},
            put_out=self.put_out,
            taken_back=self.taken_back,
            held_back=self._blocker,
        )

    async def work(self, *, decides: bool) -> None:
        """Observe the drives once and, if `decides` is set, update the cluster map."""
        try:
            cluster_map, _ = await self._maps.current()
            conditions = await self._read_conditions()
        except MetastoreUnavailable:
            self._absences.record_gap()
            self._returns.record_gap()
            raise
        if cluster_map is None:
            return
        self._failed = frozenset(d for d in conditions if conditions[d] in _LOST_CONDITIONS)
        online = conditions.keys() - self._failed
        seen_at = self._clock.monotonic()
        self._absences.observe(seen_at, _offline_drives(cluster_map, online))
        self._returns.observe(seen_at, _returned_drives(cluster_map, online))
        if not decides:
            return
        if back := self._returns.drives_in_state_for(self._settled_seconds):
            await self._mark_drives_in(cluster_map, back)
        if lost := self._absences.drives_in_state_for(self._grace_seconds):
            await self._mark_drives_out(cluster_map, lost)

    async def _mark_drives_in(self, cluster_map: ClusterMap, back: frozenset[DriveId]) -> None:
        new = await self._publish_map_change(
            cluster_map, lambda: return_to_service(cluster_map, back)
        )
        if new is not None:
            self.taken_back += len(back)
            log.warning(
                "epoch %d: these drives have returned and are in use again: %s",
                new.epoch,
                _format_ids(back),
            )

    async def _mark_drives_out(self, cluster_map: ClusterMap, lost: frozenset[DriveId]) -> None:
        # Count drives that are still in their grace period too: a second domain may be failing.
        reason = why_cannot_mark_out(cluster_map, self._absences.seconds.keys())
        if reason is not None:
            if reason != self._blocker:
                log.warning(
                    "%d drives have been offline for a long time, but %s", len(lost), reason
                )
            self._blocker = reason
            self._held_back_at = self._clock.monotonic()
            return
        self._blocker = ""
        if self._clock.monotonic() - self._held_back_at < self._settled_seconds:
            return
        used = {drive.drive_id for drive in cluster_map.drives if drive.state is DriveState.UP}
        new = await self._publish_map_change(
            cluster_map, lambda: mark_out(cluster_map, lost, auto_out=lost & used)
        )
        if new is not None:
            self.put_out += len(lost)
            log.warning(
                "epoch %d: these drives were marked out after %.0f s offline: %s",
                new.epoch,
                self._grace_seconds,
                _format_ids(lost),
            )

    async def _publish_map_change(
        self, cluster_map: ClusterMap, build: Callable[[], ClusterMap]
    ) -> ClusterMap | None:
        """Publish the map that `build` returns, or return None if `cluster_map` is outdated."""

        def edit(current: ClusterMap) -> ClusterMap:
            if current != cluster_map:
                raise MapChangeError("the cluster map changed concurrently")
            return build()

        try:
            return await self._maps.change(edit)
        except MapChangeError:
            return None


def _offline_drives(cluster_map: ClusterMap, online: Collection[DriveId]) -> list[DriveId]:
    return [
        drive.drive_id
        for drive in cluster_map.drives
        if drive.state is not DriveState.OUT and drive.drive_id not in online
    ]


def _returned_drives(cluster_map: ClusterMap, online: Collection[DriveId]) -> list[DriveId]:
    return [
        drive.drive_id
        for drive in cluster_map.drives
        if drive.is_auto_out and drive.drive_id in online
    ]


def _format_ids(drives: Iterable[DriveId]) -> str:
    return ", ".join(sorted(drive.hex() for drive in drives))
