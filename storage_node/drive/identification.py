"""Determines which drive a directory is, by reading, creating or restoring its identity file."""

import contextlib
import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace

from placement.ids import DriveId, Slot
from placement.runtime.clock import Randomness
from storage_node.drive.segments import list_segments, segment_path
from storage_node.formats.identity import (
    ALLOWED_IN_EMPTY_DRIVE,
    IDENTITY_NAME,
    IDENTITY_SIZE_BYTES_MAX,
    MINIO_MARKER,
    DriveFromNewerMetadata,
    DriveIdentity,
    DriveRejected,
    ForeignDriveContent,
    IdentityDamaged,
    IdentityUnverified,
    check_identity,
    create_identity,
    decode_identity,
    minio_data_message,
    read_identity,
    record_incarnation,
    rewrite_identity,
)
from storage_node.formats.layout import SEGMENTS
from storage_node.formats.metadata_mark import read_newest_mark
from storage_node.formats.segment_record import (
    SEGMENT_HEADER_SIZE_BYTES,
    decode_segment_header,
    encode_segment_header,
)
from storage_node.io.files import FileLayer, fsync_directory

log = logging.getLogger("ostraka.drive")

SEGMENT_HEADERS_MAX = 16
"""The most segment headers that are read to find out which drive a directory is."""


@dataclass(frozen=True, slots=True)
class DriveDirectory:
    """A directory to open as a drive. `expected` is the drive id that the cluster map lists for
    it.
    """

    path: str
    slot: Slot
    cluster_id: bytes
    incarnation: int
    expected: DriveId | None
    may_adopt: bool


def identify_drive(
    files: FileLayer, randomness: Randomness, directory: DriveDirectory
) -> DriveIdentity | None:
    """Return the identity of the drive in a directory, or None if the drive is missing.

    Creates or restores the identity where that is allowed. Blocks. Raises DriveRejected and
    OSError.
    """
    try:
        identity = _read_and_check_identity(files, directory)
    except DriveFromNewerMetadata:
        raise
    except DriveRejected as error:
        restored = _restore_identity(files, directory)
        if restored is None:
            raise
        log.warning("%s The identity file was restored from the drive's segments.", error)
        return restored
    if identity is not None:
        return identity
    return _create_or_adopt(files, randomness, directory)


def _read_and_check_identity(files: FileLayer, directory: DriveDirectory) -> DriveIdentity | None:
    path = directory.path
    identity = read_identity(files, path)
    if identity is None:
        return None
    try:
        check_identity(
            identity,
            path,
            cluster_id=directory.cluster_id,
            slot=directory.slot,
            incarnation=directory.incarnation,
        )
    except DriveFromNewerMetadata as error:
        if identity.has_checksum:
            raise
        raise IdentityUnverified(str(error)) from None
    unexpected = directory.expected not in (None, identity.drive, identity.replaces)
    if unexpected and not (directory.may_adopt and identity.adopted_by_drives_flag):
        raise ForeignDriveContent(
            f"{path} is not the drive that the cluster map expects at this path."
        )
    if unexpected and (restored := _restore_identity(files, directory)) is not None:
        return restored
    if identity.incarnation < directory.incarnation:
        return record_incarnation(files, path, identity, directory.incarnation)
    return identity


def _restore_identity(files: FileLayer, directory: DriveDirectory) -> DriveIdentity | None:
    """Rewrite a lost identity file and return the expected identity.

    Returns None if the segment headers do not confirm that the directory is the expected drive.
    """
    expected = directory.expected
    if expected is None or _read_id_from_segments(files, directory.path) != expected:
        return None
    identity = DriveIdentity(
        directory.cluster_id, expected, directory.slot, directory.incarnation, directory.may_adopt
    )
    rewrite_identity(files, directory.path, identity)
    fsync_directory(files, directory.path)
    return replace(identity, is_restored=True)


def _read_id_from_segments(files: FileLayer, root: str) -> DriveId | None:
    """Return the drive id in the newest segment headers, or None unless they agree on one."""
    drive_ids: set[DriveId] = set()
    try:
        segments = list_segments(files, f"{root}/{SEGMENTS}")
    except FileNotFoundError, NotADirectoryError:
        return None
    for segment in segments[-SEGMENT_HEADERS_MAX:]:
        fd = files.open(segment_path(root, segment), os.O_RDONLY)
        try:
            header = decode_segment_header(files.pread(fd, SEGMENT_HEADER_SIZE_BYTES, 0))
        finally:
            files.close(fd)
        if header is not None:
            drive_ids.add(header[0])
    return drive_ids.pop() if len(drive_ids) == 1 else None


