"""Tells how far a look at every shard has come."""

from collections.abc import Callable, Mapping
from typing import Final

from ops.rebuild.restore import Tell
from storage_node.interface import LOST, NodeInterface

TELL_SECONDS: Final = 5.0


async def shards_in(nodes: Mapping[str, NodeInterface]) -> int:
    """On all drives that can be read. Raises PeerUnavailable."""
    reports = [report for node in nodes.values() for report in await node.reports()]
    return sum(report.shards for report in reports if report.condition not in LOST)


class Progress:
    """At once, and every few seconds."""

    def __init__(self, shards: int, now: Callable[[], float], tell: Tell) -> None:
        """`now`: seconds of a clock that only goes forward."""
        self._shards, self._now, self._tell = shards, now, tell
        self._looked = self.found = 0
        self._told = now()
        tell(f"looking at {shards:,} shards")

    def looked_at(self, count: int) -> None:
        """So many more."""
        self._looked += count
        if self._now() - self._told >= TELL_SECONDS:
            self._told = self._now()
            self._tell(f"{self._looked:,} of {self._shards:,} looked at, {self.found:,} found")
