"""Directories that are bound to a known drive and must not be used for a new drive."""

import asyncio
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ops.processes.node.process import _record_drive_paths
from placement.cluster_map import DriveState
from placement.ids import DriveId, Slot
from placement.map_changes import close_epochs, first_map, mark_out, remove
from placement.membership.drive_paths import (
    ServedDrive,
    expected_drives,
    record_drive_path,
    release_drive_paths,
)
from placement.membership.records import DriveRecord, drive_key, encode
from placement.metastore.interface import DeleteRange, Put, Txn
from placement.metastore.memory import MemoryMetastore
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.drive.supervisor import DriveConfig
from storage_node.interface import DriveCondition, DriveReport
from storage_node.node import Node


def record(number: int, node: str = "", path: str = "/d") -> DriveRecord:
    return DriveRecord(
        drive=bytes([number]) * 16,
        node=node or f"n{number}",
        address="a",
        host=f"h{number}",
        zone="z",
        path=path,
        condition="up",
        capacity_bytes=1 << 40,
    )


def drive(number: int) -> DriveId:
    return DriveId(record(number).drive)


MAP = first_map([record(n) for n in range(1, 8)], Scheme(4, 2), 16)


async def served() -> MemoryMetastore:
    """Return a metastore in which node n1 served drive 1 from /a and drive 2 from /b.

    Both leases have expired.
    """
    store = MemoryMetastore(SystemClock())
    await record_drive_path(store, "n1", "/a", ServedDrive(drive(1), Slot(4)))
    await record_drive_path(store, "n1", "/b", ServedDrive(drive(2), Slot(5)))
    return store


def run(scene: Coroutine[Any, Any, None]) -> None:
    asyncio.run(scene)


def test_a_folder_is_bound_to_the_drive_that_its_node_served_from_it() -> None:
    async def scene() -> None:
        store = await served()
        assert await expected_drives(store, MAP, "n1", ["/a", "/c"]) == {
            "/a": ServedDrive(drive(1), Slot(4))
        }
        assert await expected_drives(store, MAP, "n2", ["/a"]) == {}
        assert await expected_drives(store, None, "n1", ["/a"]) == {}
        await record_drive_path(store, "n1", "/a", ServedDrive(drive(3), Slot(0)))
        assert await expected_drives(store, MAP, "n1", ["/a"]) == {
            "/a": ServedDrive(drive(3), Slot(0))
        }

    run(scene())


def test_a_drive_that_is_out_binds_its_folder_until_an_operator_gives_it_up() -> None:
    """A long time offline does not explain why the drive's directory is empty."""

    async def scene() -> None:
        store = await served()
        out = mark_out(MAP, [drive(1)])
        assert [d.state for d in out.drives if d.drive_id == drive(1)] == [DriveState.OUT]
        assert set(await expected_drives(store, out, "n1", ["/a", "/b"])) == {"/a", "/b"}
        gone = remove(close_epochs(out), [drive(1)])
        assert set(await expected_drives(store, gone, "n1", ["/a", "/b"])) == {"/b"}
        assert await release_drive_paths(store, [drive(2)]) == 1
        assert set(await expected_drives(store, MAP, "n1", ["/a", "/b"])) == {"/a"}
        assert await release_drive_paths(store, [drive(2)]) == 0

    run(scene())


def test_a_drive_that_was_carried_away_has_left_its_folder_free() -> None:
    async def scene() -> None:
        store = await served()
        for at, free in (
            (record(1, "n1", "/a"), False),  # the previous process, which was just killed
            (record(1, "n1", "/other"), True),
            (record(1, "n2", "/a"), True),
        ):
            await store.txn(Txn((), (Put(drive_key(drive(1)), encode(at)),)))
            assert (await expected_drives(store, MAP, "n1", ["/a"]) == {}) is free
        await store.txn(Txn((), (DeleteRange(drive_key(drive(1))),)))
        assert await expected_drives(store, MAP, "n1", ["/a"]) != {}

    run(scene())


@pytest.mark.parametrize("condition", DriveCondition)
def test_a_node_remembers_every_drive_that_is_there(condition: DriveCondition) -> None:
    """This includes a drive that was full or rebuilding its index for the whole time."""

    async def scene() -> None:
        store = MemoryMetastore(SystemClock())
        report = DriveReport(drive(1), "/a", condition, 1 << 40, 0, 0, 0, 0)
        node = cast("Node", SimpleNamespace(reports=lambda: (report,)))
        drives = [DriveConfig(Slot(4), "/a", may_adopt=False)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(_record_drive_paths(store, "n1", node, drives), 0.05)
        is_there = condition not in (DriveCondition.FAILED, DriveCondition.MISSING)
        assert ("/a" in await expected_drives(store, MAP, "n1", ["/a"])) is is_there

    run(scene())
