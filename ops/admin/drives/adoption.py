"""Prepares an empty drive to replace a dead one.

The operator's decision is stored on the new drive: its identity file names the drive that it
replaces. The store or node uses the drive as soon as it sees that file. A failed mount has no such
file, so it is never mistaken for a replacement.
"""

import os
from pathlib import Path
from typing import NamedTuple

from ops.errors import OperationFailed
from ops.runtime.mounts import is_mount_point
from ops.store.directory import MigrationStage, StoreDirectory
from ops.store.drive_reports import USABLE_CONDITIONS
from placement.ids import DriveId, Slot
from placement.runtime.clock import SystemRandomness
from placement.runtime.paths import is_directory
from storage_node.drive.supervisor import REOPEN_SECONDS_MAX
from storage_node.formats.identity import ALLOWED_IN_EMPTY_DRIVE, DriveIdentity, create_identity
from storage_node.io.files import OsFileLayer, fsync_directory

ADOPTION_TIMEOUT_SECONDS = REOPEN_SECONDS_MAX + 30.0
"""How long to wait for a replacement drive to come online. A drive that keeps failing is retried
rarely.
"""


class FileOwner(NamedTuple):
    """The user and group ids that own a store's files."""

    user: int
    group: int


def read_file_owner(path: Path | str) -> FileOwner:
    status = os.stat(path)
    return FileOwner(status.st_uid, status.st_gid)


def owner_of_store(path: Path) -> FileOwner:
    """Return the owner of a store's marker file. On Kubernetes the directory itself is root's."""
    return read_file_owner(path / MigrationStage.SERVED.value)


class DeadDrive(NamedTuple):
    """A drive that is to be replaced. `condition` is what its node reports."""

    drive: DriveId
    slot: Slot
    condition: str
    cluster_id: bytes
    owner: FileOwner


class _OwnerSettingFileOps(OsFileLayer):
    """File operations that give each new file to the store's user when run as root.

    The owner is set as each file is created, so that a killed command leaves no file that the store
    cannot read.
    """

    def __init__(self, owner: FileOwner) -> None:
        self._owner = owner

    def open(self, path: str, flags: int) -> int:
        descriptor = super().open(path, flags)
        if flags & os.O_CREAT:
            os.fchown(descriptor, *self._owner)
        return descriptor


class DriveReplacementError(OperationFailed):
    """A directory cannot replace the dead drive. The message tells the operator why."""


def replacement_timeout_error(reason: str) -> DriveReplacementError:
    """Return the error for a prepared drive that is still not in use after the timeout."""
    return DriveReplacementError(
        f"the drive is not in use yet: {reason or 'see the log of its store or node'}",
        "adoption_timed_out",
    )


def drive_slot_at(store: StoreDirectory, path: Path) -> Slot:
    """Return the cluster map's number for the drive at this path. Raises DriveReplacementError."""
    wanted = os.path.realpath(path)
    for drive in store.drives:
        if os.path.realpath(drive.path) != wanted:
            continue
        if drive.may_adopt:
            raise DriveReplacementError(
                f"{path} was created by `ostraka serve`, not given with --drive: it is refilled "
                "automatically when it is empty",
                "drive_self_created",
                path=str(path),
            )
        return Slot(drive.slot)
    raise DriveReplacementError(
        f"{path} is not a drive of the store {store.path}", "not_a_drive", path=str(path)
    )


def recreate_directory(store: StoreDirectory, path: str, *, dry_run: bool) -> None:
    """Create the missing directory of a drive that `serve` created. Raises DriveReplacementError.

    The directory of any other drive is never created, because that could hide a failed mount.
    """
    if not any(drive.may_adopt and drive.path == path for drive in store.drives):
        raise DriveReplacementError(
            f"{path} was not created by `ostraka serve`: mount a drive there and adopt it",
            "drive_not_self_created",
        )
    if os.path.lexists(path):
        raise DriveReplacementError(f"{path} already exists", "directory_exists", path=path)
    if dry_run:
        return
    files = OsFileLayer()
    try:
        files.mkdir(path)
        fsync_directory(files, os.path.dirname(path))
    except OSError as error:
        raise DriveReplacementError(
            f"{path} cannot be created: {error.strerror}", "directory_not_created", path=path
        ) from error


def prepare_replacement_drive(path: Path, dead: DeadDrive, *, no_mount: bool) -> DriveId:
    """Mark an empty drive as a replacement, and return its id. Raises DriveReplacementError."""
    try:
        require_usable_replacement(path, dead, no_mount=no_mount)
        return _write_identity(path, dead).drive
    except OSError as error:
        raise DriveReplacementError(
            f"{path} cannot be written to: {error.strerror}", "drive_not_writable", path=str(path)
        ) from error


def require_usable_replacement(path: Path, dead: DeadDrive, *, no_mount: bool) -> None:
    """Raise DriveReplacementError unless the old drive is offline and `path` is an empty, writable mount.

    Also raises OSError.
    """
    if dead.condition in USABLE_CONDITIONS:
        raise DriveReplacementError(
            f"the drive {path} is online and in use", "drive_already_in_use", path=str(path)
        )
    if not is_directory(path):
        raise DriveReplacementError(
            f"{path} is not a directory: mount the new drive there first",
            "not_a_directory",
            path=str(path),
        )
    names = {entry.name for entry in path.iterdir()}
    if names - ALLOWED_IN_EMPTY_DRIVE:
        raise DriveReplacementError(
            f"{path} is not empty: a new drive is needed", "drive_not_empty", path=str(path)
        )
    if not no_mount and not is_mount_point(path):
        raise DriveReplacementError(
            f"nothing is mounted at {path}: mount the new drive first (or use --no-mount if "
            "this drive never was a mount point)",
            "successor_not_mounted",
            path=str(path),
        )
    if os.geteuid() != 0 and not _is_writable_by(path, dead.owner):
        raise DriveReplacementError(
            f"{path} does not belong to the store's user: run this command as root to change "
            "its owner",
            "drive_not_writable",
            path=str(path),
        )


def _is_writable_by(path: Path, owner: FileOwner) -> bool:
    """Return whether the store's user may write to the directory.

    On Kubernetes a volume belongs to root and is writable by its group.
    """
    if os.geteuid() == owner.user:
        return os.access(path, os.W_OK | os.X_OK)
    return path.stat().st_uid == owner.user


def _write_identity(path: Path, dead: DeadDrive) -> DriveIdentity:
    """Make the store's user the owner of the drive, and write its identity file durably."""
    if path.stat().st_uid != dead.owner.user and os.geteuid() != dead.owner.user:
        os.chown(path, *dead.owner)
    files = OsFileLayer() if os.geteuid() == dead.owner.user else _OwnerSettingFileOps(dead.owner)
    identity = create_identity(
        files,
        SystemRandomness(),
        str(path),
        cluster_id=dead.cluster_id,
        slot=dead.slot,
        incarnation=0,  # the process that opens the drive raises it
        adopted_by_drives_flag=False,
        replaces=dead.drive,
    )
    fsync_directory(files, str(path))
    return identity
