"""Writes slow down and then fail while the garbage backlog is too large."""

from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.storage import garbage_backlog
from gateway.domain.storage.garbage_backlog import DELAY_SECONDS_MAX, commit_delay_seconds
from gateway.metadata import keys
from gateway.metadata.errors import GarbageBacklogged
from gateway.metadata.objects.commits import DeleteRequest
from gateway.metadata.records import BlobRef
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.garbage_backlog import (
    UNCOUNTED_TRANSACTIONS_MAX,
    count_garbage_entries,
)
from gateway.operations.error_map import to_s3_error
from ops.keeper.gc import garbage
from ops.keeper.gc.garbage import GRACE_SECONDS, GarbageCollector
from ops.keeper.gc.garbage_counts import COUNT_INTERVAL_SECONDS
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored

SLOWED, LIMIT = 40, 60


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_backlog, "ENTRIES_BEFORE_SLOWDOWN", SLOWED)
    monkeypatch.setattr(garbage_backlog, "ENTRIES_MAX", LIMIT)


class BacklogHarness:
    """Writing processes and a keeper, with a record of the delays imposed on writers."""

    def __init__(self) -> None:
        self.rig = Rig()
        self.waits: list[float] = []
        sleep = self.rig.clock.sleep

        async def slept(seconds: float) -> None:
            self.waits.append(seconds)
            await sleep(seconds)

        self.rig.clock.sleep = slept  # type: ignore[method-assign]
        self.metadata = self.rig.metadata
        self.keeper = GarbageCollector(self.rig.memory, None, {}, self.rig.clock)  # type: ignore[arg-type]

    async def put(self, key: str, by: Metadata | None = None) -> None:
        metadata = by or self.metadata
        entry, previous = await metadata.lookup("bucket", key, OWNER)
        record = self.rig.record()
        await metadata.commits.commit(
            entry, entry.object_key(key), record, stored=stored(record), previous=previous
        )

    async def delete(self, key: str) -> None:
        entry, previous = await self.metadata.lookup("bucket", key, OWNER)
        await self.metadata.commits.delete(entry, entry.object_key(key), previous=previous)

    async def overwrites(self, count: int, by: Metadata | None = None) -> int:
        """Attempt `count` overwrites and return how many were accepted."""
        await self.put("k", by)
        done = 0
        for _ in range(count):
            try:
                await self.put("k", by)
            except GarbageBacklogged:
                continue
            done += 1
        return done

    async def queued(self) -> int:
        queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE), count_only=True)
        return (await self.rig.memory.range(queue)).count

    async def keep(self, seconds: float, *processes: Metadata) -> None:
        """Advance the clock, run the keeper and deliver what it published to the processes."""
        self.rig.clock.seconds += seconds
        await self.keeper.work()
        await self.keeper.counts.work(AsyncMock(return_value=True))
        for metadata in (self.metadata, *processes):
            await metadata.quotas.mirror.load()


async def create_harness() -> BacklogHarness:
    harness = BacklogHarness()
    await harness.rig.ready()
    return harness


@given(st.integers(0, 100), st.integers(0, 100))
def test_delay_grows_with_the_backlog(waiting: int, more: int) -> None:
    delay = commit_delay_seconds(waiting, SLOWED, LIMIT)
    assert (delay is None) == (waiting > LIMIT)
    if waiting <= SLOWED:
        assert delay == 0
    later = commit_delay_seconds(waiting + more, SLOWED, LIMIT)
    if delay is not None and later is not None:
        assert delay <= later <= DELAY_SECONDS_MAX


def test_entries_are_counted_in_nested_transactions_too() -> None:
    entry = Put(keys.garbage(b"g" * 16), b"")
    other = Put(b"o/x", b"")
    operations = (other, entry, DeleteRange(entry.key), Txn((), (entry, Txn((), (entry, other)))))
    assert count_garbage_entries(operations) == 3


async def test_backlog_slows_then_rejects_overwrites_and_deletes_but_not_new_keys() -> None:
    harness = await create_harness()
    for number in range(10):
        await harness.put(f"old{number}")
    assert await harness.overwrites(SLOWED) == SLOWED
    assert harness.waits == []
    # No keeper runs, so the process knows only the entries that it queued itself.
    assert await harness.overwrites(LIMIT) == LIMIT - SLOWED - 1
    assert len(harness.waits) == LIMIT - SLOWED
    assert harness.waits == sorted(harness.waits)
    assert harness.waits[-1] == DELAY_SECONDS_MAX
    assert await harness.queued() == LIMIT
    before = len(harness.rig.faulty.transactions)
    with pytest.raises(GarbageBacklogged) as raised:
        await harness.delete("old0")
    entry, _ = await harness.metadata.lookup("bucket", "old1", OWNER)
    with pytest.raises(GarbageBacklogged):
        await harness.metadata.commits.delete_many(
            entry, [DeleteRequest(entry.object_key(f"old{i}")) for i in range(5)]
        )
    assert len(harness.rig.faulty.transactions) == before
    error = to_s3_error(raised.value)
    assert error is not None
    assert (error.code.status, error.code.code) == (503, "SlowDown")
    await harness.put("new")
    await harness.delete("nothing")
    backlog = harness.metadata.transactions.backlog
    assert backlog.slowed == LIMIT - SLOWED
    assert backlog.rejected == LIMIT - (LIMIT - SLOWED - 1) + 2


