"""Published garbage counts across changes of leadership."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.limit_records import GarbageCountRecord
from gateway.metadata.records import decode, encode
from ops.keeper.framework.share import Share
from ops.keeper.gc.garbage_counts import (
    PUBLISH_THRESHOLD_DIVISOR,
    GarbageCounts,
)
from placement.metastore.interface import DeleteRange, Metastore, Put, Txn, prefix_end
from tests.support.doubles.metadata_doubles import HeldMetastore, Rig

SLOWED = 10 * PUBLISH_THRESHOLD_DIVISOR


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_backlog, "ENTRIES_BEFORE_SLOWDOWN", SLOWED)


class CountsHarness:
    """A garbage queue and the keepers that count it."""

    def __init__(self) -> None:
        self.rig = Rig()
        self.held = HeldMetastore(self.rig.memory)
        self._queued = 0

    def keeper(self, metastore: Metastore | None = None) -> GarbageCounts:
        return GarbageCounts(metastore or self.rig.memory, Share())

    async def queue(self, count: int) -> None:
        for _ in range(count):
            self._queued += 1
            key = keys.garbage(self._queued.to_bytes(16, "big"))
            await self.rig.memory.txn(Txn((), (Put(key, b""),)))

    async def publish(self, keeper: GarbageCounts, collected: int = 0) -> None:
        keeper._share.read_other_counters = AsyncMock(return_value=[{"collected": collected}])
        await keeper.work(AsyncMock(return_value=True))

    async def published_record(self) -> GarbageCountRecord | None:
        (found,) = await self.rig.memory.get_many([keys.GARBAGE_COUNT])
        return None if found is None else decode(GarbageCountRecord, found.value)

    async def published_entries(self) -> int:
        record = await self.published_record()
        return 0 if record is None else record.entries


async def settled() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


async def test_late_counts_from_a_former_leader_are_replaced() -> None:
    harness = CountsHarness()
    await harness.queue(20)
    harness.held.free.clear()
    late = asyncio.create_task(harness.publish(harness.keeper(harness.held)))
    await settled()
    await harness.queue(100)
    await harness.publish(harness.keeper())
    record = await harness.published_record()
    harness.held.free.set()
    await late
    assert await harness.published_record() == record
    assert await harness.published_entries() == 120


async def test_leader_corrects_counts_published_by_another_keeper() -> None:
    """A keeper that collected nothing publishes entries as pending although most are done."""
    harness = CountsHarness()
    former, leader = harness.keeper(), harness.keeper()
    await harness.queue(100)
    await harness.publish(leader, collected=90)
    assert await harness.published_entries() == 10
    await harness.publish(former)
    assert await harness.published_entries() == 100
    await harness.publish(leader, collected=90)
    assert await harness.published_entries() == 10


async def test_reelected_leader_continues_from_the_counts_of_its_predecessor() -> None:
    """Processes add their own entries to the last published counts, so stale counts block
    writes.
    """
    harness = CountsHarness()
    first, second = harness.keeper(), harness.keeper()
    await harness.queue(500)
    await harness.publish(first)
    gone = DeleteRange(keys.GARBAGE, prefix_end(keys.GARBAGE))
    await harness.rig.memory.txn(Txn((), (gone,)))
    await harness.publish(second)
    before = await harness.published_record()
    await harness.queue(SLOWED // PUBLISH_THRESHOLD_DIVISOR)
    # collected as fast as it is queued
    await harness.publish(first, collected=SLOWED // PUBLISH_THRESHOLD_DIVISOR)
    assert await harness.published_record() != before


async def test_counts_that_lost_a_race_are_published_next_time() -> None:
    harness = CountsHarness()
    keeper = harness.keeper(harness.held)
    await harness.queue(20)
    harness.held.free.clear()
    publishing = asyncio.create_task(harness.publish(keeper))
    await settled()
    await harness.publish(harness.keeper(), collected=20)
    harness.held.free.set()
    await publishing
    assert await harness.published_entries() == 0
    await harness.publish(keeper)
    assert await harness.published_entries() == 20


async def test_counts_from_another_history_or_a_later_release_are_replaced() -> None:
    harness = CountsHarness()
    for value in (encode(GarbageCountRecord(entries=3, revision=1 << 40)), b"\xff"):
        await harness.rig.memory.txn(Txn((), (Put(keys.GARBAGE_COUNT, value),)))
        await harness.queue(20)
        await harness.publish(harness.keeper())
        assert await harness.published_entries() == 20
        gone = DeleteRange(keys.GARBAGE, prefix_end(keys.GARBAGE))
        await harness.rig.memory.txn(Txn((), (gone,)))
