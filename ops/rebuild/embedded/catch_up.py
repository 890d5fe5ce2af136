"""Recovers objects that are newer than the metadata that `serve` rebuilt from its drives.

Objects stored after the last metadata snapshot are committed again from their shards, because an
acknowledged write must not be lost. As a result, objects deleted in the last half minute may
reappear.
"""

import logging

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.rebuild.newer_shards import find_unrecorded_writes, recover_writes
from ops.rebuild.restore import Reporter
from ops.store.clients import Clients
from ops.store.metadata_age import read_metadata_state
from placement.metastore.interface import Put, Txn

log = logging.getLogger("ostraka.rebuild")


async def recover_newer_objects(clients: Clients, report: Reporter) -> None:
    """Commit the objects and parts that exist only as shards, oldest first."""
    found = [item async for item in find_unrecorded_writes(clients, lambda _: None)]
    failed = 0
    async for item, reason in recover_writes(clients, found):
        if reason:
            failed += 1
            log.warning("%s/%s was not recovered: %s", item.bucket, item.key, reason)
    report(
        f"{len(found) - failed} objects and parts were recovered, {failed} could not be recovered"
    )
    state = await read_metadata_state(clients.metastore)
    if state is not None and state.rebuilt is not None:
        settled_record = msgspec.structs.replace(state.rebuilt, behind=False)
        await clients.metastore.txn(Txn((), (Put(keys.METADATA_REBUILT, encode(settled_record)),)))
