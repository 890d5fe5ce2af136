"""Maps blobs to partitions, and partitions to drives by weighted rendezvous hashing.

A partition's drive order determines where data is stored, so it is part of the on-disk format and
is pinned by golden tests.

For each partition, every drive draws a number from a hash of (partition, *slot*). The draws are
weighted so that a drive comes first in proportion to its weight (the logarithmic method: Wang and
Ravishankar 1998; Schindelhauer and Schomaker 2005). A draw does not depend on other drives, so
adding or removing a drive moves only that drive's shards. A replacement takes over its
predecessor's slot and moves nothing. Draws use the *effective weight*, which a balanced map tunes
to even out random variation (see `placement.balance_tuning`).

The map's lineage determines which shard of a blob a drive holds. A drive that is among the first n
in two successive maps keeps its shard index, and new drives take the free indexes. Otherwise one
new drive would shift the index of every drive ranked after it and move nearly every shard.
"""

import math
import struct
from array import array
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import TypeVar

import xxhash

from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.ids import BlobId, Epoch, Partition, Slot

_HASH_HEAD = struct.Struct("<4sI")
"""The hash input starts with the domain and the partition. The slot follows as four bytes."""
HASH_DOMAIN = b"ost1"
_UNIFORM = float(1 << 53)
_digest = xxhash.xxh3_64_intdigest
_PARTITION_BITS_MAX = 16
SPREAD_MAX = 64
"""The number of leading drives in an order that are spread over failure domains. It exceeds the
widest scheme, 32+16.
"""
BULK_DRIVES = 64
"""With at least this many drives, orders are computed for a block of partitions at a time."""
BLOCK_DRAWS = 1 << 15
"""The approximate number of hashes per block of partitions: one or two milliseconds of work."""
Block = list["array[int]"]
"""For each partition in a block, the indexes of the drives in order of preference."""


def partition_of(blob: BlobId, count: int) -> Partition:
    """Return a blob's partition from its id's leading bits. `count` is a power of two."""
    return Partition((blob[0] << 8 | blob[1]) * count >> _PARTITION_BITS_MAX)


def rank_writable_slots(cluster: ClusterMap, partition: Partition) -> tuple[Slot, ...]:
    """Return the slots of all writable drives in the partition's order of preference.

    Every prefix of the order spans as many zones, and as many hosts per zone, as possible. Drives
    that are draining, out or of weight 0 are omitted.
    """
    writable = DriveRanking([drive for drive in cluster.drives if takes_writes(drive)])
    return tuple(drive.slot for drive in writable.order(partition))


