"""Background jobs are throttled under client load and do lookups off the event loop."""

import asyncio
import os
from functools import partial
from pathlib import Path

import pytest

from ops.keeper.metadata_snapshots import SnapshotWriter
from placement.ids import BlobId
from placement.metastore.interface import Range, RangeResult
from placement.runtime.background_throttle import (
    PAUSE_FACTOR,
    PAUSE_SECONDS_MAX,
    BackgroundThrottle,
)
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.interface import ShardId, ShardOutcome
from storage_node.io.files import OsFileLayer
from storage_node.node import DELETE_BATCH_SIZE, Node
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.metadata_doubles import SeededRandomness
from tests.support.doubles.snapshot_store import running_store
from tests.support.storage.faulty_nodes import put
from tests.support.storage.nodes import node_config

STEP_SECONDS = 0.001


@pytest.mark.parametrize(("pressure", "rests"), [(0.1, False), (0.9, True)])
def test_metadata_work_is_throttled_only_under_cpu_pressure(pressure: float, rests: bool) -> None:
    clock = FakeClock(0.0, on_sleep="yield")
    yielding = BackgroundThrottle(clock, lambda: pressure)

    async def work(steps: int) -> float:
        clock.slept_seconds = 0.0
        for _ in range(steps):
            began = clock.seconds
            clock.seconds += STEP_SECONDS
            await yielding.pause(began)
        return clock.slept_seconds

    asyncio.run(work(200))
    slept = asyncio.run(work(100))
    assert slept == pytest.approx(100 * STEP_SECONDS * PAUSE_FACTOR if rests else 0.0)
    clock.seconds += 60.0  # one long step, such as a disk seek
    assert asyncio.run(work(1)) <= PAUSE_SECONDS_MAX


async def test_batch_lookup_does_not_use_the_event_loop_connection(tmp_path: Path) -> None:
    """Queries on the event loop's connection would delay commits."""
    node = await Node.open(
        node_config(tmp_path),
        OsFileLayer(),
        SystemClock(),
        SystemRandomness(),
        runs_maintenance=False,
    )
    drives = [report.drive for report in node.reports()]
    known = [(await put(node, drives))[0] for _ in range(5)]
    for drive in node._supervisor.drives.values():
        await drive.index_writer.write_back()
    known.append((await put(node, drives))[0])  # not written back yet
    statements: list[str] = []
    for drive in node._supervisor.drives.values():
        drive.index._reader.set_trace_callback(statements.append)
    absent = [BlobId(os.urandom(16)) for _ in range(300)]
    found = await node.locate([*absent, *known])
    await node.holders([*absent, *known])
    assert statements == []
    assert found[:300] == ((),) * 300
    for blob, infos in zip(known, found[300:], strict=True):
        assert {(info.drive, info.shard.blob) for info in infos} == {(d, blob) for d in drives}
    await node.close()


async def test_writes_interleave_with_a_bulk_delete(tmp_path: Path) -> None:
    node = await Node.open(
        node_config(tmp_path),
        OsFileLayer(),
        SystemClock(),
        SystemRandomness(),
        runs_maintenance=False,
    )
    drives = [report.drive for report in node.reports()]
    blobs = [(await put(node, drives))[0] for _ in range(6 * DELETE_BATCH_SIZE)]
    shards = [(drive, ShardId(blob, n)) for blob in blobs for n, drive in enumerate(drives)]
    node.budget.record_client_request()
    deleting = asyncio.create_task(node.delete(shards))
    await asyncio.sleep(0)
    await put(node, drives)
    assert not deleting.done()
    assert set(await deleting) == {ShardOutcome.DONE}
    assert await node.locate(blobs) == ((),) * len(blobs)
    await node.close()


async def test_snapshot_is_throttled_between_pages_under_cpu_pressure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(700)
        await store.duty.work()
        read = store.metastore.range

        async def slow(request: Range) -> RangeResult:
            store.clock.seconds += 0.001
            return await read(request)

        monkeypatch.setattr(store.metastore, "range", slow)
        took = []
        for pressure in (0.0, 0.9):
            copying = SnapshotWriter(
                store.metastore,
                store.objects,
                store.clock,
                SeededRandomness(2),
                partial(float, pressure),
            )
            parts, began = (await store.state()).parts, store.clock.seconds
            await copying.work()
            assert (await store.state()).parts == parts + 1
            took.append(store.clock.seconds - began)
        assert took[1] > 5 * took[0]
