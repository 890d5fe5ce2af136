"""Health and metrics on the admin port of `ostraka node`."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from ops.monitoring.drive_counts import drive_counts, shard_commit_counts
from ops.monitoring.metrics import StoreCounts, render_node_metrics
from ops.monitoring.process_counters import MonotonicCounters
from ops.runtime.process_metrics import ProcessMonitor
from placement.errors import PeerUnavailable
from placement.runtime.tls import check_loaded_certificates
from storage_node.interface import LOST, DriveReport
from storage_node.managed_node import ManagedNode

REFRESH_TIMEOUT_SECONDS = 3.0


class NodeHealth:
    """A node's readiness and metrics, available from the start of the process.

    The process sets `node` and `name` once its drives are open, and `settling` once it has
    registered.
    """

    def __init__(self, watch: ProcessMonitor) -> None:
        self.node: ManagedNode | None = None
        self.name = ""
        self.settling: Callable[[], Awaitable[str]] | None = None
        """Returns why the cluster has not settled since the node's start."""
        self.watch = watch
        self._grown = MonotonicCounters()

    async def why_unready(self) -> str:
        """Return why the node is not ready, or "" if it is registered and has a readable drive."""
        if (node := self.node) is None:
            return "the drives are not open yet, or etcd or PostgreSQL does not respond"
        if self.settling is None:
            return "this node is not registered yet: etcd or PostgreSQL does not respond"
        if not await _try_refresh(node):
            return "a drive process of this node does not respond"
        if any(report.condition not in LOST for report in node.reports()):
            return ""
        return "no drive of this node can be read: see its log"

    async def why_rollout_must_wait(self) -> str:
        """Return why the node is not ready, or why a rolling restart must not continue yet."""
        if (reason := await self.why_unready()) or self.settling is None:
            return reason
        return await self.settling()

    async def metrics(self) -> bytes:
        """Render the node's metrics. Drives are labeled NODE:PATH, as gateways label them."""
        usage = self.watch.counts()
        counts = StoreCounts(node=self.name, processes=(usage, *usage.children))
        if (node := self.node) is not None and self.name and await _try_refresh(node):
            counts.drives = tuple(self._with_node_name(report) for report in node.reports())
            counts.certificates = {f"node {self.name}": check_loaded_certificates()}
            stats = node.stats()
            counts.drive_counts = tuple(drive_counts(counts.drives, stats, self._grown))
            counts.commits = {"shards": shard_commit_counts(stats, self._grown)}
        return render_node_metrics(counts)

    def _with_node_name(self, report: DriveReport) -> DriveReport:
        return msgspec.structs.replace(report, path=f"{self.name}:{report.path}")


async def _try_refresh(node: ManagedNode) -> bool:
    """Return whether all of the node's processes have reported their drives just now."""
    try:
        async with asyncio.timeout(REFRESH_TIMEOUT_SECONDS):
            await node.refresh()
    except TimeoutError, PeerUnavailable:
        return False
    return True
