"""Reads which drive a directory holds, without changing it or waiting for a drive that hangs."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future

import msgspec

from storage_node.drive.identification import infer_identity
from storage_node.formats.identity import DriveIdentity, DriveRejected, read_identity
from storage_node.io.files import OsFileLayer

TIMEOUT_SECONDS = 10.0
"""How long to wait for a drive. This is long enough for a disk to spin up."""


class DriveDirectoryProbe(msgspec.Struct, frozen=True):
    """The result of probing one drive directory.

    `identity` is None unless the directory has a trustworthy identity file. `inode` (device and
    inode number) is the same for every path to one directory, bind mounts included.
    """

    real_path: str
    identity: DriveIdentity | None = None
    inode: tuple[int, int] | None = None
    is_responsive: bool = True


def run_on_drives[T](work: Callable[[str], T], paths: Iterable[str]) -> dict[str, T]:
    """Call `work` for all paths in parallel, and return the results that arrive in time.

    A call to a hung drive cannot be interrupted, so it stays behind in a daemon thread. An
    exception that `work` raises is raised here.
    """

    def run(path: str, result: Future[T]) -> None:
        try:
            result.set_result(work(path))
        except Exception as error:
            result.set_exception(error)

    results = {path: Future[T]() for path in paths}
    threads = [threading.Thread(target=run, args=item, daemon=True) for item in results.items()]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return {path: result.result() for path, result in results.items() if result.done()}


def probe_drives(paths: Iterable[str]) -> dict[str, DriveDirectoryProbe]:
    """Return a probe for each path, including the paths that do not respond."""
    unresponsive = {path: DriveDirectoryProbe(path, is_responsive=False) for path in paths}
    return unresponsive | run_on_drives(_probe_drive_directory, unresponsive)


def _probe_drive_directory(path: str) -> DriveDirectoryProbe:
    inode = identity = None
    # The process that opens the drive reports why it cannot be read.
    with contextlib.suppress(DriveRejected, OSError):
        status = os.stat(path)
        inode = status.st_dev, status.st_ino
        identity = _read_verified_identity(path)
    return DriveDirectoryProbe(os.path.realpath(path), identity, inode)


def _read_verified_identity(path: str) -> DriveIdentity | None:
    """Read a drive's identity file, but ignore it if the data files name another drive."""
    files = OsFileLayer()
    identity = read_identity(files, path)
    if identity is None:
        return None
    with contextlib.suppress(OSError):  # an unreadable segment contradicts nothing
        owner = infer_identity(files, path, identity.cluster_id, identity.slot, is_managed=False)
        if owner is not None and owner.drive != identity.drive:
            return None
    return identity
