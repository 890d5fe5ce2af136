"""`ostraka admin drive out --dir`: lets a stopped store of one machine start without drives that are gone for good.

The operator's word lies in the store's marker, for each drive, until a drive is in its place again.
"""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from ops.errors import Refused
from ops.store.directory import DirectoryRefused, open_directory, write_marker
from ops.store.file_owner import act_as_owner
from placement.runtime.clock import SystemRandomness
from storage_node.formats.identity import IDENTITY_NAME


def declare_gone(path: Path, wanted: Sequence[str], *, dry_run: bool) -> list[str]:
    """All drives of the store that are given up now. Raises Refused."""
    if not (path / "ostraka.json").exists():
        raise Refused(f"{path} is no store: there is no ostraka.json")
    act_as_owner(path)
    try:
        directory = open_directory(path.absolute(), (), SystemRandomness())
    except DirectoryRefused as error:
        raise Refused(str(error)) from error
    try:
        named = {os.path.realpath(drive): drive for drive in wanted}
        drives = []
        for drive in directory.drives:
            is_named = named.pop(os.path.realpath(drive.path), None) is not None
            if is_named and os.path.exists(f"{drive.path}/{IDENTITY_NAME}"):
                raise Refused(f"the drive {drive.path} is there")
            drives.append(replace(drive, is_gone=drive.is_gone or is_named))
        if named:
            raise Refused(f"{next(iter(named.values()))} is no drive of the store {path}")
        if not dry_run:
            write_marker(replace(directory, drives=tuple(drives)))
    finally:
        os.close(directory.lock)
    return [drive.path for drive in drives if drive.is_gone]
