"""A drive that stalls, fills up, fails or is swapped affects no other."""

import asyncio
import errno
import os
import shutil
import threading
from pathlib import Path

import pytest

from placement.ids import BlobId, DriveId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.formats.layout import shard_file_path
from storage_node.index.index import IndexFull
from storage_node.interface import (
    CommitShardRequest,
    DriveCondition,
    GetShardRequest,
    PutShardRequest,
    ShardId,
    ShardInfo,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.files import OsFileLayer
from storage_node.io.flush import AioFlusher, FlushGroup, ThreadFlusher, open_flusher
from storage_node.node import Node
from tests.support.doubles.faulty_files import FaultyFiles
from tests.support.node_calls import put_shards
from tests.support.skips import MachineLimit
from tests.support.storage.faulty_nodes import (
    FAILED,
    FULL,
    STORED,
    commit_files,
    faulty_node,
    put,
    report_of,
)
from tests.support.storage.nodes import body_of, copies, envelope_of, node_config, until, write

# Stalls


async def test_drive_with_a_stalled_flush_leaves_the_write_set_and_writes_continue(
    tmp_path: Path,
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        await put(node, drives)
        stalled = threading.Event()
        files.folder(tmp_path / "drive2").stalled = stalled
        async with asyncio.timeout(4):  # the stall may also catch the preallocation of the segment
            blob, outcomes = await put(node, drives)
        assert outcomes == (STORED, FAILED, STORED)
        assert report_of(node, 1).condition is DriveCondition.FAILED
        assert "stalled" in report_of(node, 1).reason
        files.calls.clear()
        _, outcomes = await put(node, drives)
        assert outcomes == (STORED, FAILED, STORED)
        assert {Path(path).relative_to(tmp_path).parts[0] for _, path in files.calls} == {
            "drive1",
            "drive3",
        }, "the write does not wait for the stalled drive again"
        assert (await node.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 9)]))[0] == body_of(
            b"x"
        )


