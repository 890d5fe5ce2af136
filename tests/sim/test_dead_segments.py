"""Compaction reclaims dead space in segments, and does not copy the same records repeatedly."""

import asyncio
import logging
from pathlib import Path

import pytest

from storage_node.interface import DriveCondition
from tests.sim.drive_life import World, lose_indexes


def test_deletes_that_must_be_kept_are_not_compacted_again_and_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A third of the shards is deleted. Only the segment that holds just tombstones is
    compacted.
    """
    caplog.set_level(logging.INFO)

    async def scene() -> None:
        world = World(tmp_path, 6)
        await world.open()
        assert world.expected is not None
        for _ in range(40):
            await world.put_all([world.make(900) for _ in range(75)])
        for shard in list(world.kept)[::3]:
            del world.kept[shard]
            await world.node.delete([(world.expected, shard)])
            world.gone.add(shard)
        for _ in range(5):
            await world.tend()
        assert "compacted segment" in caplog.text
        caplog.clear()
        for _ in range(5):
            await world.tend()
        assert "compacted segment" not in caplog.text
        await world.die()
        lose_indexes(tmp_path)
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


def test_a_full_drive_gets_room_back_when_a_third_of_its_small_shards_is_deleted(
    tmp_path: Path,
) -> None:
    """Space must be reclaimed although no segment is mostly dead."""

    async def scene() -> None:
        world = World(tmp_path, 6)
        await world.open()
        assert world.expected is not None
        for _ in range(120):
            await world.put_all([world.make(900)])
        world.files.free_bytes = 1 << 20

        def taken() -> int:
            folder = "/drive1/segments"
            return sum(
                world.files.stat(f"{folder}/{name}").st_size for name in world.files.listdir(folder)
            )

        before = taken()
        for number, shard in enumerate(list(world.kept)):
            if number % 3 == 0:
                del world.kept[shard]
                await world.node.delete([(world.expected, shard)])
                world.gone.add(shard)
        for _ in range(20):
            await world.tend()
        assert world.node.reports()[0].condition is DriveCondition.FULL
        assert taken() < 0.8 * before
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())
