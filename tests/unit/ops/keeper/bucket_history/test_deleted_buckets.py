"""Buckets with the store's default history can be deleted and undeleted, and their cost is bounded."""

import random

import msgspec
import pytest

from gateway.domain.notifications import EventCause
from gateway.domain.quotas import Quota
from gateway.domain.replication import Replication
from gateway.metadata import errors, keys
from gateway.metadata.buckets import buckets
from gateway.metadata.buckets.replication import pack_replication
from gateway.metadata.limit_changes import change_settings, set_bucket_quota
from gateway.metadata.records import encode
from ops.admin.bucket_history import final_deletes
from ops.admin.bucket_history.deleted_buckets import DeletedBucketService, UndeletedBucket
from ops.admin.bucket_history.models import RewindRequest
from ops.admin.bucket_history.rewinds import RewindService
from ops.admin.errors import AdminError
from ops.keeper.buckets.accounting import BucketAccounting
from ops.trends.sizes import SizeSample, SizeTrend
from placement.metastore.interface import Put, Txn
from tests.support.doubles.history_keeper import HISTORY_FAMILIES
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    SUSPENDED,
    delete,
    delete_version,
    put,
    set_state,
    versions_of,
)
from tests.unit.ops.keeper.bucket_history.test_rewind import DAY, Store, in_event_loop
from tests.unit.ops.keeper.bucket_history.test_rewind_by_requester import Client, etags, settings_of

FAMILIES = (
    *HISTORY_FAMILIES,
    keys.BUCKETS,
    keys.OWNED_BUCKETS,
    keys.BLOB_GROUP_REFERENCES,
    b"z/q/",
    b"T/",
)


class DefaultStore(Store):
    async def create(self, versioning: str = "", bucket_id: bytes = b"") -> DefaultStore:
        await self.configure(default_keep_seconds=DAY)
        with pytest.MonkeyPatch.context() as patch:
            await self.metadata.accounts.ensure_root("AKIAROOT", "root-secret")
            if bucket_id:
                patch.setattr(self.randomness, "token", lambda _: bucket_id)
            self.entry = await self.metadata.create_bucket("bucket", OWNER, "us-east-1")
        if versioning:
            await set_state(self.metadata, versioning)
        self.id = self.entry.bucket_id.hex()
        self.service = RewindService(self.metadata, self.clock)
        self.deleted = DeletedBucketService(self.metadata, self.clock)
        await self.settle()  # the keeper finds the new history
        return self

    async def configure(self, **settings) -> None:
        await change_settings(self.metadata, lambda now: msgspec.structs.replace(now, **settings))
        await self.metadata.quotas.mirror.load()
        await self.settle()
        await self.settle()
        await self.metadata.quotas.mirror.load()

    async def fill(self, names: str) -> None:
        for name in names:
            await put(self, name)

    async def remove(self, names: str = "") -> None:
        for name in names:
            await delete(self, name)
        await self.metadata.delete_bucket("bucket", OWNER)

    async def undelete(self, **request) -> UndeletedBucket:
        undeleted = await self.deleted.undelete(self.id, **request)
        await self.run_rewinds()
        return undeleted

    async def run_rewinds(self) -> None:
        while await self.rewinder().work():
            pass

    async def names(self) -> str:
        found = await self.stored(keys.current_objects_prefix(self.entry.bucket_id))
        return b"".join(keys.s3_key_of_record_key(kv.key) for kv in found).decode()


@pytest.mark.parametrize("bucket_id", [b"\xff" * 8, b"/" * 8, b"\x00" * 7 + b"\x01"])
@in_event_loop
async def test_a_deleted_bucket_is_hidden_until_undeleted_and_freed_in_the_end(bucket_id):
    store = await DefaultStore().create(bucket_id=bucket_id)
    await set_bucket_quota(store.metadata, "bucket", Quota(None, 5))
    await store.fill("abc")
    await store.remove("abc")
    await store.settle(DAY / 2)
    await store.history.find_bucket(bucket_id)
    for name in ("bucket", (await store.head()).bucket):
        with pytest.raises(errors.NoSuchBucket):
            await store.metadata.lookup(name, "a", OWNER)
    assert not (await store.undelete()).may_be_incomplete
    assert await store.names() == "abc"
    assert await store.stored(keys.BUCKET_QUOTAS)
    await store.remove("abc")
    store.may_delete = False
    await store.settle(DAY)
    assert (await store.deleted.buckets()).buckets
    store.may_delete = True
    await store.settle(DAY)
    assert await store.stored(*FAMILIES) == []


