"""A simulated disk that loses unflushed data in a crash.

Data is durable once its file is flushed, and a name once its directory is flushed. At a power cut
the seed decides what else survives: any subset of the unflushed writes, each possibly torn, and any
subset of the unflushed names. Flushing a file does not flush its name, and fdatasync of a directory
flushes nothing.

SQLite keeps the drive indexes in real files. A fully flushed index comes back either as last
flushed or with all later writes. Any other index may come back missing or corrupt.
"""

import errno
import os
import random
import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType

from placement.buffer import Buffer
from storage_node.formats.layout import CLEAN_MARKER_NAME, INDEX_NAME
from storage_node.io.files import DiskSpace

SECTOR_SIZE_BYTES = 512


@dataclass(eq=False)
class Inode:
    """A file or directory, in both its cached state and its durable (`stored`) state."""

    number: int
    is_directory: bool
    data: bytearray = field(default_factory=bytearray)
    stored: bytes = b""
    writes: list[tuple[int, bytes | None]] = field(default_factory=list)
    names: dict[str, Inode] = field(default_factory=dict)
    stored_names: dict[str, Inode] = field(default_factory=dict)
    links: int = 1
    failed_ranges: list[tuple[int, int]] = field(default_factory=list)
    """Ranges (offset, length) whose flush failed. They stay in the cache but are never written
    back.
    """

    def record_write(self, offset: int, data: bytes) -> None:
        """Record an unflushed write. Overwritten ranges of a failed flush become dirty again."""
        self.writes.append((offset, data))
        end, left = offset + len(data), []
        for at, length in self.failed_ranges:
            left += [
                (at, min(offset, at + length) - at),
                (max(at, end), at + length - max(at, end)),
            ]
        self.failed_ranges = [(at, length) for at, length in left if length > 0]

    def as_flushed(self) -> bytes:
        """Return the contents that are durable after a successful flush."""
        if not self.failed_ranges:
            return bytes(self.data)
        data, before = bytearray(self.data), self.stored.ljust(len(self.data), b"\0")
        for at, length in self.failed_ranges:
            data[at : at + length] = before[at : at + length]
        return bytes(data)


@dataclass(frozen=True)
class Status:
    st_dev: int
    st_ino: int
    st_nlink: int
    st_size: int


def flush_label(operation: str, path: str) -> str:
    """Return a label for a flush: the calling function, the operation and the path pattern."""
    between = {
        "fsync",
        "fdatasync",
        "_flush",
        "_flush_one",
        "flush",
        "fsync_directory",
        "flush_shard_directory",
        "flush_label",
    }
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name in between:
        frame = frame.f_back
    assert frame is not None
    caller = frame.f_code.co_qualname.split(".<locals>")[0].split(".")[-1]
    kind = re.sub(r"[0-9a-f]{8,}(\.[0-9]+)?", "*", path)
    kind = re.sub(r"^/drive[0-9]+", "drive", re.sub(r"/files/[0-9a-f]{2}$", "/files/xx", kind))
    kind = re.sub(r"/tmp/.*", "/tmp/*", kind)
    return f"{caller} {operation} {kind}"


