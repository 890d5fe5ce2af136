"""The lock that gives one process the sole right to change a drive.

The lock is on the drive's directory, so it survives replacing any file in it. The identity
file is locked as well, because earlier releases know only that lock.
"""

import errno
import os
import threading
from collections.abc import Iterable

from storage_node.formats.identity import IDENTITY_NAME
from storage_node.io.files import FileLayer, OsFileLayer


class DriveLock:
    """An exclusive lock on one drive. All methods block."""

    def __init__(self, files: FileLayer, root: str) -> None:
        self.root = root
        self._files = files
        self._paths = (root, f"{root}/{IDENTITY_NAME}")
        self.descriptors: dict[str, int] = {}

    def acquire(self) -> None:
        """Lock the directory and the identity file, if they exist.

        Call this again after the identity file was created or replaced. Raises OSError, with EBUSY
        if another process holds the lock.
        """
        for path in self._paths:
            try:
                held = self.descriptors.get(path)
                if held is None or not _is_same_file(self._files, held, path):
                    self.descriptors[path] = self._files.lock(path)
                    if held is not None:
                        self._files.close(held)
            except FileNotFoundError, NotADirectoryError:
                return

    def release(self) -> None:
        while self.descriptors:
            self._files.close(self.descriptors.popitem()[1])


class PrelockedFiles(OsFileLayer):
    """A file layer for a process that locked its drives before opening them.

    A node opened with this file layer shares those locks, so that another process can never take a
    drive in between.
    """

    def __init__(self, locks: Iterable[DriveLock]) -> None:
        self.locks = list(locks)
        self._guard = threading.Lock()
        self._held = {
            path: (descriptor, os.fstat(descriptor))
            for lock in self.locks
            for path, descriptor in lock.descriptors.items()
        }

    def lock(self, path: str) -> int:
        """Lock `path`, sharing the existing lock if this process already holds it."""
        path_status = self.stat(path)  # outside the guard, because the drive may hang
        with self._guard:
            held, status = self._held.get(path, (-1, None))
            if status is not None and os.path.samestat(status, path_status):
                return os.dup(held)
        return super().lock(path)

    def release(self) -> None:
        """Release the locks passed to the constructor. Open drives stay locked until closed."""
        with self._guard:
            self._held = {}
        for lock in self.locks:
            lock.release()


def is_drive_locked(root: str) -> bool:
    """Return whether another process, or an open node of this process, holds the drive's lock."""
    lock = DriveLock(OsFileLayer(), root)
    try:
        lock.acquire()
    except OSError as error:
        return error.errno == errno.EBUSY
    finally:
        lock.release()
    return False


def in_use_message(root: str) -> str:
    return (
        f"drive {root} is in use by another ostraka process: stop that process first. A copy of a"
        " store needs its own copies of the drives, and a new store needs empty drives"
    )


def _is_same_file(files: FileLayer, descriptor: int, path: str) -> bool:
    held, path_status = files.fstat(descriptor), files.stat(path)
    return (held.st_dev, held.st_ino) == (path_status.st_dev, path_status.st_ino)
