"""Stored bytes are served only if they identify themselves as the requested shard."""

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from placement.ids import DriveId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.formats.layout import shard_file_path
from storage_node.formats.segment_record import shard_key
from storage_node.index.index import IndexEntry, encode_entry
from storage_node.interface import GetShardRequest, ShardId, ShardInfo, ShardOutcome
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.files import OsFileLayer
from storage_node.io.offload import ThreadBlockingExecutor
from storage_node.node import Node
from storage_node.rpc.local_node import DirectReadStats, _LocalDrive
from tests.support.storage.faulty_nodes import commit_files
from tests.support.storage.nodes import body_of, node_config
from tests.support.storage.stored_copies import store


@asynccontextmanager
async def opened_node(directory: Path) -> AsyncIterator[tuple[Node, list[DriveId]]]:
    node = await Node.open(
        node_config(directory),
        OsFileLayer(),
        SystemClock(),
        SystemRandomness(),
        runs_maintenance=False,
    )
    try:
        yield node, [report.drive for report in node.reports()]
    finally:
        await node.close()


def replace_entry(node: Node, drive: DriveId, shard: ShardId, **fields: int) -> None:
    """Overwrite fields of the shard's index entry on the given drive."""
    used = node._drives[drive]
    key = shard_key(shard.blob, shard.index)
    entry = used.find(key)
    assert entry is not None
    used.index.move(key, encode_entry(*entry._replace(**fields)))


def flip(path: str, text: bytes, start: int) -> None:
    """Flip one bit in the first occurrence of `text` at or after offset `start`."""
    data = bytearray(Path(path).read_bytes())
    data[data.index(text, start)] ^= 1
    Path(path).write_bytes(data)


async def local_read(node: Node, drive: DriveId, shard: ShardId, length: int) -> bytes | None:
    """Read the shard directly, like a gateway on the node's host."""
    blocking_calls = BlockingCallRunner(ThreadBlockingExecutor(1, waits=False), lambda _: None, 5.0)
    local = _LocalDrive(node._drives[drive].root, OsFileLayer(), DirectReadStats(), blocking_calls)
    try:
        data = await local.read_from_disk(GetShardRequest(drive, shard, 0, length))
        return None if data is None else bytes(data)
    finally:
        local.close()


@pytest.mark.parametrize("wrong", ["another's", "segment", "envelope", "length", "file"])
async def test_wrong_index_entry_reports_damage_and_never_returns_another_shard(
    tmp_path: Path, wrong: str
) -> None:
    async with opened_node(tmp_path) as (node, drives):
        one, two = [await store(node, drives, data) for data in (b"1" * 900, b"2" * 900)]
        shard, drive = ShardId(one, 1), drives[1]
        other = node._drives[drive].find(shard_key(two, 1))
        assert other is not None
        fields = {
            "another's": {"offset": other.offset},
            "segment": {"segment": other.segment ^ 64},
            "envelope": {"envelope_length": 1 << 31},
            "length": {"length": 1 << 63},
            "file": {"segment": 0},
        }[wrong]
        replace_entry(node, drive, shard, **fields)
        (result,) = await node.get([GetShardRequest(drive, shard, 0, 908)])
        assert result in (ShardOutcome.DAMAGED, ShardOutcome.MISSING)
        (info,) = await node.stat([(drive, shard)])
        assert info is result
        listed = {info.shard: info.envelope for info in await node.list(drive, None, 9)}
        assert listed[shard] == b""
        assert listed[ShardId(two, 1)]
        assert await local_read(node, drive, shard, 908) is None
        assert await local_read(node, drive, ShardId(two, 1), 908) == body_of(b"2" * 900)
        await node.report_damage(drive, shard)
        assert await node.damaged(9) == ((drive, shard),)
        (whole,) = await node.get([GetShardRequest(drive, ShardId(two, 1), 0, 908)])
        assert whole == body_of(b"2" * 900)


@pytest.mark.parametrize("in_file", [False, True])
async def test_envelope_with_a_flipped_bit_is_never_returned(tmp_path: Path, in_file: bool) -> None:
    async with opened_node(tmp_path) as (node, drives):
        blob = (await commit_files(node, drives))[0] if in_file else await store(node, drives, b"x")
        shard, used = ShardId(blob, 0), node._drives[drives[0]]
        entry = used.find(shard_key(blob, 0))
        assert entry is not None
        flip(used.reader.path_of(shard, entry), b"o/key", entry.length if in_file else entry.offset)
        assert await node.stat([(drives[0], shard)]) == (ShardOutcome.DAMAGED,)
        assert [info.envelope for info in await node.list(drives[0], None, 9)] == [b""]
        (whole,) = await node.stat([(drives[1], ShardId(blob, 1))])
        assert isinstance(whole, ShardInfo)
        assert b"o/key" in whole.envelope


async def test_a_deleted_file_is_not_served_from_its_open_descriptor(tmp_path: Path) -> None:
    """Otherwise the reads of a popular object would hide the loss from repair."""
    async with opened_node(tmp_path) as (node, drives):
        blob, _ = await commit_files(node, drives)
        read = GetShardRequest(drives[0], ShardId(blob, 0), 0, 200_008)
        assert not isinstance(await node.read_shard(read), ShardOutcome)
        OsFileLayer().unlink(shard_file_path(node._drives[drives[0]].root, read.shard))
        assert node.try_find_cached(read) is None
        assert node.try_get_cached(read) is None
        assert await node.read_shard(read) in (ShardOutcome.MISSING, ShardOutcome.DAMAGED)


async def test_file_of_another_shard_is_not_served(tmp_path: Path) -> None:
    async with opened_node(tmp_path) as (node, drives):
        blob, _ = await commit_files(node, drives)
        await node.list(drives[0], None, 1)  # this writes the index back
        first, second = ShardId(blob, 0), ShardId(blob, 1)
        length = 200_008
        assert await local_read(node, drives[0], first, length) is not None
        roots = [node._drives[drive].root for drive in drives]
        shutil.copyfile(shard_file_path(roots[1], second), shard_file_path(roots[0], first))
        assert await node.get([GetShardRequest(drives[0], first, 0, length)]) == (
            ShardOutcome.DAMAGED,
        )
        assert await local_read(node, drives[0], first, length) is None


def test_impossible_index_entry_is_not_a_valid_location() -> None:
    possible = IndexEntry(1, 64, 100, 1000, 0, 0)
    assert possible.is_plausible
    assert not possible._replace(length=1 << 20).is_plausible
    assert possible._replace(length=1 << 40, segment=0).is_plausible
    assert not possible._replace(envelope_length=1 << 20).is_plausible
