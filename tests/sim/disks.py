"""The disks of the cluster simulation, which can be moved between hosts."""

import asyncio
import copy
import errno
import itertools
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from placement.buffer import Buffer
from storage_node.formats.layout import INDEX_NAME
from storage_node.io.files import DiskSpace
from storage_node.io.flush import FlushGroup
from tests.sim.disk import SimFiles, Status
from tests.sim.loop import Process
from tests.support.doubles.inline_io import InlineBlockingExecutor

T = TypeVar("T")


class Inspection:
    """A context in which checks read the disks without triggering faults or counting as I/O."""

    is_active = False

    def __enter__(self) -> None:
        Inspection.is_active = True

    def __exit__(self, *error: object) -> None:
        Inspection.is_active = False


class Disk(SimFiles):
    """One simulated disk. Its contents outlive the processes that use it."""

    def __init__(self, directory: Path, seed: int, name: str) -> None:
        super().__init__(directory, seed)
        self.name = name
        self.slow_flushes = False
        self.added_flush_seconds = 0.0
        self.errno = 0
        self.mkdir(f"/{name}")
        top = self.open("/", 0)
        self.fsync(top)
        self.close(top)

    def _flush(self, operation: str, fd: int) -> None:
        inode, path = self._fds[fd]
        self._step(operation, path)
        if not inode.is_directory:
            if inode.writes:
                inode.stored, inode.writes = bytes(inode.data), []
        elif operation == "fsync":
            inode.stored_names = dict(inode.names)

    def _step(self, operation: str, path: str) -> None:
        if Inspection.is_active:
            return
        if self.errno:
            raise OSError(self.errno, "injected drive error")
        super()._step(operation, path)

    def lose_power(self, *, loses_all: bool = False) -> None:
        """Cut the power. Unflushed writes are lost at random, or all of them with `loses_all`."""
        if loses_all:
            for inode in self._reachable():
                inode.writes.clear()
        self.crash()

    def snapshot(self) -> Disk:
        """Return a copy of the disk as it is now. Call `restore` on it before it is mounted."""
        taken = copy.deepcopy(self)
        taken._store_index(self.sqlite_path(f"/{self.name}/{INDEX_NAME}"))
        return taken

    def restore(self) -> None:
        """Drop a snapshot's unflushed writes, and put back its index, which is a real file."""
        self.lose_power(loses_all=True)
        for index, image in self._index_images.items():
            self._remove_index(index)
            for suffix, data in image.items():
                Path(index + suffix).write_bytes(data)

    def forget_descriptors(self) -> None:
        """Drop the open descriptors of a process that has died."""
        self._fds.clear()

    def corrupt(self, path: str, offset: int) -> None:
        """Flip a bit in both the cached and the durable contents of a file."""
        self.flip_stored_bit(path, offset)


