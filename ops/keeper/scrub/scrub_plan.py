"""Plans the scrub: due partitions, position and pace. Pure.

A pass verifies every shard on every drive, partition by partition, in about `pass_seconds`. The
partitions that have become due form a batch. A batch is scanned drive by drive in id order, and
within a drive in shard order.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
import xxhash

from gateway.metadata.records import Record
from placement.hashing import partition_of
from placement.ids import BlobId, DriveId
from storage_node.interface import ShardId

PASS_SECONDS = 14 * 24 * 60 * 60.0
DECODE_EVERY = 100
"""Each pass decodes one in this many blobs, and picks a different sample."""
BATCH_PARTITIONS_MAX = 256
SECTORS = 64
"""The number of partition ranges (sectors) whose last verification time is recorded."""
RATE_FACTOR = 2.0
"""A pass that is behind schedule runs at most this many times faster than normal."""
RATE_MIN_BYTES = 1 << 20
REST_SECONDS_MAX = 30.0
_CALL_COST_BYTES = 64 << 10
"""The fixed cost of a call, expressed in bytes."""
_SLOWER_MAX = 20.0
_USUAL_GROWTH = 1.02


class ScrubRecord(Record, frozen=True, kw_only=True):
    """The scrub's position, as stored in the metadata.

    The current batch is the partitions [partition, until), and is empty if nothing is due. Within
    it, drives up to `drive` are done, and `after` encodes the current drive and its last verified
    shard. `verified_ms` is the time each sector was last verified, or 0 for never.
    """

    number: int  # the pass number, from 1
    began_ms: int  # when the pass began
    partitions: int  # the map's partition count
    created_ms: int
    partition: int = 0
    until: int = 0
    drive: bytes = b""
    after: bytes = b""
    verified_ms: tuple[int, ...] = ()


class ScrubPosition(NamedTuple):
    """The drive on which the scrub continues, and the shard after which it continues."""

    drive: DriveId
    after: ShardId | None


def first_pass_state(now_ms: int, partitions: int) -> ScrubRecord:
    """Return the state of a first pass, for a new store or a changed partition count."""
    sectors = (0,) * min(SECTORS, partitions)
    return ScrubRecord(
        number=1,
        began_ms=now_ms,
        partitions=partitions,
        created_ms=now_ms,
        verified_ms=sectors,
    )


def next_batch(state: ScrubRecord, now_ms: int, pass_seconds: float) -> ScrubRecord:
    """Return the state with the due partitions as its batch, unless a batch is in progress."""
    if state.until > state.partition:
        return state
    began_ms = min(state.began_ms, now_ms)  # the clock may have been set back
    elapsed = (now_ms - began_ms) / 1000 / pass_seconds
    due = min(int(elapsed * state.partitions), state.partitions)
    until = max(min(due, state.partition + BATCH_PARTITIONS_MAX), state.partition)
    return msgspec.structs.replace(state, began_ms=began_ms, until=until, drive=b"", after=b"")


def next_position(state: ScrubRecord, drives: Sequence[DriveId]) -> ScrubPosition | None:
    """Return where the batch continues, or None if all of `drives` are done."""
    left = sorted(drive for drive in drives if drive > state.drive)
    if not left:
        return None
    drive = left[0]
    if state.after.startswith(drive):
        return ScrubPosition(drive, ShardId(BlobId(state.after[16:32]), state.after[32]))
    return ScrubPosition(drive, _shard_before(state.partition, state.partitions))


def _shard_before(partition: int, partitions: int) -> ShardId | None:
    """Return the highest shard id before the partition, or None for the first partition."""
    first = partition * ((1 << 128) // partitions)
    return ShardId(BlobId((first - 1).to_bytes(16, "big")), 255) if first else None


def in_batch(state: ScrubRecord, blob: BlobId) -> bool:
    """Return whether the blob's partition is before the end of the current batch."""
    return partition_of(blob, state.partitions) < state.until


def mark_verified(state: ScrubRecord, drive: DriveId, shard: ShardId) -> ScrubRecord:
    return msgspec.structs.replace(state, after=drive + shard.blob + bytes((shard.index,)))


def finish_drive(state: ScrubRecord, drive: DriveId) -> ScrubRecord:
    return msgspec.structs.replace(state, drive=drive, after=b"")


def finish_batch(state: ScrubRecord, now_ms: int) -> ScrubRecord:
    """Return the state after the current batch. After the last batch, the next pass begins."""
    sectors = len(state.verified_ms)
    first = state.partition * sectors // state.partitions
    end = state.until * sectors // state.partitions
    times = (
        *state.verified_ms[:first],
        *((now_ms,) * (end - first)),
        *state.verified_ms[end:],
    )
    whole = state.until >= state.partitions
    return msgspec.structs.replace(
        state,
        number=state.number + whole,
        began_ms=now_ms if whole else state.began_ms,
        partition=0 if whole else state.until,
        until=0 if whole else state.until,
        drive=b"",
        after=b"",
        verified_ms=times,
    )


def oldest_age_seconds(state: ScrubRecord, now_ms: int) -> float:
    """Return the time since the least recently verified sector was verified.

    A sector that was never verified counts from the start of the first pass.
    """
    oldest = min((time or state.created_ms for time in state.verified_ms), default=now_ms)
    return max(now_ms - oldest, 0) / 1000


def is_sampled(blob: bytes, number: int, every: int) -> bool:
    """Return whether the blob is in the 1-in-`every` sample that pass `number` decodes."""
    return xxhash.xxh3_64_intdigest(blob, seed=number) % every == 0


@dataclass(slots=True)
class ScrubThrottle:
    """Computes how long the scrub pauses after each call.

    The longer of two pauses applies: one spreads the pass over its duration, and the other yields
    to clients when a call took longer than usual. `usual` is the lowest recent cost, in seconds per
    byte.
    """

    usual: float = 0.0

    def pause_seconds(self, size_bytes: int, took_seconds: float, rate_bytes: float) -> float:
        """Return the pause after a call. `scrub_bytes_per_second` is the limit in bytes per second."""
        cost = took_seconds / (size_bytes + _CALL_COST_BYTES)
        self.usual = min(cost, self.usual * _USUAL_GROWTH) if self.usual else cost
        slower = cost / self.usual if self.usual else 1.0
        yielding = took_seconds * min(max(slower - 1.0, 0.5), _SLOWER_MAX)
        spread = size_bytes / rate_bytes - took_seconds
        return min(max(yielding, spread), REST_SECONDS_MAX)


def scrub_bytes_per_second(used_bytes: int, pass_seconds: float) -> float:
    """Return the scrub's rate limit in bytes per second, for drives that hold `used_bytes`."""
    return max(RATE_FACTOR * used_bytes / pass_seconds, RATE_MIN_BYTES)
