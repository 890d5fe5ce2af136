"""Decides which drives store a blob's shards, and whether enough shards were stored.

A write that starts while drives are offline uses the next writable drives in the order (handoff).
If there are too few, it uses a reduced width with the same m. A write normally commits with all k +
m shards. After failures it needs at least k + 1 (or 2 copies), and the keeper is asked to repair
the skipped drives.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

import msgspec

from placement.cluster_map import NEWEST_FORMAT, ClusterMap, MapDrive
from placement.drive_classes import HDD, SSD
from placement.failure_margins import is_as_fault_tolerant, is_as_safe_on_class
from placement.hashing import SPREAD_DRIVES_MAX
from placement.ids import DriveId, Slot
from placement.schemes import Scheme

FULL_COPY_SIZE_BYTES_MAX = 16 << 10
"""Blobs up to this size are stored as m + 1 full copies, which halves the messages and needs only
one read.
"""


@dataclass(frozen=True, slots=True)
class WritePlan:
    """The scheme for a blob and the target drive for each of its shards, in index order."""

    scheme: Scheme
    targets: tuple[MapDrive, ...]
    skipped_slots: tuple[Slot, ...]
    """The preferred drives that are not writable, and so must be marked for repair."""
    reduced_width: bool
    """Whether k is lower than requested, so that the blob must be re-encoded when drives return."""
    node: str = ""
    """The node that has all the target drives, or "" if they are on several nodes."""
    preferred: tuple[MapDrive, ...] = ()
    """The drives that placement ranks first for this blob, whether or not they are writable."""
    avoided_slots: tuple[Slot, ...] = ()
    """The preferred drives that are writable but slow, and whose shards go to spares."""

    @property
    def min_shards(self) -> int:
        """The minimum number of durable shards needed to commit if drives fail during the write."""
        return min(self.scheme.width, self.scheme.k + 1)


class QuorumResult(msgspec.Struct, frozen=True):
    """Whether enough shards were stored to commit, and which drives to mark for repair first."""

    can_commit: bool
    marks: tuple[Slot, ...]


def scheme_for_blob_size(wanted: Scheme, size_bytes: int) -> Scheme:
    """Return the scheme for a blob of this size: full copies if it is small, otherwise `wanted`."""
    return wanted.copies if size_bytes <= FULL_COPY_SIZE_BYTES_MAX else wanted


def without_retired_class(cluster: ClusterMap, wanted: Scheme) -> Scheme:
    """Drop the drive class of a scheme that no bucket or storage class has on that class.

    Appends and open uploads still ask for the scheme that their object began with. If they got it,
    no count could prove that the class is empty.
    """
    name = wanted.drive_class
    if not name or any(one.covers(wanted) for one in cluster.named_schemes(name)):
        return wanted
    return wanted.on("")


def is_on_retired_class(cluster: ClusterMap, planned: Scheme, requested: Scheme | None) -> bool:
    """Return whether a blob was planned for a drive class that the map no longer uses for it."""
    name = planned.drive_class
    if not name or any(one.covers(planned) for one in cluster.schemes_on(name)):
        return False
    # The setting for small objects also applies to the schemes of buckets, which the map lacks.
    return not cluster.small_object_bytes or bool(requested and requested.drive_class)


def is_listed(cluster: ClusterMap, scheme: Scheme) -> bool:
    """Return whether the map allows for blobs of a scheme, on its drive class or on all drives."""
    return any(one.covers(scheme) or one.covers(scheme.on("")) for one in cluster.stored_schemes)


def choose_successor(cluster: ClusterMap, retired: Scheme) -> Scheme:
    """Return a listed scheme for a blob whose own scheme is no longer used anywhere.

    It has at least the retired scheme's parity, or else the most that any setting asks for.
    """
    if cluster.scheme.m >= retired.m:
        return cluster.scheme
    return max([cluster.scheme, *cluster.stored_schemes_on("")], key=lambda one: one.m)


def choose_append_scheme(
    cluster: ClusterMap, of_object: Scheme | None, of_bucket: Scheme | None
) -> Scheme | None:
    """Return the scheme for an append: the object's own, unless the map has stopped listing it.

    That happens if the object has only small blobs so far, and no setting has its scheme any more.
    """
    if of_object is None or of_object.drive_class or of_object == of_bucket:
        return of_object
    if cluster.stored_format < NEWEST_FORMAT or is_listed(cluster, of_object):
        return of_object
    return choose_successor(cluster, of_object)


def choose_drive_class(
    cluster: ClusterMap, wanted: Scheme, size_bytes: int, writable_counts: Mapping[str, int]
) -> Scheme:
    """Return the scheme of a new blob, with the drive class that the setting for small objects picks.

    `writable_counts` has the number of writable drives by class, and of all drives under "". A class
    is picked only if it holds the blob at full width and as safely as all drives would. Otherwise a
    small blob goes to the hard disks, and the last resort is all drives.
    """
    target = scheme_for_blob_size(wanted, size_bytes)
    if wanted.drive_class or not cluster.small_object_bytes:
        return target
    on_ssd = [wanted.copies.on(SSD)] if size_bytes <= cluster.small_object_bytes else []
    for scheme in (*on_ssd, target.on(HDD)):
        is_writable = writable_counts.get(scheme.drive_class, 0) >= scheme.width
        if is_writable and is_as_safe_on_class(cluster, scheme, wanted):
            return scheme
    return target


def plan_write(
    target: Scheme, scheme: Scheme, order: Sequence[MapDrive], writable: Collection[Slot]
) -> WritePlan:
    """Choose the drives for a blob whose desired erasure-coding scheme is `target`.

    `scheme` is the widest form of `target` that fits. `order` must contain at least that many
    writable drives.
    """
    targets = preferred = tuple(order[: scheme.width])
    left_out = tuple([d.slot for d in order[: target.width] if d.slot not in writable])
    if left_out:
        spare = (drive for drive in islice(order, scheme.width, None) if drive.slot in writable)
        targets = tuple([drive if drive.slot in writable else next(spare) for drive in preferred])
    return WritePlan(
        scheme, targets, left_out, scheme.k < target.k, _common_node(targets), preferred
    )


def avoid_slow_drives(
    plan: WritePlan, order: Sequence[MapDrive], writable: Collection[Slot], slow: Collection[Slot]
) -> WritePlan:
    """Replace all slow drives of a plan with spares, or return the plan if that costs redundancy.

    At most m shards go to spares, so that readers still find k shards without a search.
    """
    scheme = plan.scheme
    avoided = tuple([drive.slot for drive in plan.targets if drive.slot in slow])
    if not 0 < len(avoided) <= scheme.m or plan.skipped_slots:
        return plan
    chosen = [drive for drive in plan.targets if drive.slot not in slow]
    for drive in islice(order, scheme.width, SPREAD_DRIVES_MAX):
        is_usable = drive.slot in writable and drive.slot not in slow
        if is_usable and is_as_fault_tolerant([*chosen, drive], plan.targets, scheme.m):
            chosen.append(drive)
        if len(chosen) == scheme.width:
            spares = iter(chosen[-len(avoided) :])
            targets = tuple([next(spares) if d.slot in slow else d for d in plan.targets])
            return replace(plan, targets=targets, node=_common_node(targets), avoided_slots=avoided)
    return plan


def _common_node(drives: Sequence[MapDrive]) -> str:
    nodes = {drive.node for drive in drives}
    return nodes.pop() if len(nodes) == 1 else ""


def replacement_drives(
    plan: WritePlan,
    failed: Collection[int],
    order: Sequence[MapDrive],
    writable: Collection[Slot],
    tried: Collection[DriveId],
) -> dict[int, MapDrive]:
    """Return unused writable drives for the shards whose drives failed, as far as there are any.

    Drives are compared by id, because `order` may come from a newer map in which a re-added drive
    has another slot. Two shards of a blob on one drive would be lost together.
    """
    taken = {drive.drive_id for drive in plan.targets} | set(tried)
    spare = (d for d in order if d.slot in writable and d.drive_id not in taken)
    return dict(zip(sorted(failed), spare, strict=False))


def check_quorum(plan: WritePlan, stored: Collection[int]) -> QuorumResult:
    """Decide whether the `stored` shards are enough to commit, and which drives need repair.

    Those drives include preferred drives that were skipped from the start.
    """
    assert all(0 <= index < plan.scheme.width for index in stored)
    marks = dict.fromkeys(plan.skipped_slots)
    for index, drive in enumerate(plan.targets):
        if index not in stored:
            marks[drive.slot] = None
    return QuorumResult(len(set(stored)) >= plan.min_shards, tuple(marks))
