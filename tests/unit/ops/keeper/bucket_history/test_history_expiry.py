"""Expiry keeps what the window, snapshots and rewinds need, and reclaims everything else."""

import asyncio
import contextlib
import random
from unittest.mock import AsyncMock, Mock

import pytest

from gateway.domain.storage.garbage_backlog import ENTRIES_BEFORE_SLOWDOWN
from gateway.metadata import keys
from gateway.metadata.bucket_history.change_feed import ChangeFilter
from gateway.metadata.errors import BucketHistoryExpired
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.history_format.rewind_records import (
    RewindRecord,
    RewindScope,
    running_rewind_key,
)
from gateway.metadata.limit_records import GarbageCountRecord
from gateway.metadata.records import RecordError, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from ops.admin.bucket_history.changes import ChangeFeedService
from ops.admin.bucket_history.settings import BucketHistoryService
from ops.keeper.bucket_history import bucket_expiry, sequencer
from ops.keeper.bucket_history.job import BucketHistoryJob
from placement.errors import OutcomeUnknown
from placement.metastore.interface import DeleteRange, Put, Txn
from tests.support.doubles.commits import garbage, reclaim_all
from tests.support.doubles.history_keeper import HISTORY_FAMILIES, KEEP_SECONDS, HistoryRig
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.store_time import DAY, YEAR, Machine
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    check_invariants,
    delete,
    delete_version,
    put,
)


def started(scenario):
    """Turn a scenario into a test that gets a rig whose bucket keeps history."""

    async def main() -> None:
        rig = HistoryRig()
        await rig.start()
        await scenario(rig)

    return lambda: asyncio.run(main())


async def forget_garbage(rig: HistoryRig) -> None:
    """Drop the garbage queue, as the collector does with entries whose groups history uses."""
    await rig.memory.txn(Txn((), (DeleteRange(keys.GARBAGE, b"g0"),)))


@started
async def test_replaced_data_is_kept_for_the_window_and_then_reclaimed(rig):
    first = await put(rig)
    point = await rig.now()
    await put(rig)
    await rig.settle(KEEP_SECONDS - 60)
    assert await reclaim_all(rig) == set()
    assert await rig.group_at(point) == first.group
    assert (rig.job.status().records, rig.job.status().size_bytes) == (2, 3)
    await forget_garbage(rig)
    await rig.settle(60)
    assert await reclaim_all(rig) == {first.group}
    assert [kv.key[:2] for kv in await rig.stored(*HISTORY_FAMILIES, b"r/")] == [b"N/"]
    assert (rig.job.status().records, rig.job.status().size_bytes) == (0, 0)
    with pytest.raises(BucketHistoryExpired):
        await rig.group_at(point)
    with pytest.raises(BucketHistoryExpired):
        await rig.feed()


@pytest.mark.parametrize("versioning", ["", ENABLED])
@pytest.mark.parametrize("seed", range(2))
async def test_snapshots_keep_exactly_their_objects_while_two_keepers_expire(
    monkeypatch, seed, versioning
):
    monkeypatch.setattr(sequencer, "PAGE_CHANGES", 3)
    monkeypatch.setattr(bucket_expiry, "PAGES_PER_TURN", 2)
    monkeypatch.setattr(bucket_expiry, "KEPT_PAGES_PER_TURN", 3)
    rig, chance = HistoryRig(seed), random.Random(seed)
    await rig.start(versioning)
    jobs = [rig.new_job(), rig.new_job()]
    state: dict[str, bytes | None] = dict.fromkeys("abcd")
    snapshots: dict[str, tuple[PointInTime, dict[str, bytes | None]]] = {}

    async def keep(job) -> None:
        for _ in range(3):
            with contextlib.suppress(OutcomeUnknown):
                await job.work()

    async def act(step: int) -> None:
        key, draw = chance.choice("abcd"), chance.random()
        if draw < 0.12:
            snapshots[f"s{step}"] = await rig.snapshot(f"s{step}"), dict(state)
        elif draw < 0.2 and snapshots:
            name = chance.choice(sorted(snapshots))
            await rig.history.delete_snapshot(rig.entry, name)
            del snapshots[name]
        elif draw < 0.4:
            await delete(rig, key)
            state[key] = None
        else:
            state[key] = (await put(rig, key)).group

    async def check_snapshots() -> None:
        for point, then in snapshots.values():
            assert {key: await rig.group_at(point, key) for key in then} == then

    for step in range(80):
        rig.advance(chance.choice((1, 6, 6, 200)))
        await asyncio.gather(act(step), keep(jobs[0]))
        rig.faulty.lost_responses = 0.3
        await asyncio.gather(*map(keep, jobs))
        rig.faulty.lost_responses = 0.0
        if step % 8 == 0:
            await check_snapshots()
    await rig.settle(KEEP_SECONDS)
    await check_snapshots()
    needed = {
        state.past.record_key
        for point, _ in snapshots.values()
        for state in await rig.history.lookup_many(
            rig.entry, point, [rig.entry.object_key(key) for key in "abcd"]
        )
        if state.past is not None and state.past.record_key.startswith(keys.HISTORY_RECORD_PREFIXES)
    }
    kept = await rig.stored(*keys.HISTORY_RECORD_PREFIXES)
    assert {kv.key for kv in kept if kv.value} == needed
    assert (await rig.head()).records == len(kept)
    for name in snapshots:
        await rig.history.delete_snapshot(rig.entry, name)
    await rig.settle()
    assert [kv.key[:2] for kv in await rig.stored(*HISTORY_FAMILIES)] == [b"N/"]
    assert (await rig.head()).size_bytes == 0
    await check_invariants(rig)


