"""Stored bytes are served only if they identify themselves as the requested shard."""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from placement.ids import BlobId, DriveId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.formats.layout import file_path
from storage_node.formats.segment_record import shard_key
from storage_node.index.index import IndexEntry, encode_entry
from storage_node.interface import GetShard, Outcome, ShardId, ShardInfo
from storage_node.io.blocking_calls import BlockingCalls
from storage_node.io.files import RealFiles
from storage_node.io.offload import ThreadOffload
from storage_node.node import Node
from storage_node.rpc.local_node import DirectReadStats, _LocalDrive
from tests.support.node_calls import put_shards
from tests.support.storage.faulty_nodes import commit_files
from tests.support.storage.nodes import body_of, copies, node_config

Scene = Callable[[Node, list[DriveId]], Awaitable[None]]


def play(folder: Path, scene: Scene) -> None:
    async def run() -> None:
        node = await Node.open(
            node_config(folder),
            RealFiles(),
            SystemClock(),
            SystemRandomness(),
            runs_maintenance=False,
        )
        try:
            await scene(node, [report.drive for report in node.reports()])
        finally:
            await node.close()

    asyncio.run(run())


async def store(node: Node, drives: list[DriveId], data: bytes) -> BlobId:
    blob, body = BlobId(os.urandom(16)), body_of(data)
    assert set(await put_shards(node, copies(drives, blob, body, len(data)), [body])) == {
        Outcome.STORED
    }
    return blob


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


def local_read(node: Node, drive: DriveId, shard: ShardId, length: int) -> bytes | None:
    """Read the shard directly, like a gateway on the node's host."""
    apart = BlockingCalls(ThreadOffload(1, waits=False), lambda _: None, 5.0)
    local = _LocalDrive(node._drives[drive].root, RealFiles(), DirectReadStats(), apart)
    try:
        span = local.find_plausible(GetShard(drive, shard, 0, length))
        data = None if span is None else local.read_span(span, bytearray(span.skip + span.length))
        return None if data is None else bytes(data)
    finally:
        local.close()


@pytest.mark.parametrize("wrong", ["another's", "segment", "envelope", "length", "file"])
def test_an_index_entry_that_is_wrong_is_damage_and_never_another_shard(
    tmp_path: Path, wrong: str
) -> None:
    async def scene(node: Node, drives: list[DriveId]) -> None:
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
        (answer,) = await node.get([GetShard(drive, shard, 0, 908)])
        assert answer in (Outcome.DAMAGED, Outcome.MISSING)
        (told,) = await node.stat([(drive, shard)])
        assert told is answer
        listed = {info.shard: info.envelope for info in await node.list(drive, None, 9)}
        assert listed[shard] == b""
        assert listed[ShardId(two, 1)]
        assert local_read(node, drive, shard, 908) is None
        assert local_read(node, drive, ShardId(two, 1), 908) == body_of(b"2" * 900)
        await node.report_damage(drive, shard)
        assert await node.damaged(9) == ((drive, shard),)
        (whole,) = await node.get([GetShard(drive, ShardId(two, 1), 0, 908)])
        assert whole == body_of(b"2" * 900)

    play(tmp_path, scene)


@pytest.mark.parametrize("in_file", [False, True])
def test_an_envelope_with_one_wrong_bit_is_told_to_nobody(tmp_path: Path, in_file: bool) -> None:
    async def scene(node: Node, drives: list[DriveId]) -> None:
        blob = (await commit_files(node, drives))[0] if in_file else await store(node, drives, b"x")
        shard, used = ShardId(blob, 0), node._drives[drives[0]]
        entry = used.find(shard_key(blob, 0))
        assert entry is not None
        flip(used.reader.path_of(shard, entry), b"o/key", entry.length if in_file else entry.offset)
        assert await node.stat([(drives[0], shard)]) == (Outcome.DAMAGED,)
        assert [info.envelope for info in await node.list(drives[0], None, 9)] == [b""]
        (whole,) = await node.stat([(drives[1], ShardId(blob, 1))])
        assert isinstance(whole, ShardInfo)
        assert b"o/key" in whole.envelope

    play(tmp_path, scene)


def test_the_file_of_another_shard_is_not_served_under_its_name(tmp_path: Path) -> None:
    async def scene(node: Node, drives: list[DriveId]) -> None:
        blob, _ = await commit_files(node, drives)
        await node.list(drives[0], None, 1)  # this writes the index back
        first, second = ShardId(blob, 0), ShardId(blob, 1)
        length = 200_008
        assert local_read(node, drives[0], first, length) is not None
        roots = [node._drives[drive].root for drive in drives]
        shutil.copyfile(file_path(roots[1], second), file_path(roots[0], first))
        assert await node.get([GetShard(drives[0], first, 0, length)]) == (Outcome.DAMAGED,)
        assert local_read(node, drives[0], first, length) is None

    play(tmp_path, scene)


def test_what_no_shard_can_be_is_no_place() -> None:
    possible = IndexEntry(1, 64, 100, 1000, 0, 0)
    assert possible.is_plausible
    assert not possible._replace(length=1 << 20).is_plausible
    assert possible._replace(length=1 << 40, segment=0).is_plausible
    assert not possible._replace(envelope_length=1 << 20).is_plausible
