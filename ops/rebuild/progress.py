"""Reports the progress of a scan over all shards."""

from collections.abc import Callable, Mapping
from typing import Final

from ops.rebuild.restore import Reporter
from storage_node.interface import LOST, NodeInterface

REPORT_SECONDS: Final = 5.0


async def count_shards(nodes: Mapping[str, NodeInterface]) -> int:
    """Count the shards on all readable drives. Raises PeerUnavailable."""
    reports = [report for node in nodes.values() for report in await node.reports()]
    return sum(report.shards for report in reports if report.condition not in LOST)


class ScanProgress:
    """Reports the progress of a shard scan when it starts and every few seconds after that."""

    def __init__(self, shards: int, now: Callable[[], float], report: Reporter) -> None:
        """Report the start of the scan. `now` returns monotonic time in seconds."""
        self._shards, self._now, self._report = shards, now, report
        self._scanned = self.found = 0
        self._reported_at = now()
        report(f"scanning {shards:,} shards")

    def add_scanned(self, count: int) -> None:
        """Add `count` to the number of scanned shards, and report if a report is due."""
        self._scanned += count
        if self._now() - self._reported_at >= REPORT_SECONDS:
            self._reported_at = self._now()
            self._report(
                f"{self._scanned:,} of {self._shards:,} shards scanned, {self.found:,} found"
            )
