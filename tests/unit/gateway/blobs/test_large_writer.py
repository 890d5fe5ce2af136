"""Large bodies become correct shard files, with and without direct I/O."""

import asyncio
import contextlib
import errno
import hashlib
import itertools
import os
import random
import threading
import weakref
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import msgspec
import pytest

from gateway.blobs.errors import NotEnoughDrives
from gateway.blobs.write import buffers, large_blobs
from gateway.blobs.write.buffers import BufferPool, WriteBuffers
from gateway.blobs.write.large_blobs import LargeWriter, WriterThreads
from gateway.blobs.write.staging import StagedFiles
from gateway.domain.storage.write_plan import WritePlan
from gateway.metadata.records import BlobRef
from gateway.s3.checksums import Digests
from gateway.s3.errors import ErrorCode, S3Error
from placement.buffer import Buffer
from placement.codec import checksum_bytes, codec_for
from placement.fragment_binding import shard_checksum_seed, stripe_checksum_seed
from placement.ids import BlobId, DriveId, GroupId
from placement.metastore.interface import Compare
from placement.schemes import Scheme
from storage_node.interface import ShardId, ShardOutcome, StagedShard
from storage_node.io.shard_file import ShardFile
from tests.support.open_files import open_files
from tests.support.waiting import eventually_async

BLOB = BlobId(bytes(16))
STRIPE = 64 << 10
SCHEME = Scheme(4, 2, STRIPE)


class Body:
    is_paced = False

    def __init__(self, data: bytes, *, breaks_after: int | None = None) -> None:
        self.size_bytes = len(data)
        self.trailers: dict[str, str] = {}
        self._data = memoryview(data)
        self._breaks_after = breaks_after

    async def read_into(self, buffer: memoryview) -> int:
        await asyncio.sleep(0)
        part = self._data[: len(buffer)]
        buffer[: len(part)] = part
        self._data = self._data[len(part) :]
        if self._breaks_after is not None and len(self._data) < self._breaks_after:
            raise ConnectionError("the client left")
        return len(part)

    async def read_all(self, limit_bytes: int) -> bytes:
        raise NotImplementedError


def staged_in(directory: Path, size_bytes: int, scheme: Scheme = SCHEME) -> StagedFiles:
    """Create a staged file for every shard, as a storage node does."""
    ref = BlobRef(
        blob=BLOB,
        k=scheme.k,
        m=scheme.m,
        stripe_size_bytes=scheme.stripe_size_bytes,
        size_bytes=size_bytes,
    )
    shards = []
    for index in range(scheme.width):
        path = directory / f"{index}"
        path.touch()
        drive = DriveId(bytes([index]) * 16)
        shards.append(StagedShard(drive, ShardId(BLOB, index), index, str(path)))
    plan = WritePlan(scheme, (), (), reduced_width=False)
    return StagedFiles(ref, GroupId(BLOB), plan, cast("Compare", None), tuple(shards))


