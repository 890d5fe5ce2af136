"""Watches the health of nodes, so that periodic jobs can skip polling those without problems."""

from collections.abc import Iterable, Mapping

from placement.runtime.clock import Clock
from placement.runtime.quiet_watch import ChangeWatch
from storage_node.interface import HEARTBEAT_SECONDS, NodeInterface


class _NodeWatch(ChangeWatch):
    def __init__(self, nodes: Mapping[str, NodeInterface], name: str, clock: Clock) -> None:
        super().__init__(clock)
        self._nodes = nodes
        self._name = name
        self.heard_at: float | None = None

    async def _wait_for_change(self) -> None:
        self._mark_watching()
        try:
            async for _ in self._nodes[self._name].watch_health():
                self.heard_at = self._clock.monotonic()
        finally:
            self.heard_at = None


class NodeHealthWatches:
    """Watches the health of nodes, through one long-running request for each queried node."""

    def __init__(self, nodes: Mapping[str, NodeInterface], clock: Clock) -> None:
        self._nodes = nodes
        self._clock = clock
        self._watches: dict[str, _NodeWatch] = {}

    def are_healthy_since(self, names: Iterable[str], moment: float) -> bool:
        """Return whether these nodes had no drive or shard problem since a monotonic time."""
        are_quiet = True
        for name in names:
            if name not in self._watches:
                self._watches[name] = _NodeWatch(self._nodes, name, self._clock)
            are_quiet &= self._watches[name].is_unchanged_since(moment)
        return are_quiet

    def has_recent_heartbeat(self, name: str) -> bool | None:
        """Return whether a node's last heartbeat came on time, or None if it sends none."""
        watch = self._watches.get(name)
        if watch is None or watch.heard_at is None:
            return None
        return self._clock.monotonic() - watch.heard_at < 1.1 * HEARTBEAT_SECONDS

    async def close(self) -> None:
        for watch in list(self._watches.values()):
            await watch.close()