@in_event_loop
async def test_an_empty_bucket_is_kept_for_the_whole_time():
    store = await DefaultStore().create()
    await store.remove()
    await store.settle(DAY - 60)
    assert (await store.undelete()).rewind_id is None
    await store.remove()
    await store.settle(DAY)
    assert await store.stored(*FAMILIES) == []


@in_event_loop
async def test_only_the_deletes_that_emptied_the_bucket_are_undone(monkeypatch):
    monkeypatch.setattr(final_deletes, "CHANGES_PER_STEP", 2)
    store, other = await DefaultStore().create(), EventCause("", requester="OTHER")
    await store.fill("abcde")
    await delete(store, "a")
    await store.settle(7200)
    await delete(store, "b", cause=other)
    await delete(store, "c")
    await delete(store, "d", cause=other)
    await store.change(tags=(("changed", "meanwhile"),))
    await store.remove("e")
    await store.deleted.undelete(store.id)
    with pytest.raises(errors.BucketIsRewinding):
        await store.remove()
    await put(store, "f")
    await store.run_rewinds()
    assert await store.names() == "bcdef"


@in_event_loop
async def test_versions_that_were_deleted_newest_first_all_come_back(monkeypatch):
    monkeypatch.setattr(final_deletes, "CHANGES_PER_STEP", 1)
    store = await DefaultStore().create(ENABLED)
    written = [await put(store) for _ in range(3)]
    before = [kv.key for kv in await store.stored(keys.OBJECTS, keys.VERSIONS)]
    for record in reversed(written):
        await delete_version(store, record.version_id)
    await store.remove()
    await store.undelete()
    assert [kv.key for kv in await store.stored(keys.OBJECTS, keys.VERSIONS)] == before


@in_event_loop
async def test_an_undelete_warns_if_the_first_deletes_have_expired():
    store = await DefaultStore().create()
    await store.fill("ab")
    early_us = store.now_us()
    await delete(store, "a")
    await store.settle(600)
    await store.remove("b")
    await store.settle(DAY - 300)
    for time_us, reason in ((early_us, "begins at"), (1 << 62, "future")):
        with pytest.raises(AdminError, match=reason):
            await store.undelete(time_us=time_us)
    assert (await store.undelete()).may_be_incomplete
    assert await store.names() == "b"


@in_event_loop
async def test_lost_responses_and_duplicates_change_nothing():
    for seed in range(12):
        store = await DefaultStore(seed).create()
        await store.fill("a")
        await delete(store, "a")
        store.faulty.transactions.clear()
        store.faulty.lost_responses = 0.3
        await store.remove()
        await store.deleted.undelete(store.id)
        store.faulty.lost_responses = 0.0
        for txn in store.faulty.transactions:
            assert not (await store.memory.txn(txn)).succeeded
        await store.run_rewinds()
        assert await store.names() == "a"


@pytest.mark.parametrize("has_named_snapshot", [False, True])
@in_event_loop
async def test_only_a_named_snapshot_keeps_a_deleted_bucket_beyond_its_time(has_named_snapshot):
    store = await DefaultStore().create()
    await store.fill("a")
    await store.rewind(time_us=store.now_us())
    if has_named_snapshot:
        await store.snapshot("kept")
    await store.remove("a")
    await store.settle(2 * DAY)
    await store.rewinder().delete_old_rewinds()
    await store.settle()
    if has_named_snapshot:
        await store.undelete()
        await store.rewind(snapshot="kept")
        assert await store.names() == "a"
        await store.remove("a")
        await store.deleted.discard(store.id)
        with pytest.raises(AdminError, match="no deleted bucket"):
            await store.undelete()
        await store.settle()
    assert await store.stored(*FAMILIES) == []