def expected_shards(data: bytes, scheme: Scheme) -> list[bytes]:
    codec = codec_for(scheme.k, scheme.m)
    shards = [bytearray() for _ in range(scheme.width)]
    size = scheme.stripe_size_bytes
    for start in range(0, len(data), size):
        fragments = codec.encode(data[start : start + size])
        for index, fragment in enumerate(fragments):
            checksum_seed = shard_checksum_seed(BLOB, index, scheme.k) if len(data) > size else None
            seed = stripe_checksum_seed(checksum_seed, start // size)
            shards[index] += checksum_bytes(fragment, seed) + bytes(fragment)
    return [bytes(shard) for shard in shards]


@contextmanager
def threads() -> Iterator[WriterThreads]:
    with ThreadPoolExecutor(4) as coding, ThreadPoolExecutor(16) as disks:
        yield WriterThreads(coding, disks)


async def never(_: int, __: object) -> bool:
    raise AssertionError("no shard is remote here")


def write(
    staged: StagedFiles,
    data: bytes,
    memory: WriteBuffers | None = None,
    *,
    body: Body | None = None,
    early: bool = False,
    digests: Digests | None = None,
) -> LargeWriter:
    digests = digests or Digests(None)
    memory = memory or WriteBuffers(Scheme(staged.ref.k, staged.ref.m, STRIPE), 4)

    async def receive(writer: LargeWriter) -> None:
        try:
            await writer.receive(body or Body(data), never)
        finally:
            # A failed write frees its batches only when their threads have finished.
            for _ in range(600):
                await asyncio.sleep(0.05)
                if not writer._lanes:
                    break

    with threads() as pools:
        writer = LargeWriter(staged, digests, memory, pools, may_end_early=early)
        asyncio.run(receive(writer))
    return writer


def contents(directory: Path, width: int) -> list[bytes]:
    return [(directory / f"{index}").read_bytes() for index in range(width)]


def free_memory(memory: WriteBuffers) -> tuple[int, int]:
    """Return the numbers of free buffers and free regions."""
    found = []
    for pool in (memory.buffers, memory.regions):
        taken = []
        while (one := pool.try_acquire()) is not None:
            taken.append(one)
        for one in taken:
            pool.release(one)
        found.append(len(taken))
    return found[0], found[1]


@pytest.mark.parametrize("scheme", [SCHEME, Scheme(3, 2, STRIPE), Scheme(1, 2, STRIPE)], ids=str)
@pytest.mark.parametrize(
    "size_bytes", [1, STRIPE + 1, 2 * STRIPE, 2 * STRIPE + 1, 5 * STRIPE, 11 * STRIPE + 4321]
)
def test_the_files_hold_checksums_and_fragments_of_every_stripe(
    tmp_path: Path, scheme: Scheme, size_bytes: int
) -> None:
    data = random.Random(size_bytes).randbytes(size_bytes)
    staged = staged_in(tmp_path, size_bytes, scheme)
    digests = Digests(payload_sha256=True)
    write(staged, data, digests=digests)
    assert not staged.failed
    assert digests.md5 == hashlib.md5(data).digest()
    assert digests.payload_sha256 == hashlib.sha256(data).digest()
    assert contents(tmp_path, scheme.width) == expected_shards(data, scheme)


def test_short_body_leaves_files_of_its_actual_size(tmp_path: Path) -> None:
    data = random.Random(1).randbytes(7 * STRIPE + 99)
    staged = staged_in(tmp_path, 20 * STRIPE)
    write(staged, data, early=True)
    assert staged.ref.size_bytes == len(data)
    assert contents(tmp_path, 6) == expected_shards(data, SCHEME)


def test_filesystem_without_direct_io_falls_back_to_buffered_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_open = os.open

    def reject(path: str, flags: int, mode: int = 0o777) -> int:
        if flags & os.O_DIRECT:
            raise OSError(errno.EINVAL, "no direct I/O here")
        return real_open(path, flags, mode)

    monkeypatch.setattr(os, "open", reject)
    data = random.Random(2).randbytes(9 * STRIPE)
    staged = staged_in(tmp_path, len(data))
    write(staged, data)
    assert not staged.failed
    assert contents(tmp_path, 6) == expected_shards(data, SCHEME)


def test_device_with_larger_blocks_falls_back_to_buffered_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write = os.pwrite
    rejected: list[int] = []

    def reject(descriptor: int, part: memoryview, offset: int) -> int:
        if not rejected:
            rejected.append(offset)
            raise OSError(errno.EINVAL, "not aligned")
        return real_write(descriptor, part[:5000], offset)  # also simulate short writes

    monkeypatch.setattr(os, "pwrite", reject)
    data = random.Random(3).randbytes(6 * STRIPE)
    staged = staged_in(tmp_path, len(data))
    write(staged, data)
    assert not staged.failed
    assert contents(tmp_path, 6) == expected_shards(data, SCHEME)


def test_large_file_bypasses_the_page_cache(tmp_path: Path) -> None:
    """The test checks the flags of the file descriptor."""
    path = tmp_path / "0"
    path.touch()
    file = ShardFile(str(path), direct=True)
    try:
        flags = [
            line.split()[1]
            for line in Path(f"/proc/self/fdinfo/{file._descriptor}").read_text().splitlines()
            if line.startswith("flags:")
        ]
    finally:
        file.close()
    assert int(flags[0], 8) & os.O_DIRECT


def test_full_drive_is_distinguished_from_an_io_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write = ShardFile.write

    def fail(self: ShardFile, part: memoryview, offset: int) -> None:
        name = os.readlink(f"/proc/self/fd/{self._descriptor}")[-1]
        if offset and name in "05":
            raise OSError(errno.ENOSPC if name == "0" else errno.EIO, "injected failure")
        real_write(self, part, offset)

    monkeypatch.setattr(ShardFile, "write", fail)
    data = random.Random(4).randbytes(10 * STRIPE)
    staged = staged_in(tmp_path, len(data))
    writer = write(staged, data)
    assert staged.failed == {0, 5}
    assert writer.failed_shard_outcome(0) is ShardOutcome.DRIVE_FULL
    assert writer.failed_shard_outcome(5) is ShardOutcome.DRIVE_FAILED
    assert contents(tmp_path, 5)[1:] == expected_shards(data, SCHEME)[1:5]


def test_too_many_failures_end_the_write_and_free_its_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(self: ShardFile, part: memoryview, offset: int) -> None:
        raise OSError(errno.EIO, "injected failure")

    monkeypatch.setattr(ShardFile, "write", fail)
    memory = WriteBuffers(SCHEME, 4)
    with pytest.raises(NotEnoughDrives):
        write(staged_in(tmp_path, 10 * STRIPE), bytes(10 * STRIPE), memory)
    assert free_memory(memory) == (4, 3)


def test_a_client_that_leaves_frees_memory_and_files(tmp_path: Path) -> None:
    memory = WriteBuffers(SCHEME, 4)
    data = bytes(10 * STRIPE)
    with pytest.raises(ConnectionError):
        write(
            staged_in(tmp_path, len(data)), data, memory, body=Body(data, breaks_after=3 * STRIPE)
        )
    assert free_memory(memory) == (4, 3)
    assert open_files(tmp_path) == []


def test_error_from_the_digests_ends_the_write_and_frees_its_memory(tmp_path: Path) -> None:
    class WrongSignature(Digests):
        def update_md5(self, buffer: memoryview | bytes) -> None:
            raise S3Error(ErrorCode.SIGNATURE_DOES_NOT_MATCH)

    memory, data = WriteBuffers(SCHEME, 4), bytes(10 * STRIPE)
    with pytest.raises(S3Error):
        write(staged_in(tmp_path, len(data)), data, memory, digests=WrongSignature())
    assert free_memory(memory) == (4, 3)
    assert open_files(tmp_path) == []


async def test_idle_buffers_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buffers, "BUFFER_IDLE_TIMEOUT_SECONDS", 0.02)
    pool = BufferPool(4096, 3)
    taken = [await pool.acquire() for _ in range(3)]
    weak_refs = [weakref.ref(buffer) for buffer in taken]
    for buffer in taken:
        pool.release(buffer)
    del taken, buffer
    for _ in range(20):
        kept = await pool.acquire()
        await asyncio.sleep(0.005)
        pool.release(kept)
    assert [ref() is not None for ref in weak_refs] == [False, False, True]
    del kept
    await asyncio.sleep(0.1)
    assert not any(ref() for ref in weak_refs)
    again = [pool.try_acquire() for _ in range(4)]
    assert [buffer is not None for buffer in again] == [True, True, True, False]


