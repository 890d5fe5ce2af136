"""A rewind restores the state at an instant, despite concurrent writes, crashes and quotas."""

import asyncio
import contextlib
import functools
import random

import msgspec
import pytest

from gateway.domain.acl import ALL_USERS
from gateway.domain.notifications import NotificationRule
from gateway.domain.object_lock import COMPLIANCE
from gateway.domain.quotas import Quota
from gateway.domain.replication import Replication
from gateway.metadata import keys
from gateway.metadata.bucket_history import changes
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.buckets.replication import ReplicationTask, pack_replication
from gateway.metadata.history_format.history_records import PURGED, decode_past_object
from gateway.metadata.limit_changes import set_bucket_quota
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import ObjectRecord, decode, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from gateway.metadata.transactions import blob_groups
from ops.admin.bucket_history import rewinds
from ops.admin.bucket_history.models import RewindRequest, RewindTotals, RewindView
from ops.admin.bucket_history.rewinds import RewindService
from ops.admin.errors import AdminError
from ops.keeper.bucket_history import rewind, rewind_walk
from ops.keeper.bucket_history.rewind import Rewinder
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    Txn,
    prefix_end,
)
from placement.schemes import Scheme, StorageClassSchemes
from tests.support.doubles.history_keeper import KEEP_SECONDS, HistoryRig
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    SUSPENDED,
    check_invariants,
    copy,
    damage_current,
    delete,
    delete_damaged_version,
    delete_version,
    put,
    reencode,
    set_state,
    versions_of,
)

DAY = 86_400
NAMES = ("a", "a\x00", "a/b", "a/c", "b", "c")


def in_event_loop(test):
    @functools.wraps(test)
    def run(**arguments):
        asyncio.run(test(**arguments))

    return run


class Store(HistoryRig):
    """A bucket with history, with the admin API's service and the keeper's job."""

    async def open(self, versioning: str = "", **settings) -> Store:
        await self.start(versioning)
        await self.change(**settings)
        self.service = RewindService(self.metadata, self.clock)
        return self

    def rewinder(self) -> Rewinder:
        schemes = StorageClassSchemes(Scheme(4, 2))
        return Rewinder(self.metadata, self.clock, self.randomness, lambda: schemes)

    async def change(self, bucket: str = "bucket", **settings) -> None:
        await self.metadata.change_bucket(
            bucket, OWNER, lambda record: msgspec.structs.replace(record, **settings)
        )

    def now_us(self) -> int:
        return self.clock.now_ns() // 1000

    async def finish(self, started: RewindView) -> RewindView:
        """Run a rewind to its end, with a new keeper for every step."""
        while (view := await self.service.rewind("bucket", started.id)).state == "running":
            with contextlib.suppress(OutcomeUnknown):
                await self.rewinder().work()
        return view

    async def rewind(self, **request) -> RewindView:
        return await self.finish(await self.service.start("bucket", RewindRequest(**request)))

    async def preview(self, **request) -> list[tuple[str, str]]:
        planned, after = [], ""
        while True:
            page = await self.service.preview("bucket", RewindRequest(**request), after)
            planned += [(each.key, each.action) for each in page.changes]
            if page.next is None:
                return sorted(planned)
            after = page.next

    def before_next_transaction(self, action) -> None:
        async def txn(txn):
            del vars(self.faulty)["txn"]
            await action()
            return await self.faulty.txn(txn)

        vars(self.faulty)["txn"] = txn

    async def under(self, prefix: bytes) -> tuple[KeyValue, ...]:
        return (await self.memory.range(Range(prefix, prefix_end(prefix)))).kvs

    async def objects(self, bucket: str = "bucket") -> dict[str, ObjectRecord]:
        entry = await self.metadata.bucket(bucket, OWNER)
        return {
            keys.s3_key_of_record_key(kv.key).decode(): decode(ObjectRecord, kv.value)
            for kv in await self.under(keys.current_objects_prefix(entry.bucket_id))
        }

    async def contents(self, bucket: str = "bucket") -> dict[str, object]:
        objects = await self.objects(bucket)
        return {key: (one.etag, one.metadata, one.tags) for key, one in objects.items()}

    async def version_ids(self) -> set[tuple[str, bytes]]:
        return {(key, one.version_id) for key in NAMES for one in await versions_of(self, key)}

    async def write(self, key: str, **fields) -> ObjectRecord:
        record = self.record(etag=self.randomness.token(16))
        return await put(self, key, msgspec.structs.replace(record, **fields))

    async def update(self, key: str, **fields) -> None:
        entry, current = await self.metadata.lookup("bucket", key, OWNER)
        if current is not None:
            commit_id = self.randomness.token(8)
            record = msgspec.structs.replace(current.record, commit_id=commit_id, **fields)
            await self.metadata.versions.update(entry, current, record)

    async def change_randomly(self, chance: random.Random) -> None:
        key, kind = chance.choice(NAMES), chance.randrange(9)
        entry = await self.metadata.bucket("bucket", OWNER)
        versions = await versions_of(self, key)
        if kind < 3:
            await self.write(key, metadata=(("n", str(chance.random())),))
        elif kind == 3:
            await delete(self, key)
        elif kind == 4:
            await self.update(key, tags=(("t", str(chance.random())),))
        elif kind == 5 and versions:
            await copy(self, key, versions[0].version_id, chance.choice(NAMES))
        elif kind == 6:
            await reencode(self, entry.object_key(key))
        elif entry.record.versioning and versions:
            for version in chance.sample(versions, chance.randint(1, len(versions))):
                await delete_version(self, version.version_id, key)

    async def check_without_history(self) -> None:
        """Drop the history, as expiry does, and check that exactly the unused blobs are freed."""
        for family in keys.HISTORY_RECORD_PREFIXES:
            for kv in await self.under(family):
                entry = decode_past_object(kv)
                writes: list[Operation] = [DeleteRange(kv.key)]
                if entry is not None and not entry.record.delete_marker:
                    writes += blob_groups.release_blob_group_writes(kv.key, entry.record, 1)
                await self.memory.txn(Txn((), tuple(writes)))
        await check_invariants(self)


