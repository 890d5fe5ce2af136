"""Compaction reclaims dead space in segments, and does not copy the same records repeatedly."""

import logging
from pathlib import Path

import pytest

from storage_node.interface import DriveCondition
from tests.sim.drive_simulation import DriveSimulation, lose_indexes


async def test_required_tombstones_are_not_compacted_repeatedly(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A third of the shards is deleted. Only the segment that holds just tombstones is
    compacted.
    """
    caplog.set_level(logging.INFO, "ostraka.drive")
    world = DriveSimulation(tmp_path, 6)
    await world.open()
    assert world.drive_id is not None
    for _ in range(40):
        await world.put_all([world.make_shard(900) for _ in range(75)])
    for shard in list(world.acknowledged)[::3]:
        del world.acknowledged[shard]
        await world.node.delete([(world.drive_id, shard)])
        world.deleted.add(shard)
    for _ in range(5):
        await world.run_maintenance()
    assert "compacted segment" in caplog.text
    caplog.clear()
    for _ in range(5):
        await world.run_maintenance()
    assert "compacted segment" not in caplog.text
    await world.kill()
    lose_indexes(tmp_path)
    await world.open()
    await world.check(deletes_hold=True)
    await world.node.close()


async def test_full_drive_reclaims_space_when_a_third_of_its_shards_is_deleted(
    tmp_path: Path,
) -> None:
    """Space must be reclaimed although no segment is mostly dead."""
    world = DriveSimulation(tmp_path, 6)
    await world.open()
    assert world.drive_id is not None
    for _ in range(120):
        await world.put_all([world.make_shard(900)])
    world.files.free_bytes = 1 << 20

    def taken() -> int:
        directory = "/drive1/segments"
        return sum(
            world.files.stat(f"{directory}/{name}").st_size
            for name in world.files.listdir(directory)
        )

    before = taken()
    for number, shard in enumerate(list(world.acknowledged)):
        if number % 3 == 0:
            del world.acknowledged[shard]
            await world.node.delete([(world.drive_id, shard)])
            world.deleted.add(shard)
    for _ in range(20):
        await world.run_maintenance()
    assert world.node.reports()[0].condition is DriveCondition.FULL
    assert taken() < 0.8 * before
    await world.check(deletes_hold=True)
    await world.node.close()
