"""Direct reads of drives on the same host."""

import asyncio
import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import cast
from unittest.mock import Mock, patch

import pytest

from placement.buffer import Buffer
from placement.ids import BlobId, DriveId
from placement.rpc.client import RpcClient
from placement.runtime.system_calls import open_if_cached
from storage_node.drive.segments import segment_name
from storage_node.formats.layout import INDEX_NAME, SEGMENTS
from storage_node.formats.segment_record import (
    RecordKind,
    encode_header_and_envelope,
    record_size_bytes,
    shard_key,
)
from storage_node.index.index import IndexEntry, ShardIndex, encode_entry
from storage_node.interface import (
    DriveCondition,
    DriveReport,
    GetShardRequest,
    ShardId,
    ShardOutcome,
)
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.files import OsFileLayer
from storage_node.io.offload import ThreadBlockingExecutor
from storage_node.rpc import local_node
from storage_node.rpc.client import NodeClient
from storage_node.rpc.direct_read_notices import DirectReadNotices
from storage_node.rpc.local_node import DirectReadStats, LocalNodeClient, _LocalDrive
from tests.support.open_files import open_files
from tests.support.skips import MachineLimit
from tests.support.waiting import eventually_async

ENVELOPE = b"the story of a shard"
OFFSET = 64


class DriveDirectory:
    """A drive directory whose index and segments the test writes directly."""

    def __init__(self, root: Path) -> None:
        self.root = root
        (root / SEGMENTS).mkdir()
        self.index = ShardIndex(str(root / INDEX_NAME))
        self.blocking_calls = BlockingCallRunner(
            ThreadBlockingExecutor(8, waits=False), lambda _: None, 0.5
        )
        self.drive = _LocalDrive(str(root), OsFileLayer(), DirectReadStats(), self.blocking_calls)

    def path(self, segment: int) -> Path:
        return self.root / SEGMENTS / segment_name(segment)

    def put(self, shard: ShardId, payload: bytes, segment: int = 1, offset: int = OFFSET) -> None:
        """Write the shard's record and add it to the index."""
        key = shard_key(shard.blob, shard.index)
        head = encode_header_and_envelope(
            RecordKind.PUT, segment, offset, key, ENVELOPE, len(payload), 0
        )
        record = head + payload
        padded = record.ljust(record_size_bytes(len(ENVELOPE), len(payload)), b"\0")
        path = self.path(segment)
        before = path.read_bytes() if path.exists() else b""
        path.write_bytes(before[:offset].ljust(offset, b"\0") + padded)
        entry = IndexEntry(segment, offset, len(ENVELOPE), len(payload), 0, 0)
        self.index.write_back({key: encode_entry(*entry)}, {}, {})

    def close(self) -> None:
        self.drive.close()
        self.index.close()


def shard(number: int) -> ShardId:
    return ShardId(BlobId(bytes([number]) * 16), 2)


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[DriveDirectory]:
    made = DriveDirectory(tmp_path)
    yield made
    made.close()


def read_cached(directory: DriveDirectory, wanted: ShardId, length: int) -> bytes | None:
    """Read a shard without the help of the index."""
    with patch.object(directory.drive, "_index", None):
        data = directory.drive.read(wanted, 0, length)
    return None if data is None else bytes(data)


def test_shard_location_is_cached_after_a_read(directory: DriveDirectory) -> None:
    directory.put(shard(1), b"payload of one")
    assert read_cached(directory, shard(1), 7) is None
    assert directory.drive.read(shard(1), 8, 2) == b"of"
    assert read_cached(directory, shard(1), 7) == b"payload"
    assert read_cached(directory, shard(1), 1000) == b"payload of one", "never what lies behind it"


def test_location_in_a_deleted_segment_is_evicted(directory: DriveDirectory) -> None:
    directory.put(shard(1), b"payload of one")
    directory.drive.read(shard(1), 0, 14)
    directory.path(1).unlink()
    # An open descriptor may still serve it: a shard's bytes never change.
    assert read_cached(directory, shard(1), 14) == b"payload of one"
    directory.drive._fds.close()
    assert read_cached(directory, shard(1), 14) is None
    directory.put(shard(1), b"payload of one", segment=2)
    assert directory.drive.read(shard(1), 0, 14) == b"payload of one"
    assert read_cached(directory, shard(1), 14) == b"payload of one"


def test_different_shard_at_a_cached_location_is_not_returned(directory: DriveDirectory) -> None:
    directory.put(shard(1), b"payload of one")
    directory.drive.read(shard(1), 0, 14)
    directory.put(shard(9), b"payload of two")  # the segment number was reused
    assert read_cached(directory, shard(1), 14) is None
    other = ShardId(shard(9).blob, 3)
    directory.drive.read(shard(9), 0, 14)
    directory.put(other, b"another index!")
    assert read_cached(directory, shard(9), 14) is None


def test_location_cache_is_bounded(
    directory: DriveDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_node, "CACHED_LOCATIONS_MAX", 2)
    for number in (1, 2, 3):
        directory.put(shard(number), b"payload of one", segment=number)
        directory.drive.read(shard(number), 0, 14)
    assert [read_cached(directory, shard(number), 7) for number in (1, 2, 3)] == [
        None,
        b"payload",
        b"payload",
    ]


DRIVE = DriveId(b"d" * 16)
OWNER = b"from the owner"