@pytest.mark.parametrize("versioning", ["", ENABLED, SUSPENDED])
@pytest.mark.parametrize("seed", range(3))
@in_event_loop
async def test_rewinds_and_their_undoing_restore_the_earlier_state(versioning, seed, monkeypatch):
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 7)
    store, chance = await Store(seed).open(), random.Random(seed)
    states = []
    for step in range(4):
        if step == 1 and versioning:
            await set_state(store.metadata, ENABLED)
        if step == 2 and versioning:
            await set_state(store.metadata, versioning)
        for _ in range(12):
            await store.change_randomly(chance)
        if step % 2:
            await store.settle()
        states.append((store.now_us(), await store.contents(), await store.version_ids()))
    for time_us, contents, version_ids in chance.sample(states, 3):
        before, ids_before = await store.contents(), await store.version_ids()
        preview = await store.service.preview("bucket", RewindRequest(time_us=time_us), "")
        started = await store.service.start("bucket", RewindRequest(time_us=time_us))
        store.faulty.lost_responses = 0.3
        done = await store.finish(started)
        store.faulty.lost_responses = 0.0
        assert await store.contents() == contents
        assert (done.totals.restored, done.totals.deleted, done.totals.kept) == (
            preview.totals.restored,
            preview.totals.deleted,
            0,
        )
        if versioning:
            assert await store.version_ids() >= version_ids | ids_before
        if chance.random() < 0.5:
            await store.rewind(snapshot=done.undo_snapshot)
            assert await store.contents() == before
    await store.check_without_history()


@pytest.mark.parametrize("versioning", ["", ENABLED])
@in_event_loop
async def test_snapshots_are_restored_after_the_history_around_them_has_expired(versioning):
    store, chance, states = await Store().open(versioning), random.Random(1), {}
    for name in ("first", "second", "third"):
        for _ in range(15):
            await store.change_randomly(chance)
        await store.snapshot(name)
        states[name] = await store.contents()
        await store.settle(KEEP_SECONDS / 2)
    for name in ("second", "first", "third"):
        await store.settle(2 * KEEP_SECONDS)
        assert (await store.head()).first_number
        await store.rewind(snapshot=name)
        assert await store.contents() == states[name]


