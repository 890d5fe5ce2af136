"""Background requests return what client requests do, and yield on the drives that clients use."""

import asyncio
import os
from unittest.mock import Mock

import pytest

from placement.ids import BlobId, DriveId
from placement.recovery_speed import RecoverySpeed
from storage_node.formats.layout import shard_file_path
from storage_node.formats.segment_record import shard_key
from storage_node.interface import (
    CommitShardRequest,
    GetShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.rpc.client import NodeClient
from storage_node.rpc.local_node import LocalNodeClient
from tests.contract.test_node import served_node
from tests.support.storage.nodes import body_of, copies
from tests.support.waiting import eventually_async

BODY = body_of(b"x")
STEP_BYTES = RecoverySpeed.NORMAL.step_bytes


@pytest.mark.parametrize("kind", [NodeClient, LocalNodeClient])
async def test_large_shard_is_written_and_read_in_short_steps_on_a_busy_drive(tmp_path, kind):
    async with served_node(tmp_path, kind) as (client, drives, node):
        drive, shard = drives[0], ShardId(BlobId(os.urandom(16)), 0)
        await client.put(copies(drives, os.urandom(16), BODY, 1), [BODY])
        rebuild, body = client.at_priority(0), os.urandom(2 * STEP_BYTES + 5)
        (staged,) = await rebuild.open([(drive, shard)])
        assert isinstance(staged, StagedShard)
        assert staged.path == ""
        assert await rebuild.append(staged, [body]) is ShardOutcome.DONE
        commit = CommitShardRequest(drive, staged.token, b"envelope", len(body))
        assert await rebuild.commit([commit]) == (ShardOutcome.STORED,)
        reads = [
            GetShardRequest(drive, shard, 3, 4 << 20),
            GetShardRequest(drive, shard, len(body), 1),
            GetShardRequest(drives[1], shard, 0, 1),
            GetShardRequest(DriveId(bytes(16)), shard, 0, 1),
        ]
        expected = (body[3:], b"", ShardOutcome.MISSING, ShardOutcome.DRIVE_FAILED)
        assert await rebuild.get(reads) == expected
        counters = node.drives[drive].counters
        assert counters.gets == 4
        assert counters.background_get_seconds == counters.get_seconds > 0
        assert not client.background


async def test_blocked_drive_delays_neither_clients_nor_other_drives(tmp_path):
    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        blobs = [BlobId(os.urandom(16)) for _ in range(40)]
        await client.put(copies(drives, blobs[0], BODY, 1), [BODY])
        move = client.at_priority(5)
        async with node.budget.acquire_turn(drives[0]):
            puts = [move.put(copies(drives, blob, BODY, 1), [BODY]) for blob in blobs[1:]]
            waiting = asyncio.gather(*puts)
            await eventually_async(lambda: node.drives[drives[1]].counters.puts == len(blobs))
            assert await client.get([GetShardRequest(drives[0], ShardId(blobs[0], 0), 0, 99)]) == (
                BODY,
            )
            flushes = node.drives[drives[0]].counters.flushes
            assert node.drives[drives[0]].counters.puts == 1
        assert set(await waiting) == {(ShardOutcome.STORED,) * len(drives)}
        assert node.drives[drives[0]].counters.flushes == flushes + 1
        shards = [(drives[n % 2], ShardId(blob, 0)) for n, blob in enumerate(reversed(blobs))]
        found = [getattr(info, "shard", info) for info in await move.stat(shards)]
        assert found == [s if d == drives[0] else ShardOutcome.MISSING for d, s in shards]


@pytest.mark.parametrize(("step_seconds", "expected_calls"), [(60.0, 1), (0.0, 20)])
async def test_uncached_envelopes_take_one_thread_call_per_step(
    tmp_path, monkeypatch, step_seconds, expected_calls
):
    monkeypatch.setattr("storage_node.background.STEP_SECONDS_MAX", step_seconds)
    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        drive, blobs = node.drives[drives[0]], [BlobId(os.urandom(16)) for _ in range(20)]
        await client.put([one for blob in blobs for one in copies(drives, blob, BODY, 1)], [BODY])
        shards = [(drive.id, ShardId(blob, 0)) for blob in reversed(blobs)]

        async def read_envelopes(using):
            return [getattr(one, "envelope", one) for one in await using.stat(shards)]

        expected, job = await read_envelopes(client), client.at_priority(0)
        monkeypatch.setattr(drive.reader, "_read_cached", lambda *_: None)
        monkeypatch.setattr(drive.reader, "_calls", calls := Mock(wraps=drive.reader._calls))
        assert await read_envelopes(job) == expected
        assert calls.call_count == expected_calls

        damaged = shards[10][1]
        entry = drive.find(shard_key(damaged.blob, damaged.index))
        assert entry is not None
        fd = os.open(drive.reader.path_of(damaged, entry), os.O_WRONLY)
        os.pwrite(fd, bytes(32), entry.offset)
        os.close(fd)
        assert await read_envelopes(job) == [
            *expected[:10],
            ShardOutcome.DAMAGED,
            *expected[11:],
        ]


async def test_node_learns_of_reads_that_bypass_it_and_ignores_probes(tmp_path):
    async with served_node(tmp_path, LocalNodeClient) as (client, drives, node):
        blob = BlobId(os.urandom(16))
        await client.at_priority(0).put(copies(drives, blob, BODY, 1), [BODY])
        await node.drives[drives[0]].index_writer.write_back()
        probe = client.as_probe()
        await probe.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 99)])
        await probe.put(copies(drives, os.urandom(16), BODY, 1), [BODY])
        assert node.budget.step_bytes(drives[0]) > STEP_BYTES
        assert await client.get([GetShardRequest(drives[0], ShardId(blob, 0), 0, 99)]) == (BODY,)
        assert node.drives[drives[0]].counters.gets == 0
        await eventually_async(lambda: node.budget.step_bytes(drives[0]) == STEP_BYTES)


async def test_read_in_steps_seeks_once_for_each_step_and_detects_a_wrong_file(
    tmp_path, monkeypatch
):
    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        drive, body = node.drives[drives[0]], os.urandom(2 * STEP_BYTES)
        shard, other = (ShardId(BlobId(os.urandom(16)), 0) for _ in range(2))
        for staged in await client.open([(drive.id, shard), (drive.id, other)]):
            assert isinstance(staged, StagedShard)
            await client.append(staged, [body])
            await client.commit([CommitShardRequest(drive.id, staged.token, b"x", len(body))])
        offsets, pread = [], drive.files.pread

        def record(fd, length, at):
            offsets.append(at)
            return pread(fd, length, at)

        monkeypatch.setattr(drive.files, "pread", record)
        monkeypatch.setattr(drive.reader, "_read_cached", lambda *_: None)  # nothing is cached
        rebuild = client.at_priority(0)
        assert await rebuild.get([GetShardRequest(drive.id, shard, 0, len(body))]) == (body,)
        assert offsets == [0, STEP_BYTES]
        os.rename(shard_file_path(drive.root, shard), shard_file_path(drive.root, other))
        read = GetShardRequest(drive.id, other, 0, len(body))
        assert await rebuild.get([read]) == (ShardOutcome.DAMAGED,)
