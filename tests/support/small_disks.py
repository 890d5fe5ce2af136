"""Mounts small file systems that tests can fill."""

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
    """To the last byte, by somebody else's file."""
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
