"""Binds a fragment's checksum to the fragment's position.

The checksum is an xxh3-64 hash whose seed is derived from the blob, the shard index and the stripe
number. It therefore fails if two stripes are swapped or a drive writes a fragment to the wrong
location. Single-stripe blobs use seed 0, because the surrounding record identifies them. So do all
fragments written by release 0.1.0.
"""

from typing import Final

import xxhash

_checksum: Final = xxhash.xxh3_64_intdigest
_SEED_MAX: Final = (1 << 64) - 1


def shard_checksum_seed(blob: bytes, index: int, k: int) -> int:
    """Return the checksum seed of a shard's first fragment. With k = 1, all shards share a seed."""
    return _checksum(blob + bytes((index if k > 1 else 0,)))


def stripe_checksum_seed(first_seed: int | None, stripe: int) -> int:
    """Return the checksum seed of a shard's fragment in the given stripe, or 0 if the shard's
    checksums are not bound to a position (`first_seed` is None)."""
    return 0 if first_seed is None else (first_seed + stripe) & _SEED_MAX


def matches_checksum(
    fragment: bytes | memoryview,
    stored: int,
    first_seed: int,
    stripe: int,
    *,
    is_multi_stripe: bool,
) -> bool:
    """Return whether a fragment matches its checksum, using either its position's seed or seed 0.

    `is_multi_stripe` only decides which seed is tried first.
    """
    bound = stripe_checksum_seed(first_seed, stripe)
    first, second = (bound, 0) if is_multi_stripe else (0, bound)
    return _checksum(fragment, first) == stored or _checksum(fragment, second) == stored