@in_event_loop
async def test_nothing_expires_that_a_running_rewind_needs():
    store = await Store().open()
    await store.write("a")
    expected, then = await store.contents(), store.now_us()
    await delete(store, "a")
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    await store.settle(2 * KEEP_SECONDS)
    await store.finish(started)
    assert await store.contents() == expected
    await store.settle(2 * KEEP_SECONDS)
    with pytest.raises(AdminError, match="begins at"):
        await store.rewind(time_us=then)


@in_event_loop
async def test_rewinds_neither_run_nor_are_forgotten_while_the_metadata_is_rebuilt():
    """A rebuild replays old changes, so it brings back rewinds that have long been cancelled."""
    store = await Store().open()
    then = store.now_us()
    ended = await store.rewind(time_us=then)
    await store.write("a")
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    rebuild = MetadataRebuiltRecord(running=True, incarnation=2)
    await store.memory.txn(Txn((), (Put(keys.METADATA_REBUILT, encode(rebuild)),)))
    rewinder = store.rewinder()
    await rewinder.work()
    assert list(await store.contents()) == ["a"]

    (bucket,) = await store.under(keys.BUCKETS)
    await store.memory.txn(Txn((), (DeleteRange(bucket.key),)))  # not restored yet
    store.clock.seconds += 100
    await rewinder.work()
    finished = encode(msgspec.structs.replace(rebuild, running=False))
    await store.memory.txn(
        Txn((), (Put(bucket.key, bucket.value), Put(keys.METADATA_REBUILT, finished)))
    )
    assert await store.service.rewind("bucket", ended.id) == ended
    assert (await store.finish(started)).totals.deleted == 1


@in_event_loop
async def test_waiting_is_reported_and_damaged_records_do_not_block_the_next_rewind(monkeypatch):
    store = await Store().open()
    then = store.now_us()
    await store.write("a")
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    with monkeypatch.context() as patch:
        patch.setattr(changes, "PENDING_TRANSACTIONS_MAX", 1)
        await store.write("b")
        await store.rewinder().work()
    assert "not numbered" in (await store.service.rewind("bucket", started.id)).error
    for family in (keys.RUNNING_REWINDS, keys.PENDING_CHANGES):
        await store.memory.txn(Txn((), (Put((await store.under(family))[0].key, b"damaged"),)))
    await store.rewinder().work()
    failed = await store.rewind(time_us=then)
    assert (failed.state, "damaged" in failed.error) == ("failed", True)


@in_event_loop
async def test_a_rewind_keeps_times_and_blobs_and_a_second_one_changes_nothing():
    store = await Store().open()
    original, then = await store.write("a", tags=(("t", "1"),)), store.now_us()
    await store.write("a")
    await store.write("new")
    assert (await store.rewind(time_us=then)).totals == RewindTotals(1, 3, deleted=1)
    (restored,) = (await store.objects()).values()
    assert restored == msgspec.structs.replace(original, commit_id=restored.commit_id)
    assert (await store.rewind(time_us=then)).totals == RewindTotals()


@pytest.mark.parametrize("scanned_max", [1, 5000])
@in_event_loop
async def test_a_prefix_or_key_limits_the_rewind(scanned_max, monkeypatch):
    monkeypatch.setattr(rewind_walk, "SCAN_ENTRIES_MAX", scanned_max)
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 2)
    monkeypatch.setattr(rewinds, "PREVIEW_CHANGES_PER_PAGE", 1)
    store = await Store().open()
    for name in NAMES:
        await store.write(name)
    then = store.now_us()
    for name in NAMES:
        await store.write(name)
        await delete(store, name)
    assert await store.preview(time_us=then, prefix="a/") == [
        ("a/b", "restore"),
        ("a/c", "restore"),
    ]
    assert not await store.objects()
    assert (await store.rewind(time_us=then, prefix="a/")).totals.restored == 2
    await store.rewind(time_us=then, key="a")
    assert list(await store.objects()) == ["a", "a/b", "a/c"]


