"""Finishes an upgrade, after which earlier releases can no longer open the store."""

from ops.admin.feature_support import enable_stored_format
from ops.health.stored_format import FormatStatus, describe_format
from ops.store.clients import Clients
from placement.cluster_map import NEWEST_FORMAT


async def finish_upgrade(clients: Clients) -> FormatStatus:
    """Raise the stored format to the newest. Raises AdminError unless every process supports it."""
    await enable_stored_format(clients, NEWEST_FORMAT, f"stored format {NEWEST_FORMAT}")
    return describe_format(NEWEST_FORMAT)
