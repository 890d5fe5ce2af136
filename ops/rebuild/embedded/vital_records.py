"""Repairs the few metadata records without which `serve` cannot start.

The cluster record is rebuilt from DIR and the drives' identities, the current map pointer from the
stored maps, and the root access key from the credentials. A cluster map and the root account are
read from the metadata snapshot on the drives.
"""

import logging
from collections.abc import Sequence

from gateway.metadata import keys
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    CurrentMapEpochRecord,
    RecordError,
    decode,
    encode,
)
from ops.config.process_settings import ProcessSettings
from ops.errors import OperationFailed
from ops.keeper.repair.record_proof import is_proven_original
from ops.keeper.tolerant_reads import try_decode
from ops.rebuild.embedded.recovery import (
    highest_incarnation,
    progress_reporter,
    read_drive_identities,
    temporary_node,
)
from placement.cluster_map import ClusterMap
from placement.errors import MetadataFormatTooNew
from placement.ids import Epoch
from placement.membership.records import CLUSTER, ClusterRecord, MembershipError, cluster_record
from placement.membership.records import decode as decode_membership
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    prefix_end,
)
from placement.metastore.writes import write_if_unchanged
from storage_node.io.files import OsFileLayer

_ROOT_ACCOUNT = keys.account(keys.ROOT_ACCOUNT_ID)

log = logging.getLogger("ostraka.rebuild")


async def repair_records_needed_to_start(
    settings: ProcessSettings, metastore: Metastore, files: OsFileLayer
) -> None:
    """Repair the damaged metadata records that `serve` needs in order to start.

    Raises OperationFailed if a record cannot be recovered.
    """
    wanted = [CLUSTER, keys.MAP_CURRENT, _ROOT_ACCOUNT, keys.access_key(settings.root_access_key)]
    cluster, current, root, root_key = await metastore.get_many(wanted)
    if cluster is not None and not _is_intact(cluster.key, cluster.value):
        incarnation = highest_incarnation(read_drive_identities(settings))
        record = cluster_record(settings.cluster_id, incarnation, settings.cluster_key)
        await _repair_record(metastore, cluster, Put(CLUSTER, encode_membership(record)))
    if root_key is not None and try_decode(AccessKeyRecord, root_key) is None:
        # It is recreated from the credentials.
        await _repair_record(metastore, root_key, DeleteRange(root_key.key))
    cluster_map = None
    if current is not None:
        if (pointer := try_decode(CurrentMapEpochRecord, current)) is None:
            pointer = CurrentMapEpochRecord(epoch=await _newest_epoch(metastore))
            await _repair_record(metastore, current, Put(current.key, encode(pointer)))
        (cluster_map,) = await metastore.get_many([keys.map_epoch_key(Epoch(pointer.epoch))])
    if damaged := [kv for kv in (root, cluster_map) if kv and not _is_intact(kv.key, kv.value)]:
        values = await _read_from_snapshot(settings, files, damaged)
        for kv in damaged:
            if kv.key not in values:
                raise OperationFailed(
                    f"the metadata record {kv.key!r} is damaged: move DIR/metadata away, then "
                    "rebuild the metadata from the drives with `ostraka admin rebuild directory "
                    "DIR`"
                )
            await _repair_record(metastore, kv, Put(kv.key, values[kv.key]))


async def _repair_record(metastore: Metastore, damaged: KeyValue, write: Operation) -> None:
    await write_if_unchanged(metastore, damaged, write)
    log.error("the metadata record %r was damaged and has been repaired", damaged.key)


async def _newest_epoch(metastore: Metastore) -> Epoch:
    first = keys.map_epoch_key(Epoch(0))[:-8]
    maps = (await metastore.range(Range(first, prefix_end(first), keys_only=True))).kvs
    if not maps:
        raise OperationFailed("the metadata holds no cluster map")
    return Epoch(int.from_bytes(maps[-1].key[-8:], "big"))


async def _read_from_snapshot(
    settings: ProcessSettings, files: OsFileLayer, damaged: Sequence[KeyValue]
) -> dict[bytes, bytes]:
    """Return the values of the damaged keys in the newest snapshot. Raises OperationFailed."""
    # Imported here because few starts need these modules.
    from ops.keeper.repair.damaged_records import find_in_snapshots
    from ops.rebuild.restore import find_newest_snapshot
    from ops.rebuild.served_node import wait_for_recovery

    report, drives = progress_reporter(settings), read_drive_identities(settings)
    report("reading damaged metadata records from the drives")
    async with temporary_node(settings, drives, files) as (_, nodes):
        await wait_for_recovery(nodes, report)
        newest = await find_newest_snapshot(nodes, settings.cluster_id, report)
        return await find_in_snapshots(damaged, newest.plan.parts, newest.read, _can_replace)


def _can_replace(damaged: KeyValue, value: bytes) -> bool:
    """Return whether a value from the snapshot is the original of a damaged record.

    A cluster map never changes. An outdated root account would leave a replaced root key valid.
    """
    if damaged.key == _ROOT_ACCOUNT:
        return is_proven_original(AccountRecord, damaged.value, damaged.key, value)
    return _is_intact(damaged.key, value)


def _is_intact(key: bytes, value: bytes) -> bool:
    """Return whether the cluster record, the root account or a cluster map is undamaged."""
    try:
        if key == CLUSTER:
            decode_membership(ClusterRecord, value)
        elif key == _ROOT_ACCOUNT:
            decode(AccountRecord, value)
        else:
            ClusterMap.decode(value)
    except MetadataFormatTooNew:
        return True  # reported later, by the code that reads the record
    except MembershipError, RecordError, ValueError:
        return False
    return True
