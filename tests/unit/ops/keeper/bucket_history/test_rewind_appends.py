"""To a rewind and to the summary of changes, an append continues its object."""

import pytest

from ops.admin.bucket_history.activity import Burst, count_changes
from ops.admin.bucket_history.models import RewindRequest, RewindTotals, SkippedKey
from tests.support.doubles.versioned_bucket import ENABLED, SUSPENDED
from tests.unit.ops.keeper.bucket_history.test_rewind import in_event_loop
from tests.unit.ops.keeper.bucket_history.test_rewind_by_requester import Client, etags, open_store

NAMED = (SkippedKey("log", "appended"),)
with_any_versioning = pytest.mark.parametrize("versioning", ["", ENABLED, SUSPENDED])


@with_any_versioning
@pytest.mark.parametrize(
    "steps",
    [
        "thief.put honest.append honest.append",
        "thief.append honest.append",
        "thief.delete honest.put honest.append",
        "honest.append thief.delete honest.put",
    ],
)
@in_event_loop
async def test_a_damaged_log_is_named_until_it_is_restored(versioning, steps):
    store, honest, _ = await open_store(versioning)
    await honest.put("log")
    request = {"time_us": store.now_us(), "by": "thief"}
    for name, action in (step.split(".") for step in steps.split()):
        last = await getattr(Client(store, name), action)("log")
    assert ("log", "appended") in await store.preview(**request)
    done = await store.rewind(**request)
    assert (done.outcome, done.skipped) == ("incomplete", NAMED)
    assert await etags(store) == {"log": last.etag}
    repair = await store.rewind(time_us=request["time_us"], key="log")
    await honest.append("log")
    assert (await store.rewind(**request)).is_complete
    await store.rewind(snapshot=repair.undo_snapshot)
    assert (await store.rewind(**request)).skipped == NAMED


@with_any_versioning
@in_event_loop
async def test_the_acl_is_restored_on_the_appended_object(versioning):
    store, honest, thief = await open_store(versioning)
    await honest.put("log")
    then, tags = store.now_us(), (("scanned", "yes"),)
    await thief.update("log", acl=(("thief", "READ"),))
    await honest.append("log")
    await honest.update("log", tags=tags)
    for restored in (1, 0):
        last = await honest.append("log")
        done = await store.rewind(time_us=then, by="thief")
        (log,) = (await store.objects()).values()
        assert (done.is_complete, done.totals.restored) == (True, restored)
        assert (log.etag, log.tags, log.acl) == (last.etag, tags, None)


@in_event_loop
async def test_an_append_just_before_the_commit_of_the_rewind_is_named():
    store, honest, thief = await open_store()
    then = store.now_us()
    await thief.put("log")
    started = await store.service.start("bucket", RewindRequest(time_us=then, by="thief"))
    store.before_next_transaction(lambda: honest.append("log"))
    assert (await store.finish(started)).skipped == NAMED


@in_event_loop
async def test_both_passes_under_a_quota_name_a_log_only_once(monkeypatch):
    store, honest, thief = await open_store()
    then = store.now_us()
    await thief.put("log")
    await honest.append("log")
    monkeypatch.setattr(type(store.metadata.quotas), "applies_to", lambda *_: True)
    monkeypatch.setattr(type(store.metadata.quotas), "require_room", lambda *_: None)
    assert (await store.rewind(time_us=then, by="thief")).totals == RewindTotals(appended=1)


@in_event_loop
async def test_an_append_does_not_hide_a_change_without_a_requester():
    store, honest, _ = await open_store()
    then = store.now_us()
    await Client(store, "").put("log")
    await honest.append("log")
    assert (await store.rewind(time_us=then, by="thief")).totals == RewindTotals(unattributed=1)


@with_any_versioning
@in_event_loop
async def test_appends_are_no_losses_in_the_summary(versioning):
    store, honest, thief = await open_store(versioning)
    for write in (honest.put, honest.append, honest.append, thief.put):
        await write("log")
    slots: dict[tuple[int, str], Burst] = {}
    count_changes(slots, await store.feed(), 1 << 62)
    logger, other = slots.values()
    assert (logger.created, logger.appended, logger.losses, logger.first_loss_us) == (1, 2, 0, None)
    assert (other.appended, other.overwritten) == (0, 1)
