"""Staged shards of drives that a write left out."""

import errno
from pathlib import Path

import pytest

from storage_node.io.shard_file import ShardFile
from tests.support.doubles.object_store import LARGE, one_node, running


async def test_write_leaves_nothing_staged_on_a_dropped_drive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing else would reclaim that space on a full drive."""
    real_write = ShardFile.write
    filled: list[ShardFile] = []

    def fill_one(self: ShardFile, part: memoryview, offset: int) -> None:
        if not filled:
            filled.append(self)
        if self is filled[0]:
            raise OSError(errno.ENOSPC, "injected failure")
        real_write(self, part, offset)

    monkeypatch.setattr(ShardFile, "write", fill_one)
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(bytes(LARGE))
        assert filled
        assert await f.read(stored) == bytes(LARGE)
        assert all(not node.staged for node in f.nodes.values())
