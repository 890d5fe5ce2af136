"""Temporary directories for gateway sockets. Abandoned ones are removed at the next start."""

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from placement.runtime.clock import SystemClock

_PREFIX: Final = "ostraka-gateway-"
_AGE_SECONDS_MIN: Final = 60.0
"""A younger directory is never removed, because its gateway may not have locked it yet."""


@contextlib.contextmanager
def temporary_run_directory() -> Iterator[str]:
    """Create a locked temporary directory, and remove it on exit."""
    for left in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"):
        _remove_if_abandoned(left)
    directory = tempfile.mkdtemp(prefix=_PREFIX)
    descriptor = _lock(directory)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        os.close(descriptor)


def _lock(directory: str | Path) -> int:
    """Lock a directory and return the descriptor. Raises OSError, also if it is locked."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _remove_if_abandoned(directory: Path) -> None:
    with contextlib.suppress(OSError):
        found, now = directory.lstat(), SystemClock().now_ns() / 1e9
        if found.st_uid != os.geteuid() or now - found.st_mtime < _AGE_SECONDS_MIN:
            return
        descriptor = _lock(directory)
        shutil.rmtree(directory, ignore_errors=True)
        os.close(descriptor)