async def test_cancelled_waiter_does_not_block_the_queue() -> None:
    pool = BufferPool(4096, 1, late_max=1)
    held = await pool.acquire()
    leaving = asyncio.create_task(pool.acquire())
    await asyncio.sleep(0)
    leaving.cancel()
    await asyncio.wait([leaving])
    assert pool.exempt_slow_buffer_from_limit()
    async with asyncio.timeout(1):
        other = await pool.acquire()
    leaving = asyncio.create_task(pool.acquire())
    await asyncio.sleep(0)
    leaving.cancel()
    pool.release(held)
    await asyncio.wait([leaving])
    assert leaving.cancelled()
    pool.release(other)


def test_many_bodies_share_few_buffers(tmp_path: Path) -> None:
    memory = WriteBuffers(SCHEME, 3)
    data = [random.Random(i).randbytes(5 * STRIPE + i) for i in range(12)]
    directories = [tmp_path / f"f{i}" for i in range(12)]
    digests: list[Digests] = []
    for directory in directories:
        directory.mkdir()

    async def all_at_once(pools: WriterThreads) -> None:
        async with asyncio.TaskGroup() as group:
            for directory, one in zip(directories, data, strict=True):
                staged = staged_in(directory, len(one))
                digests.append(Digests(payload_sha256=len(one) % 3 == 0))
                writer = LargeWriter(staged, digests[-1], memory, pools)
                group.create_task(writer.receive(Body(one), never))

    with threads() as pools:
        asyncio.run(asyncio.wait_for(all_at_once(pools), 30))
    for directory, one in zip(directories, data, strict=True):
        assert contents(directory, 6) == expected_shards(one, SCHEME)
    assert [one.md5 for one in digests] == [hashlib.md5(one).digest() for one in data]
    assert free_memory(memory) == (3, 2)


