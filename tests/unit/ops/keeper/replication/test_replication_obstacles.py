"""A damaged record or a bad response blocks no other version or bucket from replicating."""

import asyncio
from typing import Any

import msgspec
import pytest

from gateway.domain.replication import destination_id
from gateway.domain.versions import version_text
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata import keys
from ops.keeper.replication import replicator as replication
from ops.keeper.target_workers import PAUSE_SECONDS
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket, play

DAMAGED = b"\xff"


async def queued(it: ReplicatedBucket) -> list[bytes]:
    """Return the keys of the queue entries."""
    every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
    return [kv.key for kv in (await it.rig.memory.range(every)).kvs]


@pytest.mark.parametrize("damaged", [[0], [1], [0, 1, 2]])
def test_unreadable_queue_entry_is_recovered_by_scanning_the_bucket(damaged: list[int]) -> None:
    """A damaged entry must not end every round of its queue."""

    async def scene(it: ReplicatedBucket) -> None:
        for key in "abc":
            await it.put(key)
        waiting = await queued(it)
        harm = tuple(Put(waiting[number], DAMAGED) for number in damaged)
        await it.rig.memory.txn(Txn((), harm))
        await it.later()
        assert sorted(it.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b"), ("PUT", "c")]
        assert {await it.status(key) for key in "abc"} == {"COMPLETED"}
        assert await it.waiting() == 0

    play(scene)


def test_backfill_restarts_if_its_position_is_unreadable() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        await it.put("a")
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        entry = await it.rig.metadata.bucket("bucket", OWNER)
        queue = keys.replication_queue(entry.bucket_id, destination_id(RULE.destination))
        await it.rig.memory.txn(Txn((), (Put(keys.backfill(queue), DAMAGED),)))
        await it.later()
        assert it.far.methods_and_keys() == [("PUT", "a")]

    play(scene)


def test_unreadable_entries_of_a_deleted_bucket_are_removed() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        (key,) = await queued(it)
        await it.rig.memory.txn(Txn((), (Put(key, DAMAGED),)))
        entry = await it.rig.metadata.bucket("bucket", OWNER)
        _, current = await it.rig.metadata.lookup("bucket", "a", OWNER)
        assert current is not None
        await it.rig.metadata.versions.delete_version(entry, "a", current.record.version_id)
        await it.rig.metadata.delete_bucket("bucket", OWNER)
        await it.later()
        assert await it.waiting() == 0
        assert not (
            await it.rig.memory.range(Range(keys.BACKFILLS, prefix_end(keys.BACKFILLS)))
        ).kvs

    play(scene)


def test_stuck_version_does_not_block_the_backfill() -> None:
    """The version may be stuck because its drives are offline, for example."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        await it.put("old")
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        it.far.failing.add("stuck")
        await it.put("stuck")
        await it.start_backfill()
        for _ in range(3):
            await it.later(PAUSE_SECONDS[1])
        assert it.far.methods_and_keys() == [("PUT", "old")]

    play(scene)


def test_unexpected_precondition_failure_marks_the_version_failed() -> None:
    """A proxy may respond with 412. That must not end the round for all destinations."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await it.tag("a")
        it.far.unseen["a"] = RemoteResponse(412, {}, b"")
        await it.later()
        assert await it.status("a") == "FAILED"

    play(scene)


def test_many_stuck_versions_are_dropped_when_no_rule_matches_them() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        names = [f"{number:03}" for number in range(3 * replication.ROUND_VERSIONS)]
        it.far.failing = set(names)
        for name in names:
            await it.put(name)
        for _ in names:
            await it.later(PAUSE_SECONDS[1])
        await it.configure(None)
        await it.later(PAUSE_SECONDS[1])
        assert await it.waiting() == 0

    play(scene)


def test_rejection_with_a_timestamp_in_the_future_is_retried() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("a")
        await it.put("a")
        it.rig.clock.wall_ms += 30 * 86_400_000
        await it.later()
        it.rig.clock.wall_ms -= 30 * 86_400_000
        it.far.refused.clear()
        await it.later(2 * replication.REJECTED_RETRY_SECONDS)
        assert await it.status("a") == "COMPLETED"

    play(scene)


@pytest.mark.parametrize("fails", [False, True])
def test_slow_version_does_not_block_later_ones(
    monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    monkeypatch.setattr(replication, "SLOW_ROUND_SECONDS", 0.01)

    async def scene(it: ReplicatedBucket) -> None:
        begun, is_there = asyncio.Event(), asyncio.Event()

        async def take_long() -> None:
            begun.set()
            await is_there.wait()
            if fails:
                raise RemoteRequestError("cancelled")

        it.far.before = take_long
        made = [await it.put("huge")]
        while not begun.is_set():
            await it.duty.work()
        names = [f"{number}" for number in range(3 * replication.CONCURRENT_KEYS)]
        async with asyncio.timeout(10):
            for name in names:
                await it.put(name)
                made.append(await it.put("huge"))
                while await it.status(name) != "COMPLETED":
                    await it.duty.work()
        assert "huge" not in {key for _, key in it.far.methods_and_keys()}
        is_there.set()
        async with asyncio.timeout(10):
            while await it.waiting():
                await it.later(PAUSE_SECONDS[0])
        sent = [version for _, key, version in it.far.taken if key == "huge"]
        assert sent == [version_text(record.version_id) for record in made]

    play(scene)


def test_concurrent_buckets_per_destination_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """After an outage, thousands of buckets would each hold a connection and a body in memory."""
    monkeypatch.setattr(replication, "ROUNDS_PER_STORE", 3)

    async def scene(it: ReplicatedBucket) -> None:
        under_way = most = 0
        ask = it.far.request

        async def counted(*asked: Any, **more: Any) -> RemoteResponse:
            nonlocal under_way, most
            under_way += 1
            most = max(most, under_way)
            for _ in range(20):
                await asyncio.sleep(0)
            try:
                return await ask(*asked, **more)
            finally:
                under_way -= 1

        monkeypatch.setattr(it.far, "request", counted)
        rules = (await it.rig.metadata.bucket("bucket", OWNER)).record
        for number in range(12):
            name = f"bucket{number}"
            await it.rig.metadata.create_bucket(name, OWNER, "us-east-1")
            await it.rig.metadata.change_bucket(
                name,
                OWNER,
                lambda record: msgspec.structs.replace(
                    record, versioning=rules.versioning, replication=rules.replication
                ),
            )
            await it.put("a", name)
        await it.later()
        assert len(it.far.taken) == 12
        assert most == 3

    play(scene)


def test_queue_limit_holds_however_much_arrives_during_a_backoff(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the metadata grows until it accepts no more writes."""
    monkeypatch.setattr(replication, "WAITING_MAX", 10)
    monkeypatch.setattr(replication, "_DEFERRED_AT_ONCE", 5)

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        for number in range(40):
            await it.put(f"{number}")
        await it.later()
        assert await it.waiting() == 10

    play(scene)
