"""Decides from timed probes which drives or nodes are slow. Pure.

A drive or node is slow only if it meets three conditions. It exceeds an absolute limit, which
allows for ordinary differences such as those between hard disks and SSDs. It is far slower than the
peers probed in the same round, which rules out general overload. And it stays so for several
rounds, which rules out a brief stall.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from statistics import median_high
from typing import Final, NamedTuple

SLOW_FACTOR = 10.0
RECOVERED_FACTOR = 3.0
ROUNDS_UNTIL_SLOW = 5
ROUNDS_UNTIL_RECOVERED = 12
"""The normal probes in a row that end a slow state. It is high, as recovery costs a shard scan."""
PEERS_MIN = 2
"""The fewest peers to compare a probe with. A single one might be the keeper's own node."""
SEEK_SECONDS = 0.015
DISK_BYTES_PER_SECOND = 50e6
BUSY_FRACTION = 0.25


class ProbeLimits(NamedTuple):
    """A probe under `normal_seconds` is always normal, and one under `slow_seconds` never slow."""

    normal_seconds: float
    slow_seconds: float


NODE_LIMITS: Final = ProbeLimits(0.025, 0.1)
DRIVE_LIMITS: Final = ProbeLimits(0.125, 0.5)


@dataclass(frozen=True)
class SlownessState[Subject]:
    """The slow drives or nodes. `streaks` counts consecutive probes that contradict a verdict."""

    slow: frozenset[Subject] = frozenset()
    streaks: Mapping[Subject, int] = field(default_factory=dict)


def evaluate_probes[Subject](
    before: SlownessState[Subject], seconds: Mapping[Subject, float], limits: ProbeLimits
) -> SlownessState[Subject]:
    """Return which drives or nodes are slow after a round of probes with these durations.

    One that was not measured keeps its state, and its count of consecutive probes is reset.
    """
    slow, streaks = set(before.slow), {}
    for subject, own in seconds.items():
        peers = [value for other, value in seconds.items() if other != subject]
        usual = median_high(peers) if len(peers) >= PEERS_MIN else None
        if subject in before.slow:
            needed = ROUNDS_UNTIL_RECOVERED
            contradicts = own < max(limits.normal_seconds, RECOVERED_FACTOR * (usual or 0))
        else:
            needed = ROUNDS_UNTIL_SLOW
            contradicts = usual is not None and own >= max(limits.slow_seconds, SLOW_FACTOR * usual)
        if not contradicts:
            continue
        if (streak := before.streaks.get(subject, 0) + 1) < needed:
            streaks[subject] = streak
        else:
            slow ^= {subject}
    return SlownessState(frozenset(slow), streaks)


def do_most_nodes_seem_slow(seconds: Mapping[str, float]) -> bool:
    """Return whether most nodes seem slow, as they do to a keeper whose own link is slow."""
    late = sum(value >= NODE_LIMITS.slow_seconds for value in seconds.values())
    return len(seconds) > PEERS_MIN and 2 * late > len(seconds)


class DriveActivity(NamedTuple):
    """A summary of a drive's work between two readings of its counters."""

    has_slow_flushes: bool
    is_busy: bool
    """Whether the drive's work would explain slow flushes if the drive were a hard disk."""


def summarize_activity(
    before: Mapping[str, float], after: Mapping[str, float], interval_seconds: float
) -> DriveActivity:
    """Compare two readings of a drive's `DriveCounters`."""

    def growth(*names: str) -> float:
        return sum(max(after.get(name, 0) - before.get(name, 0), 0) for name in names)

    reading = growth("gets") * SEEK_SECONDS + growth("read_bytes") / DISK_BYTES_PER_SECOND
    work_seconds = (
        min(reading, growth("get_seconds"))  # reads from the page cache take no time
        + growth("flushes", "commits", "deletes") * SEEK_SECONDS
        + growth("written_bytes", "commit_bytes") / DISK_BYTES_PER_SECOND
    )
    return DriveActivity(
        has_slow_flushes=growth("flush_seconds")
        >= DRIVE_LIMITS.slow_seconds * growth("flushes")
        > 0,
        is_busy=work_seconds >= BUSY_FRACTION * interval_seconds,
    )