def test_stuck_disk_is_abandoned_but_its_file_stays_open_until_it_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_blobs, "LAGGING_DRIVE_TIMEOUT_SECONDS", 0.2)
    monkeypatch.setattr(large_blobs, "WRITE_TIMEOUT_SECONDS", 5.0)
    unstuck = threading.Event()
    real_write = ShardFile.write
    real_init = ShardFile.__init__

    def init(self: ShardFile, path: str, *, direct: bool) -> None:
        real_init(self, path, direct=direct)
        self.device = int(Path(path).name)  # put each file on its own disk

    def stick(self: ShardFile, part: memoryview, offset: int) -> None:
        if self.device == 3:
            unstuck.wait(20)
        real_write(self, part, offset)

    monkeypatch.setattr(ShardFile, "__init__", init)
    monkeypatch.setattr(ShardFile, "write", stick)
    data = random.Random(5).randbytes(10 * STRIPE)
    staged = staged_in(tmp_path, len(data))
    memory = WriteBuffers(SCHEME, 4)

    async def receive_and_wait(pools: WriterThreads) -> tuple[int, int]:
        writer = LargeWriter(staged, Digests(None), memory, pools)
        await writer.receive(Body(data), never)
        stuck = len(open_files(tmp_path))
        unstuck.set()
        for _ in range(500):
            await asyncio.sleep(0.01)
            if len(open_files(tmp_path)) < stuck:
                break
        return stuck, len(open_files(tmp_path))

    with threads() as pools:
        stuck, after = asyncio.run(receive_and_wait(pools))
    assert staged.failed == {3}
    assert stuck > after, "files were closed under a thread that still wrote"
    assert open_files(tmp_path) == []
    expected = expected_shards(data, SCHEME)
    assert [c for i, c in enumerate(contents(tmp_path, 6)) if i != 3] == [
        c for i, c in enumerate(expected) if i != 3
    ]
    assert free_memory(memory) == (4, 3)


def test_disks_stuck_in_open_are_abandoned_without_blocking_encoding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As with a hung network mount, more writers are blocked than there are encoding threads."""
    monkeypatch.setattr(large_blobs, "LAGGING_DRIVE_TIMEOUT_SECONDS", 0.2)
    unstuck = threading.Event()
    real_init = ShardFile.__init__

    def stick(self: ShardFile, path: str, *, direct: bool) -> None:
        if Path(path).name in ("1", "3"):
            unstuck.wait(20)
        real_init(self, path, direct=direct)

    monkeypatch.setattr(ShardFile, "__init__", stick)
    data = random.Random(9).randbytes(5 * STRIPE)
    staged = []
    for number in range(6):
        (directory := tmp_path / f"f{number}").mkdir()
        staged.append(staged_in(directory, len(data)))
    memory = WriteBuffers(SCHEME, 6)

    async def receive_all(pools: WriterThreads) -> None:
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            for one in staged:
                writer = LargeWriter(one, Digests(None), memory, pools)
                group.create_task(writer.receive(Body(data), never))
        unstuck.set()
        await asyncio.sleep(0.2)

    with threads() as pools:
        try:
            asyncio.run(receive_all(pools))
        finally:
            unstuck.set()
    expected = expected_shards(data, SCHEME)
    for number, one in enumerate(staged):
        assert one.failed == {1, 3}
        written = contents(tmp_path / f"f{number}", 6)
        assert [written[i] for i in (0, 2, 4, 5)] == [expected[i] for i in (0, 2, 4, 5)]
    assert open_files(tmp_path) == []


def test_a_client_that_leaves_while_a_disk_is_stuck_frees_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a few such clients would hold all buffers and block every later large write."""
    monkeypatch.setattr(large_blobs, "LAGGING_DRIVE_TIMEOUT_SECONDS", 0.2)
    monkeypatch.setattr(large_blobs, "WRITE_TIMEOUT_SECONDS", 5.0)
    unstuck = threading.Event()
    real_init = ShardFile.__init__

    def init(self: ShardFile, path: str, *, direct: bool) -> None:
        real_init(self, path, direct=direct)
        self.device = int(Path(path).name)  # put each file on its own disk

    def stick(self: ShardFile, part: memoryview, offset: int) -> None:
        if self.device == 3:
            unstuck.wait(20)

    monkeypatch.setattr(ShardFile, "__init__", init)
    monkeypatch.setattr(ShardFile, "write", stick)
    data = bytes(10 * STRIPE)
    staged = staged_in(tmp_path, len(data))
    memory = WriteBuffers(SCHEME, 4)

    async def leave_and_wait(pools: WriterThreads) -> tuple[int, int]:
        writer = LargeWriter(staged, Digests(None), memory, pools)
        with pytest.raises(ConnectionError):
            await writer.receive(Body(data, breaks_after=7 * STRIPE), never)
        await asyncio.sleep(1.0)
        free = free_memory(memory)
        unstuck.set()
        await asyncio.sleep(0.2)
        return free

    with threads() as pools:
        assert asyncio.run(leave_and_wait(pools)) == (4, 3)
    assert open_files(tmp_path) == []


