"""A flush that the kernel fails is reported as failed, with every supported version of caio."""

import asyncio
import errno
import resource
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from storage_node.io.files import OsFileLayer
from storage_node.io.flush import AioFlusher, ThreadFlusher, flush_error
from tests.support.skips import MachineLimit


def test_only_zero_is_success() -> None:
    assert flush_error(0) is None
    for result, code in (
        (-errno.ENOSPC, errno.ENOSPC),
        ((1 << 64) - errno.ENOSPC, errno.ENOSPC),
        (1, errno.EIO),
    ):
        error = flush_error(result)
        assert error is not None, result
        assert error.errno == code, result


def test_an_error_from_the_kernel_fails_the_flush(tmp_path: Path) -> None:
    """A flush cannot be made to fail without a broken disk, so an oversized write replaces it."""

    async def flush_errors(file: int) -> list[OSError | None]:
        try:
            flusher = AioFlusher(asyncio.get_running_loop(), ThreadFlusher(OsFileLayer()))
        except OSError, ImportError:
            pytest.skip(MachineLimit.NO_AIO)
        operation = flusher._operation
        failing: Any = SimpleNamespace(fdsync=lambda fd: operation.write(b"x", fd, 1 << 62))
        flusher._operation = failing
        try:
            flush = flusher.flush([file])
            await asyncio.wait_for(flush.done, 5)
            return flush.errors
        finally:
            flusher.close()

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 40, limits[1]))
    try:
        with (tmp_path / "file").open("wb") as file:
            [error] = asyncio.run(flush_errors(file.fileno()))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert error is not None
    assert error.errno == errno.EFBIG
