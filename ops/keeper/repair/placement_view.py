"""The keeper's view of the drives, and the rules for where a blob's shards belong. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from gateway.metadata.records import BlobRef
from ops.keeper.repair.relocation import relocatable_shards
from ops.keeper.repair.shard_scan import LocatedBlob
from placement.cluster_map import MapDrive
from placement.hashing import Placement, takes_writes
from placement.ids import BlobId, DriveId


@dataclass(frozen=True, slots=True)
class PlacementView:
    """The keeper's current view of shard placement and drive availability.

    `live` drives accept writes. `awaited` drives are offline but may return, so their shards are not
    rebuilt elsewhere. `lost` drives are reported as unusable by their own nodes.
    """

    placement: Placement
    live: frozenset[DriveId]
    awaited: frozenset[DriveId] = frozenset()
    lost: frozenset[DriveId] = frozenset()

    @property
    def writable_drive_count(self) -> int:
        """The number of online drives that receive new shards, excluding draining and out
        drives.
        """
        drives = self.placement.map.drives
        return sum(takes_writes(drive) and drive.drive_id in self.live for drive in drives)


def drive_order(view: PlacementView, blob: LocatedBlob) -> Sequence[MapDrive]:
    """Return the drives in the current map's order of preference for the blob's shards."""
    return view.placement.write_order(BlobId(blob.ref.blob), blob.ref.k + blob.ref.m)


def target_drives(
    view: PlacementView, blob: LocatedBlob, order: Sequence[MapDrive]
) -> dict[int, MapDrive]:
    """Map shard indexes to their preferred drives, if those accept writes or already hold the
    shard.
    """
    drives_by_index = blob.drives_by_index
    return {
        index: drive
        for index, drive in enumerate(order[: blob.ref.k + blob.ref.m])
        if drive.drive_id in view.live
        or (drive.drive_id in drives_by_index.get(index, ()) and drive.drive_id not in view.awaited)
    }


def movable_targets(blob: LocatedBlob, targets: Mapping[int, MapDrive]) -> dict[int, MapDrive]:
    """Return the targets to which shards can move without two shards ending up on one drive."""
    preferred = {index: drive.drive_id for index, drive in targets.items()}
    return {index: targets[index] for index in relocatable_shards(blob.drives_by_index, preferred)}


def is_stranded(view: PlacementView, blob: LocatedBlob, index: int) -> bool:
    """Return whether a shard exists only on leaving drives although another drive could take it.

    This is false while the shard's preferred drive is offline and expected back.
    """
    order = drive_order(view, blob)
    return (
        {drive.drive_id for drive in order}.isdisjoint(blob.drives_by_index[index])
        and view.awaited.isdisjoint(drive.drive_id for drive in order[index : index + 1])
        and choose_destination(view, blob.ref, index, blob.drives) is not None
    )


def encode_slots(view: PlacementView, drives: Collection[DriveId]) -> frozenset[bytes]:
    """Return the drives' slots, encoded as in the keys of damage marks."""
    places = view.placement.map.drives
    return frozenset(d.slot.to_bytes(2, "big") for d in places if d.drive_id in drives)


def choose_destination(
    view: PlacementView, ref: BlobRef, index: int, taken: set[DriveId]
) -> MapDrive | None:
    """Choose the drive for a missing shard, or return None if no drive is available.

    The first choice is its preferred drive, then the next live drive that is not in `taken`.
    """
    order = view.placement.write_order(BlobId(ref.blob), ref.k + ref.m)
    preferred = order[index : index + 1] + order[ref.k + ref.m :] + order[: ref.k + ref.m]
    for drive in preferred:
        if drive.drive_id in view.live and drive.drive_id not in taken:
            return drive
    return None
