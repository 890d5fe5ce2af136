"""Published garbage counts across changes of leadership."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.limit_records import GarbageCountRecord
from gateway.metadata.records import decode, encode
from ops.keeper.gc.garbage_counts import COUNT_SECONDS, PUBLISH_DIVISOR, GarbageCounts
from placement.metastore.interface import DeleteRange, Metastore, Put, Txn, prefix_end
from tests.support.doubles.metadata_doubles import HeldMetastore, Rig

SLOWED = 10 * PUBLISH_DIVISOR


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_backlog, "ENTRIES_BEFORE_SLOWDOWN", SLOWED)


class Scene:
    """A garbage queue and the keepers that count it."""

    def __init__(self) -> None:
        self.rig = Rig()
        self.held = HeldMetastore(self.rig.memory)
        self._queued = 0

    def keeper(self, metastore: Metastore | None = None) -> GarbageCounts:
        return GarbageCounts(metastore or self.rig.memory, self.rig.clock)

    async def queue(self, count: int) -> None:
        for _ in range(count):
            self._queued += 1
            key = keys.garbage(self._queued.to_bytes(16, "big"))
            await self.rig.memory.txn(Txn((), (Put(key, b""),)))

    async def tell(self, keeper: GarbageCounts, collected: int = 0) -> None:
        self.rig.clock.seconds += COUNT_SECONDS
        await keeper.update(collected)

    async def told(self) -> GarbageCountRecord | None:
        (found,) = await self.rig.memory.get_many([keys.GARBAGE_WAITING])
        return None if found is None else decode(GarbageCountRecord, found.value)

    async def entries_told(self) -> int:
        told = await self.told()
        return 0 if told is None else told.entries


def run(scenario: Callable[[Scene], Awaitable[None]]) -> None:
    async def main() -> None:
        await scenario(Scene())

    asyncio.run(main())


async def settled() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


def test_late_counts_from_a_former_leader_are_replaced() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.queue(20)
        scene.held.free.clear()
        late = asyncio.create_task(scene.tell(scene.keeper(scene.held)))
        await settled()
        await scene.queue(100)
        await scene.tell(scene.keeper())
        told = await scene.told()
        scene.held.free.set()
        await late
        assert await scene.told() == told
        assert await scene.entries_told() == 120

    run(scenario)


def test_leader_corrects_counts_published_by_another_keeper() -> None:
    """A keeper that collected nothing publishes entries as pending although most are done."""

    async def scenario(scene: Scene) -> None:
        former, leader = scene.keeper(), scene.keeper()
        await scene.queue(100)
        await scene.tell(leader, collected=90)
        assert await scene.entries_told() == 10
        await scene.tell(former)
        assert await scene.entries_told() == 100
        await scene.tell(leader, collected=90)
        assert await scene.entries_told() == 10

    run(scenario)


def test_reelected_leader_continues_from_the_counts_of_its_predecessor() -> None:
    """Processes add their own entries to the last published counts, so stale counts block
    writes.
    """

    async def scenario(scene: Scene) -> None:
        first, second = scene.keeper(), scene.keeper()
        await scene.queue(500)
        await scene.tell(first)
        gone = DeleteRange(keys.GARBAGE, prefix_end(keys.GARBAGE))
        await scene.rig.memory.txn(Txn((), (gone,)))
        await scene.tell(second)
        before = await scene.told()
        await scene.queue(SLOWED // PUBLISH_DIVISOR)
        # collected as fast as it is queued
        await scene.tell(first, collected=SLOWED // PUBLISH_DIVISOR)
        assert await scene.told() != before

    run(scenario)


def test_counts_that_lost_a_race_are_published_next_time() -> None:
    async def scenario(scene: Scene) -> None:
        keeper = scene.keeper(scene.held)
        await scene.queue(20)
        scene.held.free.clear()
        telling = asyncio.create_task(scene.tell(keeper))
        await settled()
        await scene.tell(scene.keeper(), collected=20)
        scene.held.free.set()
        await telling
        assert await scene.entries_told() == 0
        await scene.tell(keeper)
        assert await scene.entries_told() == 20

    run(scenario)


def test_counts_from_another_history_or_a_later_release_are_replaced() -> None:
    async def scenario(scene: Scene) -> None:
        for value in (encode(GarbageCountRecord(entries=3, revision=1 << 40)), b"\xff"):
            await scene.rig.memory.txn(Txn((), (Put(keys.GARBAGE_WAITING, value),)))
            await scene.queue(20)
            await scene.tell(scene.keeper())
            assert await scene.entries_told() == 20
            gone = DeleteRange(keys.GARBAGE, prefix_end(keys.GARBAGE))
            await scene.rig.memory.txn(Txn((), (gone,)))

    run(scenario)
