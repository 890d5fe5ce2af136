"""Decides which drive a cluster node expects at each path, and replaces dead drives."""

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from ops.errors import OperationFailed, convert_errors
from ops.store.drive_matching import DriveMismatch, require_distinct_directories
from ops.store.drive_probe import DriveDirectoryProbe, probe_drives, run_on_drives
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId, Slot
from placement.map_changes import replace
from placement.membership.drive_paths import expected_drives
from placement.membership.records import DriveRecord, ServedDrive
from placement.metastore.interface import Metastore
from placement.runtime.paths import is_directory
from storage_node.drive.lock import in_use_message, is_drive_locked
from storage_node.drive.supervisor import DriveConfig
from storage_node.formats.identity import (
    DriveIdentity,
    DriveRejected,
    IdentityDamaged,
    read_identity,
)
from storage_node.io.files import OsFileLayer

UNASSIGNED_SLOT = Slot(0xFFFF_FFFF)
"""The placeholder slot in a new drive's identity file. The cluster map has the real slot."""

log = logging.getLogger("ostraka.node")


@dataclass(frozen=True, slots=True)
class PreviousDrives:
    """The cluster's records of the drives that a node served before this start.

    `by_path` has the drive that the node last served at each path, if the cluster still needs it.
    `mapped` has all drives of the cluster map.
    """

    by_path: Mapping[str, ServedDrive]
    mapped: Collection[DriveId]


class DriveReplacer:
    """Records in the cluster map that a new drive of this node replaces a dead drive."""

    def __init__(self, metastore: Metastore, node: str, host: str, zone: str) -> None:
        self._maps = MapStore(metastore)
        self._node, self._host, self._zone = node, host, zone

    async def replace_drive(self, _: Slot, old: DriveId, new: DriveId) -> None:
        """Replace `old` with `new` in the map, so that its shards are rebuilt on `new`."""
        record = DriveRecord(
            drive=new,
            node=self._node,
            address="",
            host=self._host,
            zone=self._zone,
            path="",
            condition="",
            capacity_bytes=0,
        )

        def edit(cluster_map: ClusterMap) -> ClusterMap:
            known = {drive.drive_id for drive in cluster_map.drives}
            return (
                replace(cluster_map, old, record)
                if old in known and new not in known
                else cluster_map
            )

        try:
            await self._maps.change(edit)
        except OperationFailed as error:
            raise MetastoreUnavailable(str(error)) from error
        log.info("drive %s replaces drive %s", new.hex()[:12], old.hex()[:12])


async def read_cluster_id(paths: Sequence[str]) -> bytes:
    """Return the cluster id on most of the drives, or b"" if all are new or unreadable."""
    probes = await asyncio.to_thread(probe_drives, paths)
    votes = Counter(probe.identity.cluster_id for probe in probes.values() if probe.identity)
    return votes.most_common(1)[0][0] if votes else b""


async def read_previous_drives(
    membership: Metastore, metastore: Metastore, name: str, paths: Sequence[str]
) -> PreviousDrives:
    """Look up which drives this node last served at these paths."""
    cluster_map, _ = await MapStore(metastore).current()
    mapped = frozenset(drive.drive_id for drive in cluster_map.drives) if cluster_map else ()
    return PreviousDrives(await expected_drives(membership, cluster_map, name, paths), mapped)


async def configure_drives(
    paths: Sequence[str], previous: PreviousDrives
) -> tuple[DriveConfig, ...]:
    """Return the configuration of the drive that is present or expected at each path."""
    probes = await asyncio.to_thread(probe_drives, paths)
    _require_no_duplicates(probes)
    responsive = [path for path, probe in probes.items() if probe.is_responsive]
    for path, is_used in (
        await asyncio.to_thread(run_on_drives, is_drive_locked, responsive)
    ).items():
        if is_used:
            raise OperationFailed(in_use_message(path))
    identities: dict[str, DriveIdentity | None] = {}
    for path, probe in probes.items():
        try:
            identities[path] = await asyncio.to_thread(_read_drive_identity, path, probe)
        except DriveRejected as error:
            raise OperationFailed(str(error)) from error
        except _DriveUnreadable as error:
            # Probably a missing mount or a dead drive. The other drives are served anyway.
            if path in previous.by_path:
                identities[path] = None
            else:
                log.error("%s. The drive is not used until the node restarts", error)  # noqa: TRY400
    if not any(probes[path].inode for path in identities):
        raise OperationFailed(
            "none of the --drive directories is accessible. Check that the drives are mounted"
        )
    missing = _missing_drives(identities, previous.by_path)
    return tuple(_configure_drive(*found, missing, previous.mapped) for found in identities.items())


