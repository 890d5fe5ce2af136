"""The files that a test's own process holds open."""

import contextlib
import os
from pathlib import Path


def open_files(folder: Path) -> list[str]:
    """Return the open files below a directory, once for each descriptor.

    A count of all descriptors would depend on what earlier tests left to threads or the garbage
    collector.
    """
    names = []
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            names.append(os.readlink(link))
    below = f"{folder.resolve()}/"
    return [name for name in names if name.startswith(below)]