async def test_stalled_drive_does_not_block_maintenance_and_returns_after_a_flush(
    tmp_path: Path,
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        await put(node, drives)
        stalled = threading.Event()
        files.folder(tmp_path / "drive1").stalled = stalled
        await put(node, drives)
        flushes = len([call for call in files.calls if "drive1/segments" in call[1]])
        rounds = asyncio.ensure_future(_rounds(node, 3.0))
        (tmp_path / "drive3").rename(tmp_path / "away")

        async def noticed() -> bool:
            return report_of(node, 2).condition is DriveCondition.MISSING

        await until(noticed)
        assert report_of(node, 0).condition is DriveCondition.FAILED
        assert len([c for c in files.calls if "drive1/segments" in c[1]]) == flushes, "tried again"
        files.folder(tmp_path / "drive1").stalled = None
        stalled.set()

        async def returned() -> bool:
            return report_of(node, 0).condition is DriveCondition.UP

        await until(returned)
        await rounds
        _, outcomes = await put(node, drives[:2])
        assert outcomes == (STORED, STORED)


async def _rounds(node: Node, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while loop.time() < end:
        node._supervisor._start_drive_maintenance()
        await asyncio.sleep(0.05)


async def test_a_large_commit_on_a_stalled_drive_fails_only_there(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        stalled = threading.Event()
        files.folder(tmp_path / "drive3").stalled = stalled
        loop = asyncio.get_running_loop()
        began = loop.time()
        blob, outcomes = await commit_files(node, drives)
        assert outcomes == (STORED, STORED, FAILED)
        assert loop.time() - began < 3
        assert report_of(node, 2).condition is DriveCondition.FAILED
        info = (await node.stat([(drives[0], ShardId(blob, 0))], verify=True))[0]
        assert isinstance(info, ShardInfo)


async def test_log_that_cannot_allocate_a_segment_fails_its_drive(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        stalled = threading.Event()
        files.folder(tmp_path / "drive1").stalled = stalled  # its first segment does not exist yet
        _, outcomes = await put(node, drives)
        assert outcomes == (FAILED, STORED, STORED)
        stalled.set()
        files.folder(tmp_path / "drive1").stalled = None


# Full disks


async def test_full_drive_rejects_shards_serves_reads_and_recovers_with_space(
    tmp_path: Path,
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await put(node, drives)
        disk = files.folder(tmp_path / "drive2")
        disk.full = True
        _, outcomes = await put(node, drives)
        assert outcomes == (STORED, FULL, STORED)
        assert report_of(node, 1).condition is DriveCondition.FULL
        assert await node.open_shards([(drives[1], ShardId(BlobId(bytes(16)), 0))]) == (FULL,)
        await node.run_maintenance()
        assert report_of(node, 1).condition is DriveCondition.FULL
        assert (await node.get([GetShardRequest(drives[1], ShardId(blob, 1), 0, 9)]))[0] == body_of(
            b"x"
        )
        disk.full = False
        await node.run_maintenance()
        assert report_of(node, 1).condition is DriveCondition.UP
        _, outcomes = await put(node, drives)
        assert outcomes == (STORED,) * 3


async def test_a_large_commit_on_a_full_drive_fails_only_there(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        disk = files.folder(tmp_path / "drive1")
        disk.full = True
        _, outcomes = await commit_files(node, drives)
        assert outcomes == (FULL, STORED, STORED)
        assert os.listdir(tmp_path / "drive1/tmp") == []
        disk.full = False
        await node.run_maintenance()
        _, outcomes = await commit_files(node, drives)
        assert outcomes == (STORED,) * 3


async def test_full_drive_does_not_list_a_large_shard_it_just_rejected(tmp_path: Path) -> None:
    """A listed shard counts as stored and would never be rebuilt."""
    async with faulty_node(tmp_path) as (node, drives, files):
        files.folder(tmp_path / "drive1").errors["rename"] = errno.ENOSPC
        blob, outcomes = await commit_files(node, drives)
        assert outcomes == (FULL, STORED, STORED)
        (found,) = await node.locate([blob])
        assert {info.drive for info in found} == set(drives[1:])


async def test_a_full_drive_keeps_a_large_shard_that_it_cannot_replace(tmp_path: Path) -> None:
    """The existing file was acknowledged, so it must survive."""
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await commit_files(node, drives)
        files.folder(tmp_path / "drive1").errors["rename"] = errno.ENOSPC
        _, outcomes = await commit_files(node, drives, blob=blob)
        assert outcomes == (FULL, STORED, STORED)
        (found,) = await node.locate([blob])
        assert {info.drive for info in found} == set(drives)
        (info,) = await node.stat([(drives[0], ShardId(blob, 0))], verify=True)
        assert isinstance(info, ShardInfo)


async def test_writeback_of_a_full_index_is_not_retried_constantly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After many deletes each attempt is expensive and delays the node's other drives."""

    def without_room(*_: object) -> None:
        raise IndexFull(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async with faulty_node(tmp_path) as (node, drives, _):
        drive = node._supervisor.drives[drives[0]]
        monkeypatch.setattr("storage_node.drive.write_back.WRITE_BACK_COUNT", 1)
        monkeypatch.setattr(drive.index, "write_back", without_room)
        await put(node, drives)
        due = [drive.index_writer.is_write_back_due()]
        assert not await drive.index_writer.write_back()
        due.append(drive.index_writer.is_write_back_due())
        await asyncio.sleep(0.6)
        due.append(drive.index_writer.is_write_back_due())
        assert due == [True, False, True]


async def test_damaged_shard_stays_marked_if_a_full_drive_cannot_rewrite_it(
    tmp_path: Path,
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await commit_files(node, drives[:1])
        shard = ShardId(blob, 0)
        write(shard_file_path(str(tmp_path / "drive1"), shard), b"decayed")
        await node.report_damage(drives[0], shard)
        await node._supervisor.drives[drives[0]].index_writer.write_back()
        assert await node.damaged(9) == ((drives[0], shard),)
        files.folder(tmp_path / "drive1").errors["rename"] = errno.ENOSPC
        _, outcomes = await commit_files(node, drives[:1], blob=blob)
        assert outcomes == (FULL,)
        assert await node.damaged(9) == ((drives[0], shard),)


async def test_full_drive_does_not_list_a_rejected_large_shard_after_a_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shard was indexed before its rename failed, and the full index cannot remove the
    entry.
    """
    async with faulty_node(tmp_path) as (node, drives, files):
        drive, written = node._supervisor.drives[drives[0]], threading.Event()

        def rename_in_vain(source: str, target: str) -> None:
            written.wait(10)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(files, "rename", rename_in_vain)
        storing = asyncio.ensure_future(commit_files(node, drives[:1]))

        async def is_noted() -> bool:
            return bool(drive.file_changes.claims)

        await until(is_noted)
        assert await drive.index_writer.write_back()
        written.set()
        blob, outcomes = await storing
        assert outcomes == (FULL,)

        def without_room(*_: object) -> None:
            raise IndexFull(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(drive.index, "write_back", without_room)
        assert not await drive.index_writer.write_back()
        shutil.copytree(tmp_path, tmp_path / "killed")
        node = await Node.open(
            node_config(tmp_path / "killed"), OsFileLayer(), SystemClock(), SystemRandomness()
        )
        found = await node.locate([blob])
        await node.close()
        assert found == ((),)


# Media errors


@pytest.mark.parametrize("call", ["pwritev", "fdatasync"])
async def test_write_error_fails_the_drive_and_all_its_writes_in_the_group(
    call: str, tmp_path: Path
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        await put(node, drives)
        files.folder(tmp_path / "drive1").errors[call] = errno.EIO
        _, outcomes = await put(node, drives)
        assert outcomes == (FAILED, STORED, STORED)
        assert report_of(node, 0).condition is DriveCondition.FAILED
        assert report_of(node, 0).errors >= 1
        segment = node._supervisor._drive_slots[0].drive
        assert segment is not None
        assert segment.log.active is not None
        before = segment.log.active.id
        await node.run_maintenance()  # this closes the drive
        files.folder(tmp_path / "drive1").errors.clear()

        async def returned() -> bool:
            await node.run_maintenance()
            return report_of(node, 0).condition is DriveCondition.UP

        await until(returned)
        _, outcomes = await put(node, drives)
        assert outcomes == (STORED,) * 3
        drive = node._supervisor.drives[drives[0]]
        assert drive.log.active is not None
        assert drive.log.active.id > before, "the segment of the failed write was sealed"


@pytest.mark.parametrize("size", [10, 100_000])
async def test_read_error_fails_the_drive_and_is_returned_as_an_outcome(
    size: int, tmp_path: Path
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await put(node, drives, bytes(size))
        files.folder(tmp_path / "drive3").errors["pread"] = errno.EIO
        reads = [GetShardRequest(d, ShardId(blob, i), 0, size + 8) for i, d in enumerate(drives)]
        got = await node.get(reads)
        assert [isinstance(one, ShardOutcome) for one in got] == [False, False, True]
        assert got[2] is FAILED
        assert report_of(node, 2).condition is DriveCondition.FAILED
        assert await node.get(reads[2:]) == (FAILED,)


async def test_a_read_error_of_a_large_file_drops_the_drive(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await commit_files(node, drives, 400_000)
        files.folder(tmp_path / "drive1").errors["pread"] = errno.EIO
        assert await node.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 400_008)]) == (
            FAILED,
        )


async def test_an_error_of_the_rename_fails_only_that_drive(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        files.folder(tmp_path / "drive2").errors["rename"] = errno.EROFS
        _, outcomes = await commit_files(node, drives)
        assert outcomes == (STORED, FAILED, STORED)


# Identity


@pytest.mark.parametrize("large", [False, True])
async def test_a_directory_swapped_while_running_acknowledges_nothing(
    large: bool, tmp_path: Path
) -> None:
    async with faulty_node(tmp_path) as (node, drives, _):
        await put(node, drives)
        (tmp_path / "drive1").rename(tmp_path / "one")
        (tmp_path / "drive2").rename(tmp_path / "drive1")
        (tmp_path / "one").rename(tmp_path / "drive2")
        if large:
            blob, body = os.urandom(16), body_of(bytes(200_000))
            staged = await node.open_shards(
                [(d, ShardId(BlobId(blob), i)) for i, d in enumerate(drives)]
            )
            commits = []
            for one in staged:
                assert isinstance(one, StagedShard)
                write(one.path, body)
                envelope = envelope_of(blob, one.shard.index, 200_000)
                commits.append(CommitShardRequest(one.drive, one.token, envelope, len(body)))
            outcomes = await node.commit(commits)
        else:
            _, outcomes = await put(node, drives)  # type: ignore[assignment]
        assert outcomes == (FAILED, FAILED, STORED)

        async def noticed() -> bool:
            await node.run_maintenance()
            return all("swapped" in report_of(node, number).reason for number in (0, 1))

        await until(noticed)
        assert all(report_of(node, n).condition is DriveCondition.FAILED for n in (0, 1))


# Flushers


async def test_threads_flush_files_and_directories_and_report_errors_per_file(
    tmp_path: Path,
) -> None:
    files = FaultyFiles()
    flusher = ThreadFlusher(files)
    fds = [files.open(str(tmp_path / str(n)), os.O_RDWR | os.O_CREAT) for n in range(3)]
    directory = files.open(str(tmp_path), os.O_RDONLY | os.O_DIRECTORY)
    files.folder(tmp_path / "1").errors["fdatasync"] = errno.EIO
    flush = flusher.flush(fds, [directory])
    await flush.done
    found = [None if error is None else error.errno for error in flush.errors]
    assert found == [None, errno.EIO, None, None]
    assert sorted(call for call, _ in files.calls) == ["fdatasync", "fdatasync", "fsync"]
    for fd in (*fds, directory):
        files.close(fd)
    flusher.close()


async def test_without_linux_aio_threads_take_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none(*_: object) -> None:
        raise OSError(errno.ENOSYS, "no AIO")

    monkeypatch.setattr(AioFlusher, "__init__", none)
    flusher = open_flusher(FaultyFiles())
    assert isinstance(flusher, ThreadFlusher)
    flusher.close()


async def test_threads_take_over_if_caio_found_no_linux_aio(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("caio.linux_aio", None)
    flusher = open_flusher(FaultyFiles())
    assert isinstance(flusher, ThreadFlusher)
    flusher.close()


async def test_flushes_that_aio_does_not_take_are_done_by_threads(tmp_path: Path) -> None:
    files = FaultyFiles()
    flusher = open_flusher(files)
    if not isinstance(flusher, AioFlusher):
        pytest.skip(MachineLimit.NO_AIO)
    submit = flusher._context.submit

    class Reluctant:
        """An AIO context that accepts a limited number of operations and is then full."""

        def __init__(self, accepts: int) -> None:
            self.accepts = accepts

        def submit(self, *operations: object) -> int:
            if self.accepts < 0:
                raise OSError(errno.EAGAIN, "full")
            return int(submit(*operations[: self.accepts])) if self.accepts else 0

    fds = [files.open(str(tmp_path / str(n)), os.O_RDWR | os.O_CREAT) for n in range(3)]
    directory = files.open(str(tmp_path), os.O_RDONLY | os.O_DIRECTORY)
    real = flusher._context
    for accepts in (-1, 0, 1, 3):
        files.calls.clear()
        flusher._context = Reluctant(accepts)
        flush: FlushGroup = flusher.flush(fds, [directory])
        flusher._context = real
        async with asyncio.timeout(5):
            await flush.done
        assert flush.errors == [None] * 4
        taken = max(accepts, 0)
        assert len(files.calls) == 4 - taken
        assert ("fsync", str(tmp_path)) in files.calls
    for fd in (*fds, directory):
        files.close(fd)
    flusher.close()


async def test_aio_reports_the_error_of_a_descriptor(tmp_path: Path) -> None:
    flusher = open_flusher(OsFileLayer())
    read_end, write_end = os.pipe()
    good = os.open(tmp_path / "good", os.O_RDWR | os.O_CREAT)
    flush = flusher.flush([good, write_end])
    async with asyncio.timeout(5):
        await flush.done
    assert flush.errors[0] is None
    assert flush.errors[1] is not None
    assert flush.errors[1].errno == errno.EINVAL
    for fd in (read_end, write_end, good):
        os.close(fd)
    flusher.close()


async def test_a_shard_written_again_counts_once(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, _):
        drive = node._supervisor.drives[drives[0]]
        blob, body = os.urandom(16), body_of(b"x")
        for _ in range(2):
            for _ in range(2):
                await put_shards(node, copies(drives[:1], blob, body, 1), [body])
            await put(node, drives[:1])
            await drive.index_writer.write_back()
        assert report_of(node, 0).shards == 3
        await put_shards(node, copies(drives[:1], blob, body, 1), [body])
        assert await node.delete([(drives[0], ShardId(BlobId(blob), 0))]) == (ShardOutcome.DONE,)
        await drive.index_writer.write_back()
        assert report_of(node, 0).shards == 2


async def test_put_to_an_unknown_drive_returns_an_outcome(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, _, _):
        body = body_of(b"x")
        unknown = PutShardRequest(DriveId(b"?" * 16), BlobId(bytes(16)), 0, b"", 0, len(body))
        assert await put_shards(node, [unknown], [body]) == (FAILED,)


async def test_index_on_a_full_disk_is_not_treated_as_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with faulty_node(tmp_path) as (node, drives, _):
        drive = node._supervisor.drives[drives[0]]
        first, _ = await put(node, drives)
        pages = drive.index._writer.execute("PRAGMA page_count").fetchone()[0]
        drive.index._writer.execute(f"PRAGMA max_page_count = {pages}")
        kept = [first]
        for _ in range(400):
            blob, _ = await put(node, drives[:1])
            kept.append(blob)
        await drive.index_writer.write_back()
        assert not drive.health.has_failed
        assert report_of(node, 0).condition is DriveCondition.FULL
        assert report_of(node, 0).shards == 401
        for blob in (kept[0], kept[-1]):
            (got,) = await node.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 9)])
            assert got == body_of(b"x")
        drive.index._writer.execute("PRAGMA max_page_count = 1000000")
        await node.run_maintenance()
        assert report_of(node, 0).condition is DriveCondition.UP
        await drive.index_writer.write_back()
        assert drive.index.find_entry_on_disk(kept[-1] + b"\0") is not None
        assert report_of(node, 0).shards == 401


async def test_a_drive_that_another_node_uses_is_left_alone(tmp_path: Path) -> None:
    """Two nodes that write to one drive destroy each other's acknowledged data."""

    async def open_node() -> Node:
        return await Node.open(
            node_config(tmp_path),
            OsFileLayer(),
            SystemClock(),
            SystemRandomness(),
            runs_maintenance=False,
        )

    first = await open_node()
    second = await open_node()
    assert {report.condition for report in first.reports()} == {DriveCondition.UP}
    assert {report.condition for report in second.reports()} == {DriveCondition.FAILED}
    assert "locked by another process" in second.reports()[0].reason
    await second.close()
    await first.close()
    third = await open_node()
    assert {report.condition for report in third.reports()} == {DriveCondition.UP}
    await third.close()
