"""Moves quarantined orphans off drives that leave the cluster, so that a drain can finish."""

import logging
from collections.abc import Mapping

from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.repair.blob_envelopes import BlobEnvelopes
from ops.keeper.repair.placement_view import PlacementView, choose_destination
from ops.keeper.repair.shard_rebuild import (
    RebuildDestination,
    RebuildSource,
    ShardRebuildError,
    rebuild_shard,
)
from placement.cluster_map import DriveState
from placement.ids import DriveId
from storage_node.formats.shard import encode_envelope
from storage_node.interface import NodeInterface

log = logging.getLogger("ostraka.keeper.sweep")


def leaving_drives(view: PlacementView) -> frozenset[DriveId]:
    """Return the drives that are draining or declared permanently lost."""
    drives = view.placement.map.drives
    return frozenset(drive.drive_id for drive in drives if drive.state is not DriveState.UP)


def drained_drives(view: PlacementView) -> frozenset[DriveId]:
    """Return the draining drives, once repair has moved all shards in use off them."""
    cluster_map = view.placement.map
    if cluster_map.open_epochs:
        return frozenset()
    return frozenset(d.drive_id for d in cluster_map.drives if d.state is DriveState.DRAINING)


async def move_off_leaving_drives(
    orphan: BlobEnvelopes,
    unseen_drives: int,
    view: PlacementView,
    nodes: Mapping[str, NodeInterface],
) -> None:
    """Copy an orphan's shards from leaving drives to other drives, then delete the originals.

    A shard that has nowhere to go is deleted only if the blob stays readable without it. Shards of
    a blob that is unreadable, even if each of `unseen_drives` holds one more, are deleted.
    """
    leaving = leaving_drives(view)
    ref = blob_ref_from_envelope(orphan.shards[0].envelope)
    sources = {s.shard.index: RebuildSource(s.node, s.drive, s.shard.index) for s in orphan.shards}
    staying = {held.shard.index for held in orphan.shards if held.drive not in leaving}
    taken = {held.drive for held in orphan.shards}
    departing = [held for held in orphan.shards if held.drive in leaving]
    for held in departing:
        index = held.shard.index
        drive = choose_destination(view, ref, index, taken | leaving)
        node = None if drive is None else nodes.get(drive.node)
        if index in staying or drive is None or node is None:
            continue
        destination = RebuildDestination(
            node, drive.drive_id, index, encode_envelope(held.envelope)
        )
        try:
            await rebuild_shard(ref, sources, destination)
        except ShardRebuildError as error:
            log.info("shard %d of orphan %s was not moved: %s", index, ref.blob.hex(), error)
            continue
        staying.add(index)
        taken.add(drive.drive_id)
    if len(staying) >= ref.k or len(sources) + unseen_drives < ref.k:
        for held in departing:
            await held.node.delete([(held.drive, held.shard)])
