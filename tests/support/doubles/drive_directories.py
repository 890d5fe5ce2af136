"""Drive directories that contain only an identity file."""

from dataclasses import replace
from pathlib import Path

from placement.ids import DriveId, Slot
from placement.runtime.clock import SystemRandomness
from storage_node.formats.identity import IDENTITY_NAME, DriveIdentity, create_identity
from storage_node.io.files import OsFileLayer

CLUSTER_ID = b"c" * 16
KEY = bytes(32)


def format_drive(directory, cluster_id, slot, **fields):
    directory.mkdir(exist_ok=True)
    identity = DriveIdentity(cluster_id, DriveId(bytes([slot]) * 16), Slot(slot), 1, False)
    (directory / IDENTITY_NAME).write_bytes(replace(identity, **fields).encode())


def drive_in(directory: Path) -> DriveId:
    directory.mkdir()
    return create_identity(
        OsFileLayer(),
        SystemRandomness(),
        str(directory),
        cluster_id=CLUSTER_ID,
        slot=Slot(0),
        incarnation=1,
        adopted_by_drives_flag=True,
    ).drive