class SimFiles:
    """An in-memory file layer that is deterministic for a seed.

    `root` is a real directory for the files that SQLite opens itself.
    """

    def __init__(self, root: Path, seed: int) -> None:
        self._numbers = iter(range(1, sys.maxsize))  # unlike itertools.count, it can be copied
        self._root = root
        self._random = random.Random(seed)
        self._top = Inode(next(self._numbers), is_directory=True)
        self._fds: dict[int, tuple[Inode, str]] = {}
        self._next_fd = iter(range(100, sys.maxsize))
        self._index_images: dict[str, dict[str, bytes]] = {}
        """The durable contents of each index's files, by index path and file suffix."""
        self._logs_flushed: set[str] = set()
        self.ordered: set[str] = set()
        """Indexes whose writes SQLite orders. Any other index is certain to survive a crash only if
        it was closed and not reopened.
        """
        self.skipped = ""
        self.labels: set[str] = set()
        self.operations_left: int | None = None
        self.fault: Callable[[str, str], None] = lambda operation, path: None
        self.free_bytes = 1 << 40
        self.failing_flushes = 0
        """Number of upcoming segment flushes that fail and lose their data."""
        self._pending_flush_errors: set[int] = set()
        """Descriptors that were open when a flush failed. Each reports the error once, as on
        Linux.
        """

    # -- the file layer ----------------------------------------------------------------------

    def lock(self, path: str) -> int:
        return self.open(path, os.O_RDWR)

    def open(self, path: str, flags: int) -> int:
        self._step("open", path)
        if path == "/":
            return self._open_inode(self._top, path)
        directory, name = self._parent(path)
        if name.startswith(INDEX_NAME):
            if not os.path.exists(self.sqlite_path(path)):
                raise FileNotFoundError(errno.ENOENT, path)
            return self._open_inode(Inode(next(self._numbers), is_directory=False), path)
        inode = directory.names.get(name)
        if inode is None:
            if not flags & os.O_CREAT:
                raise FileNotFoundError(errno.ENOENT, path)
            inode = directory.names[name] = Inode(next(self._numbers), is_directory=False)
            if name == CLEAN_MARKER_NAME:  # SQLite has just flushed the index
                self._store_index(self.sqlite_path(f"{os.path.dirname(path)}/{INDEX_NAME}"))
        elif flags & os.O_EXCL:
            raise FileExistsError(errno.EEXIST, path)
        if flags & os.O_TRUNC and inode.data:
            inode.data.clear()
            inode.writes.append((0, None))
        return self._open_inode(inode, path)

    def _open_inode(self, inode: Inode, path: str) -> int:
        fd = next(self._next_fd)
        self._fds[fd] = (inode, path)
        return fd

    def close(self, fd: int) -> None:
        del self._fds[fd]
        self._pending_flush_errors.discard(fd)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        inode = self._at("pread", fd)
        return bytes(inode.data[offset : offset + length])

    def pread_cached(self, fd: int, length: int, offset: int) -> bytes | None:
        return self.pread(fd, length, offset)

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        inode = self._at("pwritev", fd)
        for buffer in buffers:
            data = bytes(buffer)
            if len(inode.data) < offset:
                inode.data.extend(bytes(offset - len(inode.data)))
            inode.data[offset : offset + len(data)] = data
            inode.record_write(offset, data)
            offset += len(data)

    def ftruncate(self, fd: int, length: int) -> None:
        inode = self._at("ftruncate", fd)
        inode.data[:] = inode.data[:length].ljust(length, b"\0")
        inode.writes.append((length, None))
        forgotten = [(at, min(size, length - at)) for at, size in inode.failed_ranges]
        inode.failed_ranges = [(at, size) for at, size in forgotten if size > 0]

    def fdatasync(self, fd: int) -> None:
        self._flush("fdatasync", fd)

    def fsync(self, fd: int) -> None:
        self._flush("fsync", fd)

    def rename(self, source: str, target: str) -> None:
        self._step("rename", target)
        directory, name = self._parent(source)
        if name not in directory.names:
            raise FileNotFoundError(errno.ENOENT, source)
        into, new_name = self._parent(target)
        if new_name in into.names:
            into.names[new_name].links -= 1
        into.names[new_name] = directory.names.pop(name)

    def unlink(self, path: str) -> None:
        self._step("unlink", path)
        directory, name = self._parent(path)
        if name not in directory.names:
            raise FileNotFoundError(errno.ENOENT, path)
        directory.names.pop(name).links -= 1
        if name == CLEAN_MARKER_NAME:
            index = self.sqlite_path(f"{os.path.dirname(path)}/{INDEX_NAME}")
            if index not in self.ordered:
                self._index_images.pop(index, None)

    def mkdir(self, path: str) -> None:
        self._step("mkdir", path)
        directory, name = self._parent(path)
        if name in directory.names:
            raise FileExistsError(errno.EEXIST, path)
        directory.names[name] = Inode(next(self._numbers), is_directory=True)

    def listdir(self, path: str) -> list[str]:
        self._step("listdir", path)
        inode = self._find(path)
        if not inode.is_directory:
            raise NotADirectoryError(errno.ENOTDIR, path)
        return sorted(inode.names)

    def stat(self, path: str) -> Status:
        self._step("stat", path)
        return self._status(self._find(path))

    def fstat(self, fd: int) -> Status:
        return self._status(self._at("fstat", fd))

    def space(self, path: str) -> DiskSpace:
        self._step("space", path)
        return DiskSpace(1 << 40, self.free_bytes)

    def sqlite_path(self, path: str) -> str:
        return str(self._root / path.strip("/").replace("/", "_"))

    # -- fault injection -----------------------------------------------------------------------

    def flip_bit(self, path: str, offset: int) -> None:
        """Flip a bit in the cached contents of a file."""
        inode = self._find(path)
        inode.data[offset] ^= 1

    def flip_stored_bit(self, path: str, offset: int) -> None:
        """Flip a bit in both the cached and the durable contents of a file."""
        inode = self._find(path)
        inode.data[offset] ^= 1
        if len(inode.stored) > offset:
            stored = bytearray(inode.stored)
            stored[offset] = inode.data[offset]
            inode.stored = bytes(stored)

    def remove_tree(self, path: str) -> None:
        """Remove a directory and its contents, even if files in it are open."""
        directory, name = self._parent(path)
        removed = [directory.names.pop(name)]
        while removed:
            inode = removed.pop()
            inode.links = 0
            removed += inode.names.values()

    def crash(self) -> None:
        """Simulate a power cut: keep the durable state and a random part of the unflushed state."""
        self._fds.clear()
        self._pending_flush_errors.clear()
        self.operations_left = None
        for inode in self._reachable():
            if inode.is_directory:
                self._crash_names(inode)
            else:
                self._crash_data(inode)
        for inode in self._reachable():
            inode.links = 1
        for directory in self._top.names:
            self._crash_index(directory)

    def _crash_data(self, inode: Inode) -> None:
        data = bytearray(inode.stored)
        for offset, written in inode.writes:
            draw = self._random.random()
            if draw < 0.5:
                continue
            if written is None:
                data[:] = data[:offset].ljust(offset, b"\0")
                continue
            if draw < 0.7:
                sectors = len(written) // SECTOR_SIZE_BYTES
                written = written[: self._random.randint(0, sectors) * SECTOR_SIZE_BYTES]
            if len(data) < offset:
                data.extend(bytes(offset - len(data)))
            data[offset : offset + len(written)] = written
        inode.data, inode.stored, inode.writes = data, bytes(data), []
        inode.failed_ranges = []

    def _crash_names(self, inode: Inode) -> None:
        names = dict(inode.stored_names)
        for name in sorted({*inode.names, *names}):
            if inode.names.get(name) is not names.get(name) and self._random.random() < 0.5:
                if name in inode.names:
                    names[name] = inode.names[name]
                else:
                    del names[name]
        inode.names, inode.stored_names = names, dict(names)

    def _crash_index(self, directory: str) -> None:
        """Roll back, remove or corrupt an index at random. A cleanly closed index stays intact."""
        path = self.sqlite_path(f"/{directory}/{INDEX_NAME}")
        clean = CLEAN_MARKER_NAME in self._top.names[directory].names
        draw = self._random.random()
        if path in self._index_images:
            if clean or draw < 0.6:
                self._remove_index(path)
                for suffix, data in self._index_images[path].items():
                    Path(path + suffix).write_bytes(data)
        elif draw < 0.3:
            self._remove_index(path)
        elif draw < 0.6 and os.path.exists(path):
            with open(path, "r+b") as file:
                file.seek(self._random.randrange(0, os.path.getsize(path)))
                file.write(self._random.randbytes(3000))

    def _flush_index(self, path: str) -> None:
        """Make an index durable. Its write-ahead log must be flushed before the database file."""
        index = self.sqlite_path(path).removesuffix("-wal")
        if path.endswith("-wal") and index not in self._index_images:
            self._logs_flushed.add(index)
        elif path.endswith("-wal") or index in self._logs_flushed:
            self.ordered.add(index)
            self._store_index(index)

    def _store_index(self, index: str) -> None:
        self._index_images[index] = {
            suffix: Path(index + suffix).read_bytes()
            for suffix in ("", "-wal")
            if os.path.exists(index + suffix)
        }

    @staticmethod
    def _remove_index(path: str) -> None:
        for suffix in ("", "-wal", "-shm"):
            Path(path + suffix).unlink(missing_ok=True)

    def _reachable(self) -> list[Inode]:
        """Return every inode that has a cached or a durable name."""
        seen: dict[int, Inode] = {}
        left = [self._top]
        while left:
            inode = left.pop()
            if inode.number not in seen:
                seen[inode.number] = inode
                left += inode.names.values()
                left += inode.stored_names.values()
        return list(seen.values())

    # -- internals -----------------------------------------------------------------------------

    def _flush(self, operation: str, fd: int) -> None:
        inode, path = self._fds[fd]
        self._step(operation, path)
        label = flush_label(operation, path)
        self.labels.add(label)
        if label == self.skipped:
            return
        if self.failing_flushes and path.endswith(".seg"):
            self.failing_flushes -= 1
            inode.failed_ranges += [
                (at, len(data)) for at, data in inode.writes if data is not None
            ]
            inode.writes = []
            self._pending_flush_errors |= {
                other for other, (file, _) in self._fds.items() if file is inode
            }
        if fd in self._pending_flush_errors:
            self._pending_flush_errors.discard(fd)
            raise OSError(errno.EIO, "the flush failed")
        if os.path.basename(path).startswith(INDEX_NAME):
            self._flush_index(path)
        elif not inode.is_directory:
            inode.stored, inode.writes = inode.as_flushed(), []
        elif operation == "fsync":
            inode.stored_names = dict(inode.names)
            index = self.sqlite_path(f"{path}/{INDEX_NAME}")
            if not os.path.exists(index):
                self._index_images.pop(index, None)
                self._logs_flushed.discard(index)
                self.ordered.discard(index)

    def _step(self, operation: str, path: str) -> None:
        if self.operations_left is not None:
            if self.operations_left == 0:
                raise OSError(errno.EIO, "the power is off")
            self.operations_left -= 1
        self.fault(operation, path)

    def _at(self, operation: str, fd: int) -> Inode:
        inode, path = self._fds[fd]
        self._step(operation, path)
        return inode

    def _find(self, path: str) -> Inode:
        inode = self._top
        for name in path.strip("/").split("/"):
            if not inode.is_directory:
                raise NotADirectoryError(errno.ENOTDIR, path)
            if name not in inode.names:
                raise FileNotFoundError(errno.ENOENT, path)
            inode = inode.names[name]
        return inode

    def _parent(self, path: str) -> tuple[Inode, str]:
        directory, _, name = path.rpartition("/")
        return (self._find(directory) if directory else self._top), name

    @staticmethod
    def _status(inode: Inode) -> Status:
        return Status(1, inode.number, inode.links, len(inode.data))
