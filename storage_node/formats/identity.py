"""A drive's identity file, which records its cluster, slot and drive id."""

import json
from dataclasses import dataclass, field, replace
from typing import Any

from placement.ids import DriveId, Slot
from placement.runtime.clock import Randomness
from storage_node.formats.checked_fields import has_checksum, has_valid_checksum, with_checksum
from storage_node.io.files import FileLayer, read_small_file, write_atomically

IDENTITY_NAME = "ostraka.drive"
ALLOWED_IN_EMPTY_DRIVE = frozenset({"lost+found", f"{IDENTITY_NAME}.new"})
"""The names that a directory may contain and still count as an empty drive."""
MINIO_MARKER = ".minio.sys"
FORMAT_VERSION = 1
IDENTITY_SIZE_BYTES_MAX = 64 << 10


class DriveRejected(Exception):
    """A directory must not be used as the requested drive. The message is for the operator."""


class IdentityDamaged(DriveRejected):
    """A drive's identity file is corrupt. Only that drive stays offline."""


class IdentityUnverified(IdentityDamaged):
    """An identity file has no checksum and holds an unexpected value, possibly from a bit flip.

    If at least half of the drives have this error, it is not a bit flip, and the node does not
    start.
    """


class ForeignDriveContent(DriveRejected):
    """A drive's directory contains another drive or unrelated files.

    If the cluster map expects a drive there, only that drive stays offline.
    """


class DriveFromNewerMetadata(DriveRejected):
    """The drive belongs to a store whose metadata has since been rebuilt, restored or moved."""


@dataclass(frozen=True, slots=True)
class DriveIdentity:
    """The contents of a drive's `ostraka.drive` file.

    - `adopted_by_drives_flag`: `--drives N` created the directory, so it may get a new identity if
      it is found empty.
    - `replaces`: the drive that an operator replaced with this one.
    - `has_checksum`: the file had a valid checksum. Version 0.1.0 wrote none.
    - `is_restored`: the file was damaged or missing and has been rewritten.
    """

    cluster_id: bytes
    drive: DriveId
    slot: Slot
    incarnation: int
    adopted_by_drives_flag: bool
    replaces: DriveId | None = None
    has_checksum: bool = field(default=True, compare=False)
    is_restored: bool = field(default=False, compare=False)

    def encode(self) -> bytes:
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


def minio_data_message(path: str) -> str:
    """Return the error message for a directory that contains `MINIO_MARKER`."""
    return (
        f"{path} holds MinIO's data ({MINIO_MARKER}), which Ostraka cannot use in place: choose a "
        "directory outside it, keep MinIO running, and copy the data with `ostraka import MINIO_URL`"
    )


def decode_identity(data: bytes, path: str) -> DriveIdentity:
    """Parse an identity file. Raises IdentityDamaged if corrupt, or DriveRejected if too new."""
    damaged = IdentityDamaged(f"{path}/{IDENTITY_NAME} is damaged and cannot be read.")
    try:
        fields: dict[str, Any] = json.loads(data)
        min_reader_version = int(fields["min_reader_version"])
        is_checked = has_checksum(fields)
    except ValueError, KeyError, TypeError, RecursionError:
        raise damaged from None
    if is_checked and not has_valid_checksum(fields):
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
    except ValueError, KeyError, TypeError:
        raise damaged from None


def read_identity(files: FileLayer, path: str) -> DriveIdentity | None:
    try:
        data = read_small_file(files, f"{path}/{IDENTITY_NAME}", IDENTITY_SIZE_BYTES_MAX)
    except FileNotFoundError, NotADirectoryError:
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
    """Write a new identity into an existing directory, which the caller must flush."""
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
    """Replace the identity file, adding a checksum. It is durable once the directory is flushed."""
    write_atomically(files, path, IDENTITY_NAME, identity.encode())
    return replace(identity, has_checksum=True)


def record_incarnation(
    files: FileLayer, path: str, identity: DriveIdentity, incarnation: int
) -> DriveIdentity:
    """Record a newer metadata generation on the drive, so that older metadata rejects it."""
    return rewrite_identity(files, path, replace(identity, incarnation=incarnation))


def check_identity(
    identity: DriveIdentity, path: str, *, cluster_id: bytes, slot: Slot, incarnation: int
) -> None:
    """Raise DriveRejected if the drive belongs to another cluster or slot, or to newer metadata."""
    if identity.cluster_id != cluster_id:
        raise ForeignDriveContent(f"The drive {path} belongs to another cluster.")
    if identity.slot != slot:
        raise ForeignDriveContent(
            f"The drive {path} is drive {identity.slot + 1} of this store, not drive {slot + 1}. "
            "Check whether the drives were swapped."
        )
    if identity.incarnation > incarnation:
        raise DriveFromNewerMetadata(
            f"The drive {path} belongs to newer metadata: the store has since been rebuilt, restored "
            "or moved to a cluster. Use the drive with that newer store."
        )
