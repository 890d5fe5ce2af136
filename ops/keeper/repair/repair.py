"""Repair rebuilds missing shards and moves misplaced shards to their preferred drives.

It consists of three jobs:

- Every keeper leads some ranges of partitions (`ranges`). It compares the drives' indexes for the
  partitions whose drives have changed, and repairs many blobs at once, least redundant first.
- Every keeper rebuilds the quarantined shards in its ranges (`quarantined_shards`).
- One keeper then verifies the result against all records (`scan_job`), and from then on only
  against the records that change (`catch_up`).
"""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict

import msgspec

from gateway.blobs.store import ObjectStore
from ops.keeper.framework.roster import (
    KeeperReport,
    KeeperRoster,
    ReportTotals,
    SingleKeeperRoster,
)
from ops.keeper.repair.blob_repair import BlobRepairs
from ops.keeper.repair.catch_up.follower import CatchUpContext
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.quarantined_shards import QuarantineRepair
from ops.keeper.repair.ranges.leader import RangeLeader
from ops.keeper.repair.ranges.terms import MayDelete
from ops.keeper.repair.scan_job import ShardScan
from placement.ids import DriveId
from placement.metastore.interface import Compare, Metastore
from placement.runtime.clock import Clock
from storage_node.interface import NodeInterface


class RepairCoordination(msgspec.Struct, frozen=True):
    """The parts of repair that differ in a cluster. The defaults describe `serve`."""

    roster: KeeperRoster = msgspec.field(default_factory=SingleKeeperRoster)
    awaited_drives: Callable[[], frozenset[DriveId]] = frozenset
    """Returns the offline drives that may still come back."""
    scan_leadership: Callable[[], Sequence[Compare]] = tuple
    """Returns transaction conditions that hold only while this keeper leads the shard scan."""
    node_runs: Callable[[], NodeProcessIds] = NodeProcessIds
    """Returns a value for each node that changes when the node restarts."""
    history_seconds: float = math.inf
    """How long the metadata store keeps changes, if that is limited by time."""


class Repair:
    """One keeper's repair jobs, and their combined status."""

    def __init__(
        self,
        metastore: Metastore,
        objects: ObjectStore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        roles: RepairCoordination,
        *,
        view: Callable[[], PlacementView],
        refresh_map: Callable[[], Awaitable[None]],
        may_delete: MayDelete,
    ) -> None:
        """`view` returns the current map and drives, and `refresh_map` reloads that map."""
        self._roster = roles.roster
        self._totals = ReportTotals()
        self._repairs = repairs = BlobRepairs(metastore, clock)
        self.ranges = RangeLeader(
            metastore,
            nodes,
            clock,
            repairs,
            roles.roster,
            view=view,
            refresh_map=refresh_map,
            may_delete=may_delete,
            report=self._own_report,
        )
        self.quarantine = QuarantineRepair(repairs, nodes, view, lambda: self.ranges.term, clock)
        context = CatchUpContext(
            metastore=metastore,
            objects=objects,
            nodes=nodes,
            clock=clock,
            repairs=repairs,
            on_request=self.ranges.wake,
            led=roles.scan_leadership,
            node_runs=roles.node_runs,
            history_seconds=roles.history_seconds,
        )
        self.scan = ShardScan(context, view=view, read_totals=self._read_totals)

    @property
    def keeper_count(self) -> int:
        return 1 + len(self._roster.others)

    def totals(self) -> KeeperReport:
        """Return the sum of the repair counters that all keepers last reported."""
        return self._totals.sum_reports(self._own_report(), self._roster.others)

    async def _read_totals(self) -> KeeperReport:
        await self._roster.read_reports()
        return self.totals()

    def _own_report(self) -> KeeperReport:
        return KeeperReport(
            **asdict(self._repairs.counts),
            partitions_left=self.ranges.partitions_left,
            bytes_left=self.ranges.estimate_bytes_left(),
            misplaced=self.ranges.misplaced,
            quarantined=self.quarantine.waiting,
            unrepairable=len(self.quarantine.unrepairable),
        )
