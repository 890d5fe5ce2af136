"""Finds out which drives a listing of shards has covered.

A node's listing silently leaves out its offline drives, and the keeper's view of them lags. A
drive's cursor for new shards expires when the drive is reopened. A cursor that is valid before and
after the listing therefore proves that the drive stayed online.
"""

from collections.abc import Mapping, Sequence

from ops.keeper.gc.sweep_listing import read_online_drives
from placement.cluster_map import ClusterMap
from placement.ids import DriveId
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import READABLE, DriveArrivals, NodeInterface

DriveCursors = Mapping[str, Mapping[DriveId, bytes]]
"""The cursors of each node's drives, by node name."""


async def mark_readable_drives(
    nodes: Mapping[str, NodeInterface], cluster_map: ClusterMap
) -> DriveCursors:
    """Return a cursor for each readable drive. Raises NodeTooOld and PeerUnavailable.

    Only the node that serves a drive is asked, because another node may have an old copy of it.
    """
    empty: dict[str, dict[DriveId, bytes]] = {name: {} for name in nodes}
    for drive in cluster_map.drives:
        if drive.node in empty:
            empty[drive.node][drive.drive_id] = b""
    marked = await _check_cursors(nodes, empty)
    # Read the conditions second, so that they describe the drives as opened for these cursors.
    readable = {
        (name, report.drive)
        for name, reports in (await read_online_drives(nodes)).by_node.items()
        for report in reports
        if report.condition in READABLE
    }
    return {
        name: {one.drive: one.mark for one in drives if (name, one.drive) in readable}
        for name, drives in marked.items()
    }


async def drives_online_since(
    nodes: Mapping[str, NodeInterface], cursors: DriveCursors
) -> frozenset[DriveId]:
    """Return the drives whose cursors are still valid. Raises NodeTooOld and PeerUnavailable."""
    checked = await _check_cursors(nodes, cursors)
    return frozenset(
        one.drive for drives in checked.values() for one in drives if one.keys is not None
    )


async def _check_cursors(
    nodes: Mapping[str, NodeInterface], cursors: DriveCursors
) -> dict[str, Sequence[DriveArrivals]]:
    responses = await gather_all(nodes[name].arrivals(own, 0) for name, own in cursors.items())
    return dict(zip(cursors, responses, strict=True))
