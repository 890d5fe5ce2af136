"""Pages at an old revision, as an inventory report reads them while clients write."""

import random

import pytest

from placement.metastore.interface import DeleteRange, KeyValue, Put, Range, Txn
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.sqlite.tables import SqliteReader
from placement.runtime.clock import SystemClock


async def put_all(store, numbers, value):
    for at in range(0, len(numbers), 100):
        await store.txn(Txn((), tuple(Put(b"k%05d" % n, value) for n in numbers[at : at + 100])))


@pytest.mark.parametrize("seed", range(3))
async def test_pages_show_the_old_state_while_keys_change(tmp_path, seed):
    chance, store = random.Random(seed), SqliteMetastore(str(tmp_path / "m"), SystemClock())
    await put_all(store, range(0, 600, 2), b"old")
    await store.txn(Txn((), (Put(b"l", b"beyond the range"),)))
    expected = await store.range(Range(b"k", b"l"))
    start = b"k"
    seen: list[KeyValue] = []
    while start:
        first = chance.randrange(600)
        await put_all(store, range(first, first + chance.choice((1, 40, 250))), b"new")
        first = chance.randrange(600)
        deletes = DeleteRange(b"k%05d" % first, b"k%05d" % (first + 30)), DeleteRange(b"l")
        await store.txn(Txn((), deletes))
        page = await store.range(Range(start, b"l", 10, expected.revision))
        seen += page.kvs
        start = page.next_key or b""
    assert seen == list(expected.kvs)
    await store.close()


@pytest.mark.parametrize("changed", [20, 2000])
async def test_changes_further_on_add_no_rows_to_a_page(tmp_path, monkeypatch, changed):
    store, rows, scan = SqliteMetastore(str(tmp_path / "m"), SystemClock()), [], SqliteReader.scan
    await put_all(store, range(2100), b"old")
    revision = store.revision
    await put_all(store, range(100, 100 + changed), b"new")

    def count_rows(*arguments, **options):
        found = scan(*arguments, **options)
        rows.append(len(found))
        return found

    monkeypatch.setattr(SqliteReader, "scan", count_rows)
    assert len((await store.range(Range(b"k", b"l", 10, revision))).kvs) == 10
    assert sum(rows) == 11
    await store.close()
