"""The file layer: an interface for every system call that a drive makes.

The real implementation is a thin wrapper. The test double (tests/sim/disk.py) loses unflushed data
in a crash, and can inject errors and corruption. SQLite does its own I/O on the drive's index, so
nothing depends on that file: it can be rebuilt.
"""

import errno
import fcntl
import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from placement.buffer import Buffer
from placement.runtime.system_calls import read_if_cached, read_into, write_buffers
from placement.runtime.uninitialized_memory import allocate_buffer

JOIN_SIZE_BYTES_MAX = 64 << 10
"""Buffers up to this total size are concatenated and written with a single `pwrite`."""
IOVECS_MAX = 1024
"""The maximum number of buffers in one `pwritev` call on Linux (IOV_MAX)."""


class FileStatus(Protocol):
    """The fields of a stat result that drives use."""

    @property
    def st_dev(self) -> int: ...

    @property
    def st_ino(self) -> int: ...

    @property
    def st_nlink(self) -> int: ...

    @property
    def st_size(self) -> int: ...


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The capacity and free space of a file system."""

    capacity_bytes: int
    free_bytes: int


class FileLayer(Protocol):
    """POSIX file operations. Like the `os` module, all methods raise OSError."""

    def open(self, path: str, flags: int) -> int:
        """Open a file or directory. O_CREAT creates files with mode 0600."""
        ...

    def close(self, fd: int) -> None: ...

    def lock(self, path: str) -> int:
        """Open a file or directory and lock it exclusively until the descriptor is closed."""
        ...

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        """Read `length` bytes. The result is shorter only at the end of the file."""
        ...

    def pread_cached(self, fd: int, length: int, offset: int) -> Buffer | None:
        """Read exactly `length` cached bytes, or return None if uncached or the file is too
        short.
        """
        ...

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        """Write all buffers contiguously at `offset`. An incomplete write raises OSError."""
        ...

    def ftruncate(self, fd: int, length: int) -> None: ...

    def fdatasync(self, fd: int) -> None:
        """Flush the file's data, and the size needed to read it, to stable storage."""
        ...

    def fsync(self, fd: int) -> None:
        """Flush data and metadata. Use this for directories, whose entries fdatasync may skip."""
        ...

    def rename(self, source: str, target: str) -> None: ...

    def unlink(self, path: str) -> None: ...

    def mkdir(self, path: str) -> None: ...

    def listdir(self, path: str) -> list[str]: ...

    def stat(self, path: str) -> FileStatus: ...

    def fstat(self, fd: int) -> FileStatus: ...

    def space(self, path: str) -> DiskSpace: ...

    def sqlite_path(self, path: str) -> str:
        """Return the real path at which SQLite should store the database named `path`."""
        ...


class OsFileLayer:
    """The `FileLayer` implementation that calls the operating system."""

    def open(self, path: str, flags: int) -> int:
        return os.open(path, flags | os.O_CLOEXEC, 0o600)

    def close(self, fd: int) -> None:
        os.close(fd)

    def lock(self, path: str) -> int:
        try:
            fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)  # NFS locks only what is open for writing
        except IsADirectoryError:
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(fd)
            if isinstance(error, BlockingIOError):
                raise OSError(errno.EBUSY, "locked by another process", path) from None
            raise
        return fd

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        data = os.pread(fd, length, offset)
        if len(data) == length or not data:
            return data
        pieces = [data]
        got = len(data)
        while got < length:  # a signal or the kernel's 2 GiB limit can shorten a read
            data = os.pread(fd, length - got, offset + got)
            if not data:
                break
            pieces.append(data)
            got += len(data)
        return b"".join(pieces)

    def pread_into(self, fd: int, buffer: bytearray | memoryview, offset: int) -> int:
        """Fill `buffer` and return the byte count, which is short only at the end of the file."""
        view, got = memoryview(buffer), 0
        while got < len(view):
            count = read_into(fd, view[got:], offset + got)
            if not count:
                break
            got += count
        return got

    def pread_cached(self, fd: int, length: int, offset: int) -> Buffer | None:
        buffer = allocate_buffer(length)
        return buffer if read_if_cached(fd, buffer, offset) == length else None

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        if sum(map(len, buffers)) <= JOIN_SIZE_BYTES_MAX:
            # Copying a little data is cheaper than an iovec for each buffer.
            data = b"".join(buffers)
            written = os.pwrite(fd, data, offset)
            if written != len(data):
                self._write_rest(fd, memoryview(data), offset, written)
            return
        for start in range(0, len(buffers), IOVECS_MAX):
            chunk = buffers[start : start + IOVECS_MAX]
            size = sum(map(len, chunk))
            written = write_buffers(fd, chunk, offset)
            if written != size:
                self._write_rest(fd, memoryview(b"".join(chunk)), offset, written)
            offset += size

    @staticmethod
    def _write_rest(fd: int, data: memoryview, offset: int, written: int) -> None:
        while written < len(data):
            count = os.pwrite(fd, data[written:], offset + written)
            if count == 0:
                raise OSError(errno.EIO, "a write made no progress")
            written += count

    def ftruncate(self, fd: int, length: int) -> None:
        os.ftruncate(fd, length)

    def fdatasync(self, fd: int) -> None:
        os.fdatasync(fd)

    def fsync(self, fd: int) -> None:
        os.fsync(fd)

    def rename(self, source: str, target: str) -> None:
        os.rename(source, target)

    def unlink(self, path: str) -> None:
        os.unlink(path)

    def mkdir(self, path: str) -> None:
        os.mkdir(path, 0o700)

    def listdir(self, path: str) -> list[str]:
        return os.listdir(path)

    def stat(self, path: str) -> os.stat_result:
        return os.stat(path)

    def fstat(self, fd: int) -> os.stat_result:
        return os.fstat(fd)

    def space(self, path: str) -> DiskSpace:
        usage = os.statvfs(path)
        return DiskSpace(usage.f_blocks * usage.f_frsize, usage.f_bavail * usage.f_frsize)

    def sqlite_path(self, path: str) -> str:
        return path


def fsync_directory(files: FileLayer, path: str) -> None:
    fd = files.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        files.fsync(fd)
    finally:
        files.close(fd)


def exists(files: FileLayer, path: str) -> bool:
    """Return whether `path` exists. Errors other than a missing file are raised."""
    try:
        files.stat(path)
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def read_small_file(files: FileLayer, path: str, size_bytes_max: int) -> bytes:
    """Return the contents of a file, truncated to `size_bytes_max`."""
    fd = files.open(path, os.O_RDONLY)
    try:
        return files.pread(fd, size_bytes_max, 0)
    finally:
        files.close(fd)


def write_atomically(files: FileLayer, directory: str, name: str, data: bytes) -> None:
    """Replace a small file atomically. The caller flushes `directory` to make that durable."""
    draft = f"{directory}/{name}.new"
    fd = files.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    try:
        files.pwritev(fd, [data], 0)
        files.fdatasync(fd)
    finally:
        files.close(fd)
    files.rename(draft, f"{directory}/{name}")
