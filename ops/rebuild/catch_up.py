"""Puts back what only shards tell of, when the metadata of `serve` was written anew from its drives.

What was stored after the copy of the metadata is committed again, since whoever was told that it is stored
must find it. So what was deleted in the last half minute may be there again.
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
    """Commit what only shards tell of, oldest first."""
    found = [item async for item in later_shards(clients, lambda _: None)]
    refused = 0
    async for item, reason in put_all_back(clients, found):
        if reason:
            refused += 1
            log.warning("%s/%s is not put back: %s", item.bucket, item.key, reason)
    tell(f"{len(found) - refused} objects and parts are put back, {refused} are left")
    now = await present(clients.metastore)
    if now is not None and now.rebuilt is not None:
        settled_record = msgspec.structs.replace(now.rebuilt, behind=False)
        await clients.metastore.txn(Txn((), (Put(keys.REBUILT, encode(settled_record)),)))
