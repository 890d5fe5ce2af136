"""A reader that is far behind gets every change, without a watch of its backlog for each page."""

from unittest.mock import patch

import pytest

from gateway.metadata import keys
from gateway.metadata.sites.journal import ENTRIES, read_changes, read_journal, watch_changes
from ops.keeper.sites.journal_writer import JournalWriter
from placement.metastore.interface import Put, Range, Txn, prefix_end
from placement.runtime.clock import SystemRandomness
from tests.support.doubles.metadata_doubles import Rig

KEYS_PER_PAGE = 10


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr("gateway.metadata.sites.journal.KEYS_PER_PAGE", KEYS_PER_PAGE)


async def write_backlog(metastore, count, distinct_keys=1000):
    """Write keys, of which the journal lacks the last few. Return the start and their revisions."""
    await metastore.txn(Txn((), (Put(keys.OFFSITE, b""),)))
    writer = JournalWriter(metastore, SystemRandomness())
    await writer.step({})
    journal = await read_journal(metastore)
    start, revisions = journal.position_at(journal.present), {}
    for number in range(count):
        if number % 7 == 0:
            await writer.step({keys.OFFSITE: start})
        key = keys.OBJECTS + b"%030d" % (number % distinct_keys)
        revisions[key] = (await metastore.txn(Txn((), (Put(key, b""),)))).revision
    return start, revisions


async def assert_lists_all(metastore, position, revisions):
    journal = await read_journal(metastore)
    while position.revision < journal.present:
        page = await read_changes(metastore, journal, position)
        assert page.gap is None
        assert page.end.revision > position.revision
        due = {key for key, at in revisions.items() if position.revision < at <= page.end.revision}
        assert due <= set(page.changed)
        position = page.end


@pytest.mark.parametrize(("count", "distinct_keys"), [(100, 100), (1000, 1000), (1000, 3)])
async def test_only_the_end_of_a_backlog_is_watched(count, distinct_keys):
    metastore = Rig().metadata.metastore
    start, revisions = await write_backlog(metastore, count, distinct_keys)
    with patch.object(metastore, "watch", wraps=metastore.watch) as watch:
        await assert_lists_all(metastore, start, revisions)
    oldest = min(call.kwargs["start_revision"] for call in watch.call_args_list)
    assert max(revisions.values()) - oldest < 3 * KEYS_PER_PAGE


async def test_a_watch_replaces_a_damaged_entry():
    metastore = Rig().metadata.metastore
    start, revisions = await write_backlog(metastore, 100)
    entries = (await metastore.range(Range(ENTRIES, prefix_end(ENTRIES)))).kvs
    await metastore.txn(Txn((), (Put(entries[5].key, b"damaged"),)))
    await assert_lists_all(metastore, start, revisions)


async def test_later_writes_do_not_change_a_page():
    """Overlapping keepers write the same parts of an entry, and would lose keys if they differed."""
    metastore = Rig().metadata.metastore
    start, _ = await write_backlog(metastore, 5)
    journal = await read_journal(metastore)
    page = await watch_changes(metastore, journal, start.revision)
    await metastore.txn(Txn((), (Put(keys.OBJECTS + bytes(30), b""),)))
    assert await watch_changes(metastore, journal, start.revision) == page