class StallingBody(Body):
    """A body that stalls after `sends` bytes until `goes_on` is set."""

    def __init__(self, data: bytes, sends: int, goes_on: asyncio.Event) -> None:
        super().__init__(data)
        self._sends = sends
        self._goes_on = goes_on

    async def read_into(self, buffer: memoryview) -> int:
        if self._sends < len(buffer):
            await self._goes_on.wait()
        self._sends -= len(buffer)
        return await super().read_into(buffer)


def slow_among_others(
    directory: Path, memory: WriteBuffers, slow: int
) -> tuple[list[BaseException | None], list[StagedFiles]]:
    """Stall `slow` bodies in their second batch, and receive one more body while they stall.

    Return the outcomes of the stalled bodies after they resume, and the staged files of all bodies.
    """
    directories = [directory / f"f{i}" for i in range(slow + 1)]
    for one in directories:
        one.mkdir()
    data = random.Random(6).randbytes(7 * STRIPE + 1)
    staged = [staged_in(one, len(data)) for one in directories]

    async def all_at_once(pools: WriterThreads) -> list[BaseException | None]:
        goes_on = asyncio.Event()

        async def receive(one: StagedFiles, body: Body) -> None:
            await LargeWriter(one, Digests(None), memory, pools).receive(body, never)

        stalling = [
            asyncio.create_task(receive(one, StallingBody(data, 3 * STRIPE, goes_on)))
            for one in staged[:-1]
        ]
        async with asyncio.timeout(20):
            await asyncio.sleep(0.1)
            await receive(staged[-1], Body(data))
            goes_on.set()
            return await asyncio.gather(*stalling, return_exceptions=True)

    with threads() as pools:
        ends = asyncio.run(all_at_once(pools))
    expected = expected_shards(data, SCHEME)
    for end, one in zip([*ends, None], directories, strict=True):
        assert end is not None or contents(one, 6) == expected
    return ends, staged


