"""Maps a byte range of a blob to stripes, fragments and shard offsets."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

CHECKSUM_SIZE_BYTES = 8
"""Size of the checksum before each fragment in a shard (see `storage_node.interface`)."""


@dataclass(frozen=True, slots=True)
class StripeGeometry:
    """How a blob of `size_bytes` is divided into stripes of k data fragments each.

    All stripes have `stripe_size_bytes`, except that the last may be shorter.
    """

    k: int
    stripe_size_bytes: int
    size_bytes: int

    @property
    def stripes(self) -> int:
        """The number of stripes, which is 0 for an empty blob."""
        return -(-self.size_bytes // self.stripe_size_bytes)

    @property
    def fragment_size_bytes(self) -> int:
        """The size of each fragment of a full stripe."""
        return -(-self.stripe_size_bytes // self.k)

    @property
    def shard_stride_bytes(self) -> int:
        """The distance between consecutive fragments in a shard, including the checksum."""
        return self.fragment_size_bytes + CHECKSUM_SIZE_BYTES

    @property
    def shard_size_bytes(self) -> int:
        """The size of each shard, including checksums."""
        return self.shard_offset(self.stripes)

    def stripe_bytes(self, stripe: int) -> int:
        """Return the number of data bytes in a stripe."""
        return min(self.stripe_size_bytes, self.size_bytes - stripe * self.stripe_size_bytes)

    def fragment_bytes(self, stripe: int) -> int:
        """Return the size of each fragment of a stripe, without its checksum."""
        return -(-self.stripe_bytes(stripe) // self.k)

    def shard_offset(self, stripe: int) -> int:
        """Return a stripe's offset in a shard. For the stripe count, return the shard's size."""
        full = self.size_bytes // self.stripe_size_bytes
        if stripe <= full:
            return stripe * self.shard_stride_bytes
        return full * self.shard_stride_bytes + CHECKSUM_SIZE_BYTES + self.fragment_bytes(full)


@dataclass(frozen=True, slots=True)
class ReadStep:
    """One step of a blob read: the stripes [first, last), which are fetched together.

    The read needs `take` bytes, starting `skip` bytes into the first stripe. `indices` are the data
    shards that hold them.
    """

    first: int
    last: int
    skip: int
    take: int
    indices: tuple[int, ...]


def split_into_read_steps(
    geometry: StripeGeometry, offset: int, length: int, step_size_bytes: int
) -> Iterator[ReadStep]:
    """Split [offset, offset + length) of a blob into read steps of about `step_size_bytes`."""
    assert offset >= 0
    assert 0 < length <= geometry.size_bytes - offset
    size = geometry.stripe_size_bytes
    per_step = max(1, step_size_bytes // size)
    every = tuple(range(geometry.k))
    end = offset + length
    first = offset // size
    while first * size < end:
        last = min(first + per_step, -(-end // size))
        start = max(offset, first * size)
        stop = min(end, last * size)
        skip = start - first * size
        indices = every
        if last - first == 1 and geometry.k > 1:
            fragment = geometry.fragment_bytes(first)
            indices = every[skip // fragment : (skip + stop - start - 1) // fragment + 1]
        yield ReadStep(first, last, skip, stop - start, indices)
        first = last


def overlapping_parts(
    sizes: Sequence[int], offset: int, length: int
) -> Iterator[tuple[int, int, int]]:
    """Yield (part index, offset, length) for each part of an object that a range overlaps."""
    start = 0
    end = offset + length
    for number, size in enumerate(sizes):
        low, high = max(offset, start), min(end, start + size)
        if low < high:
            yield number, low - start, high - low
        start += size
        if start >= end:
            return
