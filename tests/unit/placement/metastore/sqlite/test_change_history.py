"""A watch of the embedded metastore continues across restarts and bursts, or says that it cannot."""

import shutil
import sqlite3
from contextlib import aclosing, closing

import pytest

from placement.errors import RevisionCompacted
from placement.metastore.interface import DeleteRange, KeyValue, Put, Txn
from placement.metastore.sqlite import change_history
from placement.metastore.sqlite.commit_log import LogRecord, TermId
from placement.metastore.sqlite.log_state import apply_records
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.sqlite.tables import LOG_SCHEMA, read_header, write_header
from placement.runtime.clock import SystemClock


def opened(path):
    return SqliteMetastore(str(path), SystemClock())


async def write(store, *operations):
    return (await store.txn(Txn((), operations))).revision


async def replay(store, after, *, previous=False):
    """Return (key, revision, new value, old value) of all changes after a revision."""
    events = []
    watch = store.watch(b"\x00", b"\x00", start_revision=after + 1, previous=previous)
    async with aclosing(watch):
        async for batch in watch:
            events += batch.events
            if batch.revision >= store.revision:
                break
    return [
        (
            e.kv.key,
            e.kv.mod_revision,
            None if e.deleted else e.kv.value,
            e.previous and e.previous.value,
        )
        for e in events
    ]


async def test_a_watch_continues_after_a_clean_stop_and_after_a_crash(tmp_path):
    (tmp_path / "running").mkdir()
    store = opened(tmp_path / "running" / "m")
    first = await write(store, Put(b"a", b"1"))
    await write(store, Put(b"a", b"2"), Put(b"b", b"1"))
    await write(store, DeleteRange(b"b"))
    expected = await replay(store, first, previous=True)
    assert len(expected) == 3
    shutil.copytree(tmp_path / "running", tmp_path / "crashed")
    await store.close()
    for name in ("running", "crashed"):
        store = opened(tmp_path / name / "m")
        later = await write(store, Put(b"c", b"1"))
        assert await replay(store, first, previous=True) == [*expected, (b"c", later, b"1", None)]
        await store.close()


async def test_a_watch_survives_a_burst_that_exceeds_the_memory(tmp_path):
    store = opened(tmp_path / "m")
    store._state.recent._changes_max = 50
    async with aclosing(store.watch(b"a", b"z")) as watch:
        await anext(watch)
        written = [b"k%04d" % number for number in range(5000)]
        for at in range(0, len(written), 100):
            await write(store, *(Put(key, b"") for key in written[at : at + 100]), Put(b"z", b""))
        seen: list[bytes] = []
        while len(seen) < len(written):
            seen += [event.kv.key for event in (await anext(watch)).events]
        assert seen == written
        await write(store, Put(b"live", b""))
        assert [event.kv.key for event in (await anext(watch)).events] == [b"live"]
    await store.close()


def write_as_an_earlier_release(connection):
    header = read_header(connection)
    assert header is not None
    write_header(connection, header._replace(revision=header.revision + 1))


@pytest.mark.parametrize(
    "change",
    [
        write_as_an_earlier_release,
        lambda connection: connection.execute("DELETE FROM changes WHERE after = 4"),
        lambda connection: connection.execute("UPDATE changes SET data = x'90' WHERE after = 4"),
    ],
    ids=["earlier release", "lost row", "damaged row"],
)
async def test_a_history_with_a_gap_is_never_replayed(tmp_path, monkeypatch, change):
    monkeypatch.setattr(change_history, "_BATCH_CHANGES", 1)
    store = opened(tmp_path / "m")
    for number in range(5):
        await write(store, Put(b"a", b"%d" % number))
    await store.close()
    with closing(sqlite3.connect(tmp_path / "m")) as connection, connection:
        change(connection)
    store = opened(tmp_path / "m")
    await write(store, Put(b"b", b""))
    with pytest.raises(RevisionCompacted):
        await replay(store, 2)
    with pytest.raises(RevisionCompacted):
        await anext(store.watch(b"a", b"z", start_revision=3))
    assert not store.broken.is_set()
    await store.close()


async def test_commits_recovered_from_the_drives_join_the_history(tmp_path):
    path = tmp_path / "m"
    store = opened(path)
    assert await write(store, Put(b"a", b"old")) == 2
    await store.close()
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(LOG_SCHEMA)
    records = [
        LogRecord(1, 1, 2, 4, 1, [KeyValue(b"b", b"new", 3, 4, 2)]),
        LogRecord(1, 1, 4, 6, 1, [KeyValue(b"c", b"new", 5, 5, 1)], [b"a"]),
    ]
    apply_records(str(path), records, TermId(1, 1), print)
    store = opened(path)
    assert [key for key, *_ in await replay(store, 1)] == [b"a", b"b", b"a", b"c"]
    last = [(b"a", 6, None, b"old"), (b"c", 5, b"new", None)]
    assert await replay(store, 4, previous=True) == last
    # A count as of revision 3 may already include b.
    with pytest.raises(RevisionCompacted):
        await replay(store, 3, previous=True)
    await store.verify()
    await store.close()


async def test_the_history_is_bounded_but_keeps_what_is_needed(tmp_path, monkeypatch):
    monkeypatch.setattr(change_history, "KEEP_SECONDS", 0.0)
    monkeypatch.setattr(change_history, "_TRIM_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(change_history, "SIZE_BYTES_MIN", 0)
    monkeypatch.setattr(change_history, "SIZE_BYTES_MAX", 50_000)
    store = opened(tmp_path / "m")
    store._state.recent._changes_max = 1
    revisions = [await write(store, Put(b"%d" % n, bytes(1000))) for n in range(5)]
    with pytest.raises(RevisionCompacted):
        await replay(store, revisions[0])
    needed = store.revision
    store.keep_history_after(needed)
    for number in range(40):
        await write(store, Put(b"a%d" % number, bytes(1000)))
    assert len(await replay(store, needed)) == 40
    for number in range(20):
        await write(store, Put(b"b%d" % number, bytes(1000)))
    with pytest.raises(RevisionCompacted):
        await replay(store, needed)
    await store.close()
