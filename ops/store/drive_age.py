"""Detects drives of a cluster that are older than etcd, as after restoring them from a snapshot.

Drives store a mark: the newest metadata revision that they have seen. Each node records in etcd
which mark its drives have flushed. A drive that later shows an older mark was restored. Repair
rebuilds a few such drives. If a partition has more of them than the scheme tolerates, the versions
on the drives may be the only readable ones, so all deletion is suspended.
"""

from collections.abc import Mapping, Set
from itertools import islice

from gateway.metadata import keys
from gateway.metadata.records import Record, RecordError, decode, encode
from placement.cluster_map import ClusterMap
from placement.hashing import Placement
from placement.ids import DriveId, Partition
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    Metastore,
    Put,
    Range,
    Txn,
    prefix_end,
)
from placement.schemes import Scheme
from storage_node.formats.metadata_mark import MetadataMark

RESTORE_REPORT_TTL_SECONDS = 86_400
"""How long a drive counts as rolled back. After that, repair is assumed to have caught up."""
SAMPLED_PARTITIONS_MAX = 4096
"""The number of partitions that are checked. A sample suffices, since they are placed
independently.
"""


class FlushedRevisionMark(Record, frozen=True, kw_only=True):
    """The newest metadata revision that a drive is known to have recorded on stable storage."""

    incarnation: int
    revision: int


class RolledBackDriveRecord(Record, frozen=True, kw_only=True):
    """The record of when a node noticed that a drive was restored from an older state."""

    noticed_ms: int


def restored_drives_exceed_parity(cluster: ClusterMap, restored: Set[DriveId]) -> bool:
    """Return whether a partition has more shards on rolled-back drives than parity shards."""
    return any(_exceed_parity_of(scheme, cluster, restored) for scheme in cluster.stored_schemes)


def _exceed_parity_of(scheme: Scheme, cluster: ClusterMap, restored: Set[DriveId]) -> bool:
    if len(restored) <= scheme.m:
        return False
    placement = Placement(cluster).of_class(scheme.drive_class)
    homes = (
        placement.preferred_drives(Partition(partition), scheme.width)
        for partition in range(cluster.partition_count)
    )
    return any(
        sum(drive.drive_id in restored for drive in drives) > scheme.m
        for drives in islice(homes, SAMPLED_PARTITIONS_MAX)
    )


async def publish_drive_revisions(
    metastore: Metastore, marks: Mapping[DriveId, MetadataMark]
) -> None:
    """Store in etcd the metadata revision that each drive has recorded. Raises
    MetastoreUnavailable.
    """
    assert len(marks) <= OPERATIONS_MAX
    puts = tuple(
        Put(
            keys.DRIVE_MARKS + drive,
            encode(FlushedRevisionMark(incarnation=mark.incarnation, revision=mark.revision)),
        )
        for drive, mark in marks.items()
    )
    await metastore.txn(Txn((), puts))


async def find_restored_drives(
    metastore: Metastore, marks: Mapping[DriveId, MetadataMark]
) -> list[DriveId]:
    """Return drives whose revision is below etcd's record of it. Raises MetastoreUnavailable."""
    recorded = await metastore.get_many([keys.DRIVE_MARKS + drive for drive in marks])
    restored = []
    for (drive, mark), found in zip(marks.items(), recorded, strict=True):
        try:
            known = None if found is None else decode(FlushedRevisionMark, found.value)
        except RecordError:  # a damaged record proves nothing, and is overwritten soon
            continue
        if known and (known.incarnation, known.revision) > (mark.incarnation, mark.revision):
            restored.append(drive)
    return restored


async def report_restored_drives(
    metastore: Metastore, drives: Set[DriveId], now_ms: int
) -> set[DriveId]:
    """Record drives that were rolled back, and return all that any node reported recently.

    The write comes first, so of two nodes that start together at least one sees both reports.
    Raises MetastoreUnavailable.
    """
    value = encode(RolledBackDriveRecord(noticed_ms=now_ms))
    await metastore.txn(Txn((), tuple(Put(keys.RESTORED_DRIVES + d, value) for d in drives)))
    found = await metastore.range(Range(keys.RESTORED_DRIVES, prefix_end(keys.RESTORED_DRIVES)))
    return {
        DriveId(kv.key.removeprefix(keys.RESTORED_DRIVES))
        for kv in found.kvs
        if _is_recent(kv.value, now_ms)
    }


async def clear_restored_drive_reports(metastore: Metastore) -> None:
    """Delete all reports of restored drives. Raises MetastoreUnavailable."""
    everything = DeleteRange(keys.RESTORED_DRIVES, prefix_end(keys.RESTORED_DRIVES))
    await metastore.txn(Txn((), (everything,)))


def _is_recent(value: bytes, now_ms: int) -> bool:
    try:
        return (
            now_ms - decode(RolledBackDriveRecord, value).noticed_ms
            < RESTORE_REPORT_TTL_SECONDS * 1000
        )
    except RecordError:  # the key alone shows that the drive was restored
        return True
