"""Directories that are bound to a known drive and must not be used for a new drive."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from ops.processes.node.process import _record_drive_paths
from placement.cluster_map import DriveState
from placement.ids import DriveId, Slot
from placement.map_changes import close_earlier_epochs, first_map, mark_out, remove
from placement.membership.drive_paths import (
    expected_drives,
    record_drive_path,
    release_drive_paths,
)
from placement.membership.records import DriveRecord, ServedDrive, drive_key, encode
from placement.metastore.interface import DeleteRange, Put, Txn
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.drive.supervisor import DriveConfig
from storage_node.interface import DriveCondition, DriveReport
from storage_node.node import Node
from tests.support.doubles.memory_metastore import MemoryMetastore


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


async def metastore_with_expired_drives() -> MemoryMetastore:
    """Return a metastore in which node n1 served drive 1 from /a and drive 2 from /b.

    Both leases have expired.
    """
    store = MemoryMetastore(SystemClock())
    await record_drive_path(store, "n1", "/a", ServedDrive(drive(1), Slot(4)))
    await record_drive_path(store, "n1", "/b", ServedDrive(drive(2), Slot(5)))
    return store


async def test_directory_is_bound_to_the_drive_last_served_from_it() -> None:
    store = await metastore_with_expired_drives()
    assert await expected_drives(store, MAP, "n1", ["/a", "/c"]) == {
        "/a": ServedDrive(drive(1), Slot(4))
    }
    assert await expected_drives(store, MAP, "n2", ["/a"]) == {}
    assert await expected_drives(store, None, "n1", ["/a"]) == {}
    await record_drive_path(store, "n1", "/a", ServedDrive(drive(3), Slot(0)))
    assert await expected_drives(store, MAP, "n1", ["/a"]) == {"/a": ServedDrive(drive(3), Slot(0))}


async def test_out_drive_keeps_its_directory_until_an_operator_removes_it() -> None:
    """A long time offline does not explain why the drive's directory is empty."""
    store = await metastore_with_expired_drives()
    out = mark_out(MAP, [drive(1)])
    assert [d.state for d in out.drives if d.drive_id == drive(1)] == [DriveState.OUT]
    assert set(await expected_drives(store, out, "n1", ["/a", "/b"])) == {"/a", "/b"}
    gone = remove(close_earlier_epochs(out), [drive(1)])
    assert set(await expected_drives(store, gone, "n1", ["/a", "/b"])) == {"/b"}
    assert await release_drive_paths(store, [drive(2)]) == 1
    assert set(await expected_drives(store, MAP, "n1", ["/a", "/b"])) == {"/a"}
    assert await release_drive_paths(store, [drive(2)]) == 0


async def test_moved_drive_releases_its_old_directory() -> None:
    store = await metastore_with_expired_drives()
    for at, free in (
        (record(1, "n1", "/a"), False),  # the previous process, which was just killed
        (record(1, "n1", "/other"), True),
        (record(1, "n2", "/a"), True),
    ):
        await store.txn(Txn((), (Put(drive_key(drive(1)), encode(at)),)))
        assert (await expected_drives(store, MAP, "n1", ["/a"]) == {}) is free
    await store.txn(Txn((), (DeleteRange(drive_key(drive(1))),)))
    assert await expected_drives(store, MAP, "n1", ["/a"]) != {}


@pytest.mark.parametrize("condition", DriveCondition)
async def test_node_records_the_path_of_every_present_drive(condition: DriveCondition) -> None:
    """This includes a drive that was full or rebuilding its index for the whole time."""
    store = MemoryMetastore(SystemClock())
    report = DriveReport(drive(1), "/a", condition, 1 << 40, 0, 0, 0, 0)
    node = cast("Node", SimpleNamespace(reports=lambda: (report,)))
    drives = [DriveConfig(Slot(4), "/a", may_adopt=False)]
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(_record_drive_paths(store, "n1", node, drives), 0.05)
    is_there = condition not in (DriveCondition.FAILED, DriveCondition.MISSING)
    assert ("/a" in await expected_drives(store, MAP, "n1", ["/a"])) is is_there
