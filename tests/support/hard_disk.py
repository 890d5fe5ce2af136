"""A model of a hard disk, and a launcher that runs a real storage node on modelled disks.

A disk serves one request at a time, in order of arrival. A request takes 10 ms plus its bytes at
200 MB/s, and needs no seek if it continues exactly where the previous one ended. Buffered writes
are paid for by the next flush of their file, which always seeks. Shard data is never cached.
Directories, inodes and the drive's SQLite index always are. A drive whose directory has a file beside it
with the suffix `.ssd` is an SSD, on which a request takes 0.1 ms plus its bytes at 500 MB/s.

    python -P hard_disk.py STATE_FILE node --drive DIR ...

The launcher wraps system calls and imports only the standard library, so it also runs earlier
releases. `DiskStateFile` switches the delays on and reads the counters from another process.
"""

import asyncio
import builtins
import io
import mmap
import os
import sys
import threading
import time
import types
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

SEEK_SECONDS = 0.010
BYTES_PER_SECOND = 200e6
SSD_ACCESS_SECONDS = 0.0001
SSD_BYTES_PER_SECOND = 500e6
_SHARD_DIRECTORIES = ("files", "segments", "tmp", "quarantine")
_BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
_STATE_SIZE_BYTES = 64 << 10


class DiskUsage(NamedTuple):
    """The work of one disk. `accesses` counts all requests, and `seeks` those that moved the head."""

    accesses: float = 0
    seeks: float = 0
    busy_seconds: float = 0
    read_bytes: float = 0
    written_bytes: float = 0

    def since(self, earlier: "DiskUsage") -> "DiskUsage":
        return DiskUsage(*[now - then for now, then in zip(self, earlier, strict=True)])


class HardDisk:
    """The queue of one disk. Requests take the current time and return the time when they end."""

    def __init__(self, *, is_ssd: bool = False) -> None:
        self._seek_seconds = SSD_ACCESS_SECONDS if is_ssd else SEEK_SECONDS
        self._bytes_per_second = SSD_BYTES_PER_SECOND if is_ssd else BYTES_PER_SECOND
        self.usage = DiskUsage()
        self._idle_at = 0.0
        self._head: tuple[str, int] | None = None
        self._unflushed_bytes: dict[str, int] = {}

    def read(self, now: float, path: str, offset: int, length: int) -> float:
        seeks = self._head != (path, offset)
        self._head = (path, offset + length)
        return self._enqueue(now, seeks, length, 0)

    def write_direct(self, now: float, path: str, offset: int, length: int) -> float:
        seeks = self._head != (path, offset)
        self._head = (path, offset + length)
        return self._enqueue(now, seeks, 0, length)

    def write_buffered(self, path: str, length: int) -> None:
        self._unflushed_bytes[path] = self._unflushed_bytes.get(path, 0) + length

    def flush(self, now: float, path: str) -> float:
        self._head = None
        return self._enqueue(now, True, 0, self._unflushed_bytes.pop(path, 0))

    def _enqueue(self, now: float, seeks: bool, read_bytes: int, written_bytes: int) -> float:
        seconds = seeks * self._seek_seconds + (read_bytes + written_bytes) / self._bytes_per_second
        usage = self.usage
        self.usage = DiskUsage(
            usage.accesses + 1,
            usage.seeks + seeks,
            usage.busy_seconds + seconds,
            usage.read_bytes + read_bytes,
            usage.written_bytes + written_bytes,
        )
        self._idle_at = max(now, self._idle_at) + seconds
        return self._idle_at


def holds_shards(path_on_drive: str) -> bool:
    """Return whether a path, relative to its drive, is a file that the model never caches."""
    return path_on_drive.partition("/")[0] in _SHARD_DIRECTORIES


class DiskStateFile:
    """Memory shared with one node: whether its disks are slow, and the usage of each disk."""

    def __init__(self, path: Path) -> None:
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            os.ftruncate(fd, _STATE_SIZE_BYTES)
            self._values = memoryview(mmap.mmap(fd, _STATE_SIZE_BYTES)).cast("d")
        finally:
            os.close(fd)

    @property
    def slowdown(self) -> float:
        """The real seconds that one second of the model takes. 0 switches the model off."""
        return self._values[0]

    @slowdown.setter
    def slowdown(self, factor: float) -> None:
        self._values[0] = factor

    def usage(self, drive: int) -> DiskUsage:
        """Return the usage of the node's drive at this position among its `--drive` options."""
        size = len(DiskUsage._fields)
        return DiskUsage(*self._values[1 + drive * size : 1 + (drive + 1) * size])

    def set_usage(self, drive: int, usage: DiskUsage) -> None:
        for position, value in enumerate(usage, 1 + drive * len(usage)):
            self._values[position] = value


class _OpenFile(NamedTuple):
    drive: int
    path: str
    holds_shards: bool
    is_direct: bool


