"""Replication: what is damaged, or answered wrongly, holds up no other version and no other bucket."""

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
    """The keys of what waits."""
    every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
    return [kv.key for kv in (await it.rig.memory.range(every)).kvs]


@pytest.mark.parametrize("damaged", [[0], [1], [0, 1, 2]])
def test_what_waits_and_cannot_be_read_is_looked_for_in_the_bucket(damaged: list[int]) -> None:
    """One such record ended each round of its queue, for good."""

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


def test_what_was_there_before_is_looked_for_anew_when_nobody_can_read_how_far_that_was() -> None:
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


def test_what_cannot_be_read_of_a_deleted_bucket_goes() -> None:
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


def test_a_version_that_never_goes_does_not_hold_up_what_was_there_before() -> None:
    """Its drives are away, say: nothing older was queued any more."""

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


def test_a_condition_that_nobody_made_and_fails_refuses_the_version() -> None:
    """A proxy may answer so. It ended the round of every destination."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await it.tag("a")
        it.far.unseen["a"] = RemoteResponse(412, {}, b"")
        await it.later()
        assert await it.status("a") == "FAILED"

    play(scene)


def test_however_many_never_went_they_are_forgotten_when_nobody_asks_for_them() -> None:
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


def test_what_was_refused_by_a_clock_that_was_ahead_is_tried_again() -> None:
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
def test_a_version_that_takes_long_holds_up_no_later_one(
    monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    """A huge object did, until all of it was there."""
    monkeypatch.setattr(replication, "SLOW_ROUND_SECONDS", 0.01)

    async def scene(it: ReplicatedBucket) -> None:
        begun, is_there = asyncio.Event(), asyncio.Event()

        async def take_long() -> None:
            begun.set()
            await is_there.wait()
            if fails:
                raise RemoteRequestError("broken off")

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


def test_not_all_buckets_are_replicated_to_a_store_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """After an outage of it thousands had as many connections, and bodies in memory."""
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


def test_what_is_queued_beyond_the_most_is_put_off_however_much_came_in_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Else the metadata grows until it takes no more writes."""
    monkeypatch.setattr(replication, "WAITING_MAX", 10)
    monkeypatch.setattr(replication, "_DEFERRED_AT_ONCE", 5)

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        for number in range(40):
            await it.put(f"{number}")
        await it.later()
        assert await it.waiting() == 10

    play(scene)
