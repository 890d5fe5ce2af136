"""What the checksum of a fragment says of where it belongs.

It is an xxh3-64 whose seed names blob, index and stripe. So two stripes that changed places in a shard, or a
fragment that a drive wrote elsewhere, fail it. Fragments of blobs of one stripe have seed 0, for what lies around
them says whose they are; so have all that version 0.1.0 wrote.
"""

from typing import Final

import xxhash

_checksum: Final = xxhash.xxh3_64_intdigest
_SEED_MAX: Final = (1 << 64) - 1


def place_of(blob: bytes, index: int, k: int) -> int:
    """Of a shard's fragments: the seed of the first one. Whole copies (k = 1) are all alike."""
    return _checksum(blob + bytes((index if k > 1 else 0,)))


def seed_at(place: int | None, stripe: int) -> int:
    """What the checksum of that stripe's fragment begins with; `place` None: it says nothing of it."""
    return 0 if place is None else (place + stripe) & _SEED_MAX


def belongs(
    fragment: bytes | memoryview, stored: int, place: int, stripe: int, *, of_many: bool
) -> bool:
    """Whether a fragment and its checksum fit each other, and that place. `of_many`: the blob has several
    stripes, which tells the more likely seed."""
    seeds = (seed_at(place, stripe), 0) if of_many else (0, seed_at(place, stripe))
    return any(_checksum(fragment, seed) == stored for seed in seeds)