class _SlowSystemCalls:
    """Replacements for the functions of `os` that touch the data of a drive.

    Flushes and direct I/O never reach the real device, whose speed would distort the model's.
    """

    def __init__(self, state: DiskStateFile, roots: Sequence[str]) -> None:
        self._state = state
        self._roots = [f"{os.path.realpath(root)}/" for root in roots]
        self._disks = [HardDisk(is_ssd=os.path.exists(f"{root}.ssd")) for root in roots]
        for drive, disk in enumerate(self._disks):
            disk.usage = state.usage(drive)
        self._files: dict[int, _OpenFile] = {}
        self._lock = threading.Lock()
        self._os = types.SimpleNamespace(**vars(os))

    def install(self) -> None:
        for name in ("open", "close", "pread", "preadv", "pwrite", "pwritev", "fsync"):
            setattr(os, name, getattr(self, name))
        vars(os)["fdatasync"] = self.fsync
        vars(os).setdefault("RWF_NOWAIT", 8)  # else such reads would bypass `os`, and the model

    def open(self, path: Any, flags: int, *args: Any, **kwargs: Any) -> int:
        name = f"{os.fsdecode(path)}/"
        for drive, root in enumerate(self._roots):
            if name.startswith(root):
                fd: int = self._os.open(path, flags & ~os.O_DIRECT, *args, **kwargs)
                name = name.removeprefix(root)
                is_direct = bool(flags & os.O_DIRECT)
                self._files[fd] = _OpenFile(drive, name, holds_shards(name), is_direct)
                return fd
        other: int = self._os.open(path, flags, *args, **kwargs)
        self._files.pop(other, None)
        return other

    def close(self, fd: int) -> None:
        self._files.pop(fd, None)
        self._os.close(fd)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        data: bytes = self._os.pread(fd, length, offset)
        if data and (file := self._uncached_file(fd)):
            time.sleep(self._request(file, HardDisk.read, offset, len(data)))
        return data

    def preadv(self, fd: int, buffers: Sequence[Any], offset: int, flags: int = 0) -> int:
        file = self._uncached_file(fd)
        if file and flags:  # RWF_NOWAIT
            raise BlockingIOError
        length: int = self._os.preadv(fd, buffers, offset)
        if file and length:
            time.sleep(self._request(file, HardDisk.read, offset, length))
        return length

    def pwrite(self, fd: int, data: Any, offset: int) -> int:
        return self.pwritev(fd, [data], offset)

    def pwritev(self, fd: int, buffers: Sequence[Any], offset: int) -> int:
        length: int = self._os.pwritev(fd, buffers, offset)
        if file := self._uncached_file(fd):
            if file.is_direct:
                time.sleep(self._request(file, HardDisk.write_direct, offset, length))
            else:
                with self._lock:
                    self._disks[file.drive].write_buffered(file.path, length)
        return length

    def fsync(self, fd: int) -> None:
        time.sleep(self.start_flush(fd))

    def start_flush(self, fd: int) -> float:
        """Queue a flush, and return the seconds until it ends."""
        file = self._files.get(fd)
        return self._request(file, HardDisk.flush) if file and self._state.slowdown else 0.0

    def _uncached_file(self, fd: int) -> _OpenFile | None:
        file = self._files.get(fd)
        return file if file and file.holds_shards and self._state.slowdown else None

    def _request(self, file: _OpenFile, request: Callable[..., float], *extent: int) -> float:
        slowdown = self._state.slowdown or 1.0  # the model may have just been switched off
        with self._lock:
            disk, now = self._disks[file.drive], time.monotonic() / slowdown
            end = request(disk, now, file.path, *extent)
            self._state.set_usage(file.drive, disk.usage)
        return (end - now) * slowdown


def _replace_linux_aio(start_flush: Callable[[int], float]) -> None:
    """Replace the module `caio.linux_aio` with one whose flushes end when the model says so."""

    class Operation:
        def __init__(self, fd: int) -> None:
            self.fd = fd

        def set_callback(self, callback: Callable[[int], None]) -> None:
            self.callback = callback

    class Context:
        def __init__(self, _depth: int) -> None:
            self.fileno = os.eventfd(0)

        def submit(self, *operations: Operation) -> int:
            loop = asyncio.get_running_loop()
            for operation in operations:
                loop.call_later(start_flush(operation.fd), operation.callback, 0)
            return len(operations)

    package = types.ModuleType("caio")
    vars(package)["linux_aio"] = types.SimpleNamespace(
        Context=Context, Operation=types.SimpleNamespace(fsync=Operation, fdsync=Operation)
    )
    sys.modules["caio"] = package


def _replace_boot_id(machine: str) -> None:
    """Make the node appear to run on its own machine, so that no client opens its files itself."""
    real_open = builtins.open

    def open_file(path: Any, *args: Any, **kwargs: Any) -> Any:
        if path == _BOOT_ID_PATH:
            return io.StringIO(str(uuid.uuid5(uuid.NAMESPACE_URL, machine)))
        return real_open(path, *args, **kwargs)

    vars(builtins)["open"] = open_file


def main() -> None:
    state_path = sys.argv.pop(1)
    roots = [sys.argv[n + 1] for n, word in enumerate(sys.argv) if word == "--drive"]
    calls = _SlowSystemCalls(DiskStateFile(Path(state_path)), roots)
    calls.install()
    _replace_linux_aio(calls.start_flush)
    _replace_boot_id(state_path)
    cli: Any = __import__("ops.cli", fromlist=["main"])
    getattr(cli.main, "main", cli.main)()  # in earlier releases, `cli.main` is the function


if __name__ == "__main__":
    main()
