"""Whose a drive's folder is: its identity is read, made, or restored from what the drive itself says."""

import contextlib
import logging
import os
from dataclasses import dataclass, replace

from placement.ids import DriveId, Slot
from placement.runtime.clock import Randomness
from storage_node.drive.segments import list_segments, segment_name
from storage_node.formats.identity import (
    EMPTY_NAMES,
    IDENTITY_NAME,
    IDENTITY_SIZE_BYTES_MAX,
    DriveIdentity,
    DriveRefused,
    ForeignContent,
    IdentityDamaged,
    IdentityDoubtful,
    LaterIncarnation,
    check_identity,
    create_identity,
    decode_identity,
    raise_incarnation,
    read_identity,
    rewrite_identity,
)
from storage_node.formats.layout import SEGMENTS
from storage_node.formats.metadata_mark import newest_mark
from storage_node.formats.segment_record import (
    SEGMENT_HEADER_SIZE_BYTES,
    decode_segment_header,
    encode_segment_header,
)
from storage_node.io.files import FileLayer, fsync_directory

log = logging.getLogger("ostraka.drive")

SEGMENTS_ASKED = 16
"""So many headers are read at most to learn whose a folder is."""


@dataclass(frozen=True, slots=True)
class DriveFolder:
    """A folder that shall be the drive of a slot. `expected`: whom the cluster map names there."""

    path: str
    slot: Slot
    cluster_id: bytes
    incarnation: int
    expected: DriveId | None
    may_adopt: bool


def identify(files: FileLayer, randomness: Randomness, folder: DriveFolder) -> DriveIdentity | None:
    """Whose folder it is, making or adopting it where that is allowed; None when it is missing.
    Blocks. Raises DriveRefused and OSError."""
    try:
        identity = _read(files, folder)
    except LaterIncarnation:
        raise
    except DriveRefused as error:
        restored = _restored(files, folder)
        if restored is None:
            raise
        log.warning("%s Its segments say whose it is: the file is written anew.", error)
        return restored
    if identity is not None:
        return identity
    return _made(files, randomness, folder)


def _read(files: FileLayer, folder: DriveFolder) -> DriveIdentity | None:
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
        if identity.is_checked:
            raise
        raise IdentityDoubtful(str(error)) from None
    unexpected = folder.expected not in (None, identity.drive, identity.replaces)
    if unexpected and not (folder.may_adopt and identity.adopted_by_drives_flag):
        raise ForeignContent(f"{path} is not the drive that the cluster map names there.")
    if unexpected and (restored := _restored(files, folder)) is not None:
        return restored
    if identity.incarnation < folder.incarnation:
        return raise_incarnation(files, path, identity, folder.incarnation)
    return identity


def _restored(files: FileLayer, folder: DriveFolder) -> DriveIdentity | None:
    """The identity of the expected drive, written anew, if the drive's segments name it."""
    expected = folder.expected
    if expected is None or _named_by_segments(files, folder.path) != expected:
        return None
    identity = DriveIdentity(
        folder.cluster_id, expected, folder.slot, folder.incarnation, folder.may_adopt
    )
    rewrite_identity(files, folder.path, identity)
    fsync_directory(files, folder.path)
    return replace(identity, is_restored=True)


def _named_by_segments(files: FileLayer, root: str) -> DriveId | None:
    """The drive that the headers of its segments name, if they all name one."""
    named: set[DriveId] = set()
    try:
        segments = list_segments(files, f"{root}/{SEGMENTS}")
    except (FileNotFoundError, NotADirectoryError):
        return None
    for segment in segments[-SEGMENTS_ASKED:]:
        fd = files.open(f"{root}/{SEGMENTS}/{segment_name(segment)}", os.O_RDONLY)
        try:
            header = decode_segment_header(files.pread(fd, SEGMENT_HEADER_SIZE_BYTES, 0))
        finally:
            files.close(fd)
        if header is not None:
            named.add(header[0])
    return named.pop() if len(named) == 1 else None


def identity_told(
    files: FileLayer, root: str, cluster_id: bytes, slot: Slot, *, is_made_here: bool
) -> DriveIdentity | None:
    """Whose drive it is where neither its identity file nor a map can say so: by its segments, and the mark
    of the metadata that it served. None where they do not tell. Raises OSError."""
    drive = _named_by_segments(files, root)
    mark = newest_mark(files, [root], cluster_id)
    if drive is None or mark is None:
        return None
    return DriveIdentity(cluster_id, drive, slot, mark.incarnation, is_made_here)


def mend_identity(files: FileLayer, root: str, identity: DriveIdentity) -> bool:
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
        return not decode_identity(data, root).is_checked
    except IdentityDamaged:
        return True
    except DriveRefused:  # written by a newer version
        return False


def mend_segment_header(files: FileLayer, root: str, drive: DriveId, segment: int) -> bool:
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


def _made(files: FileLayer, randomness: Randomness, folder: DriveFolder) -> DriveIdentity | None:
    path = folder.path
    if folder.expected is None:
        with contextlib.suppress(FileExistsError):
            files.mkdir(path)
        fsync_directory(files, os.path.dirname(path) or ".")
    try:
        names = files.listdir(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    if not EMPTY_NAMES.issuperset(names):
        restored = _restored(files, folder)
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
