"""Stops old releases from using etcd after the move to PostgreSQL, and deletes etcd's copy."""

import logging
import math

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from ops.rebuild.restore import clear_metadata
from placement.errors import MetastoreUnavailable
from placement.ids import Epoch
from placement.membership.location import MovePhase, read_location
from placement.metastore.interface import Metastore, Put
from placement.runtime.clock import Clock, pause_until_tick

_UNREADABLE_EPOCH = Epoch((1 << 63) - 1)
UNREADABLE_MAP = Put(keys.map_epoch_key(_UNREADABLE_EPOCH), b"\xffthe records are in PostgreSQL")
"""A cluster map with an unknown format version, so that a reader stops and asks for an upgrade."""
POINTER_TO_UNREADABLE_MAP = Put(
    keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=_UNREADABLE_EPOCH))
)
DELETION_HOLD = Put(
    keys.METADATA_REBUILT, encode(MetadataRebuiltRecord(running=False, incarnation=0))
)
"""An etcd write that suspends shard deletion. Without it, a keeper of an earlier release that
missed the move to PostgreSQL would find no metadata, and delete all shards as orphans."""

CHECK_INTERVAL_SECONDS = 2.0
DELETE_AFTER_SECONDS = 30.0
"""How long moved metadata stays in etcd, so that old keepers first learn not to delete shards."""
log = logging.getLogger("ostraka.metadata")


async def maintain_etcd_after_move(etcd: Metastore, clock: Clock) -> None:
    """Delete the moved metadata from etcd, and keep checking that etcd points to PostgreSQL.

    Run this beside the active metadata writer. Raises MetastoreUnavailable if etcd was replaced by
    one that does not know of the move. The writer must then call `take_over_records` again.
    """
    delete_at = clock.monotonic() + DELETE_AFTER_SECONDS
    while True:
        await clock.sleep(pause_until_tick(clock.monotonic(), CHECK_INTERVAL_SECONDS))
        try:
            if (await read_location(etcd)).phase is not MovePhase.MOVED:
                break
            if clock.monotonic() >= delete_at:
                await clear_metadata(etcd, (UNREADABLE_MAP.key, keys.MAP_CURRENT))
                delete_at = math.inf
        except MetastoreUnavailable as error:
            log.debug("etcd cannot be checked for the moved records: %s", error)
    raise MetastoreUnavailable("etcd no longer says that the records are in PostgreSQL")
