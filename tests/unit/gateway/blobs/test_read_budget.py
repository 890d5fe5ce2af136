"""Reads share a memory budget, and fetch again what had to be discarded."""

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from gateway.blobs.content.encrypted import BlobCipher
from gateway.blobs.errors import BlobDamaged
from gateway.blobs.read import read_budget, reader
from gateway.blobs.read.range_reads import BlobRange
from gateway.blobs.read.reader import STEP_SIZE_BYTES, BlobReader
from gateway.s3.message import DeclinableBuffers
from placement.buffer import Buffer
from placement.schemes import Scheme
from tests.support.doubles.object_store import STRIPE, Fixture, one_node, running, three_nodes
from tests.support.waiting import eventually_async

DATA = random.Random(1).randbytes(2 * STEP_SIZE_BYTES + 12345)
Groups = AsyncIterator[Sequence[Buffer]]


async def open_read(f: Fixture, wanted: BlobRange) -> Groups:
    async def list_ranges() -> AsyncIterator[BlobRange]:
        yield wanted

    return (await f.store.read_lazily(list_ranges, wanted.length)).chunks()


async def take(groups: Groups, size_bytes: int = len(DATA)) -> bytes:
    """Take up to `size_bytes` of the next group, and decline the rest."""
    group = await anext(groups, DeclinableBuffers())
    assert isinstance(group, DeclinableBuffers)
    data = b"".join(group)
    group.decline(max(len(data) - size_bytes, 0))
    return data[:size_bytes]


@pytest.fixture
def room_for_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each step wait for the previous one, and discard its data."""
    for name in ("FETCHING_BYTES_MAX", "RETAINED_BYTES_MAX", "READS_WITH_READ_AHEAD_MAX"):
        monkeypatch.setattr(read_budget, name, 1)


@pytest.mark.usefixtures("room_for_one")
@pytest.mark.parametrize("cipher", [None, BlobCipher(b"k" * 32, b"")], ids=["plain", "encrypted"])
@pytest.mark.parametrize(
    "scheme", [Scheme(4, 2), Scheme(3, 2), Scheme(1, 2), Scheme(4, 2, 40_960)], ids=str
)
async def test_discarded_reads_continue_at_the_right_byte(
    tmp_path: Path, scheme: Scheme, cipher: BlobCipher | None
) -> None:
    async with running(one_node(tmp_path, scheme=scheme)) as f:
        ref = (await f.write(cipher.encrypt_blob(DATA) if cipher else DATA)).ref
        sizes = random.Random(2)
        for failed in (0, 2):
            f.fail(*f.all_drives()[:failed])
            ranges = [BlobRange(ref, 0, len(DATA), cipher), BlobRange(ref, 70_001, 3 << 20, cipher)]
            reads = [(await open_read(f, wanted), wanted, bytearray()) for wanted in ranges]
            while any(len(received) < wanted.length for _, wanted, received in reads):
                groups, _, received = sizes.choice(reads)
                received += await take(groups, sizes.choice([0, 1, 65_520, 300_000, len(DATA)]))
            for groups, wanted, received in reads:
                assert received + await take(groups) == DATA[wanted.offset :][: wanted.length]
        assert (f.store.read_budget.open_reads, f.store.read_budget.retained_bytes) == (0, 0)


async def test_stalled_reads_stay_within_the_budget_and_block_nobody() -> None:
    async with running(three_nodes()) as f:
        stored, budget = await f.write(DATA), f.store.read_budget
        stalled = []
        for _ in range(40):
            stalled.append(await open_read(f, BlobRange(stored.ref, 0, len(DATA))))
            await take(stalled[-1], 1)
            assert 0 < budget.retained_bytes <= read_budget.RETAINED_BYTES_MAX
        assert await f.read(stored) == DATA
        stalled.clear()  # a stream that is abandoned must release its share too
        await eventually_async(lambda: budget.open_reads == budget.retained_bytes == 0)


@pytest.mark.usefixtures("room_for_one")
async def test_steps_shrink_for_a_slow_client_and_grow_when_it_speeds_up() -> None:
    async with running(three_nodes()) as f:
        wanted = BlobRange((await f.write(DATA)).ref, 0, len(DATA))
        slow = await open_read(f, wanted)
        await take(slow, STRIPE // 4)
        _other = await open_read(f, wanted)
        sizes = [len(await take(slow)) for _ in range(8)]
        assert (sizes[0], sizes[-1]) == (STRIPE // 4, STEP_SIZE_BYTES // 2)


@pytest.mark.usefixtures("room_for_one")
async def test_declined_data_is_read_and_verified_again_only_if_it_was_discarded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running(three_nodes()) as f:
        wanted = BlobRange((await f.write(DATA)).ref, 0, len(DATA))
        discarded, retained = await open_read(f, wanted), await open_read(f, wanted)
        assert await take(discarded, 5) == await take(retained, 5) == DATA[:5]
        monkeypatch.setattr(reader, "has_valid_checksums", lambda *_: False)
        assert await take(retained, 5) == DATA[5:10]
        with pytest.raises(BlobDamaged):
            await take(discarded)


async def test_large_reads_wait_for_memory_and_small_reads_pass(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(read_budget, "FETCHING_BYTES_MAX", 9 << 20)
    read = BlobReader.read
    async with running(three_nodes()) as f:
        large, small = await f.write(DATA), await f.write(b"small")
        fetching, drives_respond = [], asyncio.Event()

        async def read_late(self: BlobReader, *steps: Any) -> list[Buffer]:
            if self.blob == large.ref.blob:
                fetching.append(self)
                await drives_respond.wait()
            return await read(self, *steps)

        monkeypatch.setattr(BlobReader, "read", read_late)
        tasks = [asyncio.create_task(f.read(large)) for _ in range(5)]
        await eventually_async(lambda: f.store.read_budget.open_reads == 5)
        assert await f.read(small) == b"small"
        assert len(fetching) == 2
        for task in tasks[:3]:
            task.cancel()
        drives_respond.set()
        assert await asyncio.gather(*tasks[3:]) == [DATA, DATA]
