"""Computes the drive orders of many partitions at once with numpy.

A map with hundreds of drives needs millions of draws (hashes of a partition and a drive's slot),
which take a fraction of a second when vectorized. The results match `placement.hashing` exactly;
partitions in which rounding could matter are reported so that the caller recomputes them. This
module is imported lazily, so small clusters never load numpy.
"""

from array import array
from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
DriveIndexes = NDArray[np.int32]
_Uint64s = NDArray[np.uint64]

# Constants of 64-bit XXH3 for inputs of 9 to 16 bytes: the parts of the default secret that this
# length uses, and the final multiplier (xxHash specification, "XXH3 algorithm").
_FLIP_LOW = 0x1F67B3B7A4A44072 ^ 0x78E5C0CC4EE679CB
_FLIP_HIGH = 0x2172FFCC7DD05A82 ^ 0x8E2443F7744608B8
_AVALANCHE = np.uint64(0x165667919E3779F9)
_HASHED_BYTES = 12
_LOW = np.uint64(0xFFFFFFFF)
_HALF = np.uint64(32)
NEAR_TIE = 1e-12
"""Draws within this relative distance could be ordered differently by another log function."""


def exponential_draws(domain: bytes, partitions: Sequence[int], slots: Sequence[int]) -> Floats:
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
    low = (head | partitions << _HALF) ^ np.uint64(_FLIP_LOW)
    # The second word is (partition, slot): one half depends on the row, the other on the column.
    flip_low, flip_high = _FLIP_HIGH & 0xFFFFFFFF, _FLIP_HIGH >> 32
    row = (partitions ^ np.uint64(flip_low))[:, None]
    column = (slots ^ np.uint64(flip_high))[None, :]
    # Multiply the two words to 128 bits in 32-bit halves, then fold the product to 64 bits.
    first, second = (low & _LOW)[:, None], (low >> _HALF)[:, None]
    low_low, high_low = first * row, second * row
    low_high = first * column
    cross = low_high + ((low_low >> _HALF) + (high_low & _LOW))
    mixed = second * column
    mixed += cross >> _HALF
    mixed += high_low >> _HALF
    cross <<= _HALF
    cross |= low_low & _LOW
    mixed ^= cross
    mixed += column << _HALF
    mixed += np.uint64(_HASHED_BYTES) + low.byteswap()[:, None] + row
    mixed ^= mixed >> np.uint64(37)
    mixed *= _AVALANCHE
    mixed ^= mixed >> _HALF
    return mixed


def rank_draws(draws: Floats) -> tuple[DriveIndexes, list[int]]:
    """Return each row's columns sorted by draw, and the rows that contain a near tie."""
    order = np.argsort(draws, axis=1)
    in_order = np.take_along_axis(draws, order, axis=1)
    near = (np.diff(in_order, axis=1) <= NEAR_TIE * in_order[:, 1:]).any(axis=1)
    return order.astype(np.int32), np.flatnonzero(near).tolist()


def spread_over_zones_and_hosts(
    order: DriveIndexes, zones: Sequence[int], hosts: Sequence[int], spread_max: int
) -> DriveIndexes:
    """Reorder each row's first `spread_max` drives to spread them over zones and hosts.

    The result matches `placement.hashing`. Let a drive be the r-th of its host by draw, and the
    z-th of its zone by (r, draw). The result is sorted by (z, r, draw). Hosts and zones have the
    same sizes in every row, so after sorting by host or by zone, a column's position gives its r or
    z.
    """
    count = order.shape[1]
    zone_of, host_of = np.asarray(zones), np.asarray(hosts)
    levels = int(np.bincount(host_of).max())
    position = np.arange(count)
    # Each sort key packs the primary criterion and the rank by draw into one integer.
    keys = np.sort(host_of[order] * count + position, axis=1)
    by_host = np.argsort(host_of, kind="stable")
    rank_in_host = _positions_in_group(host_of[by_host])
    if len(set(zones)) == 1:
        keys = np.sort(rank_in_host * count + keys % count, axis=1)
    else:
        zone = zone_of[by_host]
        keys = np.sort((zone * levels + rank_in_host) * count + keys % count, axis=1)
        rank_in_zone = _positions_in_group(np.sort(zone))
        level = keys // count % levels
        keys = np.sort((rank_in_zone * levels + level) * count + keys % count, axis=1)
    positions = keys % count
    if count > spread_max:
        passes = keys // count
        last = passes[:, spread_max - 1 : spread_max]
        tail = np.where(passes <= last, position, count + positions)
        positions = np.sort(tail * count + positions, axis=1) % count
    return np.take_along_axis(order, positions, axis=1)


def to_arrays(order: DriveIndexes) -> list["array[int]"]:
    code, kind = ("H", np.uint16) if order.shape[1] <= 1 << 16 else ("I", np.uint32)
    return [array(code, row.tobytes()) for row in order.astype(kind)]


def _positions_in_group(groups: NDArray[np.int64]) -> NDArray[np.int64]:
    """Number the elements 0, 1, 2, … within each run of equal values."""
    starts = np.flatnonzero(np.r_[True, groups[1:] != groups[:-1]])
    return np.arange(len(groups)) - np.repeat(starts, np.diff(np.r_[starts, len(groups)]))
