"""A drive whose system calls hang blocks neither the event loop nor other drives."""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from placement.ids import BlobId, DriveId
from storage_node import node as node_module
from storage_node.drive import supervisor as drive_supervisor
from storage_node.drive.compaction import LOW_SPACE_DEAD_FRACTION
from storage_node.drive.drive import Drive
from storage_node.formats.layout import TMP
from storage_node.interface import (
    DriveCondition,
    GetShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.blocking_calls import CALLS_MAX, BlockingCallRunner
from storage_node.io.offload import ThreadBlockingExecutor
from storage_node.node import Node
from tests.support.doubles.faulty_files import FaultyFiles
from tests.support.storage.faulty_nodes import (
    FAILED,
    STORED,
    commit_files,
    faulty_node,
    put,
    report_of,
)
from tests.support.storage.nodes import body_of

LATE_SECONDS = 0.8
"""The maximum event loop delay. It is generous because the test machine may be busy."""


async def assert_loop_responsive(work: Awaitable[object]) -> object:
    """Await `work` and assert that the event loop stays responsive throughout."""
    loop, worst = asyncio.get_running_loop(), 0.0

    async def watch() -> None:
        nonlocal worst
        while True:
            began = loop.time()
            await asyncio.sleep(0.01)
            worst = max(worst, loop.time() - began - 0.01)

    watching = asyncio.create_task(watch())
    try:
        return await work
    finally:
        await asyncio.sleep(0.02)
        watching.cancel()
        assert worst < LATE_SECONDS


def get(node: Node, drive: DriveId, blob: BlobId, index: int, length: int) -> Awaitable[object]:
    return node.get([GetShardRequest(drive, ShardId(blob, index), 0, length)])


Call = Callable[[Node, list[DriveId], BlobId], Awaitable[object]]


async def open_file(node: Node, drives: list[DriveId], blob: BlobId) -> object:
    opened = await node.open_shards([(d, ShardId(BlobId(bytes(16)), 0)) for d in drives])
    assert isinstance(opened[0], StagedShard)
    assert isinstance(opened[2], StagedShard)
    node.abort([one.token for one in opened if isinstance(one, StagedShard)])
    return opened[1]


async def read_small(node: Node, drives: list[DriveId], blob: BlobId) -> object:
    assert await get(node, drives[0], blob, 0, 9) == (body_of(b"x"),)
    (outcome,) = await node.get([GetShardRequest(drives[1], ShardId(blob, 1), 0, 9)])
    return outcome


async def stat_shard(node: Node, drives: list[DriveId], blob: BlobId) -> object:
    (outcome,) = await node.stat([(drives[1], ShardId(blob, 1))])
    return outcome


async def run_maintenance(node: Node, drives: list[DriveId], blob: BlobId) -> object:
    with suppress(TimeoutError):  # closing the drive blocks for as long as it is stuck
        await asyncio.wait_for(node.run_maintenance(), 3)
    return FAILED


@pytest.mark.parametrize("call", [open_file, read_small, stat_shard, run_maintenance])
async def test_call_to_a_stuck_drive_fails_the_drive_without_blocking_others(
    tmp_path: Path, call: Call
) -> None:
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, outcomes = await put(node, drives)
        assert outcomes == (STORED,) * 3
        files.folder(tmp_path / "drive2").stuck = threading.Event()
        waiting = asyncio.ensure_future(assert_loop_responsive(call(node, drives, blob)))
        await asyncio.sleep(0.05)
        assert await get(node, drives[0], blob, 0, 9) == (body_of(b"x"),)
        assert await waiting is FAILED
        assert report_of(node, 1).condition is DriveCondition.FAILED
        assert "stalled" in report_of(node, 1).reason
        _, outcomes = await put(node, drives)
        assert outcomes == (STORED, FAILED, STORED)


async def test_stuck_drives_leave_threads_to_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # the most threads that they can occupy
    monkeypatch.setattr(node_module, "OFFLOAD_THREADS", CALLS_MAX)
    async with faulty_node(tmp_path) as (node, drives, files):
        blob, _ = await put(node, drives)
        files.folder(tmp_path / "drive2").stuck = threading.Event()
        stuck = [asyncio.ensure_future(get(node, drives[1], blob, 1, 9)) for _ in range(CALLS_MAX)]
        await asyncio.sleep(0.05)
        assert await get(node, drives[0], blob, 0, 9) == (body_of(b"x"),)
        await asyncio.gather(*stuck)


async def test_writes_do_not_queue_behind_reads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn = threading.Event()
    real_pread = FaultyFiles.pread

    def wait_and_read(files: FaultyFiles, fd: int, length: int, offset: int) -> bytes:
        turn.wait(10)
        return real_pread(files, fd, length, offset)

    async with faulty_node(tmp_path) as (node, drives, _):
        blob, _ = await put(node, drives)
        monkeypatch.setattr(FaultyFiles, "pread", wait_and_read)
        reads = [asyncio.ensure_future(get(node, drives[0], blob, 0, 9)) for _ in range(9)]
        await asyncio.sleep(0.05)
        opening = asyncio.ensure_future(node.open_shards([(drives[0], ShardId(blob, 1))]))
        done, _ = await asyncio.wait([opening], timeout=0.5)
        turn.set()
        await asyncio.gather(*reads, opening)
        assert done


async def test_large_writes_continue_on_the_responsive_drives(tmp_path: Path) -> None:
    """The disk gets stuck between opening the file and committing it."""
    async with faulty_node(tmp_path) as (node, drives, files):

        def stuck() -> None:
            files.folder(tmp_path / "drive2").stuck = threading.Event()

        opened = node.open_shards

        async def open_and_stick(shards: object) -> object:
            try:
                return await opened(shards)  # type: ignore[arg-type]
            finally:
                stuck()

        node.open_shards = open_and_stick  # type: ignore[method-assign, assignment]
        began = time.monotonic()
        blob, outcomes = await commit_files(node, drives)
        assert outcomes == (STORED, FAILED, STORED)
        assert time.monotonic() - began < 10
        assert report_of(node, 1).condition is DriveCondition.FAILED
        (data,) = await node.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 9)])
        assert not isinstance(data, ShardOutcome)


