"""A flush counts as stalled when it is slow compared with the flushes of other drives."""

import asyncio
import errno
import threading
from contextlib import closing

import pytest

from placement.ids import Slot
from storage_node.drive.supervisor import DriveConfig
from storage_node.io.flush import FlushGroup
from storage_node.io.flush_deadlines import DiskTimeouts, FlushWatchdog
from storage_node.io.machine_probe import MachineProbe
from storage_node.io.offload import ThreadBlockingExecutor
from tests.support.storage.faulty_nodes import faulty_node
from tests.support.storage.nodes import until

QUICK = DiskTimeouts(
    minority_seconds=0.1,
    minority_factor=4,
    some_finished_seconds=1.0,
    none_finished_seconds=2.0,
    bytes_per_second=1e9,
)


@pytest.mark.parametrize(
    ("count", "ended", "half_ended_seconds", "size_bytes", "limit"),
    [
        (6, 5, 0.25, 0, 5.0),  # only one drive is slow
        (6, 3, 0.25, 0, 5.0),
        (6, 3, 3.0, 0, 12.0),  # the others were slow, too
        (6, 2, -1.0, 0, 20.0),
        (6, 0, -1.0, 0, 60.0),  # the whole machine is slow
        (1, 0, -1.0, 0, 60.0),  # no other drive to compare with
        (3, 2, 0.25, 40 << 20, 15.0),  # a large amount of data to write
    ],
)
def test_deadline_for_remaining_flushes(
    count: int, ended: int, half_ended_seconds: float, size_bytes: int, limit: float
) -> None:
    assert DiskTimeouts().limit_seconds(count, ended, half_ended_seconds, size_bytes) == limit


async def test_completed_flush_does_not_expire() -> None:
    watch = FlushWatchdog(QUICK)
    loop = asyncio.get_running_loop()
    flush = FlushGroup(2, loop)
    flush.end(0, None)
    loop.call_later(0.01, flush.end, 1, OSError(errno.EIO, "bad"))
    await watch.wait(flush)
    assert flush.errors[0] is None
    assert flush.errors[1] is not None
    assert flush.errors[1].errno == errno.EIO
    done = FlushGroup(0, loop)
    await watch.wait(done)


async def test_flush_slower_than_all_others_expires_and_stays_failed() -> None:
    watch = FlushWatchdog(QUICK)
    loop = asyncio.get_running_loop()
    flush = FlushGroup(3, loop)
    flush.end(0, None)
    flush.end(2, None)
    began = loop.time()
    await watch.wait(flush)
    assert loop.time() - began < 1.5
    flush.end(1, None)  # too late
    assert flush.errors[0] is None
    assert flush.errors[2] is None
    assert flush.errors[1] is not None
    assert flush.errors[1].errno == errno.ETIMEDOUT


async def test_no_flush_expires_while_all_are_slow() -> None:
    watch = FlushWatchdog(QUICK)
    loop = asyncio.get_running_loop()
    flush = FlushGroup(3, loop)
    for position in range(3):
        loop.call_later(0.9, flush.end, position, None)
    await watch.wait(flush)
    assert flush.errors == [None, None, None]


@pytest.mark.parametrize("machine_works", [False, True])
async def test_a_lone_flush_expires_early_only_if_another_drive_works(machine_works: bool) -> None:
    stall_ended = threading.Event()

    def write(root: str) -> None:
        if root == "missing":
            raise FileNotFoundError(root)
        if root.startswith("stalled") or not machine_works:
            stall_ended.wait(60)

    loop = asyncio.get_running_loop()
    flush = FlushGroup(1, loop)
    loop.call_later(30 if machine_works else 2, flush.end, 0, None)
    roots = [*(f"stalled{n}" for n in range(4)), "missing", "other"]
    with closing(ThreadBlockingExecutor(len(roots))) as offload:
        probe = MachineProbe({Slot(n): root for n, root in enumerate(roots)}, write, offload)
        await FlushWatchdog(DiskTimeouts(some_finished_seconds=0.2), probe).wait(flush)
        stall_ended.set()
    assert (flush.errors[0] is not None) == machine_works


async def test_added_drives_get_test_writes_and_removed_ones_do_not(tmp_path, monkeypatch):
    written = set()
    monkeypatch.setattr("storage_node.node.probe_drive", lambda _, root: written.add(root))
    async with faulty_node(tmp_path) as (node, drives, _):
        await node.remove_drive(Slot(0))
        (added := tmp_path / "added").mkdir()
        assert not await node.add_drive(DriveConfig(path=str(added), slot=Slot(9), may_adopt=True))
        for _ in range(2 * len(drives)):
            node.machine_probe.test_next_drive(0)

        async def only_current_drives_were_written():
            return written == {drive.root for drive in node.drives.values()}

        await until(only_current_drives_were_written)
