"""Converts a node's drive and group commit counters to metrics."""

from collections.abc import Mapping, Sequence
from typing import Any

from ops.monitoring.metrics import DriveCounts
from ops.monitoring.process_counters import MonotonicCounters
from ops.runtime.process_metrics import CommitStats
from storage_node.interface import DriveReport

SHARD_OPERATIONS = {
    "put": ("puts", "put_seconds", "written_bytes"),
    "get": ("gets", "get_seconds", "read_bytes"),
    "commit": ("commits", "commit_seconds", "commit_bytes"),
    "delete": ("deletes", "delete_seconds", ""),
    "flush": ("flushes", "flush_seconds", ""),
}
"""For each shard operation, the names of the node's counters of calls, seconds and bytes."""


def drive_counts(
    reports: Sequence[DriveReport], stats: Mapping[str, Any], counters: MonotonicCounters
) -> list[DriveCounts]:
    """Return each drive's I/O counters from `Node.stats`.

    `counters` keeps the values from falling to 0 when a drive is reopened.
    """
    drives = []
    for report in reports:
        drive = report.drive.hex()
        counted = stats["drives"].get(drive, {})
        counts = DriveCounts(drive=report.path)
        for operation, names in SHARD_OPERATIONS.items():
            tables = (counts.operations, counts.seconds, counts.bytes)
            for table, name in zip(tables, names, strict=True):
                value = counted.get(name, 0)
                table[operation] = counters.record(value, drive, name) if name else 0.0
        drives.append(counts)
    return drives


def shard_commit_counts(stats: Mapping[str, Any], counters: MonotonicCounters) -> CommitStats:
    latest = CommitStats(stats["groups"], stats["group_parts"], stats["flush_seconds"])
    return commit_counts("shards", latest, counters)


def commit_counts(
    kind: str, latest: CommitStats, counters: MonotonicCounters, source: str = ""
) -> CommitStats:
    """Convert commit statistics to counters that survive restarts of the `source` process."""
    return CommitStats(
        int(counters.record(latest.commits, kind, source, "commits")),
        int(counters.record(latest.members, kind, source, "members")),
        counters.record(latest.seconds, kind, source, "seconds"),
    )


class CommitTotals:
    """Adds up the commit counters of several processes, including processes that were replaced."""

    def __init__(self) -> None:
        self._grown = MonotonicCounters()
        self._newest: dict[tuple[str, str], CommitStats] = {}

    def record(self, process: str, commits: Mapping[str, CommitStats]) -> None:
        for kind, latest in commits.items():
            self._newest[process, kind] = commit_counts(kind, latest, self._grown, process)

    def total(self, kind: str) -> CommitStats:
        """Return the sum over all processes, using the last values of unresponsive ones."""
        found = [counts for (_, known), counts in self._newest.items() if known == kind]
        return CommitStats(
            sum(each.commits for each in found),
            sum(each.members for each in found),
            sum(each.seconds for each in found),
        )