def _require_no_duplicates(probes: Mapping[str, DriveDirectoryProbe]) -> None:
    """Raise OperationFailed if one drive is given twice, or together with a copy of it."""
    with convert_errors(DriveMismatch, to=OperationFailed):
        require_distinct_directories(list(probes), probes)
    paths_by_id: dict[DriveId, str] = {}
    for path, probe in probes.items():
        if probe.identity and (first := paths_by_id.setdefault(probe.identity.drive, path)) != path:
            raise OperationFailed(
                f"{first} and {path} have the same drive ID, so one is a copy of the other. Keep "
                "the one that the cluster used last, and unmount or move the other"
            )


def _missing_drives(
    identities: Mapping[str, DriveIdentity | None], by_path: Mapping[str, ServedDrive]
) -> dict[str, ServedDrive]:
    """Return the drive to wait for at each path whose drive is missing.

    A path whose drive is now mounted elsewhere is free for a new drive, unless that drive took the
    path of a missing one. Then the mounts were swapped, and the missing drive belongs at the
    vacated path.
    """
    here = {identity.drive for identity in identities.values() if identity is not None}
    missing = {path: served for path, served in by_path.items() if served.drive not in here}
    displaced = [
        served
        for path, served in missing.items()
        if (found := identities.get(path)) is not None and found.replaces != served.drive
    ]
    vacated = [path for path in by_path if path not in missing and identities.get(path) is None]
    return missing | dict(zip(vacated, displaced, strict=False))


class _DriveUnreadable(Exception):
    """A drive's directory or identity file cannot be read at the moment."""


def _read_drive_identity(path: str, probe: DriveDirectoryProbe) -> DriveIdentity | None:
    """Read a drive's identity, or return None for a directory that has none."""
    if not probe.is_responsive:
        raise _DriveUnreadable(f"drive {path} does not respond")
    try:
        if not is_directory(Path(path)):
            raise _DriveUnreadable(f"drive {path} is not a directory")
        return read_identity(OsFileLayer(), path)
    except IdentityDamaged as error:  # the drive's segments may still identify it
        raise _DriveUnreadable(str(error)) from error
    except OSError as error:
        raise _DriveUnreadable(f"drive {path} cannot be read: {error.strerror}") from error


def _configure_drive(
    path: str,
    identity: DriveIdentity | None,
    missing: Mapping[str, ServedDrive],
    mapped: Collection[DriveId],
) -> DriveConfig:
    """Configure one path. An empty directory becomes a new drive, unless one is expected."""
    if identity is not None:
        old = identity.replaces
        takes_over = old is not None and old in mapped and identity.drive not in mapped
        expected = old if takes_over else identity.drive
        return DriveConfig(identity.slot, path, may_adopt=False, expected=expected)
    served = missing.get(path)
    if served is None:
        return DriveConfig(UNASSIGNED_SLOT, path, may_adopt=False)
    log.error("%s", _missing_drive_message(path, served.drive))
    return DriveConfig(served.slot, path, may_adopt=False, expected=served.drive)


def _missing_drive_message(path: str, drive: DriveId) -> str:
    name = drive.hex()[:12]
    return (
        f"drive {path} is not used: it is empty or missing, but the cluster map still has drive "
        f"{name}, which this node served from there. If the mount failed, mount it, and the node "
        "uses it again. If the drive is permanently lost, mount a new one there and run `ostraka "
        f"admin drive adopt {path}`"
    )
