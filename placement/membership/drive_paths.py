"""Records which directory a node last served each drive from.

An empty directory that once held a drive most likely means a failed mount. Unlike a drive's
registration, these records outlive the node's lease, so a restarted node knows not to create a new
drive there. A record applies while the cluster map contains the drive, until an operator declares
the drive lost.
"""

from collections.abc import Collection, Mapping, Sequence

from placement.cluster_map import ClusterMap
from placement.ids import DriveId
from placement.membership.records import (
    DRIVE_PATHS_PREFIX,
    DriveRecord,
    ServedDrive,
    decode,
    drive_key,
    encode,
)
from placement.metastore.interface import DeleteRange, Metastore, Put, Range, Txn, prefix_end
from placement.metastore.writes import write_if_unchanged


def drive_path_key(node: str, path: str) -> bytes:
    """Return the metadata key for a node's directory. Node names never contain NUL."""
    return DRIVE_PATHS_PREFIX + node.encode() + b"\x00" + path.encode(errors="surrogateescape")


async def record_drive_path(
    metastore: Metastore, node: str, path: str, served: ServedDrive
) -> None:
    """Record that the node serves a drive from `path`. Raise MetastoreUnavailable on failure."""
    key = drive_path_key(node, path)
    value = encode(served)
    (stored,) = await metastore.get_many([key])
    if stored is None or stored.value != value:
        await metastore.txn(Txn((), (Put(key, value),)))


async def last_drive_at(metastore: Metastore, node: str, path: str) -> ServedDrive | None:
    """Return the drive that the node last served from `path`, or None if there was none or it was
    released. Raise MetastoreUnavailable on failure."""
    (stored,) = await metastore.get_many([drive_path_key(node, path)])
    return None if stored is None else decode(ServedDrive, stored.value)


async def expected_drives(
    metastore: Metastore, cluster: ClusterMap | None, node: str, paths: Sequence[str]
) -> Mapping[str, ServedDrive]:
    """Return the drive that each of the node's directories is expected to contain.

    That is the drive last served from it, unless the drive has left the map or is now served from
    somewhere else. Raise MetastoreUnavailable, or MembershipError for an unreadable record.
    """
    known = frozenset(drive.drive_id for drive in cluster.drives) if cluster else frozenset()
    stored = await metastore.get_many([drive_path_key(node, path) for path in paths])
    held = {
        path: decode(ServedDrive, kv.value)
        for path, kv in zip(paths, stored, strict=True)
        if kv is not None
    }
    held = {path: served for path, served in held.items() if served.drive in known}
    records = await metastore.get_many([drive_key(served.drive) for served in held.values()])
    return {
        path: served
        for (path, served), kv in zip(held.items(), records, strict=True)
        # A registration at the same location is from this node's previous run, whose lease has not
        # expired yet.
        if kv is None or _is_drive_at_path(decode(DriveRecord, kv.value), node, path)
    }


def _is_drive_at_path(record: DriveRecord, node: str, path: str) -> bool:
    return (record.node, record.path) == (node, path)


async def release_drive_paths(metastore: Metastore, drives: Collection[DriveId]) -> int:
    """Free the directories of permanently lost drives for new drives, and return how many were
    freed. Raise MetastoreUnavailable on failure."""
    count = 0
    page = await metastore.range(Range(DRIVE_PATHS_PREFIX, prefix_end(DRIVE_PATHS_PREFIX)))
    for kv in page.kvs:
        if decode(ServedDrive, kv.value).drive in drives:
            count += await write_if_unchanged(metastore, kv, DeleteRange(kv.key))
    return count
