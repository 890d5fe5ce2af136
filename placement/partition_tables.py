"""Computes the highest-ranked drives for shard placement, for many partitions at once with numpy.

A map with hundreds of drives needs millions of draws (hashes of a partition and a drive's slot),
which take a fraction of a second when vectorized. The results match `placement.hashing` exactly;
partitions in which rounding could matter are reported so that the caller recomputes them. This
module is imported lazily, so small clusters never load numpy.
"""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from placement.cluster_map import MapDrive

Floats = NDArray[np.float64]
Integers = NDArray[np.int64]
_Uint64s = NDArray[np.uint64]

# Constants of 64-bit XXH3 for inputs of 9 to 16 bytes: the parts of the default secret that this
# length uses, and the final multiplier (xxHash specification, "XXH3 algorithm").
_XXH3_BITFLIP_LOW = 0x1F67B3B7A4A44072 ^ 0x78E5C0CC4EE679CB
_XXH3_BITFLIP_HIGH = 0x2172FFCC7DD05A82 ^ 0x8E2443F7744608B8
_XXH3_AVALANCHE_MULTIPLIER = np.uint64(0x165667919E3779F9)
_HASHED_BYTES = 12
_LOW_32_BITS_MASK = np.uint64(0xFFFFFFFF)
_HALF_WORD_BITS = np.uint64(32)
NEAR_TIE_TOLERANCE = 1e-12
"""Placement hashes within this relative distance may sort differently with another logarithm."""


class BulkRanking:
    """Finds the highest-ranked drives of many placement partitions, without ranking all drives.

    Its arrays have one row per partition and one column per drive, in the order of `self.drives`.
    A prefix may be at most `placement.hashing.SPREAD_DRIVES_MAX` drives long.
    """

    def __init__(
        self,
        domain: bytes,
        drives: Sequence[MapDrive],
        zones: Sequence[int],
        hosts: Sequence[int],
        *,
        is_flat: bool,
    ) -> None:
        by_host = np.argsort(hosts, kind="stable")
        self.drives = [drives[index] for index in by_host.tolist()]
        """The drives, with those of each host next to each other."""
        self._domain = domain
        self._is_flat = is_flat
        self._slots = np.array([drive.slot for drive in self.drives])
        self._weights = np.array([drive.effective_weight for drive in self.drives])
        self._host_sizes = np.bincount(hosts)
        self._host_starts = np.cumsum(self._host_sizes) - self._host_sizes
        self._host_zones = np.asarray(zones)[by_host][self._host_starts]
        self._column_mask = (1 << len(drives).bit_length()) - 1

    def unweighted_hashes(self, partitions: range) -> Floats:
        """Return each drive's unweighted placement hash for each of these partitions."""
        slot_count = (int(self._slots.max()) | 63) + 1
        if slot_count > 2 * len(self._slots):
            return _exponential_hashes(self._domain, partitions, self._slots)
        return _hashes_of_all_slots(self._domain, partitions, slot_count).take(self._slots, axis=1)

    def top_ranked_slots(self, partitions: range, length: int) -> tuple[Integers, list[int]]:
        """Return each partition's `length` top-ranked drives, and the rows with a near tie."""
        columns, near_ties = self.top_ranked_columns(
            self.unweighted_hashes(partitions) / self._weights, length
        )
        return self._slots[columns], near_ties

    def top_ranked_columns(self, weighted: Floats, length: int) -> tuple[Integers, list[int]]:
        """Return each partition's top `length` drives as columns, and the rows with a near tie.

        `weighted` holds the weighted placement hashes, and is overwritten.
        """
        # Positive floats sort like their bit patterns. With the column in the lowest bits, a
        # minimum or a sorted value also identifies its drive.
        mask = self._column_mask
        keys = weighted.view(np.int64)
        keys &= ~mask
        keys |= np.arange(keys.shape[1])
        if self._is_flat:
            in_order = leading = np.sort(keys, axis=1)[:, : length + 1]
        else:
            # One more drive per host than can be chosen reveals a near tie with the last choice.
            keys, hosts = self._lowest_keys_per_host(keys, self._max_drives_per_host(length) + 1)
            order = np.argsort(keys, axis=1)
            in_order = np.take_along_axis(keys, order, axis=1)
            positions = _spread_over_zones_and_hosts(order, self._host_zones[hosts], hosts)
            leading = np.take_along_axis(in_order, positions[:, :length], axis=1)
        near = np.diff(in_order, axis=1) <= int(NEAR_TIE_TOLERANCE * (1 << 53)) + 2 * mask
        return leading[:, :length] & mask, np.flatnonzero(near.any(axis=1)).tolist()

    def _max_drives_per_host(self, length: int) -> int:
        """Return the most drives that one host can have in a partition's top `length` drives."""

        def zone_sizes(per_host: int) -> Floats:
            return np.bincount(self._host_zones, np.minimum(self._host_sizes, per_host))

        sizes, limits = zone_sizes(length), range(1, length + 1)
        per_zone = next((n for n in limits if np.minimum(sizes, n).sum() >= length), length)
        return next(n for n in limits if (zone_sizes(n) >= np.minimum(sizes, per_zone)).all())

    def _lowest_keys_per_host(self, keys: Integers, count: int) -> tuple[Integers, Integers]:
        """Return each host's `count` lowest sort keys per partition, and each column's host."""
        mask, sizes = self._column_mask, self._host_sizes
        if count >= sizes.max():
            return keys, np.repeat(np.arange(len(sizes)), sizes)
        best, hosts = [], []
        for level in range(count):
            hosts.append(np.flatnonzero(sizes > level))
            best.append(np.minimum.reduceat(keys, self._host_starts, axis=1)[:, hosts[-1]])
            np.put_along_axis(keys, best[-1] & mask, np.iinfo(np.int64).max, axis=1)
        return np.concatenate(best, axis=1), np.concatenate(hosts)


