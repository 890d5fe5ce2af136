"""Checks whether the path of a lost drive holds an empty directory that could be adopted."""

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from storage_node.formats.identity import ALLOWED_IN_EMPTY_DRIVE
from storage_node.interface import LOST, DriveReport

_PROBE_TIMEOUT_SECONDS: Final = 0.5


class EmptyPath(msgspec.Struct, frozen=True):
    """An empty directory. `device` and `capacity_bytes` together identify its filesystem."""

    is_mount: bool
    device: int
    capacity_bytes: int


class EmptyDirectoryFinder:
    """Finds empty directories in threads, so that a hung filesystem does not block the caller."""

    def __init__(self) -> None:
        self._running: dict[str, asyncio.Future[EmptyPath | None]] = {}

    async def find(self, reports: Iterable[DriveReport]) -> dict[str, EmptyPath]:
        """Return the empty directories at the paths of lost drives, by drive id in hexadecimal."""
        lost = {report.drive.hex(): report.path for report in reports if report.condition in LOST}
        self._running = {path: one for path, one in self._running.items() if not one.done()}
        started = {
            path: asyncio.ensure_future(asyncio.to_thread(_probe_empty_directory, path))
            for path in lost.values()
            if path not in self._running
        }
        self._running |= started
        checks = {drive: self._running[path] for drive, path in lost.items()}
        if checks:
            await asyncio.wait(checks.values(), timeout=_PROBE_TIMEOUT_SECONDS)
        return {
            drive: found
            for drive, check in checks.items()
            if check.done() and (found := check.result()) is not None
        }


def _probe_empty_directory(path: str) -> EmptyPath | None:
    try:
        with os.scandir(path) as entries:
            if any(entry.name not in ALLOWED_IN_EMPTY_DRIVE for entry in entries):
                return None
        space = os.statvfs(path)
        is_mount = Path(path).resolve().is_mount()
        return EmptyPath(is_mount, os.stat(path).st_dev, space.f_blocks * space.f_frsize)
    except OSError:
        return None  # there is no usable directory
