"""A node lists the shards that a drive received since a mark, or reports that it cannot."""

import os
from pathlib import Path

import pytest

from ops.keeper.gc.listing_coverage import drives_online_since, mark_readable_drives
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.schemes import Scheme
from storage_node.index import arrivals
from storage_node.interface import SHARD_KEY, DriveCondition, ShardId
from storage_node.node import Node
from storage_node.rpc.client import NodeClient
from tests.contract.test_node import served_node, store_file
from tests.support.storage.nodes import body_of, copies, until

BODY = body_of(b"data")


async def put_blobs(client: NodeClient, drives: list[DriveId], count: int) -> bytes:
    """Store blobs, and return the keys of their shards on the first drive."""
    blobs = [os.urandom(16) for _ in range(count)]
    for blob in blobs:
        await client.put(copies(drives, blob, BODY, 4), [BODY])
    return b"".join(SHARD_KEY.pack(blob, 0) for blob in blobs)


async def test_small_and_large_shards_are_listed_once_until_the_node_restarts(
    tmp_path: Path,
) -> None:
    marks: dict[DriveId, bytes] = {}

    async def first_run(client: NodeClient, drives: list[DriveId], node: Node) -> None:
        drive, large = drives[0], ShardId(BlobId(os.urandom(16)), 5)
        (start,) = await client.arrivals({drive: b"", DriveId(bytes(16)): b""}, 2)
        assert start.keys is None
        marks[drive] = start.mark
        small = await put_blobs(client, drives, 2)
        await store_file(client, drive, large, BODY, b"envelope")
        mark = start.mark
        for expected in (small, SHARD_KEY.pack(large.blob, 5), b""):
            (arrived,) = await client.arrivals({drive: mark}, 2)
            assert arrived.keys == expected
            mark = arrived.mark

    async def second_run(client: NodeClient, drives: list[DriveId], node: Node) -> None:
        assert [arrived.keys for arrived in await client.arrivals(marks, 2)] == [None]

    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        await first_run(client, drives, node)
    async with served_node(tmp_path, NodeClient, drives) as (client, drives, node):
        await second_run(client, drives, node)


async def test_a_full_journal_expires_only_the_oldest_marks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arrivals, "ARRIVALS_MAX", 8)
    async with served_node(tmp_path, NodeClient) as (client, drives, _):
        (oldest,) = await client.arrivals({drives[0]: b""}, 0)
        await put_blobs(client, drives, 6)
        (newer,) = await client.arrivals({drives[0]: b""}, 0)
        keys = await put_blobs(client, drives, 5)
        assert (await client.arrivals({drives[0]: oldest.mark}, 100))[0].keys is None
        assert (await client.arrivals({drives[0]: newer.mark}, 100))[0].keys == keys


async def test_cursors_reveal_a_drive_that_failed_and_returned(tmp_path):
    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        places = tuple(MapDrive(Slot(n), d, "a", "a", "a") for n, d in enumerate(drives))
        nodes, cluster_map = {"a": client}, ClusterMap(Epoch(1), places, Scheme(2, 1, 1 << 20), 256)
        cursors = await mark_readable_drives(nodes, cluster_map)
        await put_blobs(client, drives, 2)
        assert await drives_online_since(nodes, cursors) == set(drives)

        async def all_are_up():
            await node.run_maintenance()
            return all(report.condition is DriveCondition.UP for report in node.reports())

        node._drives[drives[0]].health.fail("its controller was reset")
        assert await drives_online_since(nodes, cursors) == set(drives[1:])
        await until(all_are_up)
        assert await drives_online_since(nodes, cursors) == set(drives[1:])
