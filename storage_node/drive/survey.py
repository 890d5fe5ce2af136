"""Checks the identity files and free space of all of a node's drives in one thread.

A thread for each drive and call costs ten times as much, which is most of an idle node's work.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import NamedTuple

from storage_node.drive.drive import Drive
from storage_node.io.files import DiskSpace, FileStatus
from storage_node.io.offload import BlockingExecutor

READ_TIMEOUT_SECONDS = 0.1


class DriveDiskStatus(NamedTuple):
    """The status of a drive's identity file, and the space on its disk."""

    identity: FileStatus
    space: DiskSpace


class DriveStatusReader:
    """Reads the identity status and free space of responsive drives, and skips the others."""

    def __init__(self, offload: BlockingExecutor) -> None:
        self._offload = offload
        self._running: asyncio.Future[dict[Drive, DriveDiskStatus]] | None = None

    async def read(self, drives: Sequence[Drive]) -> dict[Drive, DriveDiskStatus]:
        if self._running is not None and not self._running.done():
            return {}  # a drive hangs, and must not get another thread
        self._running = running = self._offload(lambda: _read_drives(drives))
        await asyncio.wait([running], timeout=READ_TIMEOUT_SECONDS)
        return running.result() if running.done() else {}


def _read_drives(drives: Sequence[Drive]) -> dict[Drive, DriveDiskStatus]:
    readings = {}
    for drive in drives:
        with contextlib.suppress(OSError):
            readings[drive] = DriveDiskStatus(
                drive.probe.stat_identity(), drive.files.space(drive.root)
            )
    return readings
