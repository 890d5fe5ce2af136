"""A drive's index survives a full disk."""

import asyncio
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from placement.ids import BlobId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.formats.layout import INDEX_NAME
from storage_node.index import index as index_module
from storage_node.index.index import IndexDamaged, IndexFull, ShardIndex
from storage_node.interface import DriveCondition, ShardOutcome
from storage_node.io.files import OsFileLayer
from storage_node.io.flush import ThreadFlusher
from storage_node.node import Node
from tests.support.node_calls import put_shards
from tests.support.storage.nodes import body_of, copies, node_config

SHARDS = 600


def killed_drive(directory: Path) -> Path:
    """Return a drive as a killed process leaves it, with many shards not yet in the index."""
    image, drive = directory / "image", directory / "drive1"

    async def run() -> None:
        files = OsFileLayer()
        node = await Node.open(
            node_config(directory, drives=1),
            files,
            SystemClock(),
            SystemRandomness(),
            flusher=ThreadFlusher(files),
            runs_maintenance=False,
        )
        try:
            report = node.reports()[0]
            for _ in range(SHARDS):
                blob, body = os.urandom(16), body_of(b"x")
                outcomes = await put_shards(
                    node, copies([report.drive], BlobId(blob), body, 1), [body]
                )
                assert list(outcomes) == [ShardOutcome.STORED]
            shutil.copytree(report.path, image)
        finally:
            await node.close()

    asyncio.run(run())
    shutil.rmtree(drive)
    return image.rename(drive)


@contextmanager
def no_space(monkeypatch: pytest.MonkeyPatch, pages: int) -> Iterator[None]:
    """Simulate a full disk by limiting SQLite files to the given number of pages."""
    connect = index_module._connect

    def limited(path: str) -> sqlite3.Connection:
        connection = connect(path)
        connection.execute(f"PRAGMA max_page_count={pages}")
        return connection

    with monkeypatch.context() as patch:
        patch.setattr(index_module, "_connect", limited)
        yield


def test_index_that_cannot_catch_up_on_a_full_disk_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = killed_drive(tmp_path)
    before = ShardIndex(str(root / INDEX_NAME))
    assert before.count == 0
    before.abandon()
    inode = (root / INDEX_NAME).stat().st_ino

    async def scenario(expected: DriveCondition) -> None:
        config = node_config(tmp_path, drives=1)
        node = await Node.open(
            config, OsFileLayer(), SystemClock(), SystemRandomness(), runs_maintenance=False
        )
        (drive,) = node._supervisor.drives.values()
        await drive.index_writer.write_back()
        (report,) = node.reports()
        assert (report.condition, report.shards) == (expected, SHARDS)
        await node.close()

    with no_space(monkeypatch, pages=6):
        for _ in range(2):
            asyncio.run(scenario(DriveCondition.FULL))
    assert (root / INDEX_NAME).stat().st_ino == inode
    asyncio.run(scenario(DriveCondition.UP))


def test_creating_an_index_on_a_full_disk_reports_no_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with no_space(monkeypatch, pages=1), pytest.raises(IndexFull):
        ShardIndex(str(tmp_path / "new"))


def test_invalid_index_file_is_reported_as_damaged_not_full(tmp_path: Path) -> None:
    (tmp_path / "bad").write_bytes(b"not a database, but long enough to be read as one" * 100)
    with pytest.raises(IndexDamaged):
        ShardIndex(str(tmp_path / "bad"))
