"""The row check works range by range: it resumes, follows what is deleted, and misses no lost row."""

import asyncio
import random
import shutil
import sqlite3
from contextlib import closing

import pytest

from gateway.metadata import keys
from gateway.metadata.transactions.blob_groups import claim
from ops.keeper.gc.checked_metastore import for_deleting_jobs
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Put, Txn
from placement.metastore.sqlite import check, range_sums
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.verification import RowCheck, verify_all_after
from placement.runtime.clock import SystemClock

RANGE_ROWS = 256
GROUP = b"g" * 16


@pytest.fixture(autouse=True)
def small_ranges(monkeypatch):
    monkeypatch.setattr(range_sums, "RANGE_ROWS", RANGE_ROWS)
    monkeypatch.setattr(check, "CHECK_TIME_SHARE", 1.0)


def key_of(number):
    return b"o/%06d" % number


def around(number):
    return RowCheck(((key_of(number), key_of(number + 1)),))


def opened(folder):
    return SqliteMetastore(str(folder / "m"), SystemClock())


async def filled(folder, count):
    folder.mkdir(exist_ok=True)
    store = opened(folder)
    for start in range(0, count, 100):
        await store.txn(Txn((), tuple(Put(key_of(start + n), b"x") for n in range(100))))
    return store


def execute(folder, *statement):
    with closing(sqlite3.connect(folder / "m")) as connection, connection:
        connection.execute(*statement)


def lose(folder, key):
    execute(folder, "DELETE FROM kv WHERE key = ?", (key,))


@pytest.mark.parametrize("count", [1000, 10_000])
async def test_after_a_restart_a_deletion_checks_one_range(tmp_path, count):
    store = await filled(tmp_path / "stopped", count)
    await store.verify(share=1.0)
    store._state.rows._save_at = 0
    for number in range(20):  # only the first of these commits saves the sums
        await store.txn(Txn((), (Put(key_of(number * 47), b"changed"),)))
    shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")
    await store.close()
    for name in ("stopped", "crashed"):
        store = opened(tmp_path / name)
        for _ in range(2):
            await store.verify_rows(around(500))
        assert 0 < store.rows_checked <= RANGE_ROWS, name
        await store.verify(share=1.0)
        await store.close()


@pytest.mark.parametrize("is_checked", [True, False], ids=["guard", "mutation"])
@pytest.mark.parametrize("lost", [key_of(700), keys.group_reference_key(GROUP, b"o/copy")])
async def test_a_lost_row_never_lets_a_claim_succeed(tmp_path, lost, is_checked):
    store = await filled(tmp_path, 1000)
    await store.txn(Txn((), (DeleteRange(key_of(700)),)))
    await store.txn(Txn((), (Put(lost, b"uses the group"),)))
    await store.verify()
    assert await claim(store, GROUP, key_of(700), now_ms=0) is None
    await store.close()
    lose(tmp_path, lost)
    store = opened(tmp_path)
    metastore = for_deleting_jobs(store) if is_checked else store
    txn = await claim(metastore, GROUP, key_of(700), now_ms=0)
    assert txn is not None
    if is_checked:
        with pytest.raises(MetastoreUnavailable, match="missing"):
            await metastore.txn(txn)
    else:
        assert (await metastore.txn(txn)).succeeded
    await store.close()


async def test_a_row_lost_before_the_first_check_is_found_despite_restarts(tmp_path):
    """The first pieces of a long range adopt the sums that they see, and so prove nothing yet."""
    await (await filled(tmp_path, 2000)).close()
    lose(tmp_path, key_of(10))
    checked = 0
    with pytest.raises(MetastoreUnavailable, match="missing"):  # noqa: PT012
        for _ in range(20):
            store = opened(tmp_path)
            try:
                while store.rows_checked < 2 * RANGE_ROWS:
                    await store._state.rows._check_batch(key_of(10), 1.0, lambda _: True)
                    if store._state.rows._ranges.find(key_of(1700)).checked_revision:
                        await store.verify_rows(around(10))
            finally:
                checked += store.rows_checked
                await store.close()
    assert checked < 2000 + RANGE_ROWS


async def test_the_check_of_a_snapshot_resumes_after_a_restart(tmp_path):
    store = await filled(tmp_path, 5000)
    await store.verify(share=1.0)
    paged = store.revision
    await store.txn(Txn((), (Put(b"h/part", b""),)))
    before, task = store.rows_checked, asyncio.ensure_future(verify_all_after(store, paged))
    while store.rows_checked < before + 3000:  # noqa: ASYNC110
        await asyncio.sleep(0)
    task.cancel()
    await store.close()
    store = opened(tmp_path)
    await verify_all_after(store, paged)
    assert 1000 < store.rows_checked < 2500
    await store.close()


async def test_the_routine_check_is_paced_and_reaches_every_row(tmp_path, monkeypatch):
    monkeypatch.setattr(check, "ROUTINE_ROWS", 1000)
    store = await filled(tmp_path, 5000)
    await store.verify(share=1.0)
    await store.close()
    lose(tmp_path, key_of(4500))
    rounds = []
    with pytest.raises(sqlite3.DatabaseError, match="missing"):  # noqa: PT012
        for _ in range(6):
            store = opened(tmp_path)
            try:
                await store._state.rows.check_routinely()
                rounds.append(store.rows_checked)
            finally:
                await store.close()
    assert len(rounds) >= 3
    assert max(rounds) <= 1000 + RANGE_ROWS


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM range_sums WHERE start > x'6f2f'",
        "UPDATE range_sums SET start = CAST(start || x'ff' AS BLOB) WHERE start > x'6f2f'",
        "DELETE FROM changes",  # as after a stay on an earlier release
    ],
)
async def test_unusable_sums_lead_to_a_full_check_and_no_alarm(tmp_path, statement):
    (tmp_path / "running").mkdir()
    store = await filled(tmp_path / "running", 2000)
    await store.verify(share=1.0)
    store._state.rows._save_at = 0
    for number in (1, 1000):
        await store.txn(Txn((), (DeleteRange(key_of(number)),)))
    shutil.copytree(tmp_path / "running", tmp_path / "copy")
    await store.close()
    execute(tmp_path / "copy", statement)
    store = opened(tmp_path / "copy")
    await store.verify_rows(around(5))
    assert store.rows_checked == 1998
    await store.close()


async def test_ranges_are_cut_and_joined_under_writes_without_a_false_alarm(tmp_path):
    chance = random.Random(3)
    store = await filled(tmp_path, 3000)

    async def write(store):
        while True:
            first = chance.randrange(3000)
            puts = tuple(Put(key_of(first + n), b"%d" % first) for n in range(50))
            deletion = (DeleteRange(key_of(first), key_of(first + 150)),)
            await store.txn(Txn((), chance.choice((puts, puts, deletion))))

    for _ in range(6):
        writer = asyncio.create_task(write(store))
        for _ in range(3):
            await store.verify(afresh=True, share=0.5)
        writer.cancel()
        await asyncio.gather(writer, return_exceptions=True)
        await store.close()
        store = opened(tmp_path)
    await store.txn(Txn((), (DeleteRange(key_of(1), key_of(9999)),)))
    await store.verify(afresh=True)
    assert len(list(store._state.rows._ranges.overlapping(b"", None))) == 1
    await store.close()
