"""Reports missing and damaged shards to their nodes in the background, without frequent repeats."""

import asyncio
import contextlib
import math
from collections import OrderedDict
from collections.abc import Mapping

from gateway.domain.storage.read_plan import ShardSource
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface, ShardId

RECENT_REPORTS_MAX = 4096
REPEAT_AFTER_SECONDS = 600.0
"""Minimum time before a shard is reported again. By then the report was lost, or the shard was
damaged again.
"""
CONCURRENT_REPORTS_MAX = 16
"""Maximum number of concurrent reports. More are dropped, since the next reader will find the same
damage.
"""


class DamageReports:
    """Sends damage reports for the readers of one process."""

    def __init__(self, nodes: Mapping[str, NodeInterface]) -> None:
        self._nodes = nodes
        self._reported_at: OrderedDict[tuple[DriveId, ShardId], float] = OrderedDict()
        self._running: set[asyncio.Task[None]] = set()
        self.sent = 0
        """Number of reports sent since startup."""

    def report(self, location: ShardSource, blob: BlobId) -> None:
        """Report in the background that the blob's shard at `location` is missing or damaged."""
        shard = (location.drive, ShardId(blob, location.index))
        now = asyncio.get_running_loop().time()
        reported_at = self._reported_at.get(shard, -math.inf)
        if now - reported_at < REPEAT_AFTER_SECONDS or len(self._running) >= CONCURRENT_REPORTS_MAX:
            return
        self._reported_at[shard] = now
        self._reported_at.move_to_end(shard)
        if len(self._reported_at) > RECENT_REPORTS_MAX:
            self._reported_at.popitem(last=False)
        self.sent += 1
        task = asyncio.create_task(
            self._send_damage_report(location.node, *shard), name="report damage"
        )
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    async def close(self) -> None:
        """Wait for the reports in progress."""
        if self._running:
            await asyncio.wait(self._running)

    async def _send_damage_report(self, node: str, drive: DriveId, shard: ShardId) -> None:
        # The report is not needed: an unreachable node is noticed anyway.
        with contextlib.suppress(PeerUnavailable):
            await self._nodes[node].report_damage(drive, shard)
