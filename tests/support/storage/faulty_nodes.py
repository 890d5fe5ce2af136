"""Builds storage nodes whose drives can stall, fill up or fail."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from placement.ids import BlobId, DriveId
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.interface import (
    CommitShardRequest,
    DriveReport,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.flush import ThreadFlusher
from storage_node.io.flush_deadlines import DiskTimeouts
from storage_node.node import Node
from tests.support.doubles.faulty_files import FaultyFiles
from tests.support.node_calls import put_shards
from tests.support.storage.nodes import body_of, copies, envelope_of, node_config, write

QUICK = DiskTimeouts(
    minority_seconds=0.3, some_finished_seconds=5.0, none_finished_seconds=5.0, call_seconds=1.0
)
FAILED, STORED, FULL = ShardOutcome.DRIVE_FAILED, ShardOutcome.STORED, ShardOutcome.DRIVE_FULL


@asynccontextmanager
async def faulty_node(folder: Path) -> AsyncIterator[tuple[Node, list[DriveId], FaultyFiles]]:
    """Open a node with three drives that flushes in threads."""
    files = FaultyFiles()
    node = await Node.open(
        node_config(folder),
        files,
        SystemClock(),
        SystemRandomness(),
        flusher=ThreadFlusher(files),
        timeouts=QUICK,
        runs_maintenance=False,
    )
    try:
        yield node, [report.drive for report in node.reports()], files
    finally:
        for faults in files.faults.values():
            for event in (faults.stalled, faults.stuck):
                if event is not None:
                    event.set()
        files.faults.clear()
        await node.close()


async def put(node: Node, drives: list[DriveId], data: bytes = b"x") -> tuple[BlobId, object]:
    blob, body = os.urandom(16), body_of(data)
    return BlobId(blob), await put_shards(node, copies(drives, blob, body, len(data)), [body])


async def commit_files(
    node: Node, drives: list[DriveId], size: int = 200_000, blob: bytes = b""
) -> tuple[BlobId, tuple[ShardOutcome, ...]]:
    blob, body = blob or os.urandom(16), body_of(os.urandom(size))
    staged = await node.open_shards([(d, ShardId(BlobId(blob), i)) for i, d in enumerate(drives)])
    commits = []
    for index, one in enumerate(staged):
        assert isinstance(one, StagedShard)
        write(one.path, body)
        commits.append(
            CommitShardRequest(one.drive, one.token, envelope_of(blob, index, size), len(body))
        )
    return BlobId(blob), await node.commit(commits)


def report_of(node: Node, number: int) -> DriveReport:
    return node.reports()[number]
