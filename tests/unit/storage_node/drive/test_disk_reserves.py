"""Reserved disk space is released when needed and restored later."""

import asyncio
import os
from pathlib import Path

import pytest

from placement.errors import MetastoreFull
from placement.metastore.interface import DeleteRange, Put, Txn, key_absent_condition
from placement.metastore.sqlite import reserve as sqlite_reserve
from placement.metastore.sqlite.reserve import RESERVE_SIZE_BYTES, SpaceReserve, may_free_space
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.drive.disk_reserve import RESERVE_NAME
from storage_node.interface import DriveCondition, ShardId, ShardOutcome
from storage_node.io.files import DiskSpace, OsFileLayer
from storage_node.node import Node
from tests.support.storage.faulty_nodes import put
from tests.support.storage.nodes import node_config
from tests.support.waiting import eventually_async

PUT, DELETE = Txn((), (Put(b"a", b"1"),)), Txn((), (DeleteRange(b"a"), Put(b"g", b"")))


class Disk:
    """The values that the fake statvfs returns."""

    free_bytes = 1 << 40


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    """Let the test set the free space of the metadata disk."""
    fake_disk = Disk()
    monkeypatch.setattr(SpaceReserve, "free_bytes", lambda self: fake_disk.free_bytes)
    monkeypatch.setattr(sqlite_reserve, "SPACE_CHECK_INTERVAL_SECONDS", 0.0)
    return fake_disk


def test_transaction_that_deletes_counts_as_freeing_space() -> None:
    assert may_free_space(DELETE)
    assert may_free_space(Txn((key_absent_condition(b"x"),), (DELETE,)))
    assert not may_free_space(PUT)
    assert not may_free_space(
        Txn((key_absent_condition(b"x"),), (PUT,), failure=(DeleteRange(b"a"),))
    )


async def test_metastore_on_a_full_disk_accepts_only_deletes_until_space_returns(
    tmp_path: Path, disk: Disk
) -> None:
    path, reserve = str(tmp_path / "m.sqlite"), tmp_path / "m.sqlite.reserve"
    owner = SqliteMetastore(path, SystemClock())
    await owner.txn(PUT)
    await eventually_async(lambda: reserve.exists(), 10)
    assert reserve.stat().st_blocks * 512 >= RESERVE_SIZE_BYTES
    await owner.close()
    disk.free_bytes = 0
    owner = SqliteMetastore(path, SystemClock())
    assert not reserve.exists()
    assert owner.space_usage().full
    with pytest.raises(MetastoreFull):
        await owner.txn(PUT)
    disk.free_bytes = 8 << 20  # some space, but other writers need it too
    with pytest.raises(MetastoreFull):
        await owner.txn(PUT)
    await owner.txn(DELETE)
    assert not reserve.exists()
    disk.free_bytes = 1 << 30
    await owner.txn(PUT)
    assert not owner.space_usage().full
    await eventually_async(lambda: reserve.exists(), 10)
    await owner.close()


async def test_space_left_at_close_is_reserved_for_the_next_start(
    tmp_path: Path, disk: Disk
) -> None:
    path, reserve = str(tmp_path / "m.sqlite"), tmp_path / "m.sqlite.reserve"
    disk.free_bytes = 0
    owner = SqliteMetastore(path, SystemClock())
    disk.free_bytes = 6 << 20
    with pytest.raises(MetastoreFull):
        await owner.txn(PUT)
    await owner.close()
    assert reserve.exists()


class Drive1Space(OsFileLayer):
    """A file layer that lets the test set the free space of all drives."""

    free_bytes = 1 << 40

    def __init__(self) -> None:
        self.reserve_was_there: list[bool] = []

    def space(self, path: str) -> DiskSpace:
        return DiskSpace(1 << 41, self.free_bytes)

    def listdir(self, path: str) -> list[str]:
        if path.endswith("drive1"):
            self.reserve_was_there.append(os.path.exists(f"{path}/{RESERVE_NAME}"))
        return super().listdir(path)


async def test_full_drive_releases_its_reserve_and_still_deletes(
    tmp_path: Path,
) -> None:
    files, reserve = Drive1Space(), tmp_path / "drive1" / RESERVE_NAME

    def opened() -> asyncio.Task[Node]:
        config = node_config(tmp_path, drives=1)
        return asyncio.create_task(
            Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)
        )

    node = await opened()
    (drive,) = [report.drive for report in node.reports()]
    assert reserve.stat().st_size == 64 << 10
    blob, outcomes = await put(node, [drive])
    assert outcomes == (ShardOutcome.STORED,)
    files.free_bytes = 100
    await node.run_maintenance()
    assert not reserve.exists()
    await node.close()
    assert not reserve.exists()
    node = await opened()
    assert node.reports()[0].condition is DriveCondition.FULL
    assert (await put(node, [drive]))[1] == (ShardOutcome.DRIVE_FULL,)
    assert await node.delete([(drive, ShardId(blob, 0))]) == (ShardOutcome.DONE,)
    files.free_bytes = (1 << 20) + 1000  # too little space to restore the reserve
    await node.run_maintenance()
    assert not reserve.exists()
    files.free_bytes = 1 << 30
    await node.run_maintenance()
    assert reserve.exists()
    assert node.reports()[0].condition is DriveCondition.UP
    await node.close()


async def test_drive_opened_on_a_full_disk_releases_its_reserve_first(tmp_path: Path) -> None:
    files, reserve = Drive1Space(), tmp_path / "drive1" / RESERVE_NAME
    config = node_config(tmp_path, drives=1)
    node = await Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)
    await node.close()
    assert reserve.exists()
    files.free_bytes = 0
    files.reserve_was_there.clear()
    seen = files.reserve_was_there
    node = await Node.open(config, files, SystemClock(), SystemRandomness(), runs_maintenance=False)
    assert seen
    assert not any(seen)
    await node.close()