@started
async def test_a_shorter_window_applies_at_once_and_a_longer_one_brings_nothing_back(rig):
    await put(rig)
    point = await rig.now()
    await put(rig)
    await rig.settle(60)
    await rig.history.set_retention("bucket", 30)
    await rig.settle()
    assert not await rig.stored(*keys.HISTORY_RECORD_PREFIXES)
    await rig.history.set_retention("bucket", KEEP_SECONDS)
    with pytest.raises(BucketHistoryExpired):
        await rig.group_at(point)


async def test_turning_history_off_leaves_no_key_even_after_damage():
    rig = HistoryRig()
    await rig.start(ENABLED)
    versions = [await put(rig), await put(rig)]
    await rig.snapshot("s")
    await rig.settle()
    for version in versions:
        await delete_version(rig, version.version_id)
    (page,) = await rig.stored(keys.CHANGE_PAGES)
    await rig.memory.txn(Txn((), (Put(page.key, b"?"),)))
    await forget_garbage(rig)
    await rig.history.delete_snapshot(rig.entry, "s")
    await rig.history.set_retention("bucket", 0)
    await rig.settle()
    assert not await rig.stored(*HISTORY_FAMILIES, b"r/")
    assert await reclaim_all(rig) == {version.group for version in versions}
    assert rig.job.status().buckets == 0
    await rig.metadata.buckets.delete("bucket", OWNER)


@pytest.mark.parametrize("snapshot", ["", "s"])
async def test_a_running_rewind_holds_expiry_and_that_is_reported(snapshot):
    rig = HistoryRig()
    await rig.start()
    first = await put(rig)
    point = await rig.snapshot(snapshot) if snapshot else await rig.now()
    await put(rig)
    await put(rig)
    bucket_id = rig.entry.bucket_id
    scope = RewindScope(
        bucket="bucket", bucket_id=bucket_id, instant=point.instant,
        started_us=point.started_us, snapshot=snapshot, time_us=0, prefix=b"",
        is_single_key=False, destination="bucket", destination_id=bucket_id,
    )  # fmt: skip
    key = running_rewind_key(bucket_id)
    await rig.memory.txn(Txn((), (Put(key, encode(RewindRecord(scope=scope, created_us=0))),)))
    await rig.settle(KEEP_SECONDS)
    await rig.settle(2 * KEEP_SECONDS)
    assert await rig.group_at(point) == first.group
    assert len(await rig.feed()) == 3
    assert rig.job.status().expiry_stalled_seconds > KEEP_SECONDS
    await rig.memory.txn(Txn((), (DeleteRange(key),)))
    await rig.settle()
    assert len(await rig.stored(*keys.HISTORY_RECORD_PREFIXES)) == bool(snapshot)
    assert not rig.job.status().expiry_stalled_seconds


@pytest.mark.parametrize("obstacle", ["untrusted", "rebuilt", "garbage"])
async def test_expiry_waits_for_trusted_metadata_and_for_the_garbage_collector(obstacle):
    rig = HistoryRig()
    await rig.start()
    await put(rig)
    await put(rig)
    await forget_garbage(rig)
    backlog = rig.metadata.transactions.backlog
    if obstacle == "untrusted":
        rig.may_delete = False
    elif obstacle == "rebuilt":
        rebuilt = MetadataRebuiltRecord(running=False, incarnation=1)
        await rig.memory.txn(Txn((), (Put(keys.METADATA_REBUILT, encode(rebuilt)),)))
    else:
        backlog.publish(GarbageCountRecord(entries=ENTRIES_BEFORE_SLOWDOWN - 100, revision=0))
    await rig.settle(KEEP_SECONDS)
    await rig.settle(100)
    assert len(await rig.stored(*keys.HISTORY_RECORD_PREFIXES)) == 2
    assert not await garbage(rig)
    assert rig.job.status().expiry_stalled_seconds >= 100
    rig.may_delete = True
    await rig.memory.txn(Txn((), (DeleteRange(keys.METADATA_REBUILT),)))
    backlog.publish(GarbageCountRecord(entries=0, revision=0))
    await rig.settle()
    assert not await rig.stored(*keys.HISTORY_RECORD_PREFIXES)


