"""The readiness check of `ostraka serve`, which works before the admin backend is loaded."""

import asyncio

from ops.health.readiness import why_drives_are_unready
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable, PeerUnavailable
from storage_node.interface import LOST

READY_TIMEOUT_SECONDS = 2.0


async def why_store_is_unready(clients: Clients) -> str:
    """Return why clients should not be sent to a single-machine store, or "" if they should."""
    try:
        async with asyncio.timeout(READY_TIMEOUT_SECONDS):
            reports = await clients.node.reports()
            await clients.metastore.compact(0)
    except PeerUnavailable, MetastoreUnavailable, TimeoutError:
        return "the storage process does not respond and is being restarted: see its log"
    reached = sum(report.condition not in LOST for report in reports)
    return why_drives_are_unready(reached, len(reports), clients.topology.map.scheme.m)
