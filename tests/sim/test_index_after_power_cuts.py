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
from tests.sim.drive_life import Loss, World, lose_indexes

SEEDS = range(6)
LOSE = "DELETE FROM shards WHERE key = (SELECT max(key) FROM shards)"


def in_worlds(folder: Path, scene: Callable[[World], Coroutine[Any, Any, None]]) -> None:
    """Run a test body with several seeds, each of which loses different unflushed writes."""

    async def play(seed: int) -> None:
        (folder / str(seed)).mkdir()
        world = World(folder / str(seed), seed)
        await world.open()
        await scene(world)
        await world.node.close()

    for seed in SEEDS:
        asyncio.run(play(seed))


async def cut_power(world: World, meanwhile: Callable[[], None] = lambda: None) -> None:
    await world.die()
    world.files.crash()
    world.boot += 1
    meanwhile()
    await world.open(lives_on=False)


async def is_up(world: World) -> bool:
    for _ in range(20):
        if world.node.reports()[0].condition is DriveCondition.UP:
            return True
        await world.tend()
        await asyncio.sleep(0.001)
    return False


async def fill(world: World, segments: int) -> None:
    while len(world.files.listdir("/drive1/segments")) < segments:
        await world.put()
    (drive,) = world.node._supervisor.drives.values()
    await drive.index_writer.write_back(durably=True)


def index_of(world: World) -> Path:
    return Path(world.files.sqlite_path("/drive1/index.sqlite"))


def change_index(world: World, *statements: str) -> None:
    with closing(sqlite3.connect(index_of(world))) as index, index:
        for statement in statements:
            assert index.execute(statement).rowcount > 0


def test_only_what_came_since_is_read(tmp_path: Path) -> None:
    async def scene(world: World) -> None:
        await fill(world, 6)
        await world.put()
        await world.put_file()
        held, opened = len(world.kept), set[str]()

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

    in_worlds(tmp_path, scene)


def test_an_index_that_lacks_entries_is_made_anew(tmp_path: Path) -> None:
    """A disk can lose data that it reported as flushed."""

    async def scene(world: World) -> None:
        await fill(world, 2)
        await cut_power(world, lambda: change_index(world, LOSE))
        assert await is_up(world)
        await world.check(deletes_hold=False)

    in_worlds(tmp_path, scene)


@pytest.mark.parametrize("stopped", [True, False])
def test_the_index_of_another_drive_is_not_believed(tmp_path: Path, stopped: bool) -> None:
    (tmp_path / "other").mkdir()
    other = World(tmp_path / "other", 99)

    async def make_other() -> None:
        await other.open()
        await fill(other, 2)
        await other.node.close()

    asyncio.run(make_other())

    async def scene(world: World) -> None:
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

    in_worlds(tmp_path, scene)


def test_no_new_segment_has_the_number_of_one_that_the_index_condemns(tmp_path: Path) -> None:
    """The only segment held no live records, and compaction removed it."""

    async def scene(world: World) -> None:
        await world.put_file()
        await world.delete()
        await world.tend()
        await world.die()
        lose_indexes(index_of(world).parent)
        await world.open()
        for _ in range(3):
            await world.tend()
        await world.die()
        await world.open()
        await world.put()
        await cut_power(world)
        await world.check(deletes_hold=False)

    in_worlds(tmp_path, scene)


@pytest.mark.parametrize("skipped", ["", "open_index fsync drive"])
def test_an_index_that_an_earlier_program_left_is_made_anew(tmp_path: Path, skipped: str) -> None:
    """The index was closed cleanly, but may be corrupt once it has been reopened."""

    def tear(world: World) -> None:
        with contextlib.suppress(sqlite3.Error):
            change_index(world, LOSE)

    async def scene(world: World) -> None:
        await fill(world, 2)
        await world.node.close()
        change_index(
            world,
            "UPDATE meta SET value = substr(value, 1, instr(value, '/') - 1) WHERE name = 'boot'",
        )
        world.files.ordered.clear()
        world.files.skipped = skipped
        await world.open(lives_on=False)
        world.files.skipped = ""
        await cut_power(world, lambda: tear(world))
        assert await is_up(world)
        await world.check(deletes_hold=False)

    if skipped:
        with pytest.raises(Loss):
            in_worlds(tmp_path, scene)
    else:
        in_worlds(tmp_path, scene)
