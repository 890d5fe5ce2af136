"""The amount read to open a drive does not grow with the data on the drive."""

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from placement.metastore.interface import Put, Txn
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.formats.segment_record import shard_key
from storage_node.index.index import ShardIndex
from storage_node.interface import DriveCondition
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from tests.support.doubles.inline_io import InlineBlockingExecutor
from tests.support.storage.faulty_nodes import put
from tests.support.storage.nodes import node_config
from tests.support.waiting import eventually_async

T = TypeVar("T")


def read_bytes() -> int:
    """Return the number of bytes that this thread has read from files."""
    return read_of_thread("rchar:")


def read_of_thread(counter: str) -> int:
    counters = Path("/proc/thread-self/io").read_text().split()
    return int(counters[counters.index(counter) + 1])


def index_of(path: Path, shards: int) -> None:
    index = ShardIndex(str(path))
    keys = [shard_key(os.urandom(16), 0) for _ in range(shards)]
    index.write_back(dict.fromkeys(keys, bytes(28)), {}, {})
    index.write_back(dict.fromkeys(keys[:7], b""), {}, {})
    index.write_back(dict.fromkeys(keys[7:20], bytes(28)), {}, {})
    index.close()


def test_an_index_is_opened_without_reading_its_rows(tmp_path: Path) -> None:
    cost = {}
    for shards in (100, 50_000):
        index_of(tmp_path / str(shards), shards)
        before = read_bytes()
        index = ShardIndex(str(tmp_path / str(shards)))
        cost[shards] = read_bytes() - before
        assert index.count == shards - 7
        index.abandon()
    assert cost[50_000] < cost[100] + 20_000


def test_drive_is_opened_without_reading_its_shards(tmp_path: Path) -> None:
    cost = {}

    async def open_node(directory: Path) -> Node:
        return await Node.open(
            node_config(directory, drives=1),
            OsFileLayer(),
            SystemClock(),
            SystemRandomness(),
            offload=InlineBlockingExecutor(),  # in this thread, whose reads are counted
            runs_maintenance=False,
        )

    async def scenario(shards: int) -> None:
        directory = tmp_path / str(shards)
        directory.mkdir()
        node = await open_node(directory)
        (drive,) = node._supervisor.drives.values()
        keys = [shard_key(os.urandom(16), 0) for _ in range(shards)]
        drive.index.write_back(dict.fromkeys(keys, bytes(28)), {}, {})
        drive.index.reload()
        await node.close()
        before = read_bytes()
        node = await open_node(directory)
        cost[shards] = read_bytes() - before
        assert node.reports()[0].shards == shards
        await node.close()

    for shards in (100, 50_000):
        asyncio.run(scenario(shards))
    assert cost[50_000] < cost[100] + 100_000


def test_the_metadata_is_opened_without_reading_all_of_it(tmp_path: Path) -> None:
    cost = {}

    async def scenario(count: int) -> None:
        path = str(tmp_path / f"{count}.sqlite")
        owner = SqliteMetastore(path, SystemClock())
        for start in range(0, count, 100):
            puts = [Put(b"o/%08d" % n, bytes(200)) for n in range(start, start + 100)]
            owner.submit(Txn((), tuple(puts)))
        await owner.txn(Txn((), (Put(b"last", b""),)))
        await owner.close()
        before = read_bytes()
        owner = SqliteMetastore(path, SystemClock())
        cost[count] = read_bytes() - before
        assert await owner.get_many([b"last"]) != (None,)
        await owner.close()

    for count in (100, 20_000):
        asyncio.run(scenario(count))
    assert cost[20_000] < cost[100] + 100_000


class CountedFiles(OsFileLayer):
    """A file layer that records opened files and counts stat and listdir calls."""

    def __init__(self) -> None:
        self.opened: list[str] = []
        self.lookups = 0

    def open(self, path: str, flags: int) -> int:
        self.opened.append(path)
        return super().open(path, flags)

    def stat(self, path: str) -> os.stat_result:
        self.lookups += 1
        return super().stat(path)

    def listdir(self, path: str) -> list[str]:
        self.lookups += 1
        return super().listdir(path)


