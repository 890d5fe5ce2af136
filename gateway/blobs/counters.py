"""Counters of blob reads and writes in a process."""

import msgspec


class DegradedBlobCounts(msgspec.Struct):
    """Counts of degraded blob reads and writes.

    A read is degraded if a shard was unavailable at its expected location, so that others were read
    or decoded instead. A write is degraded if it skipped a drive or used a narrower scheme.
    """

    degraded_reads: int = 0
    degraded_writes: int = 0