class MountedFiles:
    """The file layer of one node process. The first component of a path selects the disk."""

    def __init__(self, process: Process, disks: dict[str, Disk]) -> None:
        self.process = process
        self.disks = disks
        self.operations_left: int | None = None
        self.on_power_gone: Callable[[], None] = lambda: None
        self._fds: dict[int, tuple[Disk | None, int]] = {}
        self._next = itertools.count(1000)

    def _check(self) -> None:
        if Inspection.is_active:
            return
        if not self.process.alive:
            raise OSError(errno.EIO, "the process is dead")
        if self.operations_left is not None:
            if self.operations_left <= 0:
                self.operations_left = None
                self.on_power_gone()
                raise OSError(errno.EIO, "the power is off")
            self.operations_left -= 1

    def _disk(self, path: str) -> Disk:
        self._check()
        disk = self.disks.get(path.strip("/").split("/")[0])
        if disk is None:
            raise FileNotFoundError(errno.ENOENT, path)
        return disk

    def _at(self, fd: int) -> tuple[Disk, int]:
        self._check()
        disk, below = self._fds[fd]
        assert disk is not None
        return disk, below

    def open(self, path: str, flags: int) -> int:
        fd = next(self._next)
        if path == "/":
            self._fds[fd] = (None, 0)
        else:
            disk = self._disk(path)
            self._fds[fd] = (disk, disk.open(path, flags))
        return fd

    def lock(self, path: str) -> int:
        return self.open(path, os.O_RDWR)

    def close(self, fd: int) -> None:
        if not self.process.alive:
            return
        disk, below = self._fds.pop(fd)
        if disk is not None:
            disk.close(below)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        disk, below = self._at(fd)
        return disk.pread(below, length, offset)

    def pread_cached(self, fd: int, length: int, offset: int) -> bytes | None:
        return self.pread(fd, length, offset)

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        disk, below = self._at(fd)
        disk.pwritev(below, buffers, offset)

    def ftruncate(self, fd: int, length: int) -> None:
        disk, below = self._at(fd)
        disk.ftruncate(below, length)

    def fdatasync(self, fd: int) -> None:
        disk, below = self._at(fd)
        disk.fdatasync(below)

    def fsync(self, fd: int) -> None:
        if self._fds[fd][0] is not None:
            disk, below = self._at(fd)
            disk.fsync(below)

    def rename(self, source: str, target: str) -> None:
        self._disk(source).rename(source, target)

    def unlink(self, path: str) -> None:
        self._disk(path).unlink(path)

    def mkdir(self, path: str) -> None:
        self._disk(path).mkdir(path)

    def listdir(self, path: str) -> list[str]:
        return self._disk(path).listdir(path)

    def stat(self, path: str) -> Status:
        return self._disk(path).stat(path)

    def fstat(self, fd: int) -> Status:
        disk, below = self._at(fd)
        return disk.fstat(below)

    def space(self, path: str) -> DiskSpace:
        return self._disk(path).space(path)

    def sqlite_path(self, path: str) -> str:
        return self.disks[path.strip("/").split("/")[0]].sqlite_path(path)

    def disk_of(self, fd: int) -> Disk | None:
        """Return the disk that a descriptor refers to, or None if the descriptor is closed."""
        return self._fds.get(fd, (None, 0))[0]


class DelayedFlusher:
    """A flusher whose flushes take virtual time. Data becomes durable only when a flush ends."""

    def __init__(self, files: MountedFiles, process: Process) -> None:
        self._files = files
        self._process = process

    def flush(self, data: Sequence[int], whole: Sequence[int] = ()) -> FlushGroup:
        loop = asyncio.get_running_loop()
        flush = FlushGroup(len(data) + len(whole), loop)
        for position, fd in enumerate([*data, *whole]):
            disk = self._files.disk_of(fd)
            seconds = self._process.random.uniform(0.0002, 0.004)
            if disk is not None and disk.slow_flushes:
                seconds = self._process.random.uniform(0.0, 8.0)
            seconds += disk.added_flush_seconds if disk is not None else 0.0
            loop.call_later(seconds, self._end, flush, position, fd, position >= len(data))
        return flush

    def _end(self, flush: FlushGroup, position: int, fd: int, whole: bool) -> None:
        error = None
        try:
            if self._files.disk_of(fd) is None:
                raise OSError(errno.EBADF, "closed during the flush")
            if whole:
                self._files.fsync(fd)
            else:
                self._files.fdatasync(fd)
        except OSError as caught:
            error = caught
        flush.end(position, error)

    def close(self) -> None:
        """Do nothing: the flusher holds no resources."""


class DelayedOffload(InlineBlockingExecutor):
    """Runs work inline most of the time, and otherwise imitates a busy thread pool.

    Delayed work either starts late or delivers its result late, so that other events can happen in
    between. An index rebuild may take as long as it does on a large drive.
    """

    def __init__(self, process: Process) -> None:
        self._process = process

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        rng = self._process.random
        is_rebuild = "._rebuild." in work.__qualname__
        if rng.random() < (0.4 if is_rebuild else 0.8):
            return super().__call__(work)
        seconds = (20.0 if is_rebuild else rng.choice((0.001, 0.01, 0.1, 1.0))) * rng.random()
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[T] = loop.create_future()
        done = super().__call__(work) if rng.random() < 0.5 else None
        loop.call_later(
            seconds, lambda: _end(ended, done or super(DelayedOffload, self).__call__(work))
        )
        return ended


def _end[T](ended: asyncio.Future[T], done: asyncio.Future[T]) -> None:
    error = done.exception()
    if ended.done():
        return
    if error is not None:
        ended.set_exception(error)
    else:
        ended.set_result(done.result())
