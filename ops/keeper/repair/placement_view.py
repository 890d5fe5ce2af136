"""The keeper's view of the drives, and the rules for where a blob's shards belong. Pure."""

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from gateway.metadata.records import BlobRef
from ops.keeper.repair.relocation import relocatable_shards
from ops.keeper.repair.shard_scan import LocatedBlob, ShardLocation
from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.failure_margins import is_as_fault_tolerant
from placement.hashing import Placement, drive_accepts_writes
from placement.ids import BlobId, DriveId


@dataclass(frozen=True)
class PlacementView:
    """The keeper's current view of shard placement and drive availability.

    `live` drives accept writes. `awaited` drives are offline but may return, so their shards are not
    rebuilt elsewhere. `lost` drives are reported as unusable by their own nodes. `earlier_maps` are
    those whose shards may not all have moved yet. `slow` drives are avoided by writes.
    `unreachable` drives are offline, but neither awaited nor lost yet.
    """

    placement: Placement
    live: frozenset[DriveId]
    awaited: frozenset[DriveId] = frozenset()
    lost: frozenset[DriveId] = frozenset()
    earlier_maps: tuple[ClusterMap, ...] = ()
    slow: frozenset[DriveId] = frozenset()
    unreachable: frozenset[DriveId] = frozenset()

    @cached_property
    def drives_by_id(self) -> Mapping[DriveId, MapDrive]:
        return {drive.drive_id: drive for drive in self.placement.map.drives}

    @cached_property
    def active_drives(self) -> frozenset[DriveId]:
        """The drives to which the map assigns shards, which excludes draining and out drives."""
        return frozenset(d.drive_id for d in self.placement.map.drives if drive_accepts_writes(d))

    @cached_property
    def drives_in_use(self) -> frozenset[DriveId]:
        """The drives that may hold needed shards, which excludes out drives."""
        drives = self.placement.map.drives
        return frozenset(drive.drive_id for drive in drives if drive.state is not DriveState.OUT)

    @cached_property
    def new_drives(self) -> frozenset[DriveId]:
        """The drives that an earlier map lacks, and that may have yet to receive their shards."""
        earlier = [{drive.drive_id for drive in one.drives} for one in self.earlier_maps]
        return frozenset(d for d in self.drives_by_id if any(d not in one for one in earlier))

    @cached_property
    def absent(self) -> frozenset[DriveId]:
        """The drives in use that are offline, and may return with all their shards."""
        return ((self.awaited | self.unreachable) & self.drives_in_use) - self.live - self.lost

    @cached_property
    def present(self) -> frozenset[DriveId]:
        """The drives that accept writes, or are expected to do so again."""
        return self.live | self.absent

    @property
    def writable_drive_count(self) -> int:
        """The number of online drives that receive new shards, excluding draining and out
        drives.
        """
        return len(self.active_drives & self.live)


def drive_order(view: PlacementView, blob: LocatedBlob) -> Sequence[MapDrive]:
    """Return the drives in the current map's order of preference for the blob's shards."""
    return view.placement.write_order(BlobId(blob.ref.blob), blob.ref.k + blob.ref.m)


def target_drives(
    view: PlacementView, blob: LocatedBlob, order: Sequence[MapDrive]
) -> dict[int, MapDrive]:
    """Map shard indexes to their preferred drives, if those accept writes or already hold the
    shard. A blob that safely avoids slow drives has no targets until they recover.
    """
    if view.slow and _avoids_slow_drives(view, blob, order):
        return {}
    drives_by_index = blob.drives_by_index
    return {
        index: drive
        for index, drive in enumerate(order[: blob.ref.k + blob.ref.m])
        if drive.drive_id in view.live
        or (drive.drive_id in drives_by_index.get(index, ()) and drive.drive_id not in view.awaited)
    }


def _avoids_slow_drives(view: PlacementView, blob: LocatedBlob, order: Sequence[MapDrive]) -> bool:
    """Return whether a blob is complete, and misplaced only because it avoids slow drives.

    The conditions are those under which a write chooses such spares (`avoid_slow_drives`).
    """
    m, width = blob.ref.m, blob.ref.k + blob.ref.m
    held = [at.drive for index in range(width) for at in blob.shards.get(index, ())]
    if view.placement.map.open_epochs or blob.missing:
        return False
    if not len(held) == len(view.active_drives.intersection(held)) == width:
        return False
    preferred = order[:width]
    avoided = {d.drive_id for d, at in zip(preferred, held, strict=True) if d.drive_id != at}
    return (
        0 < len(avoided) <= m
        and avoided <= view.slow
        and is_as_fault_tolerant([view.drives_by_id[drive] for drive in held], preferred, m)
    )


def movable_targets(blob: LocatedBlob, targets: Mapping[int, MapDrive]) -> dict[int, MapDrive]:
    """Return the targets to which shards can move without two shards ending up on one drive."""
    preferred = {index: drive.drive_id for index, drive in targets.items()}
    return {index: targets[index] for index in relocatable_shards(blob.drives_by_index, preferred)}


