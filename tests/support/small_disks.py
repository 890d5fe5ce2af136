"""Fills small file systems, for tests of full disks."""

import os
import subprocess
from pathlib import Path

DISK_SIZE_BYTES = 256 << 20


def run(*command: str) -> bool:
    try:
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def fill(mount: Path) -> Path:
    """Fill a file system completely with one unrelated file, and return its path."""
    path = mount / "others"
    with path.open("ab", buffering=0) as file:
        size = os.statvfs(mount).f_bavail * os.statvfs(mount).f_frsize
        while size:
            at = file.seek(0, os.SEEK_END)
            try:
                os.posix_fallocate(file.fileno(), at, size)
            except OSError:
                size //= 2
    assert os.statvfs(mount).f_bavail == 0
    return path
