"""Reports the progress of a scan over all shards."""

from collections.abc import Callable, Mapping
from typing import Final

from ops.rebuild.restore import Tell
from storage_node.interface import LOST, NodeInterface

TELL_SECONDS: Final = 5.0


async def shards_in(nodes: Mapping[str, NodeInterface]) -> int:
    """Count the shards on all readable drives. Raises PeerUnavailable."""
    reports = [report for node in nodes.values() for report in await node.reports()]
    return sum(report.shards for report in reports if report.condition not in LOST)


class Progress:
    """Reports the progress of a shard scan when it starts and every few seconds after that."""

    def __init__(self, shards: int, now: Callable[[], float], tell: Tell) -> None:
        """Report the start of the scan. `now` returns monotonic time in seconds."""
        self._shards, self._now, self._tell = shards, now, tell
        self._looked = self.found = 0
        self._told = now()
        tell(f"scanning {shards:,} shards")

    def looked_at(self, count: int) -> None:
        """Add `count` to the number of scanned shards, and report if a report is due."""
        self._looked += count
        if self._now() - self._told >= TELL_SECONDS:
            self._told = self._now()
            self._tell(f"{self._looked:,} of {self._shards:,} shards scanned, {self.found:,} found")
