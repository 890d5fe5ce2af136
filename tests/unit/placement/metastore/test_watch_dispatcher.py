"""Many watches of few ranges are accepted, and leave room for the background jobs."""

from bisect import bisect_left
from contextlib import AsyncExitStack, aclosing
from unittest.mock import Mock

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore import recent_revisions
from placement.metastore.interface import Put, Txn, prefix_end
from placement.metastore.transactions import EVERYTHING_AFTER
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore


async def open_watch(stack, store, key, end=None):
    watch = await stack.enter_async_context(aclosing(store.watch(key, end or prefix_end(key))))
    await anext(watch)
    return watch


async def test_commit_visits_each_range_once_however_many_watch_it(monkeypatch):
    store, visit = MemoryMetastore(FakeClock()), Mock(wraps=bisect_left)
    monkeypatch.setattr(recent_revisions, "bisect_left", visit)
    async with AsyncExitStack() as stack:
        watches = [await open_watch(stack, store, b"b/%d" % (n % 9)) for n in range(5000)]
        for key in (b"o/1", b"b/0", b"o/2"):
            await store.txn(Txn((), (Put(key, b""),)))
        assert visit.call_count == 3 * 9
        assert [event.kv.key for event in (await anext(watches[4995])).events] == [b"b/0"]


@pytest.mark.parametrize("limit", ["WATCHES_MAX", "RANGES_MAX"])
async def test_full_store_still_accepts_the_watch_that_copies_all_metadata(monkeypatch, limit):
    monkeypatch.setattr(recent_revisions, limit, 3)
    store = MemoryMetastore(FakeClock())
    async with AsyncExitStack() as stack:
        watches = [await open_watch(stack, store, b"o/%d" % number) for number in range(3)]
        with pytest.raises(MetastoreUnavailable, match="too many watches"):
            await open_watch(stack, store, b"o/3")
        await watches[0].aclose()
        await open_watch(stack, store, b"o/3")
        await open_watch(stack, store, b"\0", EVERYTHING_AFTER)
