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

A blob whose id names a drive class has its own order: the drives of that class, ranked among
themselves, and then all other drives. The others serve as spares, and as preferred drives if the
class has fewer drives than the blob has shards, so a class can lose drives without losing redundancy.

Only the first few drives of each order are cached, in one flat slot array (`TopDrivesCache`). The
rest of an order is computed whenever a caller reads that far (`DriveOrder`).
"""

import itertools
import math
import struct
from array import array
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple, overload

import xxhash

from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.drive_classes import DRIVE_CLASSES, drive_class_of
from placement.ids import BlobId, Partition, Slot

if TYPE_CHECKING:
    from placement.partition_tables import BulkRanking

_HASH_INPUT_PREFIX = struct.Struct("<4sI")
"""The start of the hash input: a fixed tag and the partition. The drive's 4-byte slot follows."""
HASH_DOMAIN = b"ost1"
_HASH_TO_FRACTION_DIVISOR = float(1 << 53)
_digest = xxhash.xxh3_64_intdigest
_PARTITION_BITS_MAX = 16
SPREAD_DRIVES_MAX = 64
"""How many of a partition's top-ranked drives are spread over failure domains. It exceeds the
widest scheme, 32+16.
"""
PREFIX_LENGTH_MIN = 20
"""The number of leading drives that are cached for each partition. It is enough for the widest
default scheme, 10+4. Wider schemes get longer prefixes."""
CACHED_SPARES_MIN = 4
"""The fewest spare drives that are cached for a partition, after its preferred drives."""
_OVERFLOW_DRIVES = 48
"""How many drives of other classes are reordered by failure domain. It is the widest scheme's width."""
NUMPY_DRIVES_MIN = 64
"""With at least this many drives, numpy ranks them for a block of partitions at a time."""
NUMPY_HASHES_MIN = 1 << 17
"""The number of hashes from which ranking all partitions is worth the cost of loading numpy."""
HASHES_PER_BLOCK = 1 << 15
"""The approximate number of hashes per block of partitions: about a millisecond of work."""


def partition_of(blob: BlobId, count: int) -> Partition:
    """Return a blob's partition from its id's leading bits. `count` is a power of two."""
    return Partition((blob[0] << 8 | blob[1]) * count >> _PARTITION_BITS_MAX)