def test_stalled_clients_do_not_block_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pool allocates replacements for the buffers that stalled clients hold."""
    monkeypatch.setattr(large_blobs, "SLOW_CLIENT_THRESHOLD_SECONDS", 0.05)
    memory = WriteBuffers(SCHEME, 2)
    ends, _ = slow_among_others(tmp_path, memory, 4)
    assert ends == [None] * 4
    assert free_memory(memory) == (2, 1)


def test_client_stalled_too_long_is_rejected_when_others_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_blobs, "SLOW_CLIENT_THRESHOLD_SECONDS", 0.05)
    monkeypatch.setattr(large_blobs, "BUFFER_FILL_TIMEOUT_SECONDS", 0.5)
    memory = WriteBuffers(SCHEME, 2)
    ends, _ = slow_among_others(tmp_path, memory, 12)
    rejected = [end for end in ends if end is not None]
    assert rejected
    for end in rejected:
        assert isinstance(end, S3Error)
        assert end.code is ErrorCode.REQUEST_TIMEOUT
    assert free_memory(memory) == (2, 1)


@pytest.mark.parametrize("is_sending", [True, False])
async def test_client_whose_data_compresses_well_is_not_taken_for_stalled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_sending: bool
) -> None:
    monkeypatch.setattr(large_blobs, "SLOW_CLIENT_THRESHOLD_SECONDS", 0.01)
    monkeypatch.setattr(large_blobs, "BUFFER_FILL_TIMEOUT_SECONDS", 0.001)
    monkeypatch.setattr(BufferPool, "has_waiters", True)
    monkeypatch.setattr(BufferPool, "exempt_slow_buffer_from_limit", lambda _: False)
    data, goes_on = random.Random(6).randbytes(7 * STRIPE + 1), asyncio.Event()
    calls = itertools.count()

    def count_received() -> int:
        number = next(calls)
        if number >= 10:
            goes_on.set()
        return number * len(data) * is_sending

    with threads() as pools:
        staged, memory = staged_in(tmp_path, len(data)), WriteBuffers(SCHEME, 2)
        writer = LargeWriter(staged, Digests(None), memory, pools, count_received=count_received)
        with contextlib.nullcontext() if is_sending else pytest.raises(S3Error):
            await writer.receive(StallingBody(data, 3 * STRIPE, goes_on), never)


def test_parts_for_other_nodes_are_sent_whole_while_the_client_stalls(tmp_path: Path) -> None:
    data = random.Random(8).randbytes(7 * STRIPE + 1)
    staged = staged_in(tmp_path, len(data))
    staged.shards = tuple(msgspec.structs.replace(one, path="") for one in staged.shards)
    sent: list[list[bytes]] = [[] for _ in staged.shards]

    async def append(index: int, parts: Sequence[Buffer]) -> bool:
        await asyncio.sleep(0)
        sent[index] += [bytes(part) for part in parts]
        return True

    async def receive(pools: WriterThreads) -> None:
        goes_on = asyncio.Event()
        body = StallingBody(data, 3 * STRIPE, goes_on)
        memory = WriteBuffers(SCHEME, 2)
        writer = LargeWriter(staged, Digests(None), memory, pools)
        async with asyncio.timeout(20), asyncio.TaskGroup() as group:
            group.create_task(writer.receive(body, append))
            await asyncio.sleep(4 * large_blobs.RELEASE_BUFFERS_AFTER_SECONDS)
            assert [len(parts) for parts in sent] == [1] * 6, (
                "the parts were sent while the client stalled"
            )
            assert free_memory(memory) == (1, 1)
            goes_on.set()

    with threads() as pools:
        asyncio.run(receive(pools))
    assert [b"".join(parts) for parts in sent] == expected_shards(data, SCHEME)


@pytest.mark.parametrize("is_canceled", [False, True])
def test_a_body_is_encoded_while_nodes_write_and_its_parts_arrive_in_order(
    tmp_path: Path, is_canceled: bool
) -> None:
    data = random.Random(9).randbytes(9 * STRIPE + 1)
    staged = staged_in(tmp_path, len(data))
    staged.shards = tuple(msgspec.structs.replace(one, path="") for one in staged.shards)
    sent: list[list[bytes]] = [[] for _ in staged.shards]
    running: list[int] = []

    async def receive(pools: WriterThreads) -> None:
        acknowledge = asyncio.Event()

        async def append(index: int, parts: Sequence[Buffer]) -> bool:
            assert index not in running, "two appends to one shard could overtake each other"
            running.append(index)
            try:
                await acknowledge.wait()
            finally:
                running.remove(index)
            sent[index] += [bytes(part) for part in parts]  # the region must still be reserved
            return True

        memory = WriteBuffers(SCHEME, 4)
        writer = LargeWriter(staged, Digests(None), memory, pools)
        body = StallingBody(data, len(data) + 1, acknowledge)
        task = asyncio.create_task(writer.receive(body, append))
        await eventually_async(lambda: len(running) == 6 and free_memory(memory)[1] == 1, 30)
        if is_canceled:
            task.cancel()
        else:
            acknowledge.set()
        await asyncio.wait([task])
        await eventually_async(lambda: free_memory(memory) == (4, 3), 30)
        assert not running
        assert task.cancelled() if is_canceled else task.exception() is None

    with threads() as pools:
        asyncio.run(receive(pools))
    assert is_canceled or [b"".join(parts) for parts in sent] == expected_shards(data, SCHEME)
