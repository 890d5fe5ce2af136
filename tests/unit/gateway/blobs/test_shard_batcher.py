"""Concurrent small writes share their messages to the nodes, but not their outcomes."""

import asyncio
import os
from collections.abc import Sequence

import pytest

from placement.buffer import Buffer
from placement.schemes import Scheme
from storage_node.interface import PutShardRequest, ShardOutcome
from storage_node.rpc.bulk_connection import BULK_SIZE_BYTES_MIN
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.object_store import STRIPE, Fixture, ids, running


class GatedNode(MemoryNode):
    """Records each message, and responds only while its gate is open."""

    def __init__(self, number: int, drives: int) -> None:
        super().__init__(ids(drives, drives * number))
        self.messages: list[tuple[Sequence[PutShardRequest], int]] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.error: Exception | None = None

    async def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: Sequence[Buffer],
        *,
        background: bool = False,
    ) -> tuple[ShardOutcome, ...]:
        self.messages.append((shards, sum(map(len, payload))))
        await self.gate.wait()
        if self.error is not None:
            raise self.error
        return await super().put(shards, payload)


def cluster(count: int, drives: int = 2) -> tuple[Fixture, list[GatedNode]]:
    nodes = [GatedNode(number, drives) for number in range(count)]
    return Fixture(Scheme(4, 2, STRIPE), nodes), nodes


async def until_a_message_arrives(node: GatedNode) -> None:
    while not node.messages:  # noqa: ASYNC110
        await asyncio.sleep(0)


async def test_concurrent_writes_send_one_message_to_each_node() -> None:
    fixture, nodes = cluster(3)
    async with running(fixture):
        bodies = [os.urandom(size) for size in (0, 1, 1000, 1024, 5000, 20_000, 7)]
        blobs = await asyncio.gather(*map(fixture.write, bodies))
        assert [len(node.messages) for node in nodes] == [1, 1, 1]
        assert [await fixture.read(blob) for blob in blobs] == bodies


async def test_shared_messages_stay_below_the_size_of_bulk_transfers() -> None:
    fixture, nodes = cluster(3)
    async with running(fixture):
        bodies = [os.urandom(10_000) for _ in range(40)]
        blobs = await asyncio.gather(*map(fixture.write, bodies))
        assert max(size for node in nodes for _, size in node.messages) < BULK_SIZE_BYTES_MIN
        assert [await fixture.read(blob) for blob in blobs] == bodies


async def test_a_failed_drive_affects_only_its_own_shards() -> None:
    fixture, nodes = cluster(3)
    async with running(fixture):
        fixture.fail(fixture.all_drives()[0])
        blobs = await asyncio.gather(*(fixture.write(b"%d" % n) for n in range(60)))
        stored = [
            shard.blob for node in nodes for drive in node.drives.values() for shard in drive.shards
        ]
        assert sorted(stored) == sorted(3 * [blob.ref.blob for blob in blobs])


async def test_a_hung_node_delays_only_the_writes_that_use_it() -> None:
    fixture, nodes = cluster(6, drives=1)
    async with running(fixture):
        nodes[0].gate.clear()
        writes = [asyncio.create_task(fixture.write(b"%d" % n)) for n in range(60)]
        await until_a_message_arrives(nodes[0])
        ((held, _),) = nodes[0].messages
        finishing = asyncio.as_completed(writes, timeout=30)
        finished = [await next(finishing) for _ in range(len(writes) - len(held))]
        assert finished
        assert {blob.ref.blob for blob in finished}.isdisjoint(shard.blob for shard in held)
        assert sum(write.done() for write in writes) == len(finished)
        nodes[0].gate.set()
        await asyncio.gather(*finishing)


async def test_cancelling_a_write_spares_the_others_in_its_message() -> None:
    fixture, nodes = cluster(3)
    async with running(fixture):
        nodes[0].gate.clear()
        first, second = (asyncio.create_task(fixture.write(body)) for body in (b"1", b"2"))
        await until_a_message_arrives(nodes[0])
        first.cancel()
        nodes[0].gate.set()
        assert await fixture.read(await asyncio.wait_for(second, 30)) == b"2"


async def test_an_unexpected_error_reaches_every_write_in_the_message() -> None:
    fixture, nodes = cluster(3)
    async with running(fixture):
        nodes[0].error = RuntimeError("a bug")
        for write in [asyncio.create_task(fixture.write(body)) for body in (b"1", b"2")]:
            with pytest.raises(RuntimeError, match="a bug"):
                await asyncio.wait_for(write, 30)
