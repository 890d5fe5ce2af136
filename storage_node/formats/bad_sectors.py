"""Tells a place that a disk cannot read from a disk that fails.

Disks lose single sectors while all else on them is well. What lies there is damaged, like what fails its
checksum: it is rebuilt from other drives. A drive that were given up for it would fail again whenever
somebody reads there, and nobody would ever mend the place.
"""

import contextlib
import errno
import os
from collections.abc import Callable
from typing import TypeVar

from placement.errors import NO_SPACE_ERRNOS
from storage_node.formats.layout import TMP
from storage_node.io.files import FileLayer

BLOCK_SIZE_BYTES = 4096
UNREADABLE_BLOCKS_MAX = 16
"""Of one run of bytes. Where more cannot be read, it is the disk that fails."""

T = TypeVar("T")


def may_be_bad_sector(error: OSError) -> bool:
    """Whether that may be the trouble of a single place."""
    return error.errno == errno.EIO


def probe_drive(files: FileLayer, root: str) -> None:
    """Write a few bytes, flush them and read them. A drive without space may still be read. Raises OSError;
    on a drive that stalls it just takes its time."""
    path = f"{root}/{TMP}/try"
    fd = files.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    try:
        try:
            files.pwritev(fd, [bytes(BLOCK_SIZE_BYTES)], 0)
        except OSError as error:
            if error.errno not in NO_SPACE_ERRNOS:
                raise
        files.fdatasync(fd)
        files.pread(fd, BLOCK_SIZE_BYTES, 0)
    finally:
        files.close(fd)
    with contextlib.suppress(FileNotFoundError):  # another thread tries it, too
        files.unlink(path)


def read_unless_unreadable(files: FileLayer, root: str, read: Callable[[], T]) -> T | None:
    """What `read` makes of a file of the drive; None where only that file cannot be read, also not a second
    time. Raises OSError."""
    for _ in range(2):
        try:
            return read()
        except OSError as error:
            if not may_be_bad_sector(error):
                raise
            probe_drive(files, root)
    return None


def pread_skipping_bad_blocks(files: FileLayer, fd: int, length: int, offset: int) -> bytes:
    """As `FileLayer.pread`, with zeros for what cannot be read. Raises OSError where that is much."""
    try:
        return files.pread(fd, length, offset)
    except OSError as error:
        if not may_be_bad_sector(error):
            raise
    found = bytearray()
    unreadable = 0
    while len(found) < length:
        at = offset + len(found)
        wanted = min(BLOCK_SIZE_BYTES - at % BLOCK_SIZE_BYTES, length - len(found))
        try:
            piece = files.pread(fd, wanted, at)
        except OSError as error:
            unreadable += 1
            if not may_be_bad_sector(error) or unreadable > UNREADABLE_BLOCKS_MAX:
                raise
            piece = bytes(wanted)
        found += piece
        if len(piece) < wanted:
            break
    return bytes(found)
