"""After a power cut, a drive trusts its flushed index and replays only newer segment records."""

import asyncio
import contextlib
import shutil
import sqlite3
from collections.abc import Callable, Coroutine
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from storage_node.interface import DriveCondition
from tests.sim.drive_simulation import DataLoss, DriveSimulation, lose_indexes

SEEDS = range(6)
LOSE = "DELETE FROM shards WHERE key = (SELECT max(key) FROM shards)"


def run_with_seeds(
    directory: Path, body: Callable[[DriveSimulation], Coroutine[Any, Any, None]]
) -> None:
    """Run a test body with several seeds, each of which loses different unflushed writes."""

    async def run_seed(seed: int) -> None:
        (directory / str(seed)).mkdir()
        world = DriveSimulation(directory / str(seed), seed)
        await world.open()
        try:
            await body(world)
        except DataLoss:
            world.abandon_indexes()
            raise
        await world.node.close()

    for seed in SEEDS:
        asyncio.run(run_seed(seed))


async def cut_power(world: DriveSimulation, while_off: Callable[[], None] = lambda: None) -> None:
    await world.kill()
    world.files.crash()
    world.boot += 1
    while_off()
    await world.open(writes_back=False)


async def is_up(world: DriveSimulation) -> bool:
    for _ in range(20):
        if world.node.reports()[0].condition is DriveCondition.UP:
            return True
        await world.run_maintenance()
        await asyncio.sleep(0.001)
    return False


async def fill(world: DriveSimulation, segments: int) -> None:
    while len(world.files.listdir("/drive1/segments")) < segments:
        await world.put()
    (drive,) = world.node._supervisor.drives.values()
    await drive.index_writer.write_back(durably=True)


def index_of(world: DriveSimulation) -> Path:
    return Path(world.files.sqlite_path("/drive1/index.sqlite"))


def change_index(world: DriveSimulation, *statements: str) -> None:
    with closing(sqlite3.connect(index_of(world))) as index, index:
        for statement in statements:
            assert index.execute(statement).rowcount > 0


def test_recovery_reads_only_segments_newer_than_the_index(tmp_path: Path) -> None:
    async def body(world: DriveSimulation) -> None:
        await fill(world, 6)
        await world.put()
        await world.put_file()
        held, opened = len(world.acknowledged), set[str]()

        def note(operation: str, path: str) -> None:
            if operation == "open" and path.endswith(".seg"):
                opened.add(path)

        world.files.fault = note
        await cut_power(world)
        world.files.fault = lambda operation, path: None
        assert len(opened) <= 2
        assert world.node.reports()[0].shards >= held
        await world.check(deletes_hold=False)
        assert await is_up(world)

    run_with_seeds(tmp_path, body)


def test_index_with_missing_entries_is_rebuilt(tmp_path: Path) -> None:
    """A disk can lose data that it reported as flushed."""

    async def body(world: DriveSimulation) -> None:
        await fill(world, 2)
        await cut_power(world, lambda: change_index(world, LOSE))
        assert await is_up(world)
        await world.check(deletes_hold=False)

    run_with_seeds(tmp_path, body)


@pytest.mark.parametrize("stopped", [True, False])
def test_index_of_another_drive_is_rejected(tmp_path: Path, stopped: bool) -> None:
    (tmp_path / "other").mkdir()
    other = DriveSimulation(tmp_path / "other", 99)

    async def make_other() -> None:
        await other.open()
        await fill(other, 2)
        await other.node.close()

    asyncio.run(make_other())

    async def body(world: DriveSimulation) -> None:
        await fill(world, 2)

        def swap() -> None:
            for suffix in ("-wal", "-shm"):
                Path(f"{index_of(world)}{suffix}").unlink(missing_ok=True)
            shutil.copy(index_of(other), index_of(world))

        if stopped:
            await world.node.close()
            swap()
            await world.open()
        else:
            await cut_power(world, swap)
        assert await is_up(world)
        await world.check(deletes_hold=False)

    run_with_seeds(tmp_path, body)


def test_number_of_a_segment_marked_for_removal_is_not_reused(tmp_path: Path) -> None:
    """The only segment held no live records, and compaction removed it."""

    async def body(world: DriveSimulation) -> None:
        await world.put_file()
        await world.delete()
        await world.run_maintenance()
        await world.kill()
        lose_indexes(index_of(world).parent)
        await world.open()
        for _ in range(3):
            await world.run_maintenance()
        await world.kill()
        await world.open()
        await world.put()
        await cut_power(world)
        await world.check(deletes_hold=False)

    run_with_seeds(tmp_path, body)


@pytest.mark.parametrize("skipped", ["", "open_index fsync drive"])
def test_index_from_an_older_release_is_rebuilt_after_a_power_cut(
    tmp_path: Path, skipped: str
) -> None:
    """The index was closed cleanly, but may be corrupt once it has been reopened."""

    def tear(world: DriveSimulation) -> None:
        with contextlib.suppress(sqlite3.Error):
            change_index(world, LOSE)

    async def body(world: DriveSimulation) -> None:
        await fill(world, 2)
        await world.node.close()
        change_index(
            world,
            "UPDATE meta SET value = substr(value, 1, instr(value, '/') - 1) WHERE name = 'boot'",
        )
        world.files.ordered.clear()
        world.files.skipped = skipped
        await world.open(writes_back=False)
        world.files.skipped = ""
        await cut_power(world, lambda: tear(world))
        assert await is_up(world)
        await world.check(deletes_hold=False)

    if skipped:
        with pytest.raises(DataLoss):
            run_with_seeds(tmp_path, body)
    else:
        run_with_seeds(tmp_path, body)