@pytest.fixture
def client(directory: DriveDirectory, monkeypatch: pytest.MonkeyPatch) -> LocalNodeClient:
    """Return a client of the test drive. Reads that fall back to the node return OWNER."""

    async def read_from_owner(
        _: NodeClient, reads: Sequence[GetShardRequest]
    ) -> tuple[Buffer | ShardOutcome, ...]:
        return (OWNER,) * len(reads)

    monkeypatch.setattr(NodeClient, "get", read_from_owner)
    made = LocalNodeClient(cast("RpcClient", None))
    made._drives[DRIVE] = directory.drive
    made._needs_refresh = False
    made._notices = Mock(DirectReadNotices)
    return made


def whole(number: int, length: int = 14) -> GetShardRequest:
    return GetShardRequest(DRIVE, shard(number), 0, length)


def evict(path: Path) -> None:
    """Evict a file from the page cache."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(fd)


def test_cached_data_is_read_without_a_thread(
    directory: DriveDirectory, client: LocalNodeClient
) -> None:
    directory.put(shard(1), b"payload of one")
    for _ in range(2):  # first through the index, then from the cached location
        data = client.try_get_sync(whole(1))
        assert data is not None
        assert bytes(data) == b"payload of one"


def test_rewritten_shard_is_read_from_its_new_location_after_a_rejected_read(
    directory: DriveDirectory, client: LocalNodeClient
) -> None:
    directory.put(shard(1), b"payload damage")
    client.try_get_sync(whole(1))
    directory.put(shard(1), b"payload of one", segment=2)
    assert client.try_get_sync(whole(1)) == b"payload damage"
    client.forget(DRIVE, shard(1))
    for _ in range(2):
        assert client.try_get_sync(whole(1)) == b"payload of one"


def test_uncached_data_is_read_in_a_thread(
    directory: DriveDirectory, client: LocalNodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    readers = []
    real_preadv = os.preadv

    def note(fd: int, buffers: Sequence[memoryview], offset: int, flags: int = 0) -> int:
        if not flags:  # without RWF_NOWAIT
            readers.append(threading.current_thread())
        return real_preadv(fd, buffers, offset, flags)

    payload = os.urandom(100_000)
    directory.put(shard(1), payload)
    assert client.try_get_sync(whole(1, len(payload))) == payload
    evict(directory.path(1))
    if client.try_get_sync(whole(1, len(payload))) is not None:
        pytest.skip(MachineLimit.NO_UNCACHED_READS)
    monkeypatch.setattr(os, "preadv", note)
    assert asyncio.run(client.get([whole(1, len(payload)), whole(2)])) == (payload, OWNER)
    assert readers
    assert threading.main_thread() not in readers


def test_file_with_an_uncached_path_is_opened_in_a_thread(
    directory: DriveDirectory, client: LocalNodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    openers = []
    real_open = os.open

    def note(path: str, flags: int, mode: int = 0o777) -> int:
        openers.append(threading.current_thread())
        return real_open(path, flags, mode)

    directory.put(shard(1), b"payload of one")
    monkeypatch.setattr(local_node, "open_if_cached", lambda _: -1, raising=False)
    monkeypatch.setattr(os, "open", note)
    assert client.try_get_sync(whole(1)) is None
    assert client.try_get_sync(whole(1)) is None, "nor where its place is known"
    assert asyncio.run(client.get([whole(1)])) == (b"payload of one",)
    assert openers
    assert threading.main_thread() not in openers


def test_only_cached_paths_are_opened_without_a_thread(tmp_path: Path) -> None:
    known = tmp_path / "known"
    known.write_bytes(b"here")
    fd = open_if_cached(str(known))
    assert os.pread(fd, 9, 0) == b"here"
    assert not os.get_inheritable(fd)
    os.close(fd)
    with suppress(FileNotFoundError):  # without kernel support, the open goes to the disk
        assert open_if_cached(str(tmp_path / "never looked up")) == -1


def test_read_from_a_stuck_disk_falls_back_to_the_node_without_blocking(
    directory: DriveDirectory, client: LocalNodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = threading.Event()
    real_preadv = os.preadv

    def stick(fd: int, buffers: Sequence[memoryview], offset: int, flags: int = 0) -> int:
        release.wait(20)
        return real_preadv(fd, buffers, offset, flags)

    directory.put(shard(1), b"payload of one")
    monkeypatch.setattr(os, "preadv", stick)

    async def read() -> tuple[int, tuple[Buffer | ShardOutcome, ...]]:
        reading = asyncio.create_task(client.get([whole(1)]))
        turns = 0
        while not reading.done():
            await asyncio.sleep(0.01)
            turns += 1
        return turns, reading.result()

    turns, got = asyncio.run(read())
    release.set()
    assert got == (OWNER,)
    assert turns > 5, "the event loop stalled"
    assert DRIVE not in client._drives


async def test_readers_do_not_keep_deleted_files_open(
    directory: DriveDirectory, client: LocalNodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing_new(_: NodeClient) -> tuple[DriveReport, ...]:
        return (DriveReport(DRIVE, str(directory.root), DriveCondition.UP, 0, 0, 0, 0, 0),)

    monkeypatch.setattr(NodeClient, "reports", nothing_new)
    for number in (1, 2):
        directory.put(shard(number), b"payload of one", segment=number)
        client.try_get_sync(whole(number))
    directory.path(1).unlink()
    assert f"{directory.path(1)} (deleted)" in open_files(directory.root)
    await client.reports()
    await eventually_async(
        lambda: f"{directory.path(1)} (deleted)" not in open_files(directory.root)
    )
    assert str(directory.path(2)) in open_files(directory.root)
