"""Reads that run for a long time or whose node calls time out."""

import asyncio
import random
from typing import Any

import pytest

from gateway.blobs.errors import BlobUnavailable
from gateway.blobs.read import reader
from gateway.blobs.read.reader import STEP_SIZE_BYTES
from placement.rpc.frames import ResponseTimeout
from tests.support.doubles.object_store import Fixture, running, three_nodes

LONE_STEP_BYTES = 2 * STEP_SIZE_BYTES
"""The step of a read under scheme 4+2 while there are few others."""


async def test_long_read_survives_a_restart_of_every_node() -> None:
    data = random.Random(8).randbytes(5 * LONE_STEP_BYTES)
    async with running(three_nodes()) as f:
        stored = await f.write(data)
        stream = await f.store.read([(stored.ref, 0, len(data))])
        names = iter(f.nodes)
        received = b""
        async for group in stream.chunks():
            received += b"".join(map(bytes, group))
            for node in f.nodes.values():
                node.down = False
            if (name := next(names, None)) is not None:
                f.nodes[name].down = True
        assert received == data


async def test_read_timeouts_do_not_make_drives_unwritable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Node calls have the same timeout as the whole read, so either may expire first."""

    async def late(_: object) -> Any:
        raise ResponseTimeout("no response in time")

    async with running(three_nodes()) as f:
        stored = await f.write(bytes(50_000))
        for node in f.nodes.values():
            monkeypatch.setattr(node, "get", late)
        with pytest.raises(BlobUnavailable):
            await f.read(stored)
        assert len(f.topology.health.writable) == 6


async def test_read_ends_even_if_its_abandoned_calls_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "DEADLINE_SECONDS", 0.2)
    async with running(three_nodes()) as f:
        stored = await f.write(bytes(50_000))
        for drive in f.all_drives()[::2]:
            for node in f.nodes.values():
                if drive in node.drives:
                    node.drives[drive].slow_seconds = 20
        async with asyncio.timeout(5):
            with pytest.raises(BlobUnavailable):
                await f.read(stored)
        assert len(f.topology.health.writable) == 6, "drives that are busy with reads take writes"


def count_gets(f: Fixture) -> int:
    return sum(node.calls.count("get") for node in f.nodes.values())


async def test_exactly_one_step_is_read_ahead_and_none_is_read_twice() -> None:
    data = random.Random(9).randbytes(3 * LONE_STEP_BYTES)
    async with running(three_nodes()) as f:
        stored = await f.write(data)
        stream = await f.store.read([(stored.ref, 0, len(data))])
        await asyncio.sleep(0.01)
        assert count_gets(f) == 2 * 4
        assert b"".join([b"".join(group) async for group in stream.chunks()]) == data
        assert count_gets(f) == 3 * 4


async def test_steps_shrink_as_reads_are_added_and_still_nothing_is_read_twice() -> None:
    data = random.Random(11).randbytes(3 * LONE_STEP_BYTES)
    async with running(three_nodes()) as f:
        ref = (await f.write(data)).ref
        streams = [(await f.store.read([(ref, 0, len(data))])).chunks() for _ in range(6)]
        steps = [[sum(map(len, group)) >> 20 async for group in one] for one in streams]
        assert steps[0] == [4, 4, 2, 2]  # the second was read ahead before the others began
        assert steps[-1] == [2, 2, 4, 4]  # this one began in a crowd and ended alone
        assert count_gets(f) == 4 * sum(map(len, steps))


async def test_read_ahead_that_failed_while_the_client_was_idle_is_repeated() -> None:
    data = random.Random(10).randbytes(3 * LONE_STEP_BYTES)
    async with running(three_nodes()) as f:
        stored = await f.write(data)
        groups = (await f.store.read([(stored.ref, 0, len(data))])).chunks()
        received = b"".join(await anext(groups))
        for node in f.nodes.values():
            node.down = True
        received += b"".join(await anext(groups))  # its shards had already arrived
        for node in f.nodes.values():
            node.down = False
        assert received + b"".join(await anext(groups)) == data
