"""Keeps the cluster map's list of the bucket schemes that name a drive class.

The list lets writes, health and the checks of drive changes know which classes are named without
reading every bucket.
"""

import dataclasses

from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata import keys
from gateway.metadata.records import BucketRecord
from ops.errors import OperationFailed
from ops.keeper.tolerant_reads import try_decode
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.class_changes import with_bucket_schemes
from placement.ids import Epoch
from placement.metastore.interface import Metastore
from placement.metastore.pages import iter_pages_with_prefix
from placement.runtime.attempts import Attempts
from placement.schemes import Scheme

_BUCKETS_PER_PAGE = 200


async def read_bucket_schemes(metastore: Metastore) -> set[Scheme]:
    """Return the schemes of all buckets that have one, including buckets that can be undeleted."""
    schemes = set()
    async for page in iter_pages_with_prefix(metastore, keys.BUCKETS, page_keys=_BUCKETS_PER_PAGE):
        for kv in page.kvs:
            record = try_decode(BucketRecord, kv)
            if scheme := record and scheme_from_record(record.scheme):
                schemes.add(scheme)
    return schemes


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