def needs_evacuation(view: PlacementView, blob: LocatedBlob, index: int) -> bool:
    """Return whether a shard is only on draining or out drives, although another could take it.

    This is false while the shard's preferred drive is offline and expected back.
    """
    order = drive_order(view, blob)
    return (
        view.active_drives.isdisjoint(blob.drives_by_index[index])
        and view.awaited.isdisjoint(drive.drive_id for drive in order[index : index + 1])
        and choose_destination(view, blob.ref, index, blob.drives) is not None
    )


def shards_needing_spare_drive(
    view: PlacementView, blob: LocatedBlob, targets: Mapping[int, MapDrive], moving: Collection[int]
) -> Iterator[int]:
    """Yield the shards that must move to a spare drive, as their preferred one is unavailable.

    Such a shard shares a drive with another one, or is on a draining or out drive. Each shard is
    checked just before it is yielded, so the caller may move shards in between.
    """
    for index, drives in blob.drives_by_index.items():
        if not drives or (index in targets and targets[index].drive_id in drives):
            continue
        if not blob.has_exclusive_drive(index) or (
            index not in moving and needs_evacuation(view, blob, index)
        ):
            yield index


def rebuildable_shards(view: PlacementView, blob: LocatedBlob) -> list[int]:
    """Return the missing shards that a drive can take, except those whose drive may return."""
    order = drive_order(view, blob)
    return [
        index
        for index in blob.missing
        if (index >= len(order) or order[index].drive_id not in view.awaited)
        and choose_destination(view, blob.ref, index, blob.drives) is not None
    ]


def count_misplaced(view: PlacementView, blob: LocatedBlob) -> int:
    """Count a blob's shards that are on draining or out drives, or can move to preferred ones."""
    moving = movable_targets(blob, target_drives(view, blob, drive_order(view, blob)))
    return sum(
        location.drive not in view.active_drives
        or (index in moving and location.drive != moving[index].drive_id)
        for index, held in blob.shards.items()
        for location in held
    )


def needs_moves(view: PlacementView, blob: LocatedBlob) -> bool:
    """Return whether repair can move one of the blob's shards, or delete a surplus copy."""
    targets = target_drives(view, blob, drive_order(view, blob))
    moving, drives = movable_targets(blob, targets), blob.drives_by_index
    return any(drives[index] != [drive.drive_id] for index, drive in moving.items()) or any(
        choose_destination(view, blob.ref, index, blob.drives) is not None
        for index in shards_needing_spare_drive(view, blob, targets, moving)
    )


def plan_plain_repair(view: PlacementView, blob: LocatedBlob) -> dict[int, MapDrive] | None:
    """Return the drive for each shard to rebuild or move, if that is all that the blob needs.

    Return None if shards share a drive, have copies, or must trade places.
    """
    ref, taken = blob.ref, blob.drives
    is_plain = all(len(held) == 1 and i < ref.k + ref.m for i, held in blob.shards.items())
    if not (is_plain and len(taken) == len(blob.shards) >= ref.k):
        return None
    targets: dict[int, MapDrive] = {}
    for index, drive in target_drives(view, blob, drive_order(view, blob)).items():
        if drive.drive_id not in taken:
            targets[index] = drive
            taken.add(drive.drive_id)
    for index in rebuildable_shards(view, blob):
        if index not in targets and (spare := choose_destination(view, ref, index, taken)):
            targets[index] = spare
            taken.add(spare.drive_id)
    new = {index: [ShardLocation(drive.node, drive.drive_id)] for index, drive in targets.items()}
    after = LocatedBlob(ref, blob.shards | new)
    if rebuildable_shards(view, after) or needs_moves(view, after) or count_misplaced(view, after):
        return None
    return targets


def with_offline_locations(
    view: PlacementView, blob: LocatedBlob, awaited: frozenset[DriveId]
) -> LocatedBlob:
    """Return the blob's locations as if the offline drives in `awaited` still held their shards."""
    if not awaited or not blob.missing:
        return blob
    order, shards = drive_order(view, blob), dict(blob.shards)
    for index in blob.missing:
        if index < len(order) and order[index].drive_id in awaited:
            shards[index] = [ShardLocation(order[index].node, order[index].drive_id)]
    return LocatedBlob(blob.ref, shards)


def encode_slots(view: PlacementView, drives: Collection[DriveId]) -> frozenset[bytes]:
    """Return the drives' positions in the cluster map, encoded for use in metadata keys."""
    places = view.placement.map.drives
    return frozenset(d.slot.to_bytes(2, "big") for d in places if d.drive_id in drives)


def choose_destination(
    view: PlacementView, ref: BlobRef, index: int, taken: set[DriveId]
) -> MapDrive | None:
    """Choose the drive for a missing shard, or return None if no drive is available.

    The first choice is its preferred drive, then the next live drive that is not in `taken`.
    """
    order = view.placement.write_order(BlobId(ref.blob), ref.k + ref.m)
    spares = itertools.islice(order, ref.k + ref.m, None)
    for drive in itertools.chain(order[index : index + 1], spares, order[: ref.k + ref.m]):
        if drive.drive_id in view.live and drive.drive_id not in taken:
            return drive
    return None
