"""The files that processes hold open."""

import contextlib
import os
from pathlib import Path


def open_files(folder: Path) -> list[str]:
    """Return this process's open files below a directory, once for each descriptor.

    A count of all descriptors would depend on what earlier tests left to threads or the garbage
    collector.
    """
    below = f"{folder.resolve()}/"
    return [name for name in files_of_process(os.getpid()) if name.startswith(below)]


def files_of_process(pid: int) -> list[str]:
    """Return the target of each descriptor of a process, or nothing if it has exited."""
    names = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                names.append(os.readlink(link))
    return names
