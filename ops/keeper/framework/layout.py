"""Divides the partitions into ranges, and the ranges among the keepers. Pure."""

import msgspec

from storage_node.interface import ALL_BLOB_ID_FIRST_BYTES, BLOB_IDS_END

RANGES_MAX = 64
"""The most partition ranges, which fit one transaction. It limits how many keepers can repair."""
_ID_PREFIX_COUNT = 1 << 16
"""The number of two-byte prefixes of blob ids, which determine a blob's partition."""


class RangeLayout(msgspec.Struct, frozen=True):
    """The equal, consecutive ranges of a store's partitions. Their count is a power of two."""

    partition_count: int

    @property
    def range_count(self) -> int:
        return min(self.partition_count, RANGES_MAX)

    @property
    def range_size(self) -> int:
        """The number of partitions in a range."""
        return self.partition_count // self.range_count

    def ranges_led_by(self, keeper: int, keepers: int) -> range:
        """Return the partition ranges, if any, assigned to keeper number `keeper` of `keepers`."""
        count = self.range_count
        return range(keeper * count // keepers, (keeper + 1) * count // keepers)

    def partitions_in(self, ranges: range) -> range:
        return range(ranges.start * self.range_size, ranges.stop * self.range_size)

    def partitions_of(self, number: int) -> range:
        return self.partitions_in(range(number, number + 1))

    def blob_id_first_bytes(self, ranges: range) -> range:
        """Return every value that a blob id's first byte can have in these partition ranges."""
        per_range = len(ALL_BLOB_ID_FIRST_BYTES) // self.range_count
        return range(ranges.start * per_range, ranges.stop * per_range)

    def first_id(self, partition: int) -> bytes:
        """Return a partition's lowest blob id, or the end of all ids for `partition_count`."""
        if partition == self.partition_count:
            return BLOB_IDS_END
        return (partition * _ID_PREFIX_COUNT // self.partition_count).to_bytes(2, "big")


def id_fraction(bound: bytes) -> float:
    """Return the fraction of all blob ids that are below `bound`."""
    return int.from_bytes(bound[:8].ljust(8, b"\0"), "big") / (1 << 64)