@started
async def test_a_wrong_gateway_clock_neither_shortens_history_nor_blocks_expiry(rig):
    await put(rig, "behind", metadata=rig.skewed_gateway(-86400))
    await rig.settle(KEEP_SECONDS - 60)
    assert len(await rig.feed()) == 1
    await put(rig, "ahead", metadata=rig.skewed_gateway(365 * 86400))
    await rig.settle(2 * 3600)
    assert not await rig.stored(*keys.HISTORY_RECORD_PREFIXES)


@started
async def test_a_keeper_whose_clock_was_behind_does_not_shorten_history(rig):
    before = await rig.now()
    rig.advance(1)
    await put(rig, "k")
    rig.job = rig.new_job(skew_seconds=-86400)
    await rig.settle()
    rig.job = rig.new_job()
    await rig.settle()
    assert await rig.group_at(before) is None
    await rig.settle(KEEP_SECONDS)
    assert not await rig.stored(*keys.HISTORY_RECORD_PREFIXES)


@started
async def test_a_page_of_the_longest_keys_expires_in_one_transaction(rig):
    names = [f"{number:03}".ljust(1024, "\x00") for number in range(70)]
    for name in names * 2:
        await put(rig, name)
    await rig.settle(KEEP_SECONDS)
    assert not await rig.stored(*keys.HISTORY_RECORD_PREFIXES, keys.CHANGE_PAGES, b"r/")


@started
async def test_a_damaged_page_is_an_error_until_it_expires_with_the_next_one(rig):
    for key in "ab":
        await put(rig, key)
        await rig.settle()
    damaged, _ = await rig.stored(keys.CHANGE_PAGES)
    await rig.memory.txn(Txn((), (Put(damaged.key, b"?"),)))
    rig.job = rig.new_job()
    await rig.settle()
    with pytest.raises(RecordError):
        await rig.feed()
    await rig.settle(KEEP_SECONDS)
    assert not await rig.stored(keys.CHANGE_PAGES)


@started
async def test_history_expires_by_the_confirmed_time(rig):
    await put(rig)
    await rig.settle()
    await (await Machine(rig.clock).start_process(rig.memory)).work()
    rig.advance(30 * DAY)
    clock = await Machine(rig.clock).start_process(rig.memory)
    for is_kept in (True, False):
        await BucketHistoryJob(
            rig.metadata, clock, AsyncMock(return_value=True), rig.measure_room
        ).work()
        assert bool(await rig.stored(*keys.HISTORY_RECORD_PREFIXES)) == is_kept
        view = await BucketHistoryService(Mock(metadata=rig.metadata, clock=clock)).history(
            "bucket"
        )
        assert (view.earliest_us == rig.entry.record.history.started_us) == is_kept
        page = await ChangeFeedService(rig.metadata, clock).activity(
            "bucket", ChangeFilter(), None, 60
        )
        assert bool(page.slots) == is_kept
        await clock.confirm()


@pytest.mark.parametrize("misdated", ["expiry", "snapshot", "change"])
async def test_future_dates_are_reported_until_the_history_is_restarted(misdated):
    rig = HistoryRig()
    await rig.start()
    await put(rig)
    await rig.settle()
    if misdated == "expiry":
        await rig.new_job(skew_seconds=YEAR).work()
    elif misdated == "snapshot":
        await rig.skewed_gateway(YEAR).bucket_history.create_snapshot("bucket", "s")
        await rig.history.delete_snapshot(rig.entry, "s")
    else:
        await put(rig, metadata=rig.skewed_gateway(YEAR))
        await rig.snapshot("next-generation")
        await rig.history.delete_snapshot(rig.entry, "next-generation")
        await put(rig, "other")
    await rig.settle()
    assert rig.job.status().future_seconds == {"bucket": pytest.approx(YEAR, abs=DAY)}
    for keep_seconds in (0, KEEP_SECONDS):
        await rig.history.set_retention("bucket", keep_seconds)
        await rig.settle()
        assert not rig.job.status().future_seconds


@started
async def test_history_that_was_turned_off_is_deleted_although_it_is_on_again(rig):
    discarded, kept = await put(rig), await put(rig)
    await rig.settle()
    await rig.history.set_retention("bucket", 0)
    rig.entry = await rig.history.set_retention("bucket", KEEP_SECONDS)
    point = await rig.now()
    await put(rig)
    await rig.snapshot("s")
    await rig.settle()
    assert await reclaim_all(rig) == {discarded.group}
    assert await rig.group_at(point) == kept.group
