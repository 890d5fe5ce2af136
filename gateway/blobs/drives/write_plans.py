"""Chooses the drives for new blobs, and caches that choice for each partition."""

import dataclasses
from collections import Counter

from gateway.blobs.drives.health import DriveHealth
from gateway.domain.storage.write_plan import (
    FULL_COPY_SIZE_BYTES_MAX,
    WritePlan,
    avoid_slow_drives,
    choose_drive_class,
    choose_successor,
    is_listed,
    plan_write,
    scheme_for_blob_size,
    without_retired_class,
)
from placement.cluster_map import NEWEST_FORMAT, MapDrive
from placement.drive_classes import with_drive_class
from placement.hashing import drive_accepts_writes, partition_of
from placement.ids import BlobId, Slot
from placement.schemes import Scheme, widest_scheme_that_fits


@dataclasses.dataclass(frozen=True, slots=True)
class _PlanCache:
    """Cached write plans by partition. `fitting` is `target`, narrowed to the writable drives."""

    target: Scheme
    fitting: Scheme
    writable: frozenset[Slot]
    """The writable drives of the scheme's drive class."""
    plans: list[WritePlan | None]


class WritePlans:
    """Plans writes for the newest map and the drives that accept writes now."""

    def __init__(self, health: DriveHealth) -> None:
        self._health = health
        self._writable_counts: Counter[str] = Counter()
        """The number of writable drives that get new shards, by drive class and in total under ""."""
        self._eligible_counts: Counter[str] = Counter()
        """The number of drives that get new shards, including those that are offline or full."""
        self._uses_drive_classes = False
        self._once_listed: set[Scheme] = set()
        """The schemes that any map has listed since the upgrade was finished."""
        self._plans: dict[tuple[bool, bool | None, Scheme | None], _PlanCache] = {}
        """Write plans by whether the blob is stored as copies, by whether it counts as small (None if
        that does not matter), and by the requested scheme."""

    def reset(self) -> None:
        """Drop all plans. Call this when the map, the slow drives or the writable drives change."""
        cluster, writable = self._health.map, self._health.writable
        eligible = [drive for drive in cluster.drives if drive_accepts_writes(drive)]
        classes = [drive.drive_class for drive in eligible if drive.slot in writable]
        self._writable_counts = Counter({**Counter(classes), "": len(classes)})
        self._eligible_counts = Counter(
            {**Counter(d.drive_class for d in eligible), "": len(eligible)}
        )
        self._uses_drive_classes = cluster.uses_drive_classes
        if cluster.stored_format >= NEWEST_FORMAT:  # earlier keepers also drop schemes in use
            self._once_listed |= cluster.stored_schemes
        self._plans.clear()

    def is_retired(self, scheme: Scheme) -> bool:
        """Return whether the map has stopped listing a scheme, because no setting or blob has it.

        Status then answers for the store without that scheme, so no such blob may be committed.
        """
        was_listed = any(one.covers(scheme.on("")) for one in self._once_listed)
        return was_listed and not is_listed(self._health.map, scheme)

    def replace_if_retired(self, requested: Scheme | None) -> Scheme | None:
        """Return the scheme to use for a blob that is written again. None is the default."""
        if requested is None or requested.drive_class or not self.is_retired(requested):
            return requested
        return choose_successor(self._health.map, requested)

    def intended_scheme(self, size_bytes: int, scheme: Scheme | None) -> Scheme:
        """Return the scheme and drive class that a new blob gets while all drives are writable."""
        cluster = self._health.map
        wanted = without_retired_class(cluster, scheme or cluster.scheme)
        return choose_drive_class(cluster, wanted, size_bytes, self._eligible_counts)

    def plan_write(
        self, blob: BlobId, size_bytes: int, scheme: Scheme | None = None, *, by_size: bool = True
    ) -> WritePlan | None:
        """Choose the drives for a new blob, using the map's scheme unless `scheme` is given.

        Return None if fewer than m + 1 drives of the scheme's drive class are writable. Without
        `by_size`, the setting for small objects is ignored. The blob must be stored under the id
        that `bind_blob_id` returns.
        """
        limit = self._uses_drive_classes and by_size and self._health.map.small_object_bytes
        is_small = size_bytes <= limit if limit else None
        key = (size_bytes <= FULL_COPY_SIZE_BYTES_MAX, is_small, scheme)
        cache = self._plans.get(key)
        if cache is None:
            wanted = without_retired_class(self._health.map, scheme or self._health.map.scheme)
            counts = self._writable_counts
            target = scheme_for_blob_size(wanted, size_bytes)
            if limit:
                target = choose_drive_class(self._health.map, wanted, size_bytes, counts)
            fitting = widest_scheme_that_fits(target, counts[target.drive_class])
            if fitting is None:
                return None
            writable = self._health.writable & {d.slot for d in self._drives_of(target.drive_class)}
            cache = self._plans[key] = _PlanCache(
                target, fitting, writable, [None] * self._health.map.partition_count
            )
        partition = partition_of(blob, len(cache.plans))
        plan = cache.plans[partition]
        if plan is None:
            placement = self._health.placement.of_class(cache.target.drive_class)
            order = placement.write_order_for_width(partition, cache.fitting.width)
            plan = plan_write(cache.target, cache.fitting, order, self._health.writable)
            # Until a rebalance ends, repair moves every shard to its preferred drive.
            if self._health.slow_slots and not self._health.map.open_epochs:
                plan = avoid_slow_drives(plan, order, cache.writable, self._health.slow_slots)
            cache.plans[partition] = plan
        return plan

    def bind_blob_id(self, blob: BlobId, plan: WritePlan) -> BlobId:
        """Return a new blob's id with the tag of its plan's drive class. The partition is the same."""
        return with_drive_class(blob, plan.scheme.drive_class) if self._uses_drive_classes else blob

    def writable_count(self, drive_class: str) -> int:
        """Return how many drives of a class, or of all with "", can take new shards now."""
        return self._writable_counts[drive_class]

    def _drives_of(self, drive_class: str) -> list[MapDrive]:
        return [
            drive for drive in self._health.map.drives if drive_class in ("", drive.drive_class)
        ]

    def is_blocked_by_full_drives(self, scheme: Scheme) -> bool:
        """Return whether writes with a scheme lack enough drives only because some are full."""
        drives = self._drives_of(scheme.drive_class)
        full = [drive for drive in drives if self._health.is_full(drive.drive_id)]
        return bool(full) and len(full) + self.writable_count(scheme.drive_class) > scheme.m
