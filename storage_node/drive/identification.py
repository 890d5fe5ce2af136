"""Whose a drive's folder is: its identity is read, made, or restored from what the drive itself says."""

import contextlib
import logging
import os
from dataclasses import dataclass, replace

from placement.ids import DriveId, Slot
from placement.runtime.clock import Randomness
from storage_node.drive.segments import list_segments, segment_name
from storage_node.formats.identity import (
    ALLOWED_IN_EMPTY_DRIVE,
    IDENTITY_NAME,
    IDENTITY_SIZE_BYTES_MAX,
    DriveIdentity,
    DriveRejected,
    ForeignContent,
    IdentityDamaged,
    IdentityUnverified,
    LaterIncarnation,
    check_identity,
    create_identity,
    decode_identity,
    raise_incarnation,
    read_identity,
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
"""So many headers are read at most to learn whose a folder is."""


@dataclass(frozen=True, slots=True)
class DriveDirectory:
    """A folder that shall be the drive of a slot. `expected`: whom the cluster map names there."""

    path: str
    slot: Slot
    cluster_id: bytes
    incarnation: int
    expected: DriveId | None
    may_adopt: bool


def identify(
    files: FileLayer, randomness: Randomness, folder: DriveDirectory
) -> DriveIdentity | None:
    """Whose folder it is, making or adopting it where that is allowed; None when it is missing.
    Blocks. Raises DriveRefused and OSError."""
    try:
        identity = _read_and_check(files, folder)
    except LaterIncarnation:
        raise
    except DriveRejected as error:
        restored = _restore_identity(files, folder)
        if restored is None:
            raise
        log.warning("%s Its segments say whose it is: the file is written anew.", error)
        return restored
    if identity is not None:
        return identity
    return _create_or_adopt(files, randomness, folder)


def _read_and_check(files: FileLayer, folder: DriveDirectory) -> DriveIdentity | None:
    path = folder.path
    identity = read_identity(files, path)
    if identity is None:
        return None
    try:
        check_identity(
            identity,
            path,
            cluster_id=folder.cluster_id,
            slot=folder.slot,
            incarnation=folder.incarnation,
        )
    except LaterIncarnation as error:
        if identity.has_checksum:
            raise
        raise IdentityUnverified(str(error)) from None
    unexpected = folder.expected not in (None, identity.drive, identity.replaces)
    if unexpected and not (folder.may_adopt and identity.adopted_by_drives_flag):
        raise ForeignContent(f"{path} is not the drive that the cluster map names there.")
    if unexpected and (restored := _restore_identity(files, folder)) is not None:
        return restored
    if identity.incarnation < folder.incarnation:
        return raise_incarnation(files, path, identity, folder.incarnation)
    return identity


def _restore_identity(files: FileLayer, folder: DriveDirectory) -> DriveIdentity | None:
    """The identity of the expected drive, written anew, if the drive's segments name it."""
    expected = folder.expected
    if expected is None or _read_id_from_segments(files, folder.path) != expected:
        return None
    identity = DriveIdentity(
        folder.cluster_id, expected, folder.slot, folder.incarnation, folder.may_adopt
    )
    rewrite_identity(files, folder.path, identity)
    fsync_directory(files, folder.path)
    return replace(identity, is_restored=True)


def _read_id_from_segments(files: FileLayer, root: str) -> DriveId | None:
    """The drive that the headers of its segments name, if they all name one."""
    named: set[DriveId] = set()
    try:
        segments = list_segments(files, f"{root}/{SEGMENTS}")
    except (FileNotFoundError, NotADirectoryError):
        return None
    for segment in segments[-SEGMENT_HEADERS_MAX:]:
        fd = files.open(f"{root}/{SEGMENTS}/{segment_name(segment)}", os.O_RDONLY)
        try:
            header = decode_segment_header(files.pread(fd, SEGMENT_HEADER_SIZE_BYTES, 0))
        finally:
            files.close(fd)
        if header is not None:
            named.add(header[0])
    return named.pop() if len(named) == 1 else None


def infer_identity(
    files: FileLayer, root: str, cluster_id: bytes, slot: Slot, *, is_managed: bool
) -> DriveIdentity | None:
    """Whose drive it is where neither its identity file nor a map can say so: by its segments, and the mark
    of the metadata that it served. None where they do not tell. Raises OSError."""
    drive = _read_id_from_segments(files, root)
    mark = read_newest_mark(files, [root], cluster_id)
    if drive is None or mark is None:
        return None
    return DriveIdentity(cluster_id, drive, slot, mark.incarnation, is_managed)


def repair_identity(files: FileLayer, root: str, identity: DriveIdentity) -> bool:
    """Write a drive's identity file anew if it is damaged, which it tells. In place, because a drive
    in use fails when that file is replaced. Raises OSError."""
    fd = files.open(f"{root}/{IDENTITY_NAME}", os.O_RDWR)
    try:
        if not _is_damaged(files.pread(fd, IDENTITY_SIZE_BYTES_MAX, 0), root):
            return False
        log.warning("%s/%s was damaged: it is written anew", root, IDENTITY_NAME)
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
    """Write a damaged header of a segment anew: who restores the drive's identity asks for it. Whether it was
    damaged. Raises OSError."""
    fd = files.open(f"{root}/{SEGMENTS}/{segment_name(segment)}", os.O_RDWR)
    try:
        header = files.pread(fd, SEGMENT_HEADER_SIZE_BYTES, 0)
        if len(header) < SEGMENT_HEADER_SIZE_BYTES or decode_segment_header(header) is not None:
            return False
        log.warning("the header of segment %d of %s was damaged", segment, root)
        files.pwritev(fd, [encode_segment_header(drive, segment)], 0)
        return True
    finally:
        files.close(fd)


def _create_or_adopt(
    files: FileLayer, randomness: Randomness, folder: DriveDirectory
) -> DriveIdentity | None:
    path = folder.path
    if folder.expected is None:
        with contextlib.suppress(FileExistsError):
            files.mkdir(path)
        fsync_directory(files, os.path.dirname(path) or ".")
    try:
        names = files.listdir(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    if not ALLOWED_IN_EMPTY_DRIVE.issuperset(names):
        restored = _restore_identity(files, folder)
        if restored is None:
            raise ForeignContent(f"{path} is not empty and no drive of Ostraka.")
        log.warning("%s/%s was gone: it is written anew", path, IDENTITY_NAME)
        return restored
    if folder.expected is not None and not folder.may_adopt:
        # Most likely a mount that is not mounted: never to be written to, and no reason to
        # refuse the other drives.
        return None
    if folder.expected is not None:
        log.warning("the drive %s came back empty: it gets a new identity", path)
    created = create_identity(
        files,
        randomness,
        path,
        cluster_id=folder.cluster_id,
        slot=folder.slot,
        incarnation=folder.incarnation,
        adopted_by_drives_flag=folder.may_adopt,
    )
    # Before anything else lies there: a crash must not leave a folder that is not empty and
    # belongs to nobody.
    fsync_directory(files, path)
    return created
