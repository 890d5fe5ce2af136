"""The tags that hide an object in a snapshot are kept for as long as the snapshot."""

import pytest

from gateway.metadata import keys
from gateway.metadata.bucket_history.last_records import find_latest_metadata
from tests.support.doubles.versioned_bucket import ENABLED, SUSPENDED, past_object
from tests.unit.ops.keeper.bucket_history.test_rewind import DAY, in_event_loop
from tests.unit.ops.keeper.bucket_history.test_rewind_by_requester import open_store

SECRET = (("class", "secret"),)


@pytest.mark.parametrize(
    ("versioning", "steps", "records"),
    [
        ("", "hide delete", 2),
        ("", "hide put put", 2),
        ("", "put hide delete put hide delete", 2),
        ("", "hide snapshot delete", 2),
        ("", "put hide snapshot put hide delete", 2),
        ("", "hide delete snapshot put", 2),
        (SUSPENDED, "hide put", 2),
        (ENABLED, "hide put delete-first", 2),
        (ENABLED, "hide put snapshot delete-first", 2),
        (ENABLED, "hide snapshot put delete-first", 2),
        (ENABLED, "put hide delete", 2),
        ("", "hide show delete", 1),
        ("", "put hide put", 1),
        (ENABLED, "put delete-first", 1),
    ],
)
@in_event_loop
async def test_last_tags_outlast_the_window_and_later_snapshots(versioning, steps, records):
    store, owner, _ = await open_store(versioning)
    first = await owner.put("k")
    point = await store.snapshot("old")
    actions = {
        "hide": lambda: owner.update("k", tags=SECRET),
        "show": lambda: owner.update("k", tags=first.tags),
        "put": lambda: owner.put("k"),
        "delete": lambda: owner.delete("k"),
        "delete-first": lambda: owner.delete_version("k", first),
        "snapshot": lambda: store.snapshot("later"),
    }
    for step in steps.split():
        await actions[step]()

    async def is_hidden():
        past = await past_object(store.history, store.entry, point, "k")
        assert past is not None
        last = await find_latest_metadata(store.memory, past)
        return SECRET in [each.record.tags for each in last]

    was_hidden = await is_hidden()
    assert was_hidden == (records == 2)
    await store.settle(2 * DAY)
    assert await is_hidden() == was_hidden
    if "snapshot" in steps:
        await store.history.delete_snapshot(store.entry, "later")
        await store.settle()
    assert await is_hidden() == was_hidden
    assert len(await store.stored(*keys.HISTORY_RECORD_PREFIXES)) == records
    await store.history.delete_snapshot(store.entry, "old")
    await store.settle()
    assert await store.stored(*keys.HISTORY_RECORD_PREFIXES, keys.CHANGE_PAGES) == []
