"""Compaction does not block the event loop, and it reports drive faults."""

import asyncio
import contextlib
import os
import shutil
from pathlib import Path

import pytest

from placement.ids import BlobId, DriveId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.drive.segments import segment_name
from storage_node.index.index import IndexDamaged
from storage_node.interface import DriveCondition, ShardId
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from tests.support.node_calls import put_shards
from tests.support.storage.faulty_nodes import commit_files, faulty_node, report_of
from tests.support.storage.nodes import body_of, copies, node_config, until


async def fill_and_empty(node: Node, drive: DriveId) -> None:
    """Create a segment that is due for compaction."""
    body, blobs = body_of(b"x"), [os.urandom(16) for _ in range(8000)]
    for at in range(0, len(blobs), 1000):
        shards = [one for blob in blobs[at : at + 1000] for one in copies([drive], blob, body, 1)]
        await put_shards(node, shards, [body])
    await node.delete([(drive, ShardId(BlobId(blob), 0)) for blob in blobs[:-500]])


async def test_index_is_rebuilt_if_compaction_cannot_read_it(tmp_path: Path) -> None:
    async with faulty_node(tmp_path) as (node, drives, _):
        await fill_and_empty(node, drives[0])

        def damaged(key: bytes) -> bytes | None:
            raise IndexDamaged("injected fault")

        node._supervisor.drives[drives[0]].index.find = damaged  # type: ignore[method-assign]
        await node.run_maintenance()
        assert report_of(node, 0).condition is DriveCondition.FAILED

        async def is_back() -> bool:
            await node.run_maintenance()
            return report_of(node, 0).condition is DriveCondition.UP

        await until(is_back)


async def test_compaction_preserves_a_large_shard_recorded_only_in_the_segment(
    tmp_path: Path,
) -> None:
    """If the index is full, the segment has the only record of the shard, and a kill could lose
    it.
    """
    async with faulty_node(tmp_path) as (node, drives, _):
        drive = node._supervisor.drives[drives[0]]
        change = drive.index._writer.execute
        await commit_files(node, drives[:1])
        await drive.index_writer.write_back()
        (pages,) = change("PRAGMA page_count").fetchone()
        change(f"PRAGMA max_page_count = {pages}")
        blob, _ = await commit_files(node, drives[:1])
        await fill_and_empty(node, drives[0])
        for _ in range(2):
            await node.run_maintenance()
        shutil.copytree(tmp_path, tmp_path / "killed")
        node = await Node.open(
            node_config(tmp_path / "killed"), OsFileLayer(), SystemClock(), SystemRandomness()
        )

        async def is_found() -> bool:  # the index may be rebuilt first
            (found,) = await node.locate([blob])
            return [info.drive for info in found] == drives[:1]

        await until(is_found)
        await node.close()


async def test_rewritten_large_shard_survives_its_old_deletion_record(
    tmp_path: Path,
) -> None:
    """The full index still has the old entry, and an earlier segment records its deletion."""
    async with faulty_node(tmp_path) as (node, drives, _):
        drive = node._supervisor.drives[drives[0]]
        change = drive.index._writer.execute
        blob, _ = await commit_files(node, drives[:1])
        await drive.index_writer.write_back()
        (pages,) = change("PRAGMA page_count").fetchone()
        change(f"PRAGMA max_page_count = {pages}")
        await node.delete([(drives[0], ShardId(blob, 0))])
        assert drive.log.active is not None
        first, body = drive.log.active.id, body_of(b"x" * 1000)
        while drive.log.active.id == first:  # the live shards prevent that segment's removal
            shards = [
                one for _ in range(50) for one in copies(drives[:1], os.urandom(16), body, 1000)
            ]
            await put_shards(node, shards, [body])
        await commit_files(node, drives[:1], blob=blob)
        await fill_and_empty(node, drives[0])
        for _ in range(2):
            await node.run_maintenance()
        shutil.copytree(tmp_path, tmp_path / "killed")
        node = await Node.open(
            node_config(tmp_path / "killed"), OsFileLayer(), SystemClock(), SystemRandomness()
        )

        async def is_found() -> bool:  # the index may be rebuilt first
            (found,) = await node.locate([blob])
            return [info.drive for info in found] == drives[:1]

        await until(is_found)
        await node.close()


@pytest.mark.parametrize("is_quota", [False, True])
async def test_completely_full_drive_removes_empty_segments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_quota: bool
) -> None:
    """Compaction must not keep retrying an earlier segment whose live shards it cannot copy."""
    async with faulty_node(tmp_path) as (node, drives, files):
        drive, body = node._supervisor.drives[drives[0]], body_of(b"x" * 1000)
        blobs: dict[int, list[bytes]] = {}
        while len(blobs) < 3:
            some = [os.urandom(16) for _ in range(50)]
            await put_shards(
                node, [c for b in some for c in copies(drives[:1], b, body, 1000)], [body]
            )
            assert drive.log.active is not None
            blobs.setdefault(drive.log.active.id, []).extend(some)
        (one, first), (_, second), (last, _) = blobs.items()
        gone = [*first[: len(first) * 2 // 3], *second]
        await node.delete([(drives[0], ShardId(BlobId(blob), 0)) for blob in gone])
        files.folder(tmp_path / "drive1").full = True
        if is_quota:
            monkeypatch.setattr(files, "space", OsFileLayer().space)
            drive.health.mark_full("injected fault")
        for _ in range(2):
            await node.run_maintenance()
        left = sorted(os.listdir(tmp_path / "drive1/segments"))
        assert left == [segment_name(one), segment_name(last)]


async def test_compacting_many_small_shards_yields_to_other_tasks(
    tmp_path: Path,
) -> None:
    """Looking up all records in one step would delay clients for seconds."""
    async with faulty_node(tmp_path) as (node, drives, _):
        await fill_and_empty(node, drives[0])
        index = node._supervisor.drives[drives[0]].index
        find, lookups, most = index.find, 0, 0

        def counted(key: bytes) -> bytes | None:
            nonlocal lookups, most
            lookups += 1
            most = max(most, lookups)
            return find(key)

        async def others() -> None:
            nonlocal lookups
            while True:
                await asyncio.sleep(0)
                lookups = 0

        index.find = counted  # type: ignore[method-assign]
        turns = asyncio.create_task(others())
        await node.run_maintenance()
        turns.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await turns
        assert 0 < most <= 256


async def test_a_stop_interrupts_compaction(tmp_path: Path, monkeypatch) -> None:
    """A long compaction would outlast the index, and then report the index as damaged."""
    async with faulty_node(tmp_path) as (node, drives, _):
        await fill_and_empty(node, drives[0])
        drive = node._supervisor.drives[drives[0]]
        segments, find, began = set(drive.usage.stats), drive.index.find, asyncio.Event()

        def note_lookup(key: bytes) -> bytes | None:
            began.set()
            return find(key)

        monkeypatch.setattr(drive.index, "find", note_lookup)
        maintenance = asyncio.create_task(node.run_maintenance())
        await began.wait()
        await node._supervisor.stop()
        await maintenance
        assert set(drive.usage.stats) == segments
