"""Health and metrics on the admin port of `ostraka node`."""

import dataclasses

import msgspec

from ops.monitoring.drive_counts import drive_counts, shard_commits
from ops.monitoring.metrics import NodeCounts, render_node
from ops.monitoring.process_counters import Growing
from ops.runtime.process_metrics import ProcessWatch
from storage_node.interface import LOST, DriveReport
from storage_node.node import Node


class NodeHealth:
    """Answers from the first moment on; `node` and `name` come when the drives are open,
    `registered` when the cluster knows of them."""

    def __init__(self, watch: ProcessWatch) -> None:
        self.node: Node | None = None
        self.name = ""
        self.registered = False
        self._watch = watch
        self._grown = Growing()

    async def why_unready(self) -> str:
        """The reason, or "" when it is registered, and at least one drive answers reads."""
        if self.node is None:
            return "the drives are not open yet, or etcd does not answer"
        if not self.registered:
            return "this node is not registered yet: etcd does not answer"
        if any(report.condition not in LOST for report in self.node.reports()):
            return ""
        return "no drive of this node can be read: its log says why"

    async def metrics(self) -> bytes:
        """The exposition. Drives are named as gateways name them: by node and path."""
        counts = NodeCounts(self.name, (), (), (), (self._watch.counts(),))
        if self.node is not None and self.name:
            reports = tuple(self._named(report) for report in self.node.reports())
            stats = self.node.stats()
            counts = dataclasses.replace(
                counts,
                drives=reports,
                drive_counts=tuple(drive_counts(reports, stats, self._grown)),
                commits=(shard_commits(stats, self._grown),),
            )
        return render_node(counts)

    def _named(self, report: DriveReport) -> DriveReport:
        return msgspec.structs.replace(report, path=f"{self.name}:{report.path}")
