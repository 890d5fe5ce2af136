"""Retires earlier cluster maps (epochs) once a shard scan finds that all shards have moved.

A scan proves that only if all of these hold:

No keeper with an older map has moved shards back since. Range leaders check their map before they
delete a shard (`ranges.terms`). Keepers of earlier releases do not, but they move shards only while
they lead repair, so the commit that closes the epoch requires that this keeper still leads it.

Every part table was readable. Otherwise the parts may be anywhere. The table returns with its
drives, or its object is deleted.

No drive that may return was offline, because it may hold shards that have yet to move. When the
drive returns or is marked out, another scan follows.

The scan covered every drive of the map. A keeper without a connection to a new node sees no
misplaced shards, since none could move there. It also misses the shards of a node that has just
gone offline, or of a drive that is rebuilding its index.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

from ops.errors import OperationFailed
from ops.keeper.job_status import ShardMovesStatus
from ops.keeper.repair.scan_state import ScanProgress
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import MapChangeError, close_earlier_epochs
from placement.membership.records import DRIVES, DriveRecord, decode
from placement.metastore.interface import Compare, Metastore, Range, prefix_end
from storage_node.interface import LOST, DriveCondition, NodeInterface

log = logging.getLogger("ostraka.keeper.moves")
_UNWRITABLE_CONDITIONS = frozenset(
    (DriveCondition.FULL.value, DriveCondition.FAILED.value, DriveCondition.MISSING.value)
)
"""Drives in these conditions cannot receive shards, so a map change can finish without them."""
_OFFLINE_CONDITION = "away"
_UNSEARCHABLE_CONDITIONS = frozenset((DriveCondition.RECOVERING.value, _OFFLINE_CONDITION))
"""Drive states in which lookups miss shards. The keeper may learn of them only after a scan."""

ReadDriveConditions = Callable[[], Awaitable[Mapping[DriveId, str]]]
"""Returns the current condition of each drive that reports one."""


def cluster_drive_conditions_reader(membership: Metastore) -> ReadDriveConditions:
    """Return a function that reads the drive conditions that a cluster's nodes have registered."""

    async def read() -> dict[DriveId, str]:
        found = await membership.range(Range(DRIVES, prefix_end(DRIVES)))
        registered = [decode(DriveRecord, kv.value) for kv in found.kvs]
        return {DriveId(record.drive): record.condition for record in registered}

    return read


def local_drive_conditions_reader(node: NodeInterface) -> ReadDriveConditions:
    """Return a function that reads the drive conditions from the single node of `serve`.

    `serve` never marks a drive out automatically, so a lost drive counts as offline until it
    returns or is replaced.
    """

    async def read() -> dict[DriveId, str]:
        return {
            report.drive: _OFFLINE_CONDITION if report.condition in LOST else report.condition.value
            for report in await node.reports()
        }

    return read


def incompletely_scanned_drives(
    cluster: ClusterMap, conditions: Mapping[DriveId, str], covered: Collection[DriveId]
) -> frozenset[DriveId]:
    """Return the drives that are not out and that a shard scan missed or saw only in part.

    `covered` are the drives that the scan covered. Drives that report that they accept no writes
    are excluded.
    """
    return frozenset(
        drive.drive_id
        for drive in cluster.drives
        if drive.state is not DriveState.OUT
        and conditions.get(drive.drive_id) not in _UNWRITABLE_CONDITIONS
        and (
            drive.drive_id not in covered
            or conditions.get(drive.drive_id) in _UNSEARCHABLE_CONDITIONS
        )
    )


class EpochClosingJob:
    """The background job that retires old cluster maps (epochs) once all shards have moved."""

    def __init__(
        self,
        conditions: ReadDriveConditions,
        maps: MapStore,
        progress: Callable[[], ScanProgress],
        leadership_compares: Callable[[], Sequence[Compare]],
    ) -> None:
        """`leadership_compares` are preconditions that fail if another keeper has led since the
        scan began.
        """
        self._conditions = conditions
        self._maps = maps
        self._progress = progress
        self._leadership_compares = leadership_compares
        self._waits_for: list[str] = []
        self.closed = 0

    def status(self) -> ShardMovesStatus:
        return ShardMovesStatus(closed=self.closed, waits_for=list(self._waits_for))

    async def work(self) -> None:
        """Retire the earlier cluster maps if the last shard scan found no misplaced shards."""
        progress = self._progress()
        self._waits_for = []
        if progress.due or progress.misplaced or progress.unlisted or not progress.epoch:
            return
        verified = progress.epoch  # another scan may end during the reads below
        cluster_map, _ = await self._maps.current()
        if cluster_map is None or not cluster_map.open_epochs:
            return
        unseen = progress.unseen | incompletely_scanned_drives(
            cluster_map, await self._conditions(), progress.covered
        )
        if unseen:
            self._waits_for = sorted(drive.hex() for drive in unseen)
            return

        def edit(cluster_map: ClusterMap) -> ClusterMap:
            if cluster_map.epoch != verified or not cluster_map.open_epochs:
                raise MapChangeError("no epoch is open, or the cluster map changed")
            return close_earlier_epochs(cluster_map)

        try:
            new = await self._maps.change(edit, self._leadership_compares())
        except MapChangeError, OperationFailed:
            return
        self.closed += 1
        # The new epoch has the same placement, so the scan's result still holds.
        progress.epoch = new.epoch
        log.info("epoch %d: all shards are on their assigned drives", new.epoch)
