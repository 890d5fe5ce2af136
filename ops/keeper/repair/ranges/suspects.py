"""Decides which partitions, and which of their blobs, may need repair. Pure.

The drives' indexes do not say how many shards a blob should have. A blob that lacks only its last
shards looks like a complete blob of a narrower scheme, so it is suspected only if there is a reason
to doubt the drives that should hold those shards. The shard scan, which reads the records, finds
whatever these rules miss.
"""

import itertools
import zlib
from collections.abc import Collection, Sequence

from gateway.metadata.records import BlobRef
from ops.keeper.repair.drive_listing import ShardLocations
from ops.keeper.repair.placement_view import PlacementView, needs_moves, rebuildable_shards
from ops.keeper.repair.shard_scan import LocatedBlob
from placement.cluster_map import ClusterMap, MapDrive
from placement.drive_classes import drive_class_of
from placement.hashing import Placement
from placement.ids import BlobId, Partition
from placement.schemes import Scheme
from storage_node.interface import MOVE_PRIORITY

NEVER_REPAIRED = 0
"""A placeholder for a partition's drive state checksum. It matches none, so it forces a repair."""


def schemes_in_use(cluster: ClusterMap) -> list[Scheme]:
    """Return the schemes of new blobs, including those of small objects, narrowest first."""
    schemes = {cluster.scheme, *(scheme for _, scheme in cluster.classes), *cluster.bucket_schemes}
    schemes = {one.on("") for scheme in schemes for one in (scheme, scheme.copies)}
    return sorted(schemes, key=lambda s: (s.width, s.k))


class PartitionSignatures:
    """Computes a number for each partition that changes when its drives or their states change.

    A partition needs repair if its signature differs from the one at its last repair. That is how a
    lost drive, or a change of the map, concerns only its own partitions. A short absence changes no
    signature: nothing can be repaired until the drive returns, and the shard scan then asks for it.
    A new drive is the exception. It is absent at first, and passes must run again once it is online.
    """

    def __init__(self, view: PlacementView) -> None:
        self._view = view
        self._widths = sorted({scheme.width for scheme in schemes_in_use(view.placement.map)})
        arriving = view.new_drives & view.absent
        self._states = {
            drive.slot: drive.drive_id
            + bytes([drive.drive_id in view.present, drive.drive_id in arriving])
            for drive in view.placement.map.drives
        }
        if view.placement.map.open_epochs:  # any new epoch makes running moves fail
            version = view.placement.map.epoch.to_bytes(8, "big")
        else:
            version = view.placement.layout + bytes(self._widths)
        self.of_all_drives = _checksum(b"".join([version, *self._states.values()]))
        """A checksum of all drives' states, which a small store uses for every partition."""

    def of(self, partition: Partition) -> int:
        placements = self._view.placement.of_all_classes
        drives = [drive for one in placements for drive in self._drives_of(one, partition)]
        return _checksum(b"".join([self._states[drive.slot] for drive in drives]))

    def _drives_of(self, placement: Placement, partition: Partition) -> list[MapDrive]:
        """Return a partition's preferred drives for every width, and the spares that are needed."""
        live = self._view.present
        drives: list[MapDrive] = []
        for width in self._widths:
            drives += placement.preferred_drives(partition, width)
        widest = self._widths[-1]
        if unwritable := sum(drive.drive_id not in live for drive in drives[-widest:]):
            spares = itertools.islice(
                placement.write_order_for_width(partition, widest), widest, None
            )
            drives += itertools.islice((d for d in spares if d.drive_id in live), unwritable)
        return drives


def _checksum(data: bytes) -> int:
    return zlib.crc32(data) or NEVER_REPAIRED + 1


class RepairNeedEstimator:
    """Guesses from a blob's shard locations, without its record, whether the blob needs repair.

    `slots` are the cluster map positions of drives that are known to lack some shards. An
    estimator keeps the locations that it is given, so do not use it after repair has changed them.
    """

    def __init__(self, view: PlacementView, slots: Collection[int] = ()) -> None:
        cluster = view.placement.map
        self._view = view
        self._schemes = schemes_in_use(cluster)
        self._trusted = {d.drive_id for d in cluster.drives if d.slot not in slots} & view.live
        self._trusted -= view.new_drives
        self._widths: dict[tuple[str, Partition, int], list[int]] = {}
        self._priorities: dict[object, tuple[ShardLocations, int | None]] = {}
        """The last locations and their priority, by partition, drive class and number of shards."""

    def priority(self, blob: BlobId, partition: Partition, shards: ShardLocations) -> int | None:
        """Return how urgently a blob seems to need repair, or None if it does not.

        That is the number of drives that it can still lose if a shard can be rebuilt, and
        `MOVE_PRIORITY` if shards are only misplaced.
        """
        # Blobs of one partition nearly always have their shards on the same drives.
        kind = partition, drive_class_of(blob), len(shards)
        if (last := self._priorities.get(kind)) is None or last[0] != shards:
            last = self._priorities[kind] = shards, self._estimate_priority(blob, shards)
        return last[1]

    def _estimate_priority(self, blob: BlobId, shards: ShardLocations) -> int | None:
        placement, seen = self._view.placement.of_blob(blob), max(shards) + 1
        partition = placement.partition(blob)
        priority = None
        for width in self._possible_widths(blob, partition, seen):
            ref = BlobRef(blob=blob, k=1, m=width - 1, stripe_size_bytes=0, size_bytes=0)
            guess = LocatedBlob(ref, shards)
            if guess.is_correctly_placed(placement.preferred_drives(partition, width)):
                continue
            if rebuildable_shards(self._view, guess):
                return max(self._parity_for_width(width) - len(guess.missing), 0)
            if needs_moves(self._view, guess):
                priority = MOVE_PRIORITY
        return priority

    def _parity_for_width(self, width: int) -> int:
        return next((s for s in self._schemes if s.width >= width), self._schemes[-1]).m

    def _possible_widths(self, blob: BlobId, partition: Partition, seen: int) -> Sequence[int]:
        """Return a blob's possible k + m, largest first, if its top shard index is `seen` - 1."""
        key = (drive_class_of(blob), partition, seen)
        if key not in self._widths:
            self._widths[key] = [
                scheme.width
                for scheme in reversed(self._schemes)
                if scheme.k <= seen < scheme.width
                and self._may_lack_shards(blob, seen, scheme.width)
            ] + [seen]
        return self._widths[key]

    def _may_lack_shards(self, blob: BlobId, first: int, width: int) -> bool:
        """Return whether the drives for a blob's shards [first, width) may be missing them."""
        placement = self._view.placement
        now, *before = itertools.islice(
            placement.preferred_drives_by_epoch(blob, width), 1 + len(placement.map.open_epochs)
        )
        slots = [drive.slot for drive in now[first:]]
        return any(drive.drive_id not in self._trusted for drive in now[first:]) or any(
            [drive.slot for drive in drives[first:]] != slots for drives in before
        )
