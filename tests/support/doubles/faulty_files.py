"""A file layer in which directories fail, fill up or stall on demand."""

import errno
import os
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field

from placement.buffer import Buffer
from storage_node.io.files import DiskSpace, OsFileLayer


@dataclass
class Faults:
    """The faults of one directory.

    `errors` maps system calls to errno values. `full` makes writes fail. Flushes wait until
    `stalled` is set, and every call that reaches the disk waits until `stuck` is set.
    """

    errors: dict[str, int] = field(default_factory=dict)
    full: bool = False
    stalled: threading.Event | None = None
    stuck: threading.Event | None = None


class FaultyFiles(OsFileLayer):
    """The real file system, with faults injected per directory.

    Flushes are recorded but do not reach the disk. The tests use short timeouts, which a real flush
    can exceed while other tests write to the same disk.
    """

    def __init__(self) -> None:
        super().__init__()
        self.faults: dict[str, Faults] = {}
        self.calls: list[tuple[str, str]] = []
        self.unreadable: dict[str, range] = {}
        """The unreadable byte range of each file, by path."""
        self._paths: dict[int, str] = {}

    def folder(self, path: os.PathLike[str]) -> Faults:
        """Return the mutable faults of a directory."""
        return self.faults.setdefault(os.fspath(path) + "/", Faults())

    def _at(self, path: str) -> Faults:
        for folder, faults in self.faults.items():
            if f"{path}/".startswith(folder):
                return faults
        return Faults()

    def _inject(self, call: str, path: str) -> None:
        faults = self._at(path)
        if call in faults.errors:
            raise OSError(faults.errors[call], os.strerror(faults.errors[call]), path)
        if faults.stuck is not None:
            faults.stuck.wait(60)
        if call in ("fdatasync", "fsync"):
            self.calls.append((call, path))
            if faults.stalled is not None:
                faults.stalled.wait(30)

    def open(self, path: str, flags: int) -> int:
        self._inject("open", path)
        descriptor = super().open(path, flags)
        self._paths[descriptor] = path
        return descriptor

    def _read(self, path: str, length: int, offset: int) -> None:
        self._inject("pread", path)
        bad = self.unreadable.get(path, range(0))
        if offset < bad.stop and bad.start < offset + length:
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        self._read(self._paths[fd], length, offset)
        return super().pread(fd, length, offset)

    def pread_cached(self, fd: int, length: int, offset: int) -> Buffer | None:
        if self._at(self._paths[fd]).stuck is not None:
            return None
        self._read(self._paths[fd], length, offset)
        return super().pread_cached(fd, length, offset)

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        if self._at(self._paths[fd]).stuck is None:  # writes go to the page cache of a stuck disk
            self._inject("pwritev", self._paths[fd])
        if self._at(self._paths[fd]).full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        super().pwritev(fd, buffers, offset)

    def fdatasync(self, fd: int) -> None:
        self._inject("fdatasync", self._paths[fd])
        os.fstat(fd)  # fails like a flush if the descriptor is closed

    def fsync(self, fd: int) -> None:
        self._inject("fsync", self._paths[fd])
        os.fstat(fd)

    def rename(self, source: str, target: str) -> None:
        self._inject("rename", target)
        super().rename(source, target)

    def unlink(self, path: str) -> None:
        self._inject("unlink", path)
        super().unlink(path)

    def stat(self, path: str) -> os.stat_result:
        self._inject("stat", path)
        return super().stat(path)

    def space(self, path: str) -> DiskSpace:
        self._inject("space", path)
        found = super().space(path)
        return DiskSpace(found.capacity_bytes, 0) if self._at(path).full else found