class Placement:
    """Computes and caches which drives hold each partition's shards under one cluster map.

    `ancestors` are the earlier maps whose shard indexes are preserved, oldest first. `known` is the
    placement of another map, whose results are reused where they still apply. In the methods,
    `width` is a blob's number of shards. The first `width` drives of an order are the preferred
    drives by shard index, and the rest are spares. With a width of 0, an order is by rank alone.

    Methods that take a blob follow the drive class in its id. Methods that take a partition apply to
    the blobs of `drive_class`, where "" stands for those without a class.
    """

    def __init__(
        self,
        cluster: ClusterMap,
        ancestors: Sequence[ClusterMap] = (),
        known: Placement | None = None,
        drive_class: str = "",
    ) -> None:
        self.map = cluster
        self._shift = _PARTITION_BITS_MAX + 1 - cluster.partition_count.bit_length()
        self._maps = (*ancestors, cluster)
        self._tables: list[_RankingTable] = []
        """The table of each map in `_maps`. Maps that rank their drives alike share a table."""
        reusable = [] if known is None else known._tables  # noqa: SLF001 - same class
        for each in self._maps:
            self._tables.append(
                _find_or_create_table(each, drive_class, [*self._tables, *reusable])
            )
        self._writable = {
            drive.slot: drive for drive in cluster.drives if drive_accepts_writes(drive)
        }
        self._draining = DriveRanking([drive for drive in cluster.drives if _is_draining(drive)])
        self._preferred: dict[int, list[tuple[MapDrive, ...] | None]] = {}
        """The preferred drives by width and then by partition, or None until they are needed."""
        self._by_class: dict[str, Placement] = {}
        if cluster.uses_drive_classes and not drive_class:
            for name in DRIVE_CLASSES:
                self._by_class[name] = Placement(
                    cluster, ancestors, known and known.of_class(name), name
                )

    @cached_property
    def layout(self) -> bytes:
        """The map without its epoch and schemes. Maps with the same layout place all shards alike."""
        return self.map.encode_layout()

    def of_class(self, drive_class: str) -> Placement:
        """Return the placement of the blobs that are bound to a drive class, or to none."""
        return self._by_class.get(drive_class, self)

    def of_blob(self, blob: BlobId) -> Placement:
        """Return the placement of the drive class that a blob's id names."""
        return self.of_class(drive_class_of(blob)) if self._by_class else self

    @property
    def of_all_classes(self) -> tuple[Placement, ...]:
        """The placement of the blobs without a drive class, and that of each class."""
        return (self, *self._by_class.values())

    def partition(self, blob: BlobId) -> Partition:
        return partition_of(blob, self.map.partition_count)

    def write_order(self, blob: BlobId, width: int = 0) -> DriveOrder:
        """Return a blob's writable drives. Shard i prefers drive i, and the rest are spares."""
        return self.of_blob(blob).write_order_for_width(self.partition(blob), width)

    def write_order_for_width(self, partition: Partition, width: int = 0) -> DriveOrder:
        """Return a partition's `width` preferred drives by shard index, then its spares."""
        return self._order(partition, width, None)

    def read_order(self, blob: BlobId, width: int = 0) -> DriveOrder:
        """Return the drives that may hold a blob's shards: writable ones, then draining ones."""
        return self.of_blob(blob)._order(self.partition(blob), width, self._draining)  # noqa: SLF001

    def expected_drives(self, blob: BlobId, width: int) -> tuple[MapDrive, ...]:
        """Return the first `width` drives of `read_order`. Every small read calls this."""
        if self._by_class and (drive_class := drive_class_of(blob)):
            return self._by_class[drive_class].expected_drives(blob, width)
        try:
            drives = self._preferred[width][(blob[0] << 8 | blob[1]) >> self._shift]
            if drives is not None and len(drives) == width:
                return drives
        except KeyError:
            pass
        return self.read_order(blob, width)[:width]

    def preferred_drives(self, partition: Partition, width: int) -> tuple[MapDrive, ...]:
        """Return the preferred drive of each of a partition's `width` shards, by shard index."""
        cache = self._preferred.get(width)
        if cache is None:
            cache = self._preferred[width] = [None] * self.map.partition_count
        preferred = cache[partition]
        if preferred is None:
            slots = self._preferred_slots_by_epoch(partition, width)[-1]
            preferred = cache[partition] = tuple([self._writable[slot] for slot in slots])
        return preferred

    def preferred_drives_by_epoch(self, blob: BlobId, width: int) -> Iterator[tuple[MapDrive, ...]]:
        """Yield a blob's preferred drives under this map and then under each ancestor, newest
        first. The results can include drives that have since been marked out or removed."""
        by_epoch = self.of_blob(blob)._preferred_slots_by_epoch(self.partition(blob), width)  # noqa: SLF001
        for drives, slots in zip(self._drives_by_epoch[::-1], by_epoch[::-1], strict=True):
            yield tuple([drives[slot] for slot in slots])

    def top_drives_per_partition(self, width: int) -> list[tuple[MapDrive, ...]]:
        """Return the first `width` drives by rank of every partition.

        These are the preferred drives, but not in the order of their shard indexes. Partitions with
        the same drives share one tuple.
        """
        rows = self._tables[-1].all_rows(width)
        drives = {row: tuple([self._writable[slot] for slot in row]) for row in set(rows)}
        return [drives[row] for row in rows]

    @cached_property
    def _drives_by_epoch(self) -> list[dict[Slot, MapDrive]]:
        return [{drive.slot: drive for drive in cluster.drives} for cluster in self._maps]

    def _preferred_slots_by_epoch(self, partition: Partition, width: int) -> list[Sequence[Slot]]:
        """Return each shard's drive slot under each ancestor map and this one, oldest first."""
        by_epoch: list[Sequence[Slot]] = []
        previous = None
        for table in self._tables:
            ranked = table.prefix(partition, width)[:width]
            if previous is None:
                slots = ranked
            elif ranked != previous:
                slots = _preserve_shard_indexes(ranked, slots, width)
            by_epoch.append(slots)
            previous = ranked
        return by_epoch

    def _order(self, partition: Partition, width: int, draining: DriveRanking | None) -> DriveOrder:
        preferred = self.preferred_drives(partition, width) if width else ()
        return DriveOrder(preferred, partition, self._tables[-1], self._writable, draining)


