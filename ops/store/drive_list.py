"""Edits the drive list of a running store. The storage process watches it in DIR/ostraka.json."""

import os
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from ops.config.serve import DRIVES_MAX, DriveSetting
from ops.store.directory import (
    StoreDirectory,
    StoreDirectoryError,
    read_drive_identity,
    require_usable_drive,
)
from placement.ids import Slot


def with_drive(store: StoreDirectory, directory: str | Path) -> StoreDirectory:
    """Return the store with a drive added. Raises StoreDirectoryError if the path is not usable.

    Adding a listed drive changes nothing, because the storage process may not have opened it yet.
    """
    path = os.path.abspath(directory)
    if any(os.path.realpath(drive.path) == os.path.realpath(path) for drive in store.drives):
        return store
    if len(store.drives) >= DRIVES_MAX:
        raise StoreDirectoryError(
            f"this store already has the maximum of {DRIVES_MAX} drives",
            "too_many_drives",
            most=DRIVES_MAX,
        )
    slot = 1 + max(drive.slot for drive in (*store.drives, *store.removed))
    drive = DriveSetting(path, may_adopt=False, by_command=True, slot=slot)
    require_usable_drive(drive, store.cluster_id)
    if (identity := read_drive_identity(path)) and identity.slot != slot:
        raise StoreDirectoryError(
            f"{path} was a drive of this store, and its old files are still there: delete them first",
            "drive_has_old_files",
            path=path,
        )
    return replace(store, drives=(*store.drives, drive))


def without_drives(store: StoreDirectory, slots: Collection[Slot]) -> StoreDirectory:
    """Return the store with the drives in `slots` removed. Their slots are never reused."""
    removed = tuple(drive for drive in store.drives if drive.slot in slots)
    remaining = tuple(drive for drive in store.drives if drive.slot not in slots)
    return replace(store, drives=remaining, removed=(*store.removed, *removed))