@pytest.mark.parametrize("versioning", ["", ENABLED])
@in_event_loop
async def test_what_a_client_writes_after_the_start_is_kept(versioning):
    store = await Store().open(versioning)
    for name in "abc":
        await store.write(name)
    expected, then = await store.contents(), store.now_us()
    for name in "abc":
        await delete(store, name)
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    expected["a"] = ((await store.write("a")).etag, (), ())

    async def write_and_delete():
        """Change a key between the rewind's read and its commit, and leave it as it was."""
        await store.write("b")
        await delete(store, "b")

    store.before_next_transaction(write_and_delete)
    assert (await store.finish(started)).totals == RewindTotals(1, 3, kept=2)
    del expected["b"]
    assert await store.contents() == expected


@in_event_loop
async def test_many_keys_share_a_transaction_and_copies_of_one_object_are_deleted():
    store = await Store().open()
    for number in range(60):
        await store.write(f"old/{number}")
    expected, then = await store.contents(), store.now_us()
    for number in range(59):
        await delete(store, f"old/{number}")
    for number in range(3):
        await copy(store, "old/59", b"", f"copy/{number}")
    store.faulty.transactions.clear()
    await store.rewind(time_us=then)
    assert await store.contents() == expected
    assert len(store.faulty.transactions) < 10
    await store.check_without_history()


@in_event_loop
async def test_deleted_versions_return_under_their_ids_with_their_locks():
    store = await Store().open(ENABLED)
    await store.write("a", retention=(COMPLIANCE, 5))
    await delete(store, "a")
    for _ in range(40):
        await store.write("a")
    versions, then = await versions_of(store, "a"), store.now_us()
    await store.write("a")
    for version in await versions_of(store, "a"):
        await delete_version(store, version.version_id, "a")
    assert (await store.rewind(time_us=then)).totals == RewindTotals(1, 3, versions=41)
    assert [(v.version_id, v.modified_ms, v.retention) for v in await versions_of(store, "a")] == [
        (v.version_id, v.modified_ms, v.retention) for v in versions
    ]


@pytest.mark.parametrize("machine_ms", [0, 1 << 41])
@in_event_loop
async def test_locks_are_never_weakened_and_new_versions_get_the_default(monkeypatch, machine_ms):
    store = await Store().open(ENABLED, object_lock=True, lock_default=(COMPLIANCE, 1, "Days"))
    await store.write("a")
    await store.write("b")
    then = store.now_us()
    await store.update("a", legal_hold=True, tags=(("t", "1"),))
    locked = await store.write("b", legal_hold=True)
    monkeypatch.setattr(store.clock, "machine_ms", lambda: machine_ms)
    await store.rewind(time_us=then)
    (a,), (restored, kept, _) = await versions_of(store, "a"), await versions_of(store, "b")
    assert (a.legal_hold, a.tags) == (True, ())
    assert (kept.version_id, kept.legal_hold) == (locked.version_id, True)
    assert restored.retention == (COMPLIANCE, max(restored.modified_ms, machine_ms) + DAY * 1000)


@in_event_loop
async def test_a_rewind_queues_events_and_replication():
    events = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:ObjectTagging:*")
    rule = NotificationRule(id="n", kind="Queue", arn="arn:aws:sqs:::hook", events=events)
    store = await Store().open(ENABLED)
    await store.write("a")
    await store.write("b")
    then = store.now_us()
    await delete(store, "a")
    await store.update("b", tags=(("t", "1"),))
    await store.write("c")
    await store.change(
        notifications=pack_notifications((rule,)),
        replication=pack_replication(Replication(role="", rules=(RULE,))),
    )
    await store.rewind(time_us=then)
    queued = [decode(EventRecord, kv.value) for kv in await store.under(keys.EVENTS)]
    assert sorted((each.key, each.event) for each in queued) == [
        ("a", "ObjectCreated:Copy"),
        ("b", "ObjectTagging:Put"),
        ("c", "ObjectRemoved:DeleteMarkerCreated"),
    ]
    tasks = [decode(ReplicationTask, kv.value) for kv in await store.under(keys.REPLICATIONS)]
    assert {each.version_id for each in tasks} == {
        (await versions_of(store, name))[0].version_id for name in "ac"
    }


