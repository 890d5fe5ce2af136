"""Rebuilding a drive's index during writes and deletes loses no shard."""

import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ops.errors import OperationFailed
from ops.processes.storage.process import _reject_lost_metadata
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.drive import supervisor as drive_supervisor
from storage_node.drive.drive import Drive
from storage_node.drive.health import IndexDamageRisk
from storage_node.drive.recovery import rebuild_index
from storage_node.formats.layout import INDEX_NAME
from storage_node.index.trust import _is_same_boot
from storage_node.interface import DriveCondition, GetShardRequest, ShardId, ShardOutcome
from storage_node.io.files import DiskSpace, OsFileLayer
from storage_node.node import Node
from tests.support.storage.faulty_nodes import faulty_node, put, report_of
from tests.support.storage.nodes import body_of, node_config, until
from tests.support.waiting import eventually


async def open_node(directory: Path) -> Node:
    config, files = node_config(directory), OsFileLayer()
    return await Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)


def lose_indexes(directory: Path) -> None:
    for path in directory.glob("drive*/index*"):
        path.unlink()


async def test_delete_during_a_rebuild_does_not_remove_the_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A segment that the rebuild has not finished reading must not be treated as empty."""
    goes_on = threading.Event()

    def held(*arguments: Any) -> Any:
        found = rebuild_index(*arguments)
        goes_on.wait(10)
        return found

    node = await open_node(tmp_path)
    drives = [report.drive for report in node.reports()]
    blobs = [(await put(node, drives))[0] for _ in range(5)]
    await node.close()
    lose_indexes(tmp_path)
    monkeypatch.setattr(drive_supervisor, "rebuild_index", held)
    node = await open_node(tmp_path)

    async def found() -> bool:
        return bool(node._supervisor.drives[drives[0]].index.list_after(b"", 9))

    async def served() -> bool:
        return {report.condition for report in node.reports()} == {DriveCondition.UP}

    await until(found)
    deleted = ShardId(blobs.pop(), 0)
    assert await node.delete([(drives[0], deleted)]) == (ShardOutcome.DONE,)
    goes_on.set()
    await until(served)
    await node.run_maintenance()
    for blob in blobs:
        read = GetShardRequest(drives[0], ShardId(blob, 0), 0, 9)
        assert await node.get([read]) == (body_of(b"x"),)
    assert await node.stat([(drives[0], deleted)]) == (ShardOutcome.MISSING,)
    await node.close()


async def test_store_with_lost_metadata_is_not_recreated_during_an_index_rebuild(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power cut can destroy the metadata disk and force the drives to rebuild their indexes.

    If a new store were created then, its sweep would delete everything on the drives.
    """
    goes_on = threading.Event()

    def held(*arguments: Any) -> Any:
        goes_on.wait(10)
        return rebuild_index(*arguments)

    node = await open_node(tmp_path)
    _reject_lost_metadata(None, node.reports())  # the very first start
    await put(node, [report.drive for report in node.reports()])
    await node.close()
    lose_indexes(tmp_path)
    monkeypatch.setattr(drive_supervisor, "rebuild_index", held)
    node = await open_node(tmp_path)
    assert not any(report.shards for report in node.reports())
    with pytest.raises(OperationFailed, match="the drives hold data"):
        _reject_lost_metadata(None, node.reports())
    goes_on.set()
    await node.close()


