"""Rewinds recognize a write although transitions have given its records different blob groups."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from gateway.domain.versions import RANDOM_SIZE_BYTES, make_version_id
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format.history_records import decode_past_object
from gateway.metadata.records import encode
from gateway.metadata.rewind.rules import DeletedVersion
from ops.admin.bucket_history.models import RewindTotals
from placement.errors import OutcomeUnknown
from placement.metastore.interface import Put, Txn
from tests.support.doubles.versioned_bucket import ENABLED, SUSPENDED, delete_version, put
from tests.unit.ops.keeper.bucket_history.test_rewind import Store, in_event_loop
from tests.unit.ops.keeper.bucket_history.test_rewind_by_requester import etags, open_store


async def move_each_record(store):
    for kv in await store.stored(keys.OBJECTS, keys.VERSIONS, *keys.HISTORY_RECORD_PREFIXES):
        if (found := decode_past_object(kv)) and found.record.data:
            copy = store.record()
            moved = replace(
                found.record, group=copy.group, data=copy.data, commit_id=copy.commit_id
            )
            await store.memory.txn(Txn((), (Put(kv.key, encode(moved)),)))


@pytest.mark.parametrize("versioning", ["", ENABLED, SUSPENDED])
@pytest.mark.parametrize("by", ["", "thief"])
@in_event_loop
async def test_a_rewind_can_be_repeated_undone_and_redone_between_moves(versioning, by):
    store, honest, thief = await open_store(versioning)
    good, then = await honest.put("a"), store.now_us()
    await thief.put("a")
    done = await store.rewind(time_us=then, by=by)
    await move_each_record(store)
    if versioning and not by:  # without shared blobs, the new version is no proven copy
        assert (await store.rewind(time_us=then)).totals.restored == 1
    assert (await store.rewind(time_us=then, by=by)).totals == RewindTotals()
    await store.rewind(snapshot=done.undo_snapshot)
    await move_each_record(store)
    await store.rewind(time_us=then, by=by)
    assert await etags(store) == {"a": good.etag}


@in_event_loop
async def test_a_write_of_the_same_data_in_another_class_is_undone():
    store, honest, _ = await open_store(ENABLED)
    good, then = await honest.put("a"), store.now_us()
    await put(store, "a", replace(store.record(good.etag), storage_class="REDUCED_REDUNDANCY"))
    await store.rewind(time_us=then)
    assert not (await store.objects())["a"].storage_class


@pytest.mark.parametrize("by", ["", "thief"])
@in_event_loop
async def test_other_data_with_the_same_md5_is_undone(by, monkeypatch):
    store, honest, thief = await open_store(ENABLED)
    good, then = await honest.put("a"), store.now_us()
    colliding = store.record(good.etag)
    monkeypatch.setattr(store, "record", lambda *_, **__: colliding)
    await thief.put("a")
    await store.rewind(time_us=then, by=by)
    assert (await store.objects())["a"].data == good.data != colliding.data


def test_a_version_that_came_back_under_another_id_is_recognized():
    record = replace(Store().record(), order=5)

    def is_restored(deleted, version_id):
        found = ObjectEntry(b"key", replace(record, version_id=version_id), 2)
        return DeletedVersion(ObjectEntry(b"key", deleted, 1), {5: found}).is_restored

    new_id = DeletedVersion(ObjectEntry(b"key", record, 1), {}).fallback_version_id(5)
    released_id = make_version_id(5, sha256(record.group).digest()[:RANDOM_SIZE_BYTES])
    assert is_restored(replace(record, group=b"moved"), new_id)
    assert is_restored(record, released_id)
    assert not is_restored(replace(record, modified_ms=1), new_id)


@in_event_loop
async def test_a_lost_delete_is_repeated_after_an_update_and_a_move():
    store, honest, _ = await open_store(SUSPENDED)
    await honest.put("a")

    async def change_and_lose_request():
        await move_each_record(store)
        raise OutcomeUnknown("the request was lost")

    store.before_next_transaction(change_and_lose_request)
    await delete_version(store, b"", "a")
    assert not await store.objects()