async def test_files_staged_for_a_canceled_call_are_removed(tmp_path: Path) -> None:
    """One drive blocks the call, so the caller times out without the other drives' tokens."""
    async with faulty_node(tmp_path) as (node, drives, files):
        stuck = files.folder(tmp_path / "drive2").stuck = threading.Event()
        blob = BlobId(bytes(16))
        opening = asyncio.ensure_future(node.open_shards([(d, ShardId(blob, 0)) for d in drives]))
        await asyncio.sleep(0.1)
        assert any((tmp_path / "drive1" / TMP).iterdir())
        opening.cancel()
        await asyncio.wait([opening])
        stuck.set()
        for _ in range(500):
            if not any(any((tmp_path / f"drive{i}" / TMP).iterdir()) for i in (1, 2, 3)):
                return
            await asyncio.sleep(0.01)
        raise AssertionError("files are left")


async def test_a_stuck_drive_holds_few_threads() -> None:
    """Forty concurrent calls to a stuck drive still leave threads for other drives."""
    offload = ThreadBlockingExecutor(2 * CALLS_MAX)
    stuck = threading.Event()
    stalled: list[str] = []
    bad = BlockingCallRunner(offload, stalled.append, 0.5)
    good = BlockingCallRunner(offload, stalled.append, 30.0)
    calls = [asyncio.create_task(bad("a call", lambda: stuck.wait(30))) for _ in range(40)]
    await asyncio.sleep(0.05)
    assert await good("a call", lambda: 7) == 7
    ended = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(error, TimeoutError) for error in ended)
    assert set(stalled) == {"a call stalled"}
    with pytest.raises(TimeoutError, match="is stalled"):
        await bad("another", lambda: 1)
    stuck.set()
    offload.close()


async def test_busy_drive_is_not_mistaken_for_stuck() -> None:
    """The last call waits in the queue for longer than the timeout of a single call."""
    offload = ThreadBlockingExecutor(CALLS_MAX)
    stalled: list[str] = []
    blocking_calls = BlockingCallRunner(offload, stalled.append, 0.5)
    calls = [
        asyncio.create_task(blocking_calls("a read", lambda: time.sleep(0.05))) for _ in range(60)
    ]
    await asyncio.sleep(0.05)
    calls.pop().cancel()
    await asyncio.gather(*calls)
    assert not stalled
    assert await blocking_calls("a read", lambda: 7) == 7
    offload.close()


async def test_result_that_arrives_after_the_timeout_is_cleaned_up() -> None:
    offload, stuck = ThreadBlockingExecutor(1), threading.Event()
    unwanted: list[bool] = []
    blocking_calls = BlockingCallRunner(offload, lambda reason: None, 0.1)
    with pytest.raises(TimeoutError):
        await blocking_calls("opening", lambda: stuck.wait(30), unwanted.append)
    stuck.set()
    async with asyncio.timeout(20):
        while not unwanted:  # noqa: ASYNC110 - a test may poll
            await asyncio.sleep(0.01)
    offload.close()


async def test_stuck_drive_does_not_block_compaction_of_other_drives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only one drive at a time compacts mostly live segments, and a stuck drive may never
    finish.
    """
    shares: dict[Drive, object] = {}

    async def compact(drive: Drive, *arguments: object) -> bool:
        shares[drive] = arguments[-1]
        await asyncio.sleep(3600 if len(shares) == 1 else 0)
        return False

    async with faulty_node(tmp_path) as (node, _, _):
        monkeypatch.setattr(drive_supervisor, "compact_one_segment", compact)
        first, second, _ = node._supervisor.drives.values()
        for place in node._supervisor._drive_slots:
            place.capacity_bytes, place.free_bytes = 1 << 40, 1 << 30
        stuck = asyncio.create_task(
            node._supervisor._compact(node._supervisor._drive_slots[0], first)
        )
        await asyncio.sleep(0)
        first.health.fail("injected fault")
        await node._supervisor._compact(node._supervisor._drive_slots[1], second)
        assert shares == {first: LOW_SPACE_DEAD_FRACTION, second: LOW_SPACE_DEAD_FRACTION}
        stuck.cancel()