@in_event_loop
async def test_a_live_bucket_cannot_be_discarded():
    store = await DefaultStore().create()
    for bucket_id in (store.id, "00" * 8):
        with pytest.raises(AdminError, match="no deleted bucket"):
            await store.deleted.discard(bucket_id)


@in_event_loop
async def test_accounting_follows_a_new_name_that_it_sees_before_the_deletion():
    store = await DefaultStore().create()
    accounting = BucketAccounting(store.metadata, store.clock, store.randomness)
    record = encode(store.entry.record)
    for changes in ({b"b/bucket": record}, {b"b/another": record, b"b/bucket": None}):
        accounting._bucket_changes.update(changes)
        accounting._apply_bucket_changes()
        assert accounting.progress.buckets == 1


@in_event_loop
async def test_deleted_buckets_count_toward_the_most_that_an_account_may_own(monkeypatch):
    monkeypatch.setattr(buckets, "BUCKETS_OWNED_MAX", 1)
    store = await DefaultStore().create()
    await store.remove()
    with pytest.raises(errors.TooManyDeletedBuckets):
        await store.ready()
    await store.settle(DAY)
    await store.ready()


@pytest.mark.parametrize("limit", [{"history_max_changes": 3}, {"history_max_bytes": 1}, {}])
@in_event_loop
async def test_at_the_limit_only_deletes_and_rewinds_work_until_history_expires(limit):
    store = await DefaultStore().create()
    await store.fill("aab")
    if not limit:
        tiny = SizeTrend(samples=(SizeSample(at_seconds=0, size_bytes=0, capacity_bytes=4),))
        await store.memory.txn(Txn((), (Put(keys.SPACE_TREND, encode(tiny)),)))
    await store.configure(**limit)
    for write in (put(store, "a"), put(store, "c"), store.change(versioning=ENABLED)):
        with pytest.raises(errors.QuotaExceeded):
            await write
    await store.remove("ab")
    await store.configure()
    assert store.metadata.quotas.accounts_at_history_limit
    await store.undelete()
    assert await store.names() == "ab"
    await store.settle(DAY)
    await store.configure()
    await put(store, "c")


@in_event_loop
async def test_at_the_limit_versions_can_be_deleted_but_markers_cannot_pile_up():
    store = await DefaultStore().create(ENABLED)
    written = [await put(store), await put(store)]
    await store.configure(history_max_changes=1)
    marker = await delete(store)
    assert marker is not None
    written.append(marker)
    with pytest.raises(errors.QuotaExceeded):
        await delete(store)
    for record in reversed(written):
        await delete_version(store, record.version_id)
    await store.history.set_retention("bucket", DAY)  # a bucket's own history has no limit
    await put(store)


@in_event_loop
async def test_what_others_wrote_while_the_bucket_was_emptied_comes_back_too():
    store = await DefaultStore().create()
    honest, thief = Client(store, "honest"), Client(store, "thief")
    for name in "abc":
        await honest.put(name)
        await thief.delete(name)
    await store.remove()
    await store.undelete()
    assert await store.names() == "abc"


@in_event_loop
async def test_an_undelete_can_undo_overwrites_and_settings():
    store = await DefaultStore().create()
    then, thief = store.now_us(), Client(store, "thief")
    good = await Client(store, "honest").put("a")
    await thief.configure(acl=(("thief", "READ"),))
    await thief.put("a")
    await thief.delete("a")
    await store.remove()
    await store.undelete(time_us=then, by="thief", with_settings=True)
    assert (await etags(store), (await settings_of(store)).acl) == ({"a": good.etag}, None)


@in_event_loop
async def test_no_rewind_restores_the_replication_of_a_former_name():
    store = await DefaultStore().create(ENABLED)
    await store.change(replication=pack_replication(Replication(role="", rules=(RULE,))))
    request = RewindRequest(time_us=store.now_us(), with_settings=True)
    await store.change(tags=(("a", "b"),))
    await store.remove()
    await store.undelete(name="other")
    assert (await store.service.start("other", request)).settings.restored == ("tags",)


