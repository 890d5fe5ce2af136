"""Keeps the cluster map's list of the bucket schemes that name a drive class.

The list lets writes, health and the checks of drive changes know which classes are named without
reading every bucket.
"""

import dataclasses

from ops.errors import OperationFailed
from ops.keeper.buckets.schemes import read_bucket_schemes
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.class_changes import with_bucket_schemes
from placement.ids import Epoch
from placement.runtime.attempts import Attempts


async def update_bucket_schemes(clients: Clients) -> None:
    """Make the map's list match the buckets. Raises OperationFailed."""
    maps = MapStore(clients.metastore)
    attempts = Attempts(
        OperationFailed("the cluster map keeps changing concurrently: try again", "map_contended")
    )
    # Check again after a change, which may have dropped a scheme that a bucket has just got.
    while await attempts.next():
        current, revision = await maps.current()
        if current is None or not current.uses_drive_classes:
            return
        new = with_bucket_schemes(current, await read_bucket_schemes(clients.metastore))
        if new == current:
            return
        await maps.replace(dataclasses.replace(new, epoch=Epoch(new.epoch + 1)), revision)
        await clients.topology.refresh()