class DriveOrder(Sequence[MapDrive]):
    """A partition's drives in order of preference, computed only as far as they are read.

    The preferred drives and the first few spares are cached. Reading further ranks all drives, which
    takes about a millisecond for 1,000 drives. Iterate and stop early, rather than slice to the end.
    """

    __slots__ = ("_draining", "_partition", "_preferred", "_table", "_writable")

    def __init__(
        self,
        preferred: tuple[MapDrive, ...],
        partition: Partition,
        table: _RankingTable,
        writable: dict[Slot, MapDrive],
        draining: DriveRanking | None,
    ) -> None:
        self._preferred = preferred
        self._partition = partition
        self._table = table
        self._writable = writable
        self._draining = draining

    def __len__(self) -> int:
        return len(self._writable) + (len(self._draining.drives) if self._draining else 0)

    def __iter__(self) -> Iterator[MapDrive]:
        yield from self._preferred
        prefix = self._table.prefix(self._partition, len(self._preferred))
        for slot in prefix[len(self._preferred) :]:
            yield self._writable[slot]
        if len(prefix) < len(self._writable):
            for slot in self._table.slots_from(self._partition, len(prefix)):
                yield self._writable[slot]
        if self._draining is not None:
            yield from self._draining.order(self._partition)

    @overload
    def __getitem__(self, index: int) -> MapDrive: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[MapDrive, ...]: ...
    def __getitem__(self, index: int | slice) -> MapDrive | tuple[MapDrive, ...]:
        positions = range(len(self))[index]
        if isinstance(positions, int):
            return self._first_drives(positions + 1)[positions]
        if positions.step < 0:
            return tuple(self)[index]
        return self._first_drives(positions.stop)[positions.start : positions.stop : positions.step]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, DriveOrder | tuple):
            return NotImplemented
        return len(self) == len(other) and all(a == b for a, b in zip(self, other, strict=True))

    __hash__ = None  # type: ignore[assignment]

    def _first_drives(self, count: int) -> tuple[MapDrive, ...]:
        """Return at least the first `count` drives."""
        if count <= len(self._preferred):
            return self._preferred
        return tuple(itertools.islice(self, count))


def _find_or_create_table(
    cluster: ClusterMap, drive_class: str, known: Iterable[_RankingTable]
) -> _RankingTable:
    drives = [drive for drive in cluster.drives if drive_accepts_writes(drive)]
    table: _RankingTable
    if drive_class and (own := cluster.drives_in_class(drive_class)):
        others = [drive for drive in drives if drive.drive_class != drive_class]
        table = _ClassFirstTable(own, others, cluster.partition_count)
    else:
        table = TopDrivesCache(DriveRanking(drives), cluster.partition_count)
    return next((other for other in known if other.has_same_rows(table)), table)


def _preserve_shard_indexes(
    ranked: Sequence[Slot], previous: Sequence[Slot], width: int
) -> list[Slot]:
    """Order the drive slots in `ranked` so that each keeps its shard index from `previous`.

    New slots take the free indexes in order.
    """
    newcomers = iter([slot for slot in ranked if slot not in previous])
    slots = [
        previous[i] if i < len(previous) and previous[i] in ranked else next(newcomers, None)
        for i in range(width)
    ]
    # With fewer drives than shards, the last indexes stay empty, as they do without a lineage.
    return [slot for slot in slots if slot is not None]


def drive_accepts_writes(drive: MapDrive) -> bool:
    return drive.state is DriveState.UP and drive.weight > 0


def _is_draining(drive: MapDrive) -> bool:
    return drive.state is DriveState.DRAINING and drive.weight > 0


class _TopDriveRows(NamedTuple):
    """The slots of each partition's `length` top-ranked drives, and which rows are computed."""

    length: int
    slots: array[int]
    is_computed: bytearray