class Placement:
    """Computes and caches which drives hold each partition's shards under one cluster map.

    `ancestors` are the earlier maps whose shard indexes are preserved, oldest first. `known` is the
    placement of an earlier map, whose results are reused where they still apply. In the methods,
    `width` is a blob's number of shards. The first `width` drives of an order are the preferred
    drives by shard index, and the rest are spares.
    """

    def __init__(
        self,
        cluster: ClusterMap,
        ancestors: Sequence[ClusterMap] = (),
        known: "Placement | None" = None,
    ) -> None:
        self.map = cluster
        self._chain = tuple([ancestor.epoch for ancestor in ancestors])
        self._previous = _previous_placement(ancestors, known)
        self._count = cluster.partition_count
        self._writable = DriveRanking(
            [drive for drive in cluster.drives if takes_writes(drive)], known
        )
        self._draining = DriveRanking([drive for drive in cluster.drives if _is_draining(drive)])
        # Keyed by width, then by the first two bytes of a blob id, so a lookup costs one slice and
        # two dictionary accesses. Each width has at most 2^16 entries, which share their
        # partition's tuple.
        self._write_by_head: dict[int, dict[bytes, tuple[MapDrive, ...]]] = {0: {}}
        self._read_by_head: dict[int, dict[bytes, tuple[MapDrive, ...]]] = {0: {}}
        self._write_by_partition: dict[tuple[Partition, int], tuple[MapDrive, ...]] = {}
        self._read_by_partition: dict[tuple[Partition, int], tuple[MapDrive, ...]] = {}
        self._preferred: dict[tuple[Partition, int], tuple[MapDrive, ...]] = {}

    def partition(self, blob: BlobId) -> Partition:
        return partition_of(blob, self._count)

    def write_order(self, blob: BlobId, width: int = 0) -> tuple[MapDrive, ...]:
        """Return a blob's writable drives. Shard i prefers drive i, and the rest are spares."""
        if self._previous is None:
            width = 0  # Without a lineage, the order does not depend on the width.
        try:
            return self._write_by_head[width][blob[:2]]
        except KeyError:
            order = self.write_order_for_width(self.partition(blob), width)
            self._write_by_head.setdefault(width, {})[blob[:2]] = order
            return order

    def read_order(self, blob: BlobId, width: int = 0) -> tuple[MapDrive, ...]:
        """Return the drives that may hold a blob's shards: writable ones, then draining ones."""
        if self._previous is None:
            width = 0
        try:
            return self._read_by_head[width][blob[:2]]
        except KeyError:
            order = self.read_order_of(self.partition(blob), width)
            self._read_by_head.setdefault(width, {})[blob[:2]] = order
            return order

    def write_order_of(self, partition: Partition) -> tuple[MapDrive, ...]:
        """Return a partition's writable drives by rank, without preserving earlier shard
        indexes.
        """
        return self.write_order_for_width(partition, 0)

    def read_order_of(self, partition: Partition, width: int = 0) -> tuple[MapDrive, ...]:
        """Return a partition's readable drives: writable ones, then draining ones."""
        key = (partition, width)
        order = self._read_by_partition.get(key)
        if order is None:
            order = self.write_order_for_width(partition, width)
            if self._draining.drives:
                order += self._draining.order(partition)
            self._read_by_partition[key] = order
        return order

    def write_order_for_width(self, partition: Partition, width: int) -> tuple[MapDrive, ...]:
        """Return a partition's `width` preferred drives by shard index, then its spares."""
        key = (partition, width)
        order = self._write_by_partition.get(key)
        if order is None:
            order = self._writable.order(partition)
            if width and self._previous is not None:
                order = self.preferred_drives(partition, width) + order[width:]
            self._write_by_partition[key] = order
        return order

    def preferred_drives(self, partition: Partition, width: int) -> tuple[MapDrive, ...]:
        """Return the preferred drive of each of a partition's `width` shards, by shard index."""
        key = (partition, width)
        preferred = self._preferred.get(key)
        if preferred is None:
            preferred = self._writable.order(partition, width)
            if self._previous is not None:
                previous = self._previous.preferred_drives(partition, width)
                preferred = _preserve_shard_indexes(
                    preferred, [drive.slot for drive in previous], width
                )
            self._preferred[key] = preferred
        return preferred

    def preferred_drives_by_epoch(self, blob: BlobId, width: int) -> Iterator[tuple[MapDrive, ...]]:
        """Yield a blob's preferred drives under this map and then under each ancestor, newest
        first. The results can include drives that have since been marked out or removed."""
        placement: Placement | None = self
        while placement is not None:
            yield placement.preferred_drives(self.partition(blob), width)
            placement = placement._previous  # noqa: SLF001 - same class

    def reusable_ranking(self, drives: Sequence[MapDrive]) -> "DriveRanking | None":
        """Return this map's ranking if it would rank `drives` identically, otherwise None."""
        return self._writable if self._writable.has_same_ranking_inputs(drives) else None

    def find_by_lineage(self, chain: tuple[Epoch, ...]) -> "Placement | None":
        """Return the placement that was computed from exactly the epochs in `chain`, or None.

        Only this placement and its predecessor are considered. All epochs must match: lineages are
        truncated, so one map can be computed from different sets of earlier maps.
        """
        if self._chain == chain:
            return self._previous
        return self if (*self._chain, self.map.epoch) == chain else None


def _previous_placement(
    ancestors: Sequence[ClusterMap], known: Placement | None
) -> Placement | None:
    if not ancestors:
        return None
    chain = tuple([ancestor.epoch for ancestor in ancestors])
    reusable = known.find_by_lineage(chain) if known is not None else None
    return reusable or Placement(ancestors[-1], ancestors[:-1], known)


def _preserve_shard_indexes(
    order: tuple[MapDrive, ...], previous: Sequence[Slot], width: int
) -> tuple[MapDrive, ...]:
    """Arrange the drives of `order` so that each keeps the index it had in `previous`. New drives
    take the free indexes in order."""
    first = {drive.slot: drive for drive in order}
    retained = {index: slot for index, slot in enumerate(previous) if slot in first}
    stay = set(retained.values())
    newcomers = iter([drive for slot, drive in first.items() if slot not in stay])
    preferred = [
        first[retained[i]] if i in retained else next(newcomers, None) for i in range(width)
    ]
    # With fewer drives than shards, the last indexes stay empty, as they do without a lineage.
    return tuple([drive for drive in preferred if drive is not None])


def takes_writes(drive: MapDrive) -> bool:
    return drive.state is DriveState.UP and drive.weight > 0


def _is_draining(drive: MapDrive) -> bool:
    return drive.state is DriveState.DRAINING and drive.weight > 0