@in_event_loop
async def test_a_rewind_of_both_tags_and_acl_queues_both_events():
    events = ("s3:ObjectAcl:Put", "s3:ObjectTagging:*")
    rule = NotificationRule(id="n", kind="Queue", arn="arn:aws:sqs:::hook", events=events)
    store, names = await Store().open(), [f"{number:02}" for number in range(70)]
    for name in names:
        await store.write(name)
    then = store.now_us()
    for name in names:
        await store.update(name, tags=(("t", "1"),), acl=(("AllUsers", "READ"),))
    await store.change(notifications=pack_notifications((rule,)))
    await store.rewind(time_us=then)
    queued = [decode(EventRecord, kv.value) for kv in await store.under(keys.EVENTS)]
    assert sorted((each.key, each.event) for each in queued) == [
        (name, event) for name in names for event in ("ObjectAcl:Put", "ObjectTagging:Put")
    ]


@in_event_loop
async def test_objects_beyond_a_quota_are_counted_and_restored_by_the_next_rewind():
    store = await Store().open()
    for name in "abc":
        await store.write(name)
    then = store.now_us()
    for name in "abc":
        await delete(store, name)
    await set_bucket_quota(store.metadata, "bucket", Quota(objects_max=2))
    store.metadata.start()
    try:
        await store.metadata.quotas.mirror.wait_loaded(5)
        assert (await store.rewind(time_us=then)).totals == RewindTotals(2, 6, over_quota=1)
    finally:
        await store.metadata.close()
    store.metadata = store.gateway()
    assert (await store.rewind(time_us=then)).totals == RewindTotals(1, 3)


@pytest.mark.parametrize("versioning", ["", ENABLED])
@in_event_loop
async def test_another_bucket_receives_private_copies_and_keeps_its_objects(
    versioning, monkeypatch
):
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 2)
    store = await Store().open(ENABLED)
    await store.metadata.create_bucket("other", OWNER, "us-east-1")
    await store.change("other", versioning=versioning)
    await store.write("a")
    await store.rewind(time_us=store.now_us(), into="other")
    theirs = await store.contents("other")
    for name in NAMES:
        await store.write(name, acl=(("someone", "READ"),), legal_hold=name == "c")
    expected, then = await store.contents(), store.now_us()
    await delete(store, "b")
    await store.write("later")
    source = await store.objects()
    done = await store.rewind(time_us=then, into="other")
    assert (done.totals, done.undo_snapshot) == (RewindTotals(5, 15, kept=1), "")
    assert await store.contents("other") == expected | theirs
    assert await store.objects() == source
    for record in (await store.objects("other")).values():
        assert (record.acl, record.legal_hold) == (None, False)
        assert bool(record.version_id) == bool(versioning)
    await store.check_without_history()


@in_event_loop
async def test_purged_and_damaged_states_are_not_restored():
    store = await Store().open()
    await store.write("a")
    await store.write("b")
    then = store.now_us()
    await store.write("a")
    await store.write("b")
    _, a, _, b = await store.under(keys.PAST_OBJECTS)
    await store.memory.txn(Txn((), (Put(a.key, PURGED), Put(b.key, b"damaged"))))
    before = await store.objects()
    assert (await store.rewind(time_us=then)).totals == RewindTotals(damaged=1)
    assert await store.objects() == before


@in_event_loop
async def test_a_public_acl_is_not_restored_into_a_bucket_that_blocks_them():
    store = await Store().open()
    await store.write("a", acl=((ALL_USERS, "READ"),))
    then = store.now_us()
    await delete(store, "a")
    await store.change(public_access_block=(True, False, False, False))
    await store.rewind(time_us=then)
    assert (await store.objects())["a"].acl is None