class TopDrivesCache:
    """Caches the slots of each partition's leading drives by rank, in 40 bytes per partition.

    Several threads may use a table at once: a row is written before it is flagged as computed.
    """

    def __init__(self, ranking: DriveRanking, partition_count: int) -> None:
        self.ranking = ranking
        self.partition_count = partition_count
        drives = ranking.drives
        self._typecode = "I" if drives and drives[-1].slot >= 1 << 16 else "H"
        self._block_rows = 1 << max(HASHES_PER_BLOCK // max(len(drives), 1), 8).bit_length()
        self._prefixes: _TopDriveRows | None = None

    def has_same_rows(self, other: _RankingTable) -> bool:
        return (
            isinstance(other, TopDrivesCache)
            and self.partition_count == other.partition_count
            and self.ranking.has_same_order_as(other.ranking)
        )

    def slots_from(self, partition: Partition, rank: int) -> Iterator[Slot]:
        """Yield the slots of a partition's drives from `rank` on. This ranks all drives."""
        if rank < len(self.ranking.drives):
            yield from [drive.slot for drive in self.ranking.order(partition)[rank:]]

    def prefix(self, partition: Partition, width: int) -> Sequence[Slot]:
        """Return the slots of a partition's `width` top-ranked drives, and of a few spares."""
        length, slots, is_computed = prefixes = self._rows_for_width(width)
        if not is_computed[partition]:
            if len(self.ranking.drives) >= NUMPY_DRIVES_MIN and length <= SPREAD_DRIVES_MAX:
                self._compute_block(prefixes, partition)
            else:
                self._compute_row(prefixes, partition)
        return slots[partition * length : (partition + 1) * length]  # type: ignore[return-value]

    def all_rows(self, width: int) -> list[tuple[Slot, ...]]:
        """Return the map slots of every partition's `width` top-ranked drives."""
        length, slots, is_computed = prefixes = self._rows_for_width(width)
        is_bulk = (
            len(self.ranking.drives) * self.partition_count >= NUMPY_HASHES_MIN
            and length <= SPREAD_DRIVES_MAX
        )
        compute = self._compute_block if is_bulk else self._compute_row
        partition = 0
        while (partition := is_computed.find(0, partition)) >= 0:
            compute(prefixes, Partition(partition))
        columns = [slots[rank::length] for rank in range(min(width, length))]
        return list(zip(*columns, strict=True)) if columns else [()] * self.partition_count

    def _rows_for_width(self, width: int) -> _TopDriveRows:
        """Return the cached drive rankings, replacing them if they are too short for `width`."""
        prefixes, drives = self._prefixes, len(self.ranking.drives)
        wanted = width + CACHED_SPARES_MIN
        if prefixes is None or (prefixes.length < wanted and prefixes.length < drives):
            length = min(max(wanted, PREFIX_LENGTH_MIN), drives)
            slots = array(self._typecode, [0]) * (length * self.partition_count)
            prefixes = self._prefixes = _TopDriveRows(
                length, slots, bytearray(self.partition_count)
            )
        return prefixes

    def _compute_row(self, prefixes: _TopDriveRows, partition: Partition) -> None:
        length, slots, is_computed = prefixes
        row = [drive.slot for drive in self.ranking.order(partition)[:length]]
        slots[partition * length : (partition + 1) * length] = array(self._typecode, row)
        is_computed[partition] = True

    def _compute_block(self, prefixes: _TopDriveRows, partition: Partition) -> None:
        """Rank the drives for the whole block around `partition`, far faster than one by one."""
        length, slots, is_computed = prefixes
        first = partition - partition % self._block_rows
        end = min(first + self._block_rows, self.partition_count)
        block, near_ties = self.ranking.bulk_ranking.top_ranked_slots(range(first, end), length)
        for row in near_ties:
            order = self.ranking.order(Partition(first + row))
            block[row] = [drive.slot for drive in order[:length]]
        packed = block.astype(self._typecode).tobytes()
        slots[first * length : end * length] = array(self._typecode, packed)
        is_computed[first:end] = b"\x01" * (end - first)


class _ClassFirstTable:
    """Ranks the drives of one class, followed by all other drives.

    Among the first of the others, those come first whose zone and host have the fewest drives of the
    class. A shard that leaves the class therefore tends to stay in a failure domain of its own.
    """

    def __init__(
        self, own: Sequence[MapDrive], others: Sequence[MapDrive], partition_count: int
    ) -> None:
        self._own = TopDrivesCache(DriveRanking(own), partition_count)
        self._others = TopDrivesCache(DriveRanking(others), partition_count)
        self._own_count = len(own)
        zones = Counter(d.placement_zone for d in own)
        hosts = Counter((d.placement_zone, d.host) for d in own)
        self._neighbors = {
            d.slot: (zones[d.placement_zone], hosts[d.placement_zone, d.host]) for d in others
        }

    def has_same_rows(self, other: _RankingTable) -> bool:
        return (
            isinstance(other, _ClassFirstTable)
            and self._own.has_same_rows(other._own)  # noqa: SLF001 - same class
            and self._others.has_same_rows(other._others)  # noqa: SLF001
            and self._neighbors == other._neighbors  # noqa: SLF001
        )

    def prefix(self, partition: Partition, width: int) -> Sequence[Slot]:
        own = self._own.prefix(partition, width)
        return own if width <= self._own_count else [*own, *self._overflow(partition)]

    def slots_from(self, partition: Partition, rank: int) -> Iterator[Slot]:
        yield from self._own.slots_from(partition, rank)
        rank = max(rank - self._own_count, 0)
        yield from self._overflow(partition)[rank:]
        yield from self._others.slots_from(partition, max(rank, _OVERFLOW_DRIVES))

    def all_rows(self, width: int) -> list[tuple[Slot, ...]]:
        if width <= self._own_count:
            return self._own.all_rows(width)
        partitions = map(Partition, range(self._own.partition_count))
        return [tuple(self.prefix(partition, width)[:width]) for partition in partitions]

    def _overflow(self, partition: Partition) -> list[Slot]:
        leading = self._others.prefix(partition, _OVERFLOW_DRIVES)[:_OVERFLOW_DRIVES]
        return sorted(leading, key=self._neighbors.__getitem__)


_RankingTable = TopDrivesCache | _ClassFirstTable


class DriveRanking:
    """Ranks a fixed set of drives for any partition. This is the reference implementation."""

    def __init__(self, drives: Sequence[MapDrive]) -> None:
        self.drives = tuple(sorted(drives, key=lambda drive: drive.slot))
        self._draws = [
            (drive.slot.to_bytes(4, "little"), drive.effective_weight) for drive in self.drives
        ]
        zones = _number_domains(drive.placement_zone for drive in self.drives)
        hosts = _number_domains((drive.placement_zone, drive.host) for drive in self.drives)
        self.zones = [zones[drive.placement_zone] for drive in self.drives]
        """The zone number of each drive."""
        self.hosts = [hosts[drive.placement_zone, drive.host] for drive in self.drives]
        self._zone_count, self._host_count = len(zones), len(hosts)
        count = len(self.drives)
        self._is_flat = len(hosts) in (1, count) and len(zones) in (1, count)
        """Whether the failure domains have no effect on the order."""

    def has_same_order_as(self, other: DriveRanking) -> bool:
        """Return whether both rankings put the same slots in the same order for all partitions."""
        same_draws = self._draws == other._draws
        return same_draws and (self.zones, self.hosts) == (other.zones, other.hosts)

    def order(self, partition: Partition) -> tuple[MapDrive, ...]:
        drives = self.drives
        ranked = self._spread_across_failure_domains(self._rank(partition))
        return tuple([drives[index] for index in ranked])

    @cached_property
    def bulk_ranking(self) -> BulkRanking:
        """An object that ranks these drives for many partitions at once. Using it loads numpy."""
        from placement.partition_tables import BulkRanking

        return BulkRanking(HASH_DOMAIN, self.drives, self.zones, self.hosts, is_flat=self._is_flat)

    def _rank(self, partition: Partition) -> list[int]:
        """Return the drive indexes sorted by a weighted hash of the partition and each drive's
        slot.

        The hash is exponential with the effective weight as its rate, so a drive comes first in
        proportion to that weight. Ties are broken by slot.
        """
        head, log, digest = _HASH_INPUT_PREFIX.pack(HASH_DOMAIN, partition), math.log, _digest
        draws = [
            -log(((digest(head + slot) >> 11) + 0.5) / _HASH_TO_FRACTION_DIVISOR) / weight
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
        if self._is_flat:
            return ranked
        zones, hosts = self.zones, self.hosts
        zone_counts, host_counts = [0] * self._zone_count, [0] * self._host_count
        # A single zone needs no cap.
        zone_cap = 1 if self._zone_count > 1 else len(ranked)
        host_cap = 1
        chosen: list[int] = []
        while ranked and len(chosen) < SPREAD_DRIVES_MAX:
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


def _number_domains[K: Hashable](names: Iterable[K]) -> dict[K, int]:
    return {name: number for number, name in enumerate(dict.fromkeys(names))}
