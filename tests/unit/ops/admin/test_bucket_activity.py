"""Bursts show where the misuse of a key began."""

from gateway.metadata.bucket_history import change_feed
from gateway.metadata.bucket_history.change_feed import ChangeFilter
from ops.admin.bucket_history import changes
from ops.admin.bucket_history.activity import BURST_GAP_US, Burst, find_bursts
from tests.support.doubles.versioned_bucket import delete, put
from tests.unit.ops.keeper.bucket_history.test_deleted_buckets import DefaultStore
from tests.unit.ops.keeper.bucket_history.test_rewind import DAY, in_event_loop


def minute(number, deleted, requester="app"):
    return Burst(requester, number * BURST_GAP_US, (number + 1) * BURST_GAP_US - 1, deleted=deleted)


def test_a_pause_or_a_surge_starts_a_burst():
    usual = [minute(number, 2) for number in range(10)]
    slots = [*usual, minute(10, 50), minute(10, 1, "other"), minute(11, 900), minute(14, 1)]
    found = [
        (each.requester, each.first_us // BURST_GAP_US, each.deleted) for each in find_bursts(slots)
    ]
    assert found == [("app", 0, 20), ("app", 10, 950), ("other", 10, 1), ("app", 14, 1)]


@in_event_loop
async def test_newest_first_counts_each_change_once_and_ends_at_expired_changes(monkeypatch):
    monkeypatch.setattr(change_feed, "CHANGES_MAX", 3)
    monkeypatch.setattr(changes, "ACTIVITY_PAGE_SECONDS_MAX", 0)
    store = await DefaultStore().create()
    for name in "abcde":
        await put(store, name)
        await store.settle()
    for name in "ab":  # These changes stay pending.
        await delete(store, name)
    service = changes.ChangeFeedService(store.metadata, store.clock)

    async def read(cursor, prefix=b""):
        page = await service.activity("bucket", ChangeFilter(prefix), cursor, 60, newest_first=True)
        counts = [(burst.created, burst.deleted) for burst in find_bursts(page.slots)]
        return counts, page.next

    assert (await read(None, b"a"))[0] == [(0, 1)]
    newest, cursor = await read(None)
    await put(store, "later")
    middle, cursor = await read(cursor)
    assert (newest, middle) == ([(1, 2)], [(3, 0)])
    assert await read(cursor) == ([(1, 0)], None)
    await store.settle(2 * DAY)
    assert await read(cursor) == ([], None)


@in_event_loop
async def test_burst_has_the_time_of_its_first_loss():
    store = await DefaultStore().create()
    for change in (put, delete, put, put):
        await change(store, "a")
        await store.settle(2)
    service = changes.ChangeFeedService(store.metadata, store.clock)
    slots = (await service.activity("bucket", ChangeFilter(), None, 1)).slots
    assert [burst.first_loss_us for burst in find_bursts(slots)] == [slots[1].first_us]
