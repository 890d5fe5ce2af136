"""The SQLite metastore detects missing rows and adds checksums to files of format 1."""

import asyncio
import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Put, Range, Txn
from placement.metastore.sqlite.check import check_rows
from placement.metastore.sqlite.damage import has_damage_marker, is_corruption_error
from placement.metastore.sqlite.rows import RowDamaged
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.sqlite.tables import read_header, write_header
from placement.runtime.clock import SystemClock

EVERYTHING = Range(b"\x00", b"\x00")
OF_FORMAT_1 = """
CREATE TABLE kv(
    key BLOB PRIMARY KEY NOT NULL, value BLOB NOT NULL, create_revision INTEGER NOT NULL,
    mod_revision INTEGER NOT NULL, version INTEGER NOT NULL, lease INTEGER NOT NULL
) WITHOUT ROWID;
CREATE INDEX kv_lease ON kv(lease) WHERE lease != 0;
CREATE TABLE lease(id INTEGER PRIMARY KEY, ttl_seconds INTEGER NOT NULL);
CREATE TABLE meta(
    id INTEGER PRIMARY KEY CHECK (id = 0), format_version INTEGER NOT NULL,
    min_reader_version INTEGER NOT NULL, revision INTEGER NOT NULL, cluster_id BLOB NOT NULL
);
INSERT INTO meta VALUES (0, 1, 1, 7, x'0102');
INSERT INTO lease VALUES (5, 600);
INSERT INTO kv VALUES (x'61', x'31', 2, 3, 2, 0), (x'62', x'32', 4, 4, 1, 0), (x'63', x'', 7, 7, 1, 5);
"""


async def create_store(path: Path, count: int) -> SqliteMetastore:
    store = SqliteMetastore(str(path), SystemClock())
    for start in range(0, count, 100):
        puts = [Put(b"%05d" % number, b"x" * 100) for number in range(start, start + 100)]
        await store.txn(Txn(success=tuple(puts)))
    return store


async def test_check_covers_all_keys_during_concurrent_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("placement.metastore.sqlite.check.VERIFICATION_TTL_SECONDS", 0.0)
    monkeypatch.setattr("placement.metastore.sqlite.check.VERIFICATION_TTL_SECONDS_PER_ROW", 0.0)
    store = await create_store(tmp_path / "m", 3000)
    chance = random.Random(1)

    async def write() -> None:
        while True:
            key = b"%05d" % chance.randrange(4000)
            await store.txn(Txn(success=(chance.choice((Put(key, key), DeleteRange(key))),)))

    writers = [asyncio.create_task(write()) for _ in range(4)]
    for _ in range(10):
        await store.verify(share=0.5)
    for writer in writers:
        writer.cancel()
    await asyncio.gather(*writers, return_exceptions=True)
    await store.verify()
    await store.close()


async def test_missing_row_stops_the_store(tmp_path: Path) -> None:
    store = await create_store(tmp_path / "m", 1000)
    await store.close()
    with closing(sqlite3.connect(tmp_path / "m")) as connection, connection:
        connection.execute("DELETE FROM kv WHERE key = ?", (b"00500",))
    store = SqliteMetastore(str(tmp_path / "m"), SystemClock())
    with pytest.raises(MetastoreUnavailable, match="missing") as raised:
        await store.verify()
    assert is_corruption_error(raised.value.__cause__)
    assert store.broken.is_set()
    assert has_damage_marker(str(tmp_path / "m"))
    await store.close()


async def test_a_file_of_format_1_gets_checksums(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("placement.metastore.sqlite.upgrade.UPGRADE_BATCH_ROWS", 2)
    path = tmp_path / "m"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(OF_FORMAT_1)
        before = connection.execute("SELECT * FROM kv").fetchall()
    for _ in range(2):
        store = SqliteMetastore(str(path), SystemClock(), cluster_id=b"\x01\x02")
        found = await store.range(EVERYTHING)
        assert found.revision == 7
        assert [(kv.key, kv.value, *kv.__reduce__()[1][2:]) for kv in found.kvs] == before
        assert await store.lease_keep_alive(5) == 600
        await store.verify()
        await store.close()
    with closing(sqlite3.connect(path)) as connection:
        check_rows(connection)
        connection.execute("UPDATE kv SET value = x'33' WHERE key = x'62'")
        with pytest.raises(RowDamaged):
            check_rows(connection)


async def test_a_file_that_is_older_than_its_last_commit_is_noticed(tmp_path: Path) -> None:
    """This happens when an older file is restored under a running store."""
    store = await create_store(tmp_path / "m", 300)
    await store.verify()
    with closing(sqlite3.connect(tmp_path / "m")) as connection, connection:
        header = read_header(connection)
        assert header is not None
        write_header(connection, header._replace(revision=header.revision - 1))
    await store.verify()  # the file was checked a moment ago
    with pytest.raises(MetastoreUnavailable, match="older than its last commit"):
        await store.verify(afresh=True)
    await store.close()
