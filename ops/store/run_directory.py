"""Temporary directories for gateway sockets. Abandoned ones are removed at the next start."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from placement.runtime.clock import SystemClock
from placement.runtime.descriptors import open_locked

_PREFIX: Final = "ostraka-gateway-"
_OPEN_FLAGS: Final = os.O_DIRECTORY | os.O_NOFOLLOW
_AGE_SECONDS_MIN: Final = 60.0
"""A younger directory is never removed, because its gateway may not have locked it yet."""


@contextlib.contextmanager
def temporary_run_directory() -> Iterator[str]:
    """Create a locked temporary directory, and remove it on exit."""
    for left in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"):
        _remove_if_abandoned(left)
    directory = tempfile.mkdtemp(prefix=_PREFIX)
    descriptor = open_locked(directory, _OPEN_FLAGS)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        os.close(descriptor)


def _remove_if_abandoned(directory: Path) -> None:
    with contextlib.suppress(OSError):
        found, now = directory.lstat(), SystemClock().now_ns() / 1e9
        if found.st_uid != os.geteuid() or now - found.st_mtime < _AGE_SECONDS_MIN:
            return
        descriptor = open_locked(directory, _OPEN_FLAGS)
        shutil.rmtree(directory, ignore_errors=True)
        os.close(descriptor)
