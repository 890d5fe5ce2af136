"""The scrub's schedule and stored state. Pure.

Each drive makes its own passes. A pass is spread evenly over `pass_seconds`, and a drive that is
behind catches up as fast as its node allows.
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from gateway.metadata.records import Record
from placement.ids import DriveId
from storage_node.scrub_step import ScrubPosition, ScrubResult

PASS_SECONDS = 14 * 24 * 60 * 60.0


class DrivePass(Record, frozen=True, kw_only=True):
    """A drive's current scrub pass, of which the fraction `done` is finished.

    `number` is the store's pass that this pass counts for. The drive's previous pass reached each
    fraction f no earlier than `previous_began_ms + f * previous_length_ms`. Before the first pass
    ends, `previous_began_ms` is the time when the drive was first seen.
    """

    number: int
    began_ms: int
    previous_began_ms: int
    previous_length_ms: int = 0
    done: float = 0.0
    position: ScrubPosition = ScrubPosition()


class ScrubRecord(Record, frozen=True, kw_only=True):
    """The scrub positions of all drives, stored under one key so that saving them is one write."""

    drives: dict[DriveId, DrivePass]


class LegacyScrubRecord(Record, frozen=True, kw_only=True):
    """The single scrub position for all drives that earlier releases store.

    The partitions below `partition` are verified in this pass. `verified_ms` divides the partitions
    into equal ranges, and holds the time when each was last finished, or 0 for never.
    """

    number: int
    began_ms: int
    partitions: int
    created_ms: int
    partition: int = 0
    until: int = 0
    drive: bytes = b""
    after: bytes = b""
    verified_ms: tuple[int, ...] = ()


def pass_from_shared_position(shared: LegacyScrubRecord, pass_seconds: float) -> DrivePass:
    """Convert an earlier release's store-wide scrub position into per-drive scrub progress.

    Segments are not ordered by partition, so they are verified from their start.
    """
    times = shared.verified_ms
    previous_began_ms, length_ms = shared.created_ms, 0
    if times and all(times):
        length_ms = int(pass_seconds * 1000)
        previous_began_ms = min(
            time - length_ms * number // len(times) for number, time in enumerate(times, 1)
        )
    done = shared.partition / max(shared.partitions, shared.partition + 1)
    return DrivePass(
        number=shared.number,
        began_ms=shared.began_ms,
        previous_began_ms=previous_began_ms,
        previous_length_ms=length_ms,
        done=done,
        position=ScrubPosition(after=int(done * (1 << 32)).to_bytes(4, "big")),
    )


def passes_for_drives(
    passes: Mapping[DriveId, DrivePass], drives: Collection[DriveId], now_ms: int
) -> dict[DriveId, DrivePass]:
    """Return the current scrub pass of each of `drives`. A new drive starts its first one now."""
    number = pass_number(passes.values())
    first = DrivePass(number=number, began_ms=now_ms, previous_began_ms=now_ms)
    kept = {drive: passes.get(drive, first) for drive in drives}
    return {  # the clock may have been set back
        drive: one if one.began_ms <= now_ms else replace(one, began_ms=now_ms)
        for drive, one in kept.items()
    }


def due_fraction(current: DrivePass, now_ms: int, pass_seconds: float) -> float:
    """Return the fraction of the pass that should be done by now."""
    return min(max(now_ms - current.began_ms, 0) / 1000 / pass_seconds, 1.0)


def progress_after_step(
    current: DrivePass, result: ScrubResult, store_number: int, now_ms: int, pass_seconds: float
) -> DrivePass:
    """Return a drive's scrub progress after a step. After the last step, a new pass begins."""
    if result.done < 1:
        return replace(current, done=result.done, position=result.position)
    return DrivePass(
        number=store_number + 1,
        began_ms=now_ms,
        previous_began_ms=current.began_ms,
        previous_length_ms=int(pass_seconds * 1000),
    )


def pass_number(passes: Collection[DrivePass]) -> int:
    """Return the number of the store-wide scrub pass, which is that of the slowest drive."""
    return min((one.number for one in passes), default=1)


def pass_fraction(passes: Collection[DrivePass]) -> float:
    """Return the finished fraction of the store-wide scrub pass, as a mean over the drives."""
    number = pass_number(passes)
    return sum(one.done if one.number == number else 1.0 for one in passes) / max(len(passes), 1)


def oldest_age_seconds(passes: Collection[DrivePass], now_ms: int) -> float:
    """Return an upper bound for the time since the least recently verified data was verified."""
    oldest_ms = min(
        (one.previous_began_ms + one.done * one.previous_length_ms for one in passes),
        default=now_ms,
    )
    return max(now_ms - oldest_ms, 0) / 1000
