"""Says on a new drive that it takes the place of a dead one.

The operator's word lies on the drive itself: its identity names the drive that it replaces. The store or node
takes it into use as soon as it sees it, and a mount that fails later shows no such word.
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
"""A missing drive is looked at every second, but one that goes on failing only so often."""


class Owner(NamedTuple):
    """Of a store's files."""

    user: int
    group: int


def owner_of(path: Path | str) -> Owner:
    """Raises OSError."""
    status = os.stat(path)
    return Owner(status.st_uid, status.st_gid)


def owner_of_store(folder: Path) -> Owner:
    """By its marker: on Kubernetes the folder itself is a volume of root. Raises OSError."""
    return owner_of(folder / MigrationStage.SERVED.value)


class DeadDrive(NamedTuple):
    """The drive whose place is to be taken. `condition` is what is told of it."""

    drive: DriveId
    slot: Slot
    condition: str
    cluster_id: bytes
    owner: Owner


class _FilesOf(RealFiles):
    """Files of another user from the moment they are made, for root: a command that is killed leaves
    none that the store cannot read."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner

    def open(self, path: str, flags: int) -> int:
        """See FileLayer."""
        descriptor = super().open(path, flags)
        if flags & os.O_CREAT:
            os.fchown(descriptor, *self._owner)
        return descriptor


class AdoptionRefused(OperationFailed):
    """The folder cannot take a drive's place; the message is one sentence."""


def not_taken(reason: str) -> AdoptionRefused:
    """After so long a time."""
    return AdoptionRefused(
        f"the drive is not taken into use yet: {reason or 'its log says why'}", "adoption_timed_out"
    )


def slot_of(store: StoreDirectory, folder: Path) -> Slot:
    """Which of the store's drives lies there. Raises AdoptionRefused."""
    wanted = os.path.realpath(folder)
    for drive in store.drives:
        if os.path.realpath(drive.path) != wanted:
            continue
        if drive.may_adopt:
            raise AdoptionRefused(
                f"{folder} is a folder that `ostraka serve` made, not a --drive:"
                " it is filled again by itself when it is empty",
                "drive_self_created",
                path=str(folder),
            )
        return Slot(drive.slot)
    raise AdoptionRefused(
        f"{folder} is no drive of the store {store.path}", "not_a_drive", path=str(folder)
    )


def prepare(folder: Path, dead: DeadDrive, *, no_mount: bool) -> DriveId:
    """Say on the empty drive that it replaces the dead one; its id. Raises AdoptionRefused."""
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
    """Raise AdoptionRefused unless the folder is a new drive, and the old one is gone. Raises OSError."""
    if dead.condition in USABLE_CONDITIONS:
        raise AdoptionRefused(
            f"the drive {folder} is there, and in use", "drive_already_in_use", path=str(folder)
        )
    if not folder.is_dir():
        raise AdoptionRefused(
            f"{folder} is no folder: mount the new drive there first",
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
            f"nothing is mounted at {folder}: mount the new drive first (or say --no-mount, if this"
            " drive never was a mount)",
            "successor_not_mounted",
            path=str(folder),
        )
    if os.geteuid() != 0 and not _is_theirs(folder, dead.owner):
        raise AdoptionRefused(
            f"{folder} does not belong to the store's user: run this as root, who gives it to them",
            "drive_not_writable",
            path=str(folder),
        )


def _is_theirs(folder: Path, owner: Owner) -> bool:
    """Whether the store's user may write there. On Kubernetes volumes are root's, and their group's to write."""
    if os.geteuid() == owner.user:
        return os.access(folder, os.W_OK | os.X_OK)
    return folder.stat().st_uid == owner.user


def _identify(folder: Path, dead: DeadDrive) -> DriveIdentity:
    """Give the drive its identity, durably, and the drive to the store's user."""
    if folder.stat().st_uid != dead.owner.user and os.geteuid() != dead.owner.user:
        os.chown(folder, *dead.owner)
    files = RealFiles() if os.geteuid() == dead.owner.user else _FilesOf(dead.owner)
    identity = create_identity(
        files,
        SystemRandomness(),
        str(folder),
        cluster_id=dead.cluster_id,
        slot=dead.slot,
        incarnation=0,  # who takes it into use raises it
        adopted_by_drives_flag=False,
        replaces=dead.drive,
    )
    fsync_directory(files, str(folder))
    return identity
