"""Reads that last long, or do not get what they ask for."""

import asyncio
import random
from typing import Any

import pytest

from gateway.objects import reader
from gateway.objects.errors import BlobUnavailable
from gateway.objects.reader import STEP_SIZE_BYTES
from placement.rpc.frames import ResponseTimeout
from tests.support.doubles.object_store import Fixture, run, three_nodes


def test_a_long_read_outlives_the_restart_of_every_node() -> None:
    data = random.Random(8).randbytes(5 * STEP_SIZE_BYTES)

    async def scenario(f: Fixture) -> None:
        stored = await f.write(data)
        stream = await f.store.read([(stored.ref, 0, len(data))])
        names = iter(f.nodes)
        got = b""
        async for group in stream.chunks():
            got += b"".join(map(bytes, group))
            for node in f.nodes.values():
                node.down = False
            if (name := next(names, None)) is not None:
                f.nodes[name].down = True
        assert got == data

    run(three_nodes(), scenario)


def test_calls_that_are_late_keep_no_drive_from_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """They have as much time as the read itself: now and then they were the first to give up."""

    async def late(_: object) -> Any:
        raise ResponseTimeout("no answer in time")

    async def scenario(f: Fixture) -> None:
        stored = await f.write(bytes(50_000))
        for node in f.nodes.values():
            monkeypatch.setattr(node, "get", late)
        with pytest.raises(BlobUnavailable):
            await f.read(stored)
        assert len(f.topology.writable) == 6

    run(three_nodes(), scenario)


def test_a_read_ends_though_calls_that_it_gave_up_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "DEADLINE_SECONDS", 0.2)

    async def scenario(f: Fixture) -> None:
        stored = await f.write(bytes(50_000))
        for drive in f.all_drives()[::2]:
            for node in f.nodes.values():
                if drive in node.drives:
                    node.drives[drive].slow_seconds = 20
        async with asyncio.timeout(5):
            with pytest.raises(BlobUnavailable):
                await f.read(stored)
        assert len(f.topology.writable) == 6, "drives that are busy with reads take writes"

    run(three_nodes(), scenario)
