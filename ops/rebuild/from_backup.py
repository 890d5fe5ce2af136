"""Restores the metadata of a backup into an empty etcd or PostgreSQL."""

from gateway.metadata import keys
from gateway.metadata.snapshots import MetadataRebuiltRecord
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.rebuild.backup_file import KEY_NAME, BackupFile
from ops.rebuild.empty_database import prepare_metastore
from ops.rebuild.restore import (
    RESERVED_KEYS,
    RebuildIdentity,
    copy_cluster_record,
    finish_rebuild,
    mark_rebuild_started,
    put_changes,
    supersede_outdated_metadata,
)
from ops.store.cluster_settings import cluster_stores
from placement.key_chain import includes_key
from placement.metastore.interface import Metastore
from placement.runtime.clock import SystemClock, SystemRandomness


async def restore_cluster(backup: BackupFile, settings: ClusterSettings) -> int:
    """Restore a backup into a cluster's metadata store, and return the number of keys written.

    Raises OperationFailed and MetastoreUnavailable.
    """
    if not includes_key(settings.cluster_key, backup.read(KEY_NAME)):
        raise OperationFailed(
            "the backup was made with another cluster key: pass that key with --cluster-key-file"
        )
    async with cluster_stores(settings, SystemClock(), SystemRandomness()) as (etcd, metastore):
        await prepare_metastore(etcd, metastore, _identity_of(backup, settings.cluster_key))
        written = await restore_backup_to_metastore(backup, metastore, settings.cluster_key)
        await copy_cluster_record(metastore, etcd)
        return written


def _identity_of(backup: BackupFile, cluster_key: bytes) -> RebuildIdentity:
    about = backup.manifest
    return RebuildIdentity(bytes.fromhex(about.cluster_id), about.incarnation + 1, cluster_key)


async def restore_backup_to_metastore(
    backup: BackupFile, metastore: Metastore, cluster_key: bytes
) -> int:
    """Restore a backup into an open metadata store, and return the number of keys written.

    Nothing is deleted from the drives until an operator confirms.
    """
    about = backup.manifest
    identity = await supersede_outdated_metadata(metastore, _identity_of(backup, cluster_key))
    await mark_rebuild_started(metastore, identity)
    written, current = 0, b""
    for changes in backup.changes():
        for key, value in changes:
            if key == keys.MAP_CURRENT and value is not None:
                current = value
        own = [one for one in changes if one[0] not in RESERVED_KEYS]
        await put_changes(metastore, own)
        written += len(own)
    if not current:
        raise OperationFailed("the backup holds no cluster map")
    held = MetadataRebuiltRecord(
        running=False,
        incarnation=identity.incarnation,
        number=about.parts[0].number,
        revision=about.revision,
        as_of_ms=about.as_of_ms,
    )
    await finish_rebuild(metastore, current, held)
    return written