async def test_throttling_ends_after_garbage_collection() -> None:
    harness = await create_harness()
    await harness.overwrites(2 * LIMIT)
    await harness.keep(COUNT_INTERVAL_SECONDS)  # the keeper has counted the entries
    with pytest.raises(GarbageBacklogged):
        await harness.put("k")
    await harness.keep(GRACE_SECONDS)
    # retained for late commits, but not part of the backlog
    assert await harness.queued() == LIMIT
    await harness.keep(COUNT_INTERVAL_SECONDS)
    harness.waits.clear()
    assert await harness.overwrites(SLOWED // 2) == SLOWED // 2
    assert harness.waits == []


async def test_other_processes_garbage_counts_once_the_keeper_publishes() -> None:
    harness = await create_harness()
    other = harness.rig.gateway()
    assert await harness.overwrites(LIMIT, other) == LIMIT
    await harness.keep(COUNT_INTERVAL_SECONDS, other)
    with pytest.raises(GarbageBacklogged):
        await harness.put("k")
    # After the keeper publishes its count, the process's own entries are not counted twice.
    assert other.transactions.backlog.waiting == LIMIT
    assert harness.metadata.transactions.backlog.waiting == LIMIT


async def test_small_backlog_is_not_published() -> None:
    harness = await create_harness()
    await harness.put("k")
    await harness.put("k")
    for _ in range(5):
        await harness.keep(COUNT_INTERVAL_SECONDS)
    assert (await harness.rig.memory.get_many([keys.GARBAGE_COUNT]))[0] is None


async def test_repeatedly_collected_garbage_does_not_accumulate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(garbage, "RETENTION_SECONDS", 0.0)
    harness = await create_harness()
    for _ in range(20):
        await harness.overwrites(SLOWED // 4)
        await harness.keep(COUNT_INTERVAL_SECONDS)
        await harness.keep(GRACE_SECONDS)
    assert harness.waits == []
    assert harness.metadata.transactions.backlog.waiting < SLOWED


async def test_backlog_stays_exact_beyond_the_unpublished_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(garbage_backlog, "ENTRIES_BEFORE_SLOWDOWN", 10 * UNCOUNTED_TRANSACTIONS_MAX)
    monkeypatch.setattr(garbage_backlog, "ENTRIES_MAX", 20 * UNCOUNTED_TRANSACTIONS_MAX)
    harness = await create_harness()
    backlog = harness.metadata.transactions.backlog
    for revision in range(1, UNCOUNTED_TRANSACTIONS_MAX + 100):
        await backlog.begin(2)
        backlog.end(2, revision)
    assert backlog.waiting == 2 * (UNCOUNTED_TRANSACTIONS_MAX + 99)


async def test_failed_claim_does_not_block_collection_of_other_entries() -> None:
    harness = await create_harness()
    deleted: list[BlobRef] = []

    async def delete_blobs(nodes: object, refs: list[BlobRef], *how: object) -> int:
        deleted.extend(refs)
        return len(refs)

    await harness.overwrites(SLOWED)
    await harness.keep(0.0)
    read = harness.rig.memory.range
    group = (await read(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))).kvs[6].key[2:]
    unreadable = keys.append_base_key(group)

    async def failing(request: Range) -> object:
        if request.key <= unreadable < (request.range_end or b""):
            raise MetastoreUnavailable("a row is damaged")
        return await read(request)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(garbage, "delete_blobs", delete_blobs)
        patched.setattr(harness.rig.memory, "range", failing)
        harness.rig.clock.seconds += GRACE_SECONDS
        with pytest.raises(MetastoreUnavailable):
            await harness.keeper.work()
        assert len({ref.blob for ref in deleted}) == SLOWED - 1
        unreadable = b""
        await harness.keeper.work()
        assert len({ref.blob for ref in deleted}) == len(deleted) == SLOWED
    assert harness.keeper.deleted == SLOWED
