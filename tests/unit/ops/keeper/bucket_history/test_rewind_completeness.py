"""A rewind restores everything that it can, and reports exactly the rest."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from gateway.domain.quotas import Quota
from gateway.domain.replication import Replication
from gateway.metadata import keys
from gateway.metadata.buckets.replication import pack_replication
from gateway.metadata.limit_changes import set_bucket_quota
from gateway.metadata.records import encode
from ops.admin.bucket_history import rewinds
from ops.admin.bucket_history.models import RewindRequest, RewindTotals, SkippedKey
from ops.keeper.bucket_history import rewind_walk
from ops.keeper.bucket_history.purge import purge_key
from placement.metastore.etcd.write_limit import WriteLimit, adds_data
from placement.metastore.interface import Put, Txn
from placement.metastore.sqlite.reserve import may_free_space
from placement.runtime.clock import SystemClock
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    SUSPENDED,
    delete,
    delete_version,
    set_state,
    versions_of,
)
from tests.unit.ops.keeper.bucket_history.test_rewind import Store, in_event_loop


@pytest.mark.parametrize("objects_max", [2, 3])
@in_event_loop
async def test_space_is_freed_first_and_the_dry_run_applies_the_quota(objects_max, monkeypatch):
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 1)
    monkeypatch.setattr(rewinds, "PREVIEW_CHANGES_PER_PAGE", 1)
    store = await Store().open()
    for name in "abc":
        await store.write(name)
    then = store.now_us()
    for name in "abc":
        await delete(store, name)
    await set_bucket_quota(store.metadata, "bucket", Quota(objects_max=objects_max))
    store.metadata.start()
    try:
        await store.metadata.quotas.mirror.wait_loaded(5)
        for name in "xy":
            await store.write(name)
        planned = await store.preview(time_us=then)
        done = await store.rewind(time_us=then)
    finally:
        await store.metadata.close()
    assert list(await store.objects()) == list("abc"[:objects_max])
    assert done.totals == RewindTotals(objects_max, 3 * objects_max, 2, over_quota=3 - objects_max)
    assert done.skipped == tuple(SkippedKey(*each) for each in planned if "over_quota" in each)
    assert (len(planned), done.is_complete) == (5, objects_max == 3)


@in_event_loop
async def test_a_replaced_null_version_returns_under_a_new_id():
    store = await Store().open()
    null = await store.write("k")
    await set_state(store.metadata, ENABLED)
    await store.write("k")
    then = store.now_us()
    await set_state(store.metadata, SUSPENDED)
    await store.write("k")
    assert (await store.rewind(time_us=then)).totals.versions == 1
    assert (await versions_of(store))[-1].etag == null.etag
    assert (await store.rewind(time_us=then)).totals == RewindTotals()
    await store.check_without_history()


@pytest.mark.parametrize("taken", [1, 2])
@in_event_loop
async def test_a_version_whose_id_was_reused_returns_or_is_named(taken):
    store = await Store().open(ENABLED)
    lost = await store.write("k")
    await store.write("k")
    then = store.now_us()
    await delete_version(store, lost.version_id)
    for order in range(lost.order, lost.order - taken, -1):
        forged = encode(replace(lost, etag=bytes(16), order=order))
        key = keys.version(store.entry.object_key("k"), order)
        await store.memory.txn(Txn((), (Put(key, forged),)))
    done = await store.rewind(time_us=then)
    is_back = lost.etag in [each.etag for each in await versions_of(store)]
    assert is_back == done.is_complete == (taken == 1)
    assert done.skipped == (() if is_back else (SkippedKey("k", "conflict"),))
    await purge_key(store.metadata, "bucket", "k")
    assert not (await store.service.rewind("bucket", done.id)).skipped


@pytest.mark.parametrize("original", ["none", "kept", "deleted"])
@in_event_loop
async def test_replicas_get_a_version_newer_than_the_one_that_was_deleted_here(original):
    replication = pack_replication(Replication(role="", rules=(RULE,)))
    store = await Store().open(ENABLED, replication=replication)
    good = [] if original == "none" else [await store.write("k")]
    expected, ids, then = await store.contents(), [each.version_id for each in good], store.now_us()
    bad = await store.write("k")
    for version in (bad, *(good if original == "deleted" else ())):
        await delete_version(store, version.version_id)
    preview = await store.service.preview("bucket", RewindRequest(time_us=then), "")
    assert (await store.rewind(time_us=then)).totals == preview.totals
    current, *older = await versions_of(store)
    assert (current.order > bad.order, current.replication) == (True, "PENDING")
    assert (await store.contents(), [each.version_id for each in older]) == (expected, ids)
    assert (await store.rewind(time_us=then)).totals == RewindTotals()


@in_event_loop
async def test_a_clients_delete_is_not_counted():
    store = await Store().open()
    then = store.now_us()
    await store.write("k")
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    await delete(store)
    assert (await store.finish(started)).totals == RewindTotals()


@in_event_loop
async def test_a_change_that_was_lost_to_damage_is_counted():
    store = await Store().open()
    then = store.now_us()
    await store.write("k")
    (pending,) = await store.under(keys.PENDING_CHANGES)
    await store.memory.txn(Txn((), (Put(pending.key, b"damaged"),)))
    await store.settle()
    assert await store.preview(time_us=then) == [("", "damaged")]
    assert not (await store.rewind(time_us=then)).is_complete


@in_event_loop
async def test_full_metadata_stores_admit_every_transaction_of_a_rewind():
    store = await Store().open(ENABLED)
    await store.write("k")
    then = store.now_us()
    await store.update("k", tags=(("a", "b"),))
    store.faulty.transactions.clear()
    assert (await store.rewind(time_us=then)).totals.restored == 1
    for txn in store.faulty.transactions:
        assert may_free_space(txn)
        assert not adds_data(txn, (keys.OBJECTS, keys.VERSIONS, keys.UPLOADS, keys.PARTS))


@in_event_loop
async def test_a_time_is_not_trusted_in_a_history_with_future_dates():
    store = await Store().open()
    await store.skewed_gateway(2 * 86_400).bucket_history.create_snapshot("bucket", "ahead")
    assert not (await store.rewind(time_us=store.now_us())).is_complete
    assert (await store.rewind(snapshot="ahead")).is_complete


@in_event_loop
async def test_a_copy_into_another_bucket_passes_newer_keys_in_bounded_steps(monkeypatch):
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 1)
    store = await Store().open()
    await store.metadata.create_bucket("other", OWNER, "us-east-1")
    await store.write("z")
    request = RewindRequest(time_us=store.now_us(), into="other")
    for number in range(40):
        await store.write(str(number))
    started = await store.service.start("bucket", request)
    assert await store.rewinder().work(), "one step must not read them all"
    await store.finish(started)
    assert list(await store.objects("other")) == ["z"]


@pytest.mark.parametrize("newer_keys", ["", "b"])
@in_event_loop
async def test_a_rewind_leaves_half_of_etcds_reserve_to_deletes(newer_keys, monkeypatch):
    store = await Store().open()
    await store.write("a")
    then = store.now_us()
    await delete(store, "a")
    for key in newer_keys:  # the rewind deletes these in the transaction that restores "a"
        await store.write(key)
    member = Mock(quota_bytes=1000, in_use_bytes=900)
    maintenance = Mock(statuses=AsyncMock(return_value=[member]))
    limit = WriteLimit(maintenance, (keys.OBJECTS, keys.PARTS), SystemClock())
    send = store.faulty.txn

    async def send_if_admitted(txn):
        await limit._refresh_headroom()
        limit.admit(txn)
        return await send(txn)

    monkeypatch.setattr(store.faulty, "txn", send_if_admitted)
    started = await store.service.start("bucket", RewindRequest(time_us=then))
    await store.rewinder().work()
    assert "quota" in (await store.service.rewind("bucket", started.id)).error
    member.in_use_bytes = 800
    assert (await store.finish(started)).totals.restored == 1
    member.in_use_bytes = 900
    await delete(store, "a")
    await limit.close()
