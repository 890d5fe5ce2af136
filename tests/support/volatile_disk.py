"""An ext4 filesystem on a loop device that can lose everything that was not flushed."""

import fcntl
import os
import struct
import subprocess
from pathlib import Path
from typing import Self

import pytest

from tests.support.small_disks import run

SIZE_BYTES = 1 << 30
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class VolatileDisk:
    """A context manager that mounts a new filesystem at `mount`. It skips the test without root."""

    def __init__(self, mount: Path) -> None:
        self.mount = mount
        self._image = mount.with_suffix(".image")

    def __enter__(self) -> Self:
        self.mount.mkdir()
        self._image.touch()
        os.truncate(self._image, SIZE_BYTES)
        if not (run("mkfs.ext4", "-q", "-J", "size=8", str(self._image)) and self._mount()):
            pytest.skip("a filesystem cannot be mounted here")
        (self.mount / "lost+found").rmdir()
        return self

    def __exit__(self, *_: object) -> None:
        run("umount", "-l", str(self.mount))
        self._image.unlink()

    def cut_power(self) -> None:
        """Discard unflushed data and the uncommitted journal, and mount what the disk holds.

        The filesystem comes back with another device number. A drive treats that like a new boot:
        it does not assume that the page cache has kept its unflushed writes.
        """
        root = os.open(self.mount, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(root).st_dev
            assert device != self.mount.parent.stat().st_dev, "only this disk may be shut down"
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
            copy = self._image.with_suffix(".copy")
            subprocess.run(["cp", "--sparse=always", self._image, copy], check=True)
            copy.rename(self._image)
            assert run("umount", "-l", str(self.mount))
            assert self._mount()  # `root` still occupies the old loop device
            assert self.mount.stat().st_dev != device
        finally:
            os.close(root)

    def _mount(self) -> bool:
        # A long commit interval keeps the kernel from flushing what the store did not.
        return run(
            "mount", "-o", "loop,commit=600,noinit_itable", str(self._image), str(self.mount)
        )
