"""A short-lived connection to a cluster, for commands that use etcd and the nodes directly."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ops.config.process_settings import ClusterSettings
from ops.store.clients import Clients, connect_cluster
from ops.store.drive_reports import collect_drive_reports

NODE_WAIT_SECONDS = 2.0
"""How long a command waits for the registered nodes to respond before it continues without them."""


@asynccontextmanager
async def cluster_session(settings: ClusterSettings) -> AsyncIterator[Clients]:
    """Connect to an initialized cluster and yield its clients. Raises OperationFailed."""
    clients = await connect_cluster(settings, "admin", buffers=1, patient=False)
    try:
        loop = asyncio.get_running_loop()
        end = loop.time() + NODE_WAIT_SECONDS
        while loop.time() < end and not await _all_nodes_respond(clients):  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.05)
        await clients.topology.health.poll()
        yield clients
    finally:
        await clients.close()


async def _all_nodes_respond(clients: Clients) -> bool:
    reports = await collect_drive_reports(clients.live_nodes)
    return {name for name, _ in reports} >= clients.live_nodes.keys()
