"""Checks what a path is, without mistaking a failure for absence.

The methods of `pathlib.Path` return False for every error. On a failing disk or without permission,
their callers would take a key or a marker for missing, and replace it. These functions raise OSError.
"""

import errno
import os
import stat
from pathlib import Path
from typing import Final

_ABSENT_ERRNOS: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


def path_exists(path: Path) -> bool:
    return _read_mode(path) is not None


def is_directory(path: Path) -> bool:
    return stat.S_ISDIR(_read_mode(path) or 0)


def is_regular_file(path: Path) -> bool:
    return stat.S_ISREG(_read_mode(path) or 0)


def is_symbolic_link(path: Path) -> bool:
    return stat.S_ISLNK(_read_mode(path, follow_symlinks=False) or 0)


def _read_mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    """Return the mode of a file, or None if the path leads to no file."""
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise
        return None
    except ValueError:  # no file can have this name
        return None