async def test_new_shards_leave_space_for_an_index_rebuild(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If shards used the old index's space, a full drive could never rebuild its index."""
    goes_on = threading.Event()

    def held(*arguments: Any) -> Any:
        goes_on.wait(10)
        return rebuild_index(*arguments)

    async with faulty_node(tmp_path) as (node, drives, files):
        await put(node, drives)
        await node._supervisor.drives[drives[0]].index_writer.write_back()
        node._supervisor.drives[drives[0]].health.fail(
            "injected fault", IndexDamageRisk.WRITES_LOST
        )
        await node._supervisor._close_slot(node._supervisor._drive_slots[0])
        with (tmp_path / "drive1" / INDEX_NAME).open("ab") as index:
            index.truncate(4 << 20)
        monkeypatch.setattr(drive_supervisor, "rebuild_index", held)
        monkeypatch.setattr(files, "space", lambda _: DiskSpace(1 << 30, 3 << 20))

        async def is_back() -> bool:
            await node.run_maintenance()
            return report_of(node, 0).condition is not DriveCondition.FAILED

        async def takes_shards() -> bool:
            await node.run_maintenance()
            return (await put(node, drives))[1] == (ShardOutcome.STORED,) * 3

        await until(is_back)
        assert report_of(node, 0).condition is DriveCondition.RECOVERING
        _, outcomes = await put(node, drives)
        assert outcomes == (ShardOutcome.DRIVE_FULL, ShardOutcome.STORED, ShardOutcome.STORED)
        goes_on.set()
        await until(takes_shards)


async def test_no_shard_is_called_missing_during_a_rebuild(tmp_path, monkeypatch):
    node = await open_node(tmp_path)
    drives = [report.drive for report in node.reports()]
    blob, _ = await put(node, drives)
    await node.close()
    lose_indexes(tmp_path)
    monkeypatch.setattr(drive_supervisor, "rebuild_index", lambda *_: None)
    node = await open_node(tmp_path)
    outcomes = await node.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 1)])
    await node.close()
    assert outcomes == (ShardOutcome.DRIVE_FAILED,)


async def test_stopping_during_a_rebuild_fails_no_drive_and_loses_no_shard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def held(drive: Drive, segments: list[int], stopping: Callable[[], bool]) -> Any:
        eventually(stopping, 10)
        return rebuild_index(drive, segments, stopping)

    node = await open_node(tmp_path)
    drives = [report.drive for report in node.reports()]
    blobs = [(await put(node, drives))[0]]
    await node.close()
    lose_indexes(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(drive_supervisor, "rebuild_index", held)
        node = await open_node(tmp_path)
        blobs.append((await put(node, drives))[0])
        await node.close()
    assert [(report.errors, report.reason) for report in node.reports()] == [(0, "")] * 3
    assert "failed" not in caplog.text
    node = await open_node(tmp_path)

    async def served() -> bool:
        return {report.condition for report in node.reports()} == {DriveCondition.UP}

    await until(served)
    for drive in drives:
        assert {info.shard.blob for info in await node.list(drive, None, 9)} == set(blobs)
    await node.close()


async def test_index_of_a_disconnected_drive_is_not_trusted(tmp_path: Path) -> None:
    """A disconnected disk loses its page cache, including the latest index writes."""
    async with faulty_node(tmp_path) as (node, drives, _):
        blobs = [(await put(node, drives))[0] for _ in range(3)]
        await node.list(drives[0], None, 1)  # this writes the index back
        directory = tmp_path / "drive1"
        directory.rename(tmp_path / "away")
        await node.run_maintenance()
        assert report_of(node, 0).condition is DriveCondition.FAILED
        with sqlite3.connect(tmp_path / "away" / "index.sqlite") as index:
            index.execute("DELETE FROM shards WHERE key > ?", (min(blobs) + b"\xff",))
        index.close()
        (tmp_path / "away").rename(directory)

        async def is_back() -> bool:
            await node.run_maintenance()
            return report_of(node, 0).condition is DriveCondition.UP

        await until(is_back)
        assert {info.shard.blob for info in await node.list(drives[0], None, 9)} == set(blobs)


def test_index_is_trusted_after_a_kill_only_on_the_same_device() -> None:
    assert _is_same_boot("boot-a 7", "boot-a 7")
    assert _is_same_boot("boot-a", "boot-a 7")  # as version 0.1.0 wrote it
    assert not _is_same_boot("boot-a 7", "boot-a 8")
    assert not _is_same_boot("boot-a 7", "boot-b 7")
    assert not _is_same_boot("", "")
