"""Distinguishes a bad sector from a failing disk.

A healthy disk can lose single sectors. Their data is treated like a checksum failure and rebuilt
from other drives. If the drive were failed instead, it would fail again at every read of that
sector, and the data would never be repaired.
"""

import contextlib
import errno
import os
from collections.abc import Callable

from placement.errors import NO_SPACE_ERRNOS
from storage_node.formats.layout import TMP
from storage_node.io.files import FileLayer

BLOCK_SIZE_BYTES = 4096
UNREADABLE_BLOCKS_MAX = 16
"""The most unreadable blocks that one read tolerates before the disk counts as failing."""


def may_be_bad_sector(error: OSError) -> bool:
    """Return whether a single bad sector could have caused `error`."""
    return error.errno == errno.EIO


def probe_drive(files: FileLayer, root: str) -> None:
    """Check that a drive works by writing, flushing and reading one block. A full drive passes.

    Raises OSError. On a stalled drive the call blocks.
    """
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
    with contextlib.suppress(FileNotFoundError):  # another thread is probing too
        files.unlink(path)


def read_unless_bad_sector[T](files: FileLayer, root: str, read: Callable[[], T]) -> T | None:
    """Call `read`, or return None if it fails twice on a working drive. Raises OSError."""
    for _ in range(2):
        try:
            return read()
        except OSError as error:
            if not may_be_bad_sector(error):
                raise
            probe_drive(files, root)
    return None


def pread_skipping_bad_blocks(files: FileLayer, fd: int, length: int, offset: int) -> bytes:
    """Read a byte range, with zeros for bad blocks. Raises OSError if there are too many."""
    try:
        return files.pread(fd, length, offset)
    except OSError as error:
        if not may_be_bad_sector(error):
            raise
    data = bytearray()
    unreadable = 0
    while len(data) < length:
        at = offset + len(data)
        block_size = min(BLOCK_SIZE_BYTES - at % BLOCK_SIZE_BYTES, length - len(data))
        try:
            piece = files.pread(fd, block_size, at)
        except OSError as error:
            unreadable += 1
            if not may_be_bad_sector(error) or unreadable > UNREADABLE_BLOCKS_MAX:
                raise
            piece = bytes(block_size)
        data += piece
        if len(piece) < block_size:
            break
    return bytes(data)
