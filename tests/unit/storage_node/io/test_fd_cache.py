"""Reads in threads keep their file open for the kernel's read-ahead, and leak no descriptor."""

import asyncio
import threading
from functools import partial

import pytest

from storage_node.io.blocking_calls import CALLS_MAX, BlockingCallRunner
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import OsFileLayer
from storage_node.io.offload import ThreadBlockingExecutor
from tests.support.waiting import eventually_async


class CountedFiles(OsFileLayer):
    def __init__(self):
        self.opened = self.closed = 0

    def open(self, path, flags):
        fd = super().open(path, flags)
        self.opened += 1
        return fd

    def close(self, fd):
        self.closed += 1
        super().close(fd)


class Reads:
    def __init__(self, path):
        path.write_bytes(b"old")
        self.files = CountedFiles()
        self.cache = FdCache(self.files, 4, self.files.close)
        self.calls = BlockingCallRunner(ThreadBlockingExecutor(8), lambda _: None, 60)
        self.start = partial(self.cache.read_in_thread, self.calls, str(path), is_sequential=True)
        self.has_started, self.may_end = threading.Event(), threading.Event()

    def read(self, fd):
        return self.files.pread(fd, 3, 0)

    def read_slowly(self, fd):
        self.has_started.set()
        self.may_end.wait(60)
        return self.read(fd)


async def test_sequential_reads_open_their_file_once(tmp_path):
    reads = Reads(tmp_path / "shard")
    assert [await reads.start(reads.read) for _ in range(3)] == [b"old"] * 3
    reads.cache.close()
    assert (reads.files.opened, reads.files.closed) == (1, 1)


async def test_a_random_read_closes_its_own_descriptor_in_the_same_call(tmp_path):
    reads, closed_later = Reads(tmp_path / "shard"), list[int]()
    reads.cache._close = closed_later.append
    assert [await reads.start(reads.read, is_sequential=False) for _ in range(3)] == [b"old"] * 3
    assert (reads.files.opened, reads.files.closed, closed_later) == (3, 2, [])
    reads.files.close(reads.cache.get(str(tmp_path / "shard")))


async def test_a_file_that_is_replaced_during_a_read_is_opened_again(tmp_path):
    reads = Reads(tmp_path / "shard")
    await reads.start(reads.read)
    running = asyncio.create_task(reads.start(reads.read_slowly))
    await eventually_async(reads.has_started.is_set, 30)
    (tmp_path / "next").write_bytes(b"new")
    (tmp_path / "next").rename(tmp_path / "shard")
    reads.cache.drop(str(tmp_path / "shard"))
    reads.may_end.set()
    assert await running == b"old"
    assert await reads.start(reads.read) == b"new"


@pytest.mark.parametrize("end", ["canceled in the queue", "canceled in the thread", "closed"])
async def test_an_interrupted_read_closes_its_descriptor(tmp_path, end):
    reads = Reads(tmp_path / "shard")
    await reads.start(reads.read)
    is_queued = end == "canceled in the queue"
    others = [
        asyncio.create_task(reads.calls("a read", partial(reads.may_end.wait, 60)))
        for _ in range(CALLS_MAX * is_queued)
    ]
    running = asyncio.create_task(reads.start(reads.read_slowly))
    await asyncio.sleep(0)
    await eventually_async(lambda: is_queued or reads.has_started.is_set(), 30)
    if end == "closed":
        reads.cache.close()
    else:
        running.cancel()
        await asyncio.wait([running])
    reads.may_end.set()
    await asyncio.wait([running, *others])
    await eventually_async(lambda: reads.files.closed > 0, 30)
    assert (reads.files.opened, reads.files.closed) == (1, 1)


@pytest.mark.parametrize("change", ["deleted", "moved away", "replaced"])
async def test_a_read_from_the_disk_notices_that_its_open_file_is_gone(tmp_path, change):
    """Otherwise a shard that somebody deleted would be served, and never repaired."""
    path = tmp_path / "shard"
    reads = Reads(path)
    await reads.start(reads.read)
    if change == "moved away":
        path.rename(tmp_path / "elsewhere")
    else:
        path.unlink()
    if change == "replaced":
        path.write_bytes(b"new")
        assert await reads.start(reads.read) == b"new"
    else:
        with pytest.raises(FileNotFoundError):
            await reads.start(reads.read)
    reads.cache.close()
    assert reads.files.opened == reads.files.closed
