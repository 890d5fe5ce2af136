"""The drive that a node expects in each directory, and the replacement of dead drives."""

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from ops.errors import OperationFailed
from ops.processes.node import drives as node_drives
from ops.processes.node.drives import DriveReplacer, PreviousDrives, configure_drives
from ops.store.map_store import MapStore
from placement.ids import DriveId, Slot
from placement.map_changes import first_map
from placement.membership.records import ServedDrive
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.formats.identity import create_identity
from storage_node.io.files import OsFileLayer
from tests.support.doubles.cluster_maps import record
from tests.support.doubles.memory_metastore import MemoryMetastore

OLD = DriveId(b"o" * 16)


def expected(directories: list[Path], before: PreviousDrives) -> list[DriveId | None]:
    drives = asyncio.run(configure_drives([str(directory) for directory in directories], before))
    assert [drive.path for drive in drives] == [str(directory) for directory in directories]
    return [drive.expected for drive in drives]


def test_a_new_drive_takes_over_after_a_restart_until_the_map_names_it(tmp_path: Path) -> None:
    new = create_identity(
        OsFileLayer(), SystemRandomness(), str(tmp_path), cluster_id=b"c" * 16, slot=Slot(3),
        incarnation=0, adopted_by_drives_flag=False, replaces=OLD,
    ).drive  # fmt: skip
    assert expected([tmp_path], PreviousDrives({}, {OLD})) == [OLD]
    assert expected([tmp_path], PreviousDrives({}, {OLD, new})) == [new]
    assert expected([tmp_path], PreviousDrives({}, {DriveId(b"x" * 16)})) == [new]


def test_dead_drive_is_waited_for_and_does_not_block_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    there, gone, dead = tmp_path / "there", tmp_path / "gone", tmp_path / "dead"
    there.mkdir()
    dead.mkdir()

    def read(_: OsFileLayer, path: str) -> None:
        if path == str(dead):
            raise OSError(5, os.strerror(5))

    monkeypatch.setattr(node_drives, "read_identity", read)
    held = {
        str(path): ServedDrive(DriveId(path.name.encode() * 4), Slot(1)) for path in (gone, dead)
    }
    before = PreviousDrives(held, {served.drive for served in held.values()})
    assert expected([there, gone, dead], before) == [None, b"gone" * 4, b"dead" * 4]
    assert (
        asyncio.run(configure_drives([str(there), str(gone)], PreviousDrives({}, ())))[0].expected
        is None
    )
    with pytest.raises(OperationFailed, match="none of the --drive directories"):
        asyncio.run(configure_drives([str(gone)], before))


async def test_a_successor_has_the_slot_and_the_share_of_the_dead_drive() -> None:
    metastore = MemoryMetastore(SystemClock())
    maps = MapStore(metastore)
    before = first_map([record(n) for n in range(1, 8)], Scheme(4, 2), 16)
    await maps.replace(before, 0)
    old, new = before.drives[2], DriveId(b"n" * 16)
    successor = DriveReplacer(metastore, "n9", "h9", "z9")
    for _ in range(2):  # again after a crash
        await successor.replace_drive(old.slot, old.drive_id, new)
    now, _ = await maps.current()
    assert now is not None
    assert now.epoch == before.epoch + 1
    place = now.drives[2]
    assert (place.drive_id, place.slot, place.weight) == (new, old.slot, old.weight)
    assert (place.node, place.host, place.zone) == ("n9", "h9", "z9")


def formatted(directory, cluster_id=b"c" * 16):
    directory.mkdir()
    return create_identity(
        OsFileLayer(), SystemRandomness(), str(directory), cluster_id=cluster_id, slot=Slot(0),
        incarnation=0, adopted_by_drives_flag=False,
    ).drive  # fmt: skip


def test_a_dead_drive_is_waited_for_although_the_mounts_were_swapped(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    alive = formatted(first)
    second.mkdir()
    held = {str(first): ServedDrive(OLD, Slot(0)), str(second): ServedDrive(alive, Slot(0))}
    assert expected([first, second], PreviousDrives(held, {OLD, alive})) == [alive, OLD]


def test_a_foreign_drive_named_first_does_not_decide_the_cluster(tmp_path):
    formatted(tmp_path / "foreign", b"f" * 16)
    formatted(tmp_path / "a")
    formatted(tmp_path / "b")
    paths = [str(tmp_path / name) for name in ("foreign", "a", "b")]
    assert asyncio.run(node_drives.read_cluster_id(paths)) == b"c" * 16


def test_copy_of_a_drive_is_rejected_before_any_drive_is_opened(tmp_path):
    formatted(tmp_path / "a")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    with pytest.raises(OperationFailed, match=r"one is a copy.*unmount or move the other"):
        expected([tmp_path / "a", tmp_path / "b"], PreviousDrives({}, ()))
