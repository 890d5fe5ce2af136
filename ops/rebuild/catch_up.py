"""Recovers objects that are newer than the metadata that `serve` rebuilt from its drives.

Objects stored after the last metadata snapshot are committed again from their shards, because an
acknowledged write must not be lost. As a result, objects deleted in the last half minute may
reappear.
"""

import logging

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.rebuild.newer_shards import later_shards, put_all_back
from ops.rebuild.restore import Tell
from ops.store.clients import Clients
from ops.store.metadata_age import present
from placement.metastore.interface import Put, Txn

log = logging.getLogger("ostraka.rebuild")


async def put_back_later(clients: Clients, tell: Tell) -> None:
    """Commit the objects and parts that exist only as shards, oldest first."""
    found = [item async for item in later_shards(clients, lambda _: None)]
    refused = 0
    async for item, reason in put_all_back(clients, found):
        if reason:
            refused += 1
            log.warning("%s/%s was not recovered: %s", item.bucket, item.key, reason)
    tell(
        f"{len(found) - refused} objects and parts were recovered, {refused} could not be recovered"
    )
    now = await present(clients.metastore)
    if now is not None and now.rebuilt is not None:
        settled_record = msgspec.structs.replace(now.rebuilt, behind=False)
        await clients.metastore.txn(Txn((), (Put(keys.REBUILT, encode(settled_record)),)))
