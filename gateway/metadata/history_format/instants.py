"""Types that identify when a change was made, and which past state of a bucket to read."""

import struct
from typing import NamedTuple

_INSTANT_STRUCT = struct.Struct(">IQ")


class Instant(NamedTuple):
    """When a change was made: a generation, which each snapshot increments, and a clock time.

    Instants compare as tuples and as encoded bytes. Those of one key's changes rise strictly,
    whatever the clocks say. A bucket snapshot is the instant (its generation, 0).
    """

    generation: int
    time_us: int

    def encode(self) -> bytes:
        return _INSTANT_STRUCT.pack(*self)


def decode_instant(encoded: bytes) -> Instant:
    return Instant(*_INSTANT_STRUCT.unpack(encoded))


class PointInTime(NamedTuple):
    """A past state of a bucket, which includes the changes up to and including `instant`.

    `snapshot` is the name of the bucket snapshot that keeps the state, or "" for a time.
    `started_us` identifies the history, which starts again when it is turned off and on.
    """

    instant: Instant
    started_us: int
    snapshot: str = ""