@in_event_loop
async def test_a_bucket_can_be_closed_but_not_opened_at_the_limit():
    store = await DefaultStore().create()
    await store.fill("ab")
    await store.configure(history_max_changes=1)
    await store.change(public_access_block=(True,) * 4)
    with pytest.raises(errors.QuotaExceeded):
        await store.change(public_access_block=None)


@pytest.mark.parametrize("versioning", ["", ENABLED, SUSPENDED])
@pytest.mark.parametrize(
    ("steps", "restored", "others"),
    [
        ("+a +b -a -b .. +c -c", "abc", 0),
        ("+a +b +c -a +b -b -c", "abc", 0),
        ("+a +b +c -A -B .. -c", "abc", 0),
        ("+a -a .. +B +C +D -b -c -d", "abcd", 0),
        ("+a +x -x +y -y .. +z -z -a", "az", 2),
        ("+a -a +a .. -a", "a", 0),
    ],
)
@in_event_loop
async def test_writes_and_other_deleters_do_not_hide_deletes(versioning, steps, restored, others):
    """A capital letter stands for a second client's change, and dots for a pause."""
    store, written = await DefaultStore().create(versioning), {}
    for sign, name in steps.split():
        client, key = Client(store, "second" if name.isupper() else "first"), name.lower()
        if sign == ".":
            await store.settle(600)
        elif sign == "+":
            written[key] = (await client.put(key)).etag
        else:
            await client.delete(key)
    for key in written:
        for version in await versions_of(store, key):
            await client.delete_version(key, version)
    await store.remove()
    assert (await store.undelete()).other_deletes == others
    assert await etags(store) == {key: written[key] for key in restored}


@pytest.mark.parametrize("versioning", ["", ENABLED])
@pytest.mark.parametrize("has_thief_deleted", [False, True])
@in_event_loop
async def test_what_a_rewind_removed_does_not_return(versioning, has_thief_deleted):
    store = await DefaultStore().create(versioning)
    honest, thief = Client(store, "honest"), Client(store, "thief")
    good = {key: (await honest.put(key)).etag for key in "ab"}
    then = store.now_us()
    await thief.put("t")
    if has_thief_deleted:
        await thief.delete("a")
    await store.rewind(time_us=then)
    await store.settle(1800)
    for key in "abt":
        for version in await versions_of(store, key):
            await honest.delete_version(key, version)
        if not versioning and key in good:
            await honest.delete(key)
    await store.remove()
    assert (await store.undelete()).other_deletes == 0
    assert await etags(store) == good


@in_event_loop
async def test_changes_that_expire_during_an_undelete_do_not_fail_it(monkeypatch):
    store = await DefaultStore().create()
    await store.fill("ab")
    await delete(store, "a")
    await store.settle(600)
    await store.remove("b")
    await store.settle()
    changes = store.metadata.bucket_changes

    async def expire_first(entry):
        monkeypatch.undo()
        await store.settle(DAY - 300)
        return await changes.end(entry)

    monkeypatch.setattr(changes, "end", expire_first)
    assert (await store.undelete()).may_be_incomplete
    assert await store.names() == "b"


@pytest.mark.parametrize("versioning", ["", ENABLED])
@pytest.mark.parametrize("seed", range(8))
@in_event_loop
async def test_undoing_all_deletes_keeps_what_a_rewind_did(versioning, seed):
    store, chance = await DefaultStore().create(versioning), random.Random(seed)
    client = Client(store, "client")
    await client.put("a")
    then = store.now_us()
    for key in chance.choices("ab", k=10):
        written = await client.put(key)
        if chance.random() < 0.5:
            await (client.delete_version(key, written) if versioning else client.delete(key))
    for key in "ab":
        await client.put(key)
    await store.rewind(time_us=then)
    expected = await etags(store)
    await client.delete("a")
    await store.rewind(time_us=then, by="ostraka/deletes")
    assert await etags(store) == expected
