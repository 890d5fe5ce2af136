"""Finds the drives that need another shard scan because their node has restarted.

A node can return before its lease expires, so that it is never seen offline, and its drives may
have been restored from a snapshot in between. The keeper, status and rolling restarts share this rule.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from placement.cluster_map import ClusterMap
from placement.ids import DriveId
from placement.membership.records import DriveRecord, NodeRecord


@dataclass(frozen=True, slots=True)
class NodeProcessIds:
    """The id of each registered node's current process, and the node of each registered drive."""

    by_node: Mapping[str, bytes] = field(default_factory=dict)
    drive_nodes: Mapping[DriveId, str] = field(default_factory=dict)

    @classmethod
    def from_records(
        cls, nodes: Mapping[str, NodeRecord], drives: Mapping[DriveId, DriveRecord]
    ) -> NodeProcessIds:
        return cls(
            {name: node.run for name, node in nodes.items()},
            {drive: record.node for drive, record in drives.items()},
        )

    def restarted_drives(
        self, cluster: ClusterMap, scanned: Mapping[str, bytes]
    ) -> frozenset[DriveId]:
        """Return the drives whose node has restarted since a scan saw the process ids `scanned`."""
        started = {name for name, run in self.by_node.items() if scanned.get(name) != run}
        return self._drives_of(cluster, started)

    def uninterrupted_drives(
        self, cluster: ClusterMap, scanned: Mapping[str, bytes]
    ) -> frozenset[DriveId]:
        """Return the drives whose node is registered, and has not restarted since a scan."""
        unchanged = {name for name, run in self.by_node.items() if scanned.get(name) == run}
        return self._drives_of(cluster, unchanged)

    def _drives_of(self, cluster: ClusterMap, nodes: set[str]) -> frozenset[DriveId]:
        return frozenset(
            drive.drive_id
            for drive in cluster.drives
            if self.drive_nodes.get(drive.drive_id, drive.node) in nodes
        )
