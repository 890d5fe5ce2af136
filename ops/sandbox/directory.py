"""The temporary directory of a sandbox. Only a directory that was created here is ever removed."""

import contextlib
import fcntl
import os
import shutil
import stat
import tempfile
from pathlib import Path
from typing import Final

_PREFIX: Final = "ostraka-sandbox-"
_MARKER_FILE_NAME: Final = "sandbox.lock"
_PARENT_SIZE_BYTES_MAX: Final = 420
"""SQLite cannot open a file whose path is longer than about 500 bytes."""


def _parent_directory() -> Path:
    return Path(tempfile.gettempdir()).resolve()


def _marker_content(path: Path) -> bytes:
    """Return the marker file's expected content, which differs for a copied or moved directory."""
    return os.fsencode(f"{path.lstat().st_ino} {path}")


def create_directory() -> tuple[Path, int]:
    """Return a new directory, and the lock that its processes must inherit. Raises OSError."""
    parent = _parent_directory()
    if len(os.fsencode(parent)) > _PARENT_SIZE_BYTES_MAX:
        raise OSError(f"the path of TMPDIR is longer than {_PARENT_SIZE_BYTES_MAX} bytes")
    path = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
    try:
        lock = os.open(path / _MARKER_FILE_NAME, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX)
        os.write(lock, _marker_content(path))
    except OSError:
        shutil.rmtree(path)
        raise
    return path, lock


def remove_directory(path: Path, *, wait: bool = True) -> None:
    """Remove a sandbox's directory once its processes have ended. Leave any other path alone.

    Raises OSError, and without `wait`, BlockingIOError if the sandbox is still running.
    """
    with contextlib.suppress(FileNotFoundError):  # another process has removed it
        found = path.lstat()
        if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
            return
        flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(path / _MARKER_FILE_NAME, flags), "rb") as marker:
            identity = _marker_content(path)
            if marker.read(len(identity) + 1) != identity:
                return
            fcntl.flock(marker, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
            # The marker goes last, so that an interrupted removal can be finished later.
            shutil.rmtree(store_path(path), ignore_errors=True)
            shutil.rmtree(path)


def remove_abandoned_directories() -> None:
    """Remove the directories of this user's sandboxes whose processes were all killed at once."""
    for path in _parent_directory().glob(f"{_PREFIX}*"):
        with contextlib.suppress(OSError):  # it is in use, or not a sandbox
            remove_directory(path, wait=False)


def store_path(directory: Path) -> Path:
    return directory / "store"