class DriveRanking:
    """Ranks a fixed set of drives for any partition."""

    def __init__(self, drives: Sequence[MapDrive], known: Placement | None = None) -> None:
        self.drives = tuple(sorted(drives, key=lambda drive: drive.slot))
        self._draws = [
            (drive.slot.to_bytes(4, "little"), drive.effective_weight) for drive in self.drives
        ]
        zones = _assign_numbers(drive.zone for drive in self.drives)
        hosts = _assign_numbers((drive.zone, drive.host) for drive in self.drives)
        self.zones = [zones[drive.zone] for drive in self.drives]
        """The zone number of each drive."""
        self.hosts = [hosts[drive.zone, drive.host] for drive in self.drives]
        self._zone_count, self._host_count = len(zones), len(hosts)
        count = len(self.drives)
        self.is_flat = len(hosts) in (1, count) and len(zones) in (1, count)
        """Whether the failure domains have no effect on the order."""
        same = known.reusable_ranking(self.drives) if known is not None else None
        self.blocks: dict[int, Block] = same.blocks if same is not None else {}
        """Cached orders by block number."""
        self._block_rows = 1 << max(BLOCK_DRAWS // max(count, 1), 8).bit_length()

    def has_same_ranking_inputs(self, drives: Sequence[MapDrive]) -> bool:
        return [_ranking_inputs(drive) for drive in drives] == [
            _ranking_inputs(drive) for drive in self.drives
        ]

    def order(self, partition: Partition, width: int | None = None) -> tuple[MapDrive, ...]:
        drives = self.drives
        return tuple([drives[index] for index in self._drive_indexes(partition)[:width]])

    def _drive_indexes(self, partition: Partition) -> Sequence[int]:
        if len(self.drives) < BULK_DRIVES:
            return self._spread_across_failure_domains(self._rank(partition))
        number, row = divmod(partition, self._block_rows)
        block = self.blocks.get(number)
        if block is None:
            block = self.blocks[number] = self._rank_partition_block(number)
        return block[row]

    def _rank_partition_block(self, number: int) -> "Block":
        """Compute the drive orders of a block of partitions, ten times faster than one by one."""
        from placement import partition_tables

        first = number * self._block_rows
        rows = range(first, first + self._block_rows)
        weights = [weight for _, weight in self._draws]
        draws = partition_tables.exponential_draws(
            HASH_DOMAIN, rows, [drive.slot for drive in self.drives]
        )
        order, near_ties = partition_tables.rank_draws(draws / weights)
        if not self.is_flat:
            order = partition_tables.spread_over_zones_and_hosts(
                order, self.zones, self.hosts, SPREAD_MAX
            )
        block = partition_tables.to_arrays(order)
        for row in near_ties:
            indexes = self._spread_across_failure_domains(self._rank(Partition(first + row)))
            block[row] = array(block[row].typecode, indexes)
        return block

    def _rank(self, partition: Partition) -> list[int]:
        """Return the drive indexes sorted by a weighted hash of the partition and each drive's
        slot.

        The hash is exponential with the effective weight as its rate, so a drive comes first in
        proportion to that weight. Ties are broken by slot.
        """
        head, log, digest = _HASH_HEAD.pack(HASH_DOMAIN, partition), math.log, _digest
        draws = [
            -log(((digest(head + slot) >> 11) + 0.5) / _UNIFORM) / weight
            for slot, weight in self._draws
        ]
        return sorted(range(len(draws)), key=draws.__getitem__)

    def _spread_across_failure_domains(self, ranked: list[int]) -> list[int]:
        """Reorder a ranking so that drives are spread evenly over zones, and over hosts within a
        zone.

        Each pass picks drives up to a cap per zone and per host. The caps rise only when no further
        drive fits. Under fixed caps this is the greedy algorithm on a laminar matroid, so adding a
        drive changes the first n by at most one exchange.
        """
        if self.is_flat:
            return ranked
        zones, hosts = self.zones, self.hosts
        zone_counts, host_counts = [0] * self._zone_count, [0] * self._host_count
        # A single zone needs no cap.
        zone_cap = 1 if self._zone_count > 1 else len(ranked)
        host_cap = 1
        chosen: list[int] = []
        while ranked and len(chosen) < SPREAD_MAX:
            skipped: list[int] = []
            open_zones = sum([count < zone_cap for count in zone_counts])
            visited = 0
            for index in ranked:
                visited += 1
                zone, host = zones[index], hosts[index]
                if zone_counts[zone] >= zone_cap or host_counts[host] >= host_cap:
                    skipped.append(index)
                    continue
                host_counts[host] += 1
                zone_counts[zone] += 1
                chosen.append(index)
                if zone_counts[zone] == zone_cap:
                    open_zones -= 1
                    if not open_zones:
                        break  # All zones are full.
            ranked = skipped + ranked[visited:]
            if open_zones and any(zone_counts[zones[index]] < zone_cap for index in ranked):
                host_cap += 1
            else:
                zone_cap += 1
                host_cap = 1
        return chosen + ranked


def _ranking_inputs(drive: MapDrive) -> tuple[Slot, float, str, str]:
    return drive.slot, drive.effective_weight, drive.zone, drive.host


K = TypeVar("K", bound=Hashable)


def _assign_numbers(names: Iterable[K]) -> dict[K, int]:
    return {name: number for number, name in enumerate(dict.fromkeys(names))}
