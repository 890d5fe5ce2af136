"""A signal during a flush loses no completion."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from storage_node.io.files import OsFileLayer
from storage_node.io.flush import AioFlusher, ThreadFlusher
from tests.support.skips import MachineLimit


class Interrupted:
    """An AIO context whose first calls fail with EINTR."""

    def __init__(self, real: object, times: int) -> None:
        self.times = times
        self._real = real

    def __getattr__(self, name: str) -> object:
        return getattr(self._real, name)

    def process_events(self) -> object:
        """Raise the error that the C module raises for EINTR."""
        if self.times:
            self.times -= 1
            raise SystemError(errno.EINTR, "Interrupted system call")
        return self._real.process_events()  # type: ignore[attr-defined]


async def test_interrupted_system_call_is_retried(tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    try:
        flusher = AioFlusher(loop, ThreadFlusher(OsFileLayer()))
    except OSError, ImportError:
        pytest.skip(MachineLimit.NO_AIO)
    context = Interrupted(flusher._context, times=2)
    flusher._context = context
    fd = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    try:
        os.write(fd, b"x" * 100)
        flush = flusher.flush([fd])
        await asyncio.wait_for(flush.done, 5)
        assert flush.errors == [None]
        assert context.times == 0
    finally:
        os.close(fd)
        flusher.close()
