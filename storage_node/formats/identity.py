"""A drive's identity file: cluster, slot and drive id."""

import json
from dataclasses import dataclass, field, replace
from typing import Any

from placement.ids import DriveId, Slot
from placement.runtime.clock import Randomness
from storage_node.formats.checked_fields import has_checksum, is_intact, with_checksum
from storage_node.io.files import FileLayer, read_small_file, write_atomically

IDENTITY_NAME = "ostraka.drive"
ALLOWED_IN_EMPTY_DRIVE = frozenset({"lost+found", f"{IDENTITY_NAME}.new"})
"""What may lie in the folder of a new drive."""
FORMAT_VERSION = 1
IDENTITY_SIZE_BYTES_MAX = 64 << 10


class DriveRejected(Exception):
    """The folder may not be used as this drive; the message is one sentence for the operator."""


class IdentityDamaged(DriveRejected):
    """What the identity file says cannot be relied on: the drive stays out, the others do not."""


class IdentityUnverified(IdentityDamaged):
    """The file has no checksum, and says what a flipped bit may have made of it: if many drives say the
    same, it is true."""


class ForeignContent(DriveRejected):
    """Another drive, or files of somebody else, lie in the folder: where the map names the drive that is
    missed there, that one stays out, the others do not."""


class LaterIncarnation(DriveRejected):
    """The drive has served a later life of the metadata than the one that is there."""


@dataclass(frozen=True, slots=True)
class DriveIdentity:
    """What `ostraka.drive` says. `adopted_by_drives_flag`: made by `--drives N`, so that the folder
    may be adopted again, under a new identity, when it comes back empty. `replaces`: the drive whose
    place this one takes, by an operator's word. `has_checksum`: the file has a checksum, which held; those
    that version 0.1.0 wrote have none. `is_restored`: the file was damaged or gone, and is written anew."""

    cluster_id: bytes
    drive: DriveId
    slot: Slot
    incarnation: int
    adopted_by_drives_flag: bool
    replaces: DriveId | None = None
    has_checksum: bool = field(default=True, compare=False)
    is_restored: bool = field(default=False, compare=False)

    def encode(self) -> bytes:
        """JSON, so that a person can read it, with a checksum over all of it."""
        fields: dict[str, Any] = {
            "format_version": FORMAT_VERSION,
            "min_reader_version": FORMAT_VERSION,
            "cluster_id": self.cluster_id.hex(),
            "drive_id": self.drive.hex(),
            "slot": self.slot,
            "incarnation": self.incarnation,
            "adopted_by_drives_flag": self.adopted_by_drives_flag,
        }
        if self.replaces is not None:
            fields["replaces"] = self.replaces.hex()
        return (json.dumps(with_checksum(fields), indent=1) + "\n").encode()


def decode_identity(data: bytes, path: str) -> DriveIdentity:
    """Raises DriveRefused for what is not an identity this program can read, IdentityDamaged among it."""
    damaged = IdentityDamaged(f"{path}/{IDENTITY_NAME} is damaged and cannot be read.")
    try:
        fields: dict[str, Any] = json.loads(data)
        min_reader_version = int(fields["min_reader_version"])
        is_checked = has_checksum(fields)
    except (ValueError, KeyError, TypeError, RecursionError):
        raise damaged from None
    if is_checked and not is_intact(fields):
        raise damaged
    if min_reader_version > FORMAT_VERSION:
        raise DriveRejected(f"The drive {path} was written by a newer version of Ostraka.")
    try:
        return DriveIdentity(
            bytes.fromhex(fields["cluster_id"]),
            DriveId(bytes.fromhex(fields["drive_id"])),
            Slot(int(fields["slot"])),
            int(fields["incarnation"]),
            bool(fields["adopted_by_drives_flag"]),
            DriveId(bytes.fromhex(fields["replaces"])) if "replaces" in fields else None,
            is_checked,
        )
    except (ValueError, KeyError, TypeError):
        raise damaged from None


def read_identity(files: FileLayer, path: str) -> DriveIdentity | None:
    """The identity in that folder; None when there is no such file (or folder)."""
    try:
        data = read_small_file(files, f"{path}/{IDENTITY_NAME}", IDENTITY_SIZE_BYTES_MAX)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return decode_identity(data, path)


def create_identity(
    files: FileLayer,
    randomness: Randomness,
    path: str,
    *,
    cluster_id: bytes,
    slot: Slot,
    incarnation: int,
    adopted_by_drives_flag: bool,
    replaces: DriveId | None = None,
) -> DriveIdentity:
    """Give an existing folder a new identity; durable once the folder is flushed."""
    identity = DriveIdentity(
        cluster_id,
        DriveId(randomness.token(16)),
        slot,
        incarnation,
        adopted_by_drives_flag,
        replaces,
    )
    write_atomically(files, path, IDENTITY_NAME, identity.encode())
    return identity


def rewrite_identity(files: FileLayer, path: str, identity: DriveIdentity) -> DriveIdentity:
    """Write an identity down anew, with its checksum; durable once the folder is flushed."""
    write_atomically(files, path, IDENTITY_NAME, identity.encode())
    return replace(identity, has_checksum=True)


def raise_incarnation(
    files: FileLayer, path: str, identity: DriveIdentity, incarnation: int
) -> DriveIdentity:
    """Write down that the drive has seen a later life of the metadata: an earlier one refuses it."""
    return rewrite_identity(files, path, replace(identity, incarnation=incarnation))


def check_identity(
    identity: DriveIdentity, path: str, *, cluster_id: bytes, slot: Slot, incarnation: int
) -> None:
    """Raise DriveRefused unless the drive belongs to this cluster and this slot."""
    if identity.cluster_id != cluster_id:
        raise ForeignContent(f"The drive {path} belongs to another cluster.")
    if identity.slot != slot:
        raise ForeignContent(
            f"The drive {path} is drive {identity.slot + 1} of this store, not drive {slot + 1}: "
            "it seems that drives were swapped."
        )
    if identity.incarnation > incarnation:
        raise LaterIncarnation(
            f"The drive {path} has seen a later incarnation of the metadata than this one."
        )
