"""Reports missing and damaged shards to their nodes, in the background, and each now and then."""

import asyncio
import contextlib
import math
from collections import OrderedDict
from collections.abc import Mapping

from gateway.domain.storage.read_plan import Ask
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface, ShardId

REMEMBERED_MAX = 4096
AGAIN_SECONDS = 600.0
"""A shard that is found so after this time is reported again: the word was lost, or it has decayed once
more."""
RUNNING_MAX = 16
"""Reports under way at once; beyond it they are dropped, for the next reader finds the same."""


class DamageReports:
    """Sends reports for the readers of one process."""

    def __init__(self, nodes: Mapping[str, NodeInterface]) -> None:
        self._nodes = nodes
        self._remembered: OrderedDict[tuple[DriveId, ShardId], float] = OrderedDict()
        self._running: set[asyncio.Task[None]] = set()
        self.sent = 0
        """Reports sent since the start."""

    def report(self, ask: Ask, blob: BlobId) -> None:
        """Shard `ask.index` of the blob is not, or not whole, where it should be."""
        what = (ask.drive, ShardId(blob, ask.index))
        now = asyncio.get_running_loop().time()
        reported_at = self._remembered.get(what, -math.inf)
        if now - reported_at < AGAIN_SECONDS or len(self._running) >= RUNNING_MAX:
            return
        self._remembered[what] = now
        self._remembered.move_to_end(what)
        if len(self._remembered) > REMEMBERED_MAX:
            self._remembered.popitem(last=False)
        self.sent += 1
        task = asyncio.create_task(self._send(ask.node, *what), name="report damage")
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    async def close(self) -> None:
        """Wait for reports under way."""
        if self._running:
            await asyncio.wait(self._running)

    async def _send(self, node: str, drive: DriveId, shard: ShardId) -> None:
        # A node that cannot be reached is seen as missing by everyone else, too.
        with contextlib.suppress(PeerUnavailable):
            await self._nodes[node].report_damage(drive, shard)