async def test_only_the_last_segment_is_opened_after_a_clean_shutdown(tmp_path: Path) -> None:
    config = node_config(tmp_path, drives=1)
    files = CountedFiles()
    node = await Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)
    (drive,) = [report.drive for report in node.reports()]
    while len(list((tmp_path / "drive1" / "segments").iterdir())) < 4:
        await put(node, [drive], os.urandom(60_000))
    held = node.reports()[0].shards
    await node.close()
    files.opened.clear()
    node = await Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)
    assert len({path for path in files.opened if "/segments/" in path}) == 1
    assert node.reports()[0].shards == held
    await node.close()


SEEK_SECONDS = 0.008
DISK_BYTES_PER_SECOND = 150e6


class BackgroundCountOffload(InlineBlockingExecutor):
    """Runs work in the calling thread, whose reads are counted, except for background counting."""

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        if "ShardCount" in work.__qualname__:
            return asyncio.get_running_loop().run_in_executor(None, work)
        return super().__call__(work)


async def seconds_to_open(directory: Path) -> float:
    """Return the time to open a drive after a power cut if every call cost one hard disk seek."""
    files = CountedFiles()
    calls, size = read_of_thread("syscr:"), read_of_thread("rchar:")
    node = await Node.open(
        node_config(directory, drives=1),
        files,
        SystemClock(),
        SystemRandomness(),
        offload=BackgroundCountOffload(),
        boot_id="the next one",
        runs_maintenance=False,
    )
    calls, size = read_of_thread("syscr:") - calls, read_of_thread("rchar:") - size
    (report,) = node.reports()
    await node.close()
    assert report.condition is DriveCondition.RECOVERING
    seeks = calls + len(files.opened) + files.lookups
    return seeks * SEEK_SECONDS + size / DISK_BYTES_PER_SECOND


def test_startup_after_a_power_cut_is_fast_regardless_of_drive_contents(tmp_path: Path) -> None:
    async def cut(directory: Path, shards: int, segments: int) -> Path:
        node = await Node.open(
            node_config(directory / "before", drives=1),
            OsFileLayer(),
            SystemClock(),
            SystemRandomness(),
            runs_maintenance=False,
        )
        (drive,) = node._supervisor.drives.values()
        keys = [shard_key(os.urandom(16), 0) for _ in range(shards)]
        drive.index.write_back(dict.fromkeys(keys, bytes(28)), {}, {})
        while len(os.listdir(f"{drive.root}/segments")) < segments:
            await put(node, [drive.id], os.urandom(100_000))
        await drive.index_writer.write_back(durably=True)
        # SQLite reads its log (at most 32 MB) sequentially, so those reads are not seeks.
        drive.index._execute_sql("PRAGMA wal_checkpoint(TRUNCATE)")
        await put(node, [drive.id])
        shutil.copytree(drive.root, directory / "after" / "drive1")
        await node.close()
        return directory / "after"

    async def seconds(shards: int, segments: int) -> float:
        directory = tmp_path / str(shards)
        (directory / "before").mkdir(parents=True)
        return await seconds_to_open(await cut(directory, shards, segments))

    few, many = asyncio.run(seconds(100, 2)), asyncio.run(seconds(50_000, 12))
    assert many < few + 0.1
    assert many < 5


async def test_index_without_a_shard_count_is_counted_in_the_background(
    tmp_path: Path,
) -> None:
    """Indexes written by earlier versions have no shard count."""
    config = node_config(tmp_path, drives=1)

    async def open_node() -> Node:
        return await Node.open(
            config, OsFileLayer(), SystemClock(), SystemRandomness(), runs_maintenance=False
        )

    node = await open_node()
    (drive,) = [report.drive for report in node.reports()]
    for _ in range(9):
        await put(node, [drive])
    await node.close()
    index = ShardIndex(str(tmp_path / "drive1" / "index.sqlite"))
    index._execute_sql("DELETE FROM meta WHERE name = 'shards'")
    index.abandon()
    node = await open_node()
    assert node.reports()[0].shards > 0
    await put(node, [drive])
    await eventually_async(lambda: node.reports()[0].shards == 10, 10)
    await node.close()
    node = await open_node()
    assert node._supervisor.drives[drive].index.is_counted
    assert node.reports()[0].shards == 10
    await node.close()
