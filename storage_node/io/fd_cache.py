"""An LRU cache of open file descriptors."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.files import FileLayer

T = TypeVar("T")


class FdCache:
    """An LRU cache of read-only file descriptors, keyed by path. Not thread-safe."""

    def __init__(self, files: FileLayer, count_max: int, close: Callable[[int], None]) -> None:
        """Create a cache that closes evicted descriptors with `close`, which must not block."""
        self._files = files
        self._count_max = count_max
        self._close = close
        self._fds: dict[str, int] = {}
        self._drop_count = 0
        """The number of `drop` calls. A descriptor opened before a drop must not be cached."""
        self._is_closed = False

    def get(self, path: str) -> int:
        """Return the cached descriptor of `path`, valid until the next call, or -1."""
        fd = self._fds.pop(path, -1)
        if fd >= 0:
            self._fds[path] = fd
        return fd

    def get_unless_deleted(self, path: str) -> int:
        """Like `get`, but close a deleted file and return -1 for it. Raises OSError."""
        fd = self.get(path)
        if fd < 0 or self._files.fstat(fd).st_nlink:
            return fd
        self.drop(path)
        return -1

    def add(self, path: str, fd: int) -> None:
        """Cache a descriptor and take ownership of it."""
        if path in self._fds:
            self._close(fd)
            return
        self._make_room()
        self._fds[path] = fd

    async def read_in_thread(
        self, calls: BlockingCallRunner, path: str, read: Callable[[int], T], *, is_sequential: bool
    ) -> T:
        """Call `read` with a descriptor of `path` in a thread, and cache it. Raises OSError.

        A sequential read takes the cached descriptor along, because the kernel reads ahead only
        while the same open file is used. Other reads leave it to the cached reads of the event loop.
        """
        files, drop_count = self._files, self._drop_count
        if path in self._fds and not is_sequential:
            return await calls("a read", partial(self._open_and_read, path, read))
        taken = [self._fds.pop(path)] if path in self._fds else []

        def work() -> tuple[int, T]:
            try:
                fd = self._keep_or_reopen(taken.pop(), path)
            except IndexError:
                fd = files.open(path, os.O_RDONLY)
            try:
                return fd, read(fd)
            except BaseException:
                files.close(fd)
                raise

        try:
            fd, result = await calls("a read", work, lambda late: self._close(late[0]))
        except BaseException:
            with suppress(IndexError):  # the descriptor is still here if the thread never started
                self._close(taken.pop())
            raise
        if self._drop_count == drop_count and not self._is_closed:
            self.add(path, fd)
        else:  # the file may have been replaced, or its disk is no longer in use
            self._close(fd)
        return result

    def _open_and_read(self, path: str, read: Callable[[int], T]) -> T:
        fd = self._files.open(path, os.O_RDONLY)
        try:
            return read(fd)
        finally:
            self._files.close(fd)

    def _keep_or_reopen(self, fd: int, path: str) -> int:
        """Return `fd` if `path` still names its file, or else close it and open `path`. Blocks.

        An open file stays readable after it is deleted, which would hide the loss from repair.
        """
        with suppress(OSError):  # opening reports the error
            opened, named = self._files.fstat(fd), self._files.stat(path)
            if (opened.st_dev, opened.st_ino) == (named.st_dev, named.st_ino):
                return fd
        self._files.close(fd)
        return self._files.open(path, os.O_RDONLY)

    def _make_room(self) -> None:
        if len(self._fds) >= self._count_max:
            self._close(self._fds.pop(next(iter(self._fds))))

    def drop(self, path: str) -> None:
        self._drop_count += 1
        fd = self._fds.pop(path, -1)
        if fd >= 0:
            self._close(fd)

    def drop_deleted(self) -> None:
        """Close the descriptors of deleted files, which frees their space. Raises OSError."""
        for path in list(self._fds):
            self.get_unless_deleted(path)

    def close(self) -> None:
        """Close all descriptors, including those that running reads return later."""
        self._is_closed = True
        for path in list(self._fds):
            self.drop(path)