@lru_cache(maxsize=1)
def _hashes_of_all_slots(domain: bytes, partitions: range, slot_count: int) -> Floats:
    """Hash every (partition, drive) pair. Cached, as successive cluster maps reuse the hashes."""
    return _exponential_hashes(domain, partitions, np.arange(slot_count))


def _exponential_hashes(domain: bytes, partitions: range, slots: Integers) -> Floats:
    """Hash each (partition, slot) pair to an exponentially distributed number.

    The result has one row per partition and one column per slot, and is not weighted.
    """
    hashed = _hash_partition_slot_pairs(
        domain, np.asarray(partitions, dtype=np.uint64), np.asarray(slots, dtype=np.uint64)
    )
    uniform = (hashed >> np.uint64(11)).astype(np.float64)
    uniform += 0.5
    uniform /= float(1 << 53)
    np.log(uniform, out=uniform)
    return np.negative(uniform, out=uniform)


def _hash_partition_slot_pairs(domain: bytes, partitions: _Uint64s, slots: _Uint64s) -> _Uint64s:
    """Return xxh3_64 of (domain, partition, slot), four little-endian bytes each, for all pairs."""
    head = np.uint64(int.from_bytes(domain, "little"))
    low = (head | partitions << _HALF_WORD_BITS) ^ np.uint64(_XXH3_BITFLIP_LOW)
    # The second word is (partition, slot): one half depends on the row, the other on the column.
    flip_low, flip_high = _XXH3_BITFLIP_HIGH & 0xFFFFFFFF, _XXH3_BITFLIP_HIGH >> 32
    row = (partitions ^ np.uint64(flip_low))[:, None]
    column = (slots ^ np.uint64(flip_high))[None, :]
    # Multiply the two words to 128 bits in 32-bit halves, then fold the product to 64 bits.
    first, second = (low & _LOW_32_BITS_MASK)[:, None], (low >> _HALF_WORD_BITS)[:, None]
    low_low, high_low = first * row, second * row
    low_high = first * column
    cross = low_high + ((low_low >> _HALF_WORD_BITS) + (high_low & _LOW_32_BITS_MASK))
    mixed = second * column
    mixed += cross >> _HALF_WORD_BITS
    mixed += high_low >> _HALF_WORD_BITS
    cross <<= _HALF_WORD_BITS
    cross |= low_low & _LOW_32_BITS_MASK
    mixed ^= cross
    mixed += column << _HALF_WORD_BITS
    mixed += np.uint64(_HASHED_BYTES) + low.byteswap()[:, None] + row
    mixed ^= mixed >> np.uint64(37)
    mixed *= _XXH3_AVALANCHE_MULTIPLIER
    mixed ^= mixed >> _HALF_WORD_BITS
    return mixed


def _spread_over_zones_and_hosts(order: Integers, zone_of: Integers, host_of: Integers) -> Integers:
    """Reorder each partition's ranking of drives to spread over zones and hosts, as positions.

    The result matches `placement.hashing`. Let a drive be the r-th of its host by draw, and the
    z-th of its zone by (r, draw). The result is sorted by (z, r, draw). Hosts and zones have the
    same sizes in every row, so after sorting by host or by zone, a column's position gives its r or
    z.
    """
    count = order.shape[1]
    levels = int(np.bincount(host_of).max())
    position = np.arange(count)
    # Each sort key packs the primary criterion and the rank by draw into one integer.
    keys = np.sort(host_of[order] * count + position, axis=1)
    by_host = np.argsort(host_of, kind="stable")
    rank_in_host = _positions_in_group(host_of[by_host])
    if not zone_of.any():
        keys = np.sort(rank_in_host * count + keys % count, axis=1)
    else:
        zone = zone_of[by_host]
        keys = np.sort((zone * levels + rank_in_host) * count + keys % count, axis=1)
        rank_in_zone = _positions_in_group(np.sort(zone))
        level = keys // count % levels
        keys = np.sort((rank_in_zone * levels + level) * count + keys % count, axis=1)
    positions: Integers = keys % count
    return positions


def _positions_in_group(groups: Integers) -> Integers:
    """Number the elements 0, 1, 2, … within each run of equal values."""
    starts = np.flatnonzero(np.r_[True, groups[1:] != groups[:-1]])
    return np.arange(len(groups)) - np.repeat(starts, np.diff(np.r_[starts, len(groups)]))
