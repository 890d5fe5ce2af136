"""Decides when a checkpoint proves anything, and which blobs have to be checked. Pure."""

from collections.abc import Collection, Mapping

from gateway.metadata.records import BlobRef
from ops.keeper.repair.catch_up.records import DrivePosition
from ops.keeper.repair.placement_view import (
    PlacementView,
    drive_order,
    needs_moves,
    rebuildable_shards,
)
from ops.keeper.repair.shard_scan import LocatedBlob
from placement.cluster_map import NEWEST_FORMAT
from placement.ids import BlobId, DriveId
from placement.metastore.ancestry import history_has_commit

Histories = Mapping[DriveId, Mapping[bytes, int]]
"""The write history of each readable drive: the last position of each opening, oldest first."""

CHECKPOINT_FORMAT = 7
"""The format that checkpoints need. Nodes of 0.3.0 open a drive without recording that they did."""
assert CHECKPOINT_FORMAT <= NEWEST_FORMAT


def why_checkpoint_is_unusable(view: PlacementView, drives: Collection[DriveId]) -> str:
    """Return why a checkpoint of these drives cannot replace shard scans, or "" if it can.

    Shards go to spares for as long as a drive is failed, full or slow, and only a scan finds them.
    """
    if view.placement.map.stored_format < CHECKPOINT_FORMAT:
        return "the upgrade is not finished"
    if not view.drives_in_use <= view.present:
        return "a drive has failed or is full"
    if view.slow:
        return "writes avoid a slow drive"
    return "a drive has been added" if (view.drives_in_use | view.live) - set(drives) else ""


def current_positions(histories: Histories) -> dict[DriveId, DrivePosition]:
    """Return the position of each drive that has a history."""
    return {drive: DrivePosition(*[*ends.items()][-1]) for drive, ends in histories.items() if ends}


def drives_that_lost_writes(
    positions: Mapping[DriveId, DrivePosition], histories: Histories
) -> set[DriveId]:
    """Return the drives whose history does not show that they still hold their position."""
    return {
        drive
        for drive, ends in histories.items()
        if not history_has_commit(ends, *positions[drive])
    }


def reopened_drives(
    positions: Mapping[DriveId, DrivePosition], histories: Histories
) -> set[DriveId]:
    """Return the drives that may lack what they stored after their position."""
    now = current_positions(histories)
    return {drive for drive in now if now[drive].opening != positions[drive].opening}


def belongs_on_any(view: PlacementView, ref: BlobRef, drives: Collection[DriveId]) -> bool:
    """Return whether one of the drives is the preferred drive of one of a blob's shards."""
    expected = view.placement.expected_drives(BlobId(ref.blob), ref.k + ref.m)
    return any(drive.drive_id in drives for drive in expected)


def needs_repair(view: PlacementView, blob: LocatedBlob) -> bool:
    """Return whether a blob lacks something, apart from what has to wait for an absent drive."""
    if view.absent:
        return bool(rebuildable_shards(view, blob)) or needs_moves(view, blob)
    return not blob.is_correctly_placed(drive_order(view, blob))
