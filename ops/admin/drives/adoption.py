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
from storage_node.drive.supervisor import REOPEN_SECONDS_MAX
from storage_node.formats.identity import ALLOWED_IN_EMPTY_DRIVE, DriveIdentity, create_identity
from storage_node.io.files import RealFiles, fsync_directory

TAKEN_SECONDS = REOPEN_SECONDS_MAX + 30.0
"""How long to wait for a prepared drive to be used. A drive that keeps failing is retried
rarely.
"""


class Owner(NamedTuple):
    """The user and group ids that own a store's files."""

    user: int
    group: int


def owner_of(path: Path | str) -> Owner:
    status = os.stat(path)
    return Owner(status.st_uid, status.st_gid)


def owner_of_store(folder: Path) -> Owner:
    """Return the owner of a store's marker file. On Kubernetes the directory itself is root's."""
    return owner_of(folder / MigrationStage.SERVED.value)


class DeadDrive(NamedTuple):
    """A drive that is to be replaced. `condition` is what its node reports."""

    drive: DriveId
    slot: Slot
    condition: str
    cluster_id: bytes
    owner: Owner


class _FilesOf(RealFiles):
    """Creates files for another user when run as root.

    Each file is handed over as it is created, so that a killed command leaves no file that the
    store cannot read.
    """

    def __init__(self, owner: Owner) -> None:
        self._owner = owner

    def open(self, path: str, flags: int) -> int:
        descriptor = super().open(path, flags)
        if flags & os.O_CREAT:
            os.fchown(descriptor, *self._owner)
        return descriptor


class AdoptionRefused(OperationFailed):
    """A directory cannot replace the dead drive. The message tells the operator why."""


def not_taken(reason: str) -> AdoptionRefused:
    """Return the error for a prepared drive that is still not in use after the timeout."""
    return AdoptionRefused(
        f"the drive is not in use yet: {reason or 'see the log of its store or node'}",
        "adoption_timed_out",
    )


def slot_of(store: StoreDirectory, folder: Path) -> Slot:
    """Return the slot of the store's drive at this path. Raises AdoptionRefused."""
    wanted = os.path.realpath(folder)
    for drive in store.drives:
        if os.path.realpath(drive.path) != wanted:
            continue
        if drive.may_adopt:
            raise AdoptionRefused(
                f"{folder} was created by `ostraka serve`, not given with --drive: it is refilled "
                "automatically when it is empty",
                "drive_self_created",
                path=str(folder),
            )
        return Slot(drive.slot)
    raise AdoptionRefused(
        f"{folder} is not a drive of the store {store.path}", "not_a_drive", path=str(folder)
    )


def prepare(folder: Path, dead: DeadDrive, *, no_mount: bool) -> DriveId:
    """Mark an empty drive as the dead drive's successor and return its id. Raises
    AdoptionRefused.
    """
    try:
        refuse_unfit(folder, dead, no_mount=no_mount)
        return _identify(folder, dead).drive
    except OSError as error:
        raise AdoptionRefused(
            f"{folder} cannot be written to: {error.strerror}",
            "drive_not_writable",
            path=str(folder),
        ) from error


def refuse_unfit(folder: Path, dead: DeadDrive, *, no_mount: bool) -> None:
    """Raise AdoptionRefused unless the old drive is offline and the directory is an empty, writable
    mount. Raises OSError.
    """
    if dead.condition in USABLE_CONDITIONS:
        raise AdoptionRefused(
            f"the drive {folder} is online and in use", "drive_already_in_use", path=str(folder)
        )
    if not folder.is_dir():
        raise AdoptionRefused(
            f"{folder} is not a directory: mount the new drive there first",
            "not_a_directory",
            path=str(folder),
        )
    names = {entry.name for entry in folder.iterdir()}
    if names - ALLOWED_IN_EMPTY_DRIVE:
        raise AdoptionRefused(
            f"{folder} is not empty: a new drive is needed", "drive_not_empty", path=str(folder)
        )
    if not no_mount and not is_mount_point(folder):
        raise AdoptionRefused(
            f"nothing is mounted at {folder}: mount the new drive first (or use --no-mount if "
            "this drive never was a mount point)",
            "successor_not_mounted",
            path=str(folder),
        )
    if os.geteuid() != 0 and not _is_theirs(folder, dead.owner):
        raise AdoptionRefused(
            f"{folder} does not belong to the store's user: run this command as root to change "
            "its owner",
            "drive_not_writable",
            path=str(folder),
        )


def _is_theirs(folder: Path, owner: Owner) -> bool:
    """Return whether the store's user may write to the directory.

    On Kubernetes a volume belongs to root and is writable by its group.
    """
    if os.geteuid() == owner.user:
        return os.access(folder, os.W_OK | os.X_OK)
    return folder.stat().st_uid == owner.user


def _identify(folder: Path, dead: DeadDrive) -> DriveIdentity:
    """Give the drive to the store's user, and write its identity file durably."""
    if folder.stat().st_uid != dead.owner.user and os.geteuid() != dead.owner.user:
        os.chown(folder, *dead.owner)
    files = RealFiles() if os.geteuid() == dead.owner.user else _FilesOf(dead.owner)
    identity = create_identity(
        files,
        SystemRandomness(),
        str(folder),
        cluster_id=dead.cluster_id,
        slot=dead.slot,
        incarnation=0,  # the process that opens the drive raises it
        adopted_by_drives_flag=False,
        replaces=dead.drive,
    )
    fsync_directory(files, str(folder))
    return identity