def infer_identity(
    files: FileLayer, root: str, cluster_id: bytes, slot: Slot, *, is_managed: bool
) -> DriveIdentity | None:
    """Infer a drive's identity from its segment headers and its `ostraka.metadata` file.

    Needs neither an identity file nor a cluster map. Returns None if the headers or that file are
    missing. Raises OSError.
    """
    drive = _read_id_from_segments(files, root)
    mark = read_newest_mark(files, [root], cluster_id)
    if drive is None or mark is None:
        return None
    return DriveIdentity(cluster_id, drive, slot, mark.incarnation, is_managed)


def repair_identity(files: FileLayer, root: str, identity: DriveIdentity) -> bool:
    """Rewrite the identity file if it is damaged, and return True if so. Raises OSError.

    The file is rewritten in place, because replacing it would fail a drive that is in use.
    """
    fd = files.open(f"{root}/{IDENTITY_NAME}", os.O_RDWR)
    try:
        if not _is_damaged(files.pread(fd, IDENTITY_SIZE_BYTES_MAX, 0), root):
            return False
        log.warning("%s/%s is damaged; rewriting it", root, IDENTITY_NAME)
        data = identity.encode()
        files.pwritev(fd, [data], 0)
        files.ftruncate(fd, len(data))
        files.fdatasync(fd)
        return True
    finally:
        files.close(fd)


def _is_damaged(data: bytes, root: str) -> bool:
    try:
        return not decode_identity(data, root).has_checksum
    except IdentityDamaged:
        return True
    except DriveRejected:  # written by a newer version
        return False


def repair_segment_header(files: FileLayer, root: str, drive: DriveId, segment: int) -> bool:
    """Rewrite a segment's header if it is damaged, and return True if so. Raises OSError.

    Segment headers are needed to restore a lost identity file.
    """
    fd = files.open(segment_path(root, segment), os.O_RDWR)
    try:
        header = files.pread(fd, SEGMENT_HEADER_SIZE_BYTES, 0)
        if len(header) < SEGMENT_HEADER_SIZE_BYTES or decode_segment_header(header) is not None:
            return False
        log.warning("the header of segment %d on drive %s is damaged; rewriting it", segment, root)
        files.pwritev(fd, [encode_segment_header(drive, segment)], 0)
        return True
    finally:
        files.close(fd)


def _create_or_adopt(
    files: FileLayer, randomness: Randomness, directory: DriveDirectory
) -> DriveIdentity | None:
    path = directory.path
    if directory.expected is None:
        with contextlib.suppress(FileExistsError):
            files.mkdir(path)
        fsync_directory(files, os.path.dirname(path) or ".")
    try:
        names = files.listdir(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    if not ALLOWED_IN_EMPTY_DRIVE.issuperset(names):
        restored = _restore_identity(files, directory)
        if restored is None:
            if MINIO_MARKER in names:
                raise ForeignDriveContent(minio_data_message(path))
            raise ForeignDriveContent(f"{path} is not empty and is not an Ostraka drive.")
        log.warning("%s/%s was missing and has been restored", path, IDENTITY_NAME)
        return restored
    if directory.expected is not None and not directory.may_adopt:
        # This is probably an unmounted mount point. Never write to it, but still use the other
        # drives.
        return None
    if directory.expected is not None:
        log.warning("drive %s is empty; giving it a new identity", path)
    created = create_identity(
        files,
        randomness,
        path,
        cluster_id=directory.cluster_id,
        slot=directory.slot,
        incarnation=directory.incarnation,
        adopted_by_drives_flag=directory.may_adopt,
    )
    # Flush before creating anything else, so that a crash cannot leave a non-empty directory
    # without an identity.
    fsync_directory(files, path)
    return created


def require_usable_drives(rejections: Sequence[DriveRejected], drive_count: int) -> None:
    """Raise the first rejection if all drives were rejected, or half have unverified identities."""
    unverified = sum(isinstance(error, IdentityUnverified) for error in rejections)
    if rejections and (len(rejections) == drive_count or 2 * unverified >= drive_count):
        raise rejections[0]