@pytest.mark.parametrize("is_blocked", [False, True])
@in_event_loop
async def test_no_version_comes_back_public_into_a_bucket_that_blocks_public_acls(is_blocked):
    store, public = await Store().open(ENABLED), ((ALL_USERS, "READ"),)
    written = [await store.write("a", acl=public) for _ in range(3)]
    then = store.now_us()
    for version in written:
        await delete_version(store, version.version_id, "a")
    await store.change(public_access_block=(is_blocked, False, False, False))
    await store.rewind(time_us=then)
    assert [each.acl for each in await versions_of(store, "a")] == [
        None if is_blocked else public
    ] * 3


@in_event_loop
async def test_a_restored_object_of_reduced_width_is_queued_for_re_encoding():
    store = await Store().open()
    record = store.record()
    assert record.data is not None
    narrow = msgspec.structs.replace(record.data, k=2, size_bytes=1 << 20)
    await put(store, "narrow", msgspec.structs.replace(record, data=narrow))
    listed = store.record()  # its parts may be narrow, although its manifest is not
    listed = msgspec.structs.replace(listed, data=None, manifest=listed.data)
    entry = await store.metadata.buckets.read_unchecked("bucket")
    await store.metadata.commits.commit(entry, entry.object_key("listed"), listed, new_group=True)
    await store.write("small")
    then = store.now_us()
    for name in await store.objects():
        await delete(store, name)
    await store.rewind(time_us=then)
    assert [kv.key[-8:] for kv in await store.under(keys.REDUCED_WIDTH)] == [
        b"listed" + keys.KEY_TERMINATOR,
        b"narrow" + keys.KEY_TERMINATOR,
    ]


@in_event_loop
async def test_a_cancelled_rewind_writes_nothing_more_and_only_one_runs_at_a_time():
    store = await Store().open()
    then = store.now_us()
    await store.write("a")
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    assert await store.service.start("bucket", RewindRequest(time_us=then)) == started
    with pytest.raises(AdminError, match="is running"):
        await store.service.start("bucket", RewindRequest(time_us=then + 1))
    store.before_next_transaction(lambda: store.service.cancel("bucket", started.id))
    assert (await store.finish(started)).state == "cancelled"
    assert list(await store.objects()) == ["a"]


@in_event_loop
async def test_a_rewind_fails_if_its_destination_is_deleted():
    store = await Store().open()
    await store.metadata.create_bucket("other", OWNER, "us-east-1")
    started = await store.service.start(
        "bucket", RewindRequest(time_us=store.now_us(), into="other")
    )
    await store.metadata.delete_bucket("other", OWNER)
    done = await store.finish(started)
    assert (done.state, done.error) == ("failed", "there is no bucket 'other'")


@in_event_loop
async def test_old_rewinds_are_forgotten_with_their_snapshots(monkeypatch):
    monkeypatch.setattr(rewind, "ENDED_REWINDS_MAX", 2)
    store = await Store().open()
    history, entry = store.metadata.bucket_history, await store.metadata.bucket("bucket", OWNER)
    await history.create_snapshot("bucket", "before-rewind-2")
    names = [(await store.rewind(time_us=store.now_us())).undo_snapshot for _ in range(3)]
    await store.rewinder().delete_old_rewinds()
    assert [one.name for one in await history.list_snapshots(entry)][1:] == names[1:]
    store.advance(KEEP_SECONDS)
    await store.rewinder().delete_old_rewinds()
    assert [one.name for one in await history.list_snapshots(entry)] == ["before-rewind-2"]
    assert await store.service.rewinds("bucket") == []


@pytest.mark.parametrize("target", ["null", "named", "deleted"])
@in_event_loop
async def test_a_rewind_over_a_damaged_record_keeps_each_older_version_once(target):
    store = await Store().open()
    written, times = {}, {}
    for name in ("null", "named", "deleted"):
        written[name] = await store.write("k")
        times[name] = store.now_us()
        await set_state(store.metadata, ENABLED)
    await store.write("k")
    await delete_version(store, written["deleted"].version_id)
    await damage_current(store)

    await store.rewind(time_us=times[target])

    await delete_damaged_version(store)
    current, *older = await versions_of(store)
    assert current.etag == written[target].etag
    if target != "deleted":
        del written["deleted"]
    assert [each.version_id for each in older] == [each.version_id for each in written.values()][
        ::-1
    ]
