"""A damaged record or a bad response blocks no other version or bucket from replicating."""

import asyncio
from typing import Any

import msgspec
import pytest

from gateway.domain.replication import destination_id
from gateway.domain.versions import format_version_id
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata import keys
from ops.keeper import target_workers
from ops.keeper.replication import replicator as replication
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS
from ops.keeper.windows import feeding
from ops.keeper.windows.feeding import PAGE_ENTRIES_MIN
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket

DAMAGED = b"\xff"


async def queued(harness: ReplicatedBucket) -> list[bytes]:
    """Return the keys of the queue entries."""
    every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
    return [kv.key for kv in (await harness.rig.memory.range(every)).kvs]


@pytest.mark.parametrize("damaged", [[0], [1], [0, 1, 2]])
async def test_unreadable_queue_entry_is_recovered_by_scanning_the_bucket(
    damaged: list[int],
) -> None:
    """A damaged entry must not end every round of its queue."""
    harness = await ReplicatedBucket().ready()
    for key in "abc":
        await harness.put(key)
    waiting = await queued(harness)
    harm = tuple(Put(waiting[number], DAMAGED) for number in damaged)
    await harness.rig.memory.txn(Txn((), harm))
    await harness.later()
    assert sorted(harness.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b"), ("PUT", "c")]
    assert {await harness.status(key) for key in "abc"} == {"COMPLETED"}
    assert await harness.waiting() == 0


async def test_backfill_restarts_if_its_position_is_unreadable() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    await harness.put("a")
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    queue = keys.replication_queue_prefix(entry.bucket_id, destination_id(RULE.destination))
    await harness.rig.memory.txn(Txn((), (Put(keys.backfill_progress_key(queue), DAMAGED),)))
    await harness.later()
    assert harness.far.methods_and_keys() == [("PUT", "a")]


async def test_unreadable_entries_of_a_deleted_bucket_are_removed() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    await harness.put("a")
    (key,) = await queued(harness)
    await harness.rig.memory.txn(Txn((), (Put(key, DAMAGED),)))
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    _, current = await harness.rig.metadata.lookup("bucket", "a", OWNER)
    assert current is not None
    await harness.rig.metadata.versions.delete_version(entry, "a", current.record.version_id)
    await harness.rig.metadata.delete_bucket("bucket", OWNER)
    await harness.later()
    assert await harness.waiting() == 0
    assert not (
        await harness.rig.memory.range(Range(keys.BACKFILLS, prefix_end(keys.BACKFILLS)))
    ).kvs


async def test_stuck_version_does_not_block_the_backfill() -> None:
    """The version may be stuck because its drives are offline, for example."""
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    await harness.put("old")
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    harness.far.failing.add("stuck")
    await harness.put("stuck")
    await harness.start_backfill()
    for _ in range(3):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.far.methods_and_keys() == [("PUT", "old")]


async def test_unexpected_precondition_failure_marks_the_version_failed() -> None:
    """A proxy may respond with 412. That must not end the round for all destinations."""
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    await harness.tag("a")
    harness.far.unseen["a"] = RemoteResponse(412, {}, b"")
    await harness.later()
    assert await harness.status("a") == "FAILED"


async def test_many_stuck_versions_are_dropped_when_no_rule_matches_them() -> None:
    harness = await ReplicatedBucket().ready()
    names = [f"{number:03}" for number in range(3 * PAGE_ENTRIES_MIN)]
    harness.far.failing = set(names)
    for name in names:
        await harness.put(name)
    for _ in range(8):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    await harness.configure(None)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.waiting() == 0


async def test_rejection_with_a_timestamp_in_the_future_is_retried() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("a")
    await harness.put("a")
    harness.rig.clock.wall_ms += 30 * 86_400_000
    await harness.later()
    harness.rig.clock.wall_ms -= 30 * 86_400_000
    harness.far.refused.clear()
    await harness.later(2 * replication.REJECTED_RETRY_SECONDS)
    assert await harness.status("a") == "COMPLETED"


@pytest.mark.parametrize("fails", [False, True])
async def test_slow_version_does_not_block_later_ones(
    monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    monkeypatch.setattr(feeding, "ROUND_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(target_workers, "ROUND_WAIT_SECONDS", 0.01)
    harness = await ReplicatedBucket().ready()
    begun, is_there = asyncio.Event(), asyncio.Event()

    async def take_long() -> None:
        begun.set()
        await is_there.wait()
        if fails:
            raise RemoteRequestError("cancelled")

    harness.far.before = take_long
    made = [await harness.put("huge")]
    while not begun.is_set():
        await harness.duty.work()
    names = [f"{number}" for number in range(3 * replication.WINDOW_LIMITS.initial_size)]
    async with asyncio.timeout(10):
        for name in names:
            await harness.put(name)
            made.append(await harness.put("huge"))
            while await harness.status(name) != "COMPLETED":
                await harness.duty.work()
    assert "huge" not in {key for _, key in harness.far.methods_and_keys()}
    is_there.set()
    async with asyncio.timeout(10):
        while await harness.waiting():
            await harness.later(BACKOFF_RANGE_SECONDS[0])
    sent = [version for _, key, version in harness.far.taken if key == "huge"]
    assert sent == [format_version_id(record.version_id) for record in made]


async def test_concurrent_buckets_per_destination_are_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After an outage, thousands of buckets would each hold a connection and a body in memory."""
    monkeypatch.setattr(replication, "CONCURRENT_ROUNDS_PER_STORE", 3)
    harness = await ReplicatedBucket().ready()
    under_way = most = 0
    real_request = harness.far.request

    async def counted(*args: Any, **more: Any) -> RemoteResponse:
        nonlocal under_way, most
        under_way += 1
        most = max(most, under_way)
        for _ in range(20):
            await asyncio.sleep(0)
        try:
            return await real_request(*args, **more)
        finally:
            under_way -= 1

    monkeypatch.setattr(harness.far, "request", counted)
    rules = (await harness.rig.metadata.bucket("bucket", OWNER)).record
    for number in range(12):
        name = f"bucket{number}"
        await harness.rig.metadata.create_bucket(name, OWNER, "us-east-1")
        await harness.rig.metadata.change_bucket(
            name,
            OWNER,
            lambda record: msgspec.structs.replace(
                record, versioning=rules.versioning, replication=rules.replication
            ),
        )
        await harness.put("a", name)
    await harness.later()
    assert len(harness.far.taken) == 12
    assert most == 3


async def test_queue_limit_holds_however_much_arrives_during_a_backoff(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the metadata grows until it accepts no more writes."""
    monkeypatch.setattr(replication, "QUEUED_VERSIONS_MAX", 10)
    monkeypatch.setattr(replication, "_DEFER_BATCH_TASKS", 5)
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    for number in range(40):
        await harness.put(f"{number}")
    await harness.later()
    assert await harness.waiting() == 10
