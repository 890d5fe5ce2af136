"""A drive's history contains an earlier position only if the drive still has what it held then."""

import asyncio
import shutil

import pytest

from placement.metastore.ancestry import history_has_commit
from storage_node.index.write_history import REMEMBERED_OPENINGS_MAX, decode_write_history
from tests.support.storage.faulty_nodes import commit_files, faulty_node, put


async def write_once(folder, write=put, copy_to=None):
    """Open a node and store a blob. Return its first drive's history before and after that."""
    async with faulty_node(folder) as (node, drives, _):
        before = decode_write_history(node.reports()[0].history)
        await write(node, drives)
        if copy_to:  # the running drive's index has not taken in the blob yet
            shutil.copytree(folder, copy_to)
        return before, [*decode_write_history(node.reports()[0].history).items()][-1]


def has(folder, position):
    history, _ = asyncio.run(write_once(folder))
    return history_has_commit(history, *position)


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "node").mkdir()
    return tmp_path / "node"


def test_a_position_is_remembered_for_several_restarts(folder):
    _, position = asyncio.run(write_once(folder))
    remembered = [has(folder, position) for _ in range(REMEMBERED_OPENINGS_MAX)]
    assert remembered == [True] * (REMEMBERED_OPENINGS_MAX - 1) + [False]


def test_a_restored_drive_lacks_the_position_even_after_it_has_written_more(folder, tmp_path):
    asyncio.run(write_once(folder))
    shutil.copytree(folder, tmp_path / "snapshot")
    _, position = asyncio.run(write_once(folder))
    shutil.rmtree(folder)
    (tmp_path / "snapshot").rename(folder)
    assert not any(has(folder, position) for _ in range(3))


@pytest.mark.parametrize("loses_files", [False, True])
def test_a_copy_of_a_running_drive_has_the_position_only_with_its_files(
    folder, tmp_path, loses_files
):
    _, position = asyncio.run(write_once(folder, commit_files, tmp_path / "copy"))
    shutil.rmtree(folder)
    (tmp_path / "copy").rename(folder)
    shard_files = list(folder.glob("*/files/*/*"))
    assert shard_files
    for path in shard_files if loses_files else ():
        path.unlink()
    assert has(folder, position) != loses_files
