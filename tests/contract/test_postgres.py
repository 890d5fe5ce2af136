"""Tests the guarantees of the metastore on a real PostgreSQL that go beyond the contract."""

import asyncio
import math
import os
import random
import signal
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, aclosing, closing, suppress
from functools import partial
from pathlib import Path

import pytest
import uvloop

from placement.errors import (
    MetadataFormatTooNew,
    MetastoreDenied,
    MetastoreUnavailable,
    OutcomeUnknown,
    RequestTooLarge,
    RevisionCompacted,
)
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_empty_condition,
)
from placement.metastore.postgres import batch, reader, writer
from placement.metastore.postgres.address import parse_database_url
from placement.metastore.postgres.loading import DatabaseLoader
from placement.metastore.postgres.server import PostgresDatabase
from placement.runtime.clock import SystemClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.local_cluster import ClusterFailed
from tests.support.postgres_process import (
    USER,
    PostgresCluster,
    hand_over,
    postgres_programs,
    require_postgres,
    spawn,
    unprivileged,
)
from tests.support.postgres_store import HOLD, postgres_store
from tests.support.waiting import eventually

SharedDatabase = tuple[PostgresCluster, str]


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def limited() -> None:
        async with asyncio.timeout(60):
            await scenario()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(limited())


def sql(database: SharedDatabase, statements: str) -> str:
    cluster, url = database
    return cluster.primary.sql(statements, url.rpartition("/")[2])


async def put(store: Metastore, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
    return (await store.txn(Txn(success=(Put(key, value, lease),)))).revision


def random_txn(rng: random.Random, revision: int) -> Txn:
    first, last = sorted(b"k%d" % rng.randrange(10) for _ in range(2))
    value = rng.choice((b"", b"a", b"b", b"c" * 3000))
    target = rng.choice(list(ComparedKeyProperty))
    operand = rng.choice((0, 1, 2, revision - rng.randrange(8)))
    compare = Compare(
        first,
        target,
        rng.choice(list(CompareOperator)),
        value if target is ComparedKeyProperty.VALUE else operand,
        rng.choice((None, last, last, b"\x00")),
    )
    past = rng.choice((0, max(1, revision - rng.randrange(20))))
    read = Range(first, b"\x00", limit=rng.randrange(3), revision=past)
    delete = rng.choice((DeleteRange(first), DeleteRange(first), DeleteRange(first, last)))
    return Txn((compare,), (delete, read), (Put(rng.choice((first, last)), value), read))


def test_random_transactions_give_the_results_of_the_reference(empty_database: str) -> None:
    async def scenario() -> None:
        rng, reference, revision = random.Random(1), MemoryMetastore(SystemClock()), 1
        async with postgres_store(empty_database) as running:
            for _ in range(400):
                txn = random_txn(rng, revision)
                expected = await reference.txn(txn)
                assert await running.writer.txn(txn) == expected, txn
                revision = expected.revision
            everything = Range(b"\x00", b"\x00")
            assert await running.client().range(everything) == await reference.range(everything)

    run(scenario)


def test_the_keys_of_the_next_batch_are_read_during_a_commit(empty_database, monkeypatch) -> None:
    commit, read = PostgresDatabase.commit, PostgresDatabase.read_for_batch
    keys = [b"changed", b"kept", *(b"new%d" % number for number in range(100))]
    looked_up: list[list[bytes]] = []
    is_committing, has_read = asyncio.Event(), asyncio.Event()

    async def slow_commit(self, wanted):
        if wanted.updated:
            is_committing.set()
            await has_read.wait()
        return await commit(self, wanted)

    async def recorded_read(self, query):
        result = await read(self, query)
        if query.keys and is_committing.is_set():
            looked_up.append(query.keys)
            has_read.set()
        return result

    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            store = running.writer
            await store.txn(Txn((), (Put(b"changed", b"1"), Put(b"kept", b"1"))))
            first = asyncio.create_task(put(store, b"changed"))
            await is_committing.wait()
            await asyncio.gather(first, *(put(store, key) for key in keys))
            assert looked_up == [keys, [b"changed"]]
            assert [kv and kv.version for kv in await store.get_many(keys[:3])] == [3, 2, 1]

    monkeypatch.setattr(PostgresDatabase, "commit", slow_commit)
    monkeypatch.setattr(PostgresDatabase, "read_for_batch", recorded_read)
    run(scenario)


def test_two_writers_lose_no_update(empty_database: str) -> None:
    async def count(store: Metastore) -> None:
        for _ in range(3):
            while True:
                (kv,) = (await store.txn(Txn((), (Range(b"n"),)))).results[0].kvs  # type: ignore[union-attr]
                increment = Put(b"n", b"%d" % (int(kv.value) + 1))
                unchanged = key_unchanged_condition(b"n", kv.mod_revision)
                if (await store.txn(Txn((unchanged,), (increment,)))).succeeded:
                    break

    async def scenario() -> None:
        async with postgres_store(empty_database) as one, postgres_store(empty_database) as other:
            await put(one.writer, b"n", b"0")
            await asyncio.gather(*(count(each.writer) for each in (one, other) * 3))
            (kv,) = await one.client().get_many([b"n"])
            assert kv is not None
            assert kv.value == b"18"

    run(scenario)


def test_a_commit_applies_only_after_the_row_that_it_read(empty_database: str) -> None:
    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            commits, commit = [], running.database.commit

            async def record(wanted):
                commits.append(wanted)
                return await commit(wanted)

            running.database.commit = record  # type: ignore[method-assign]
            await put(running.writer, b"k")
            await running.writer.txn(Txn((), (DeleteRange(b"k"),)))
            await running.writer.close()
            created, last = next(each for each in commits if each.created), commits[-1]
            newest = last.head._replace(position=last.position)
            other_row = newest._replace(position=last.position._replace(token=1))
            for head in (created.head, other_row, newest._replace(timeline="000000FF")):
                assert not await commit(created._replace(head=head))
            assert await running.client().get_many([b"k"]) == (None,)
            assert await commit(created._replace(head=newest, changes=None))

    run(scenario)


def test_watches_and_leases_outlive_the_writer(empty_database: str) -> None:
    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            lease = await running.writer.lease_grant(60)
            first = await put(running.writer, b"k", b"0", lease)
            for number in range(1, 5):
                await put(running.writer, b"k", b"%d" % number + bytes(400_000), lease)
                await put(running.writer, b"other")
        async with postgres_store(empty_database) as running:
            store = running.client()
            await store.lease_revoke(lease)
            seen: list[tuple[bytes, bytes]] = []
            async with aclosing(
                store.watch(b"k", start_revision=first + 1, previous=True)
            ) as watch:  # type: ignore[type-var]
                while len(seen) < 5:
                    for event in (await anext(watch)).events:
                        assert event.previous is not None
                        seen.append((event.previous.value[:1], event.kv.value[:1]))
            assert seen == [(b"0", b"1"), (b"1", b"2"), (b"2", b"3"), (b"3", b"4"), (b"4", b"")]

    run(scenario)


def test_a_database_of_the_first_schema_version_opens(
    shared_database: SharedDatabase, empty_database: str
) -> None:
    dump = (Path(__file__).parents[1] / "golden/postgres_v1.sql").read_text()
    sql(shared_database, f"SET ROLE {USER};\n{dump} UPDATE ostraka.log SET committed_at = now()")

    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            store = running.client()
            leased, long, short = (await store.range(Range(b"\x00", b"\x00"))).kvs
            assert (long.value, short) == (b"x" * 1100, KeyValue(b"short", b"2", 2, 3, 2))
            assert await store.lease_keep_alive(leased.lease) == 600
            async with aclosing(store.watch(b"deleted", start_revision=2, previous=True)) as watch:  # type: ignore[type-var]
                created, deleted = (await anext(watch)).events
            assert (created.kv.value, deleted.deleted, deleted.previous) == (b"3", True, created.kv)

    run(scenario)


def test_only_old_rows_of_the_log_are_pruned(
    shared_database: SharedDatabase, empty_database: str
) -> None:
    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            *_, old, recent = [await put(running.writer, b"k") for _ in range(4)]
        aged = f"committed_at = now() - interval '7 hours' WHERE revision <= {old}"
        sql(shared_database, f"UPDATE ostraka.log SET {aged}")
        async with postgres_store(empty_database) as running:
            await running.database.prune_log(writer.LOG_KEPT_SECONDS)
            with pytest.raises(RevisionCompacted):
                await anext(running.writer.watch(b"k", start_revision=old))
            async with aclosing(running.writer.watch(b"k", start_revision=recent)) as watch:  # type: ignore[type-var]
                assert [event.kv.mod_revision for event in (await anext(watch)).events] == [recent]

    run(scenario)


def test_a_range_is_compared_whatever_its_size_but_not_deleted(
    empty_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "RANGE_ROWS_MAX", 5)

    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            store = running.client()
            await store.txn(Txn((), tuple(Put(b"k%d" % number, b"") for number in range(6))))
            assert not (await store.txn(Txn((prefix_empty_condition(b"k"),)))).succeeded
            for refused in (DeleteRange(b"k", b"l"), Put(bytes(2601), b"")):
                with pytest.raises(RequestTooLarge):
                    await store.txn(Txn((), (refused,)))
            assert (await store.range(Range(b"k", b"l", count_only=True))).count == 6
            longest = random.Random(0).randbytes(2600)
            await put(store, longest, longest)
            assert (await store.range(Range(longest))).kvs[0].value == longest

    run(scenario)


def test_a_server_without_a_standby_is_refused(empty_database: str) -> None:
    async def scenario() -> None:
        async with postgres_store(empty_database, allow_single_server=False) as running:
            with pytest.raises(MetastoreUnavailable, match="no synchronous standby"):
                await put(running.writer, b"k")
            assert "--metadata-single-server" in running.writer.status().problem

    run(scenario)


def test_a_wrong_password_and_a_newer_schema_are_named(
    shared_database: SharedDatabase, empty_database: str
) -> None:
    async def prepare(password: str = "") -> None:
        database = PostgresDatabase(parse_database_url(empty_database, password))
        try:
            await database.prepare()
        finally:
            database.close()

    async def scenario() -> None:
        with pytest.raises(MetastoreDenied, match="password authentication failed"):
            await prepare("wrong")
        await asyncio.gather(prepare(), prepare())
        sql(shared_database, "UPDATE ostraka.schema_version SET version = version + 1")
        with pytest.raises(MetadataFormatTooNew):
            await prepare()

    run(scenario)


def test_a_commit_that_no_standby_confirmed_is_not_acknowledged() -> None:
    require_postgres()
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

    async def scenario() -> None:
        assert cluster.standby is not None
        async with postgres_store(cluster.create_database(), allow_single_server=False) as running:
            await put(running.writer, b"confirmed")
            await put(running.writer, b"confirmed")
            cluster.standby.pause()
            for _ in range(2):  # The second attempt would find the first one's key.
                attempt = asyncio.create_task(
                    running.writer.txn(Txn((key_unchanged_condition(b"k", 0),), (Put(b"k", b""),)))
                )
                while not attempt.done():
                    await asyncio.to_thread(cluster.primary.sql, cancel)
                assert isinstance(attempt.exception(), MetastoreUnavailable)
                if isinstance(attempt.exception(), OutcomeUnknown):
                    assert "canceling wait" in str(attempt.exception())
            cluster.standby.resume()
            await put(running.client(), b"confirmed")

    with PostgresCluster(standby=True) as cluster:
        run(scenario)


@pytest.mark.parametrize("is_writer_stopped", [False, True])
def test_an_older_database_is_unreadable_until_deletion_is_on_hold(
    shared_database: SharedDatabase,
    empty_database: str,
    monkeypatch: pytest.MonkeyPatch,
    is_writer_stopped: bool,
) -> None:
    monkeypatch.setattr(
        "placement.metastore.postgres.writer._POSITION_SAVE_INTERVAL_SECONDS", 3600.0
    )

    async def scenario() -> None:
        membership = MemoryMetastore(SystemClock())
        async with postgres_store(empty_database, membership=membership) as running:
            await put(running.writer, b"kept")
        backup = server.copy_data()
        async with AsyncExitStack() as stack:
            store = partial(postgres_store, empty_database, membership=membership)
            running = await stack.enter_async_context(store())
            lost = await put(running.writer, b"lost")
            if is_writer_stopped:
                await stack.aclose()
            server.restore_data(backup)
            if is_writer_stopped:
                running = await stack.enter_async_context(store())
            found = await running.client().range(Range(b"\x00", b"\x00"))
            assert [kv.key for kv in found.kvs] == [HOLD, b"kept"]
            assert found.revision > lost

    server = shared_database[0].primary
    run(scenario)


@pytest.mark.faults
def test_nothing_is_read_between_a_crash_recovery_and_the_next_commit(
    shared_database: SharedDatabase, empty_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Recovery makes a commit visible that was still waiting for the standby."""
    monkeypatch.setattr(reader, "TRUSTED_AGE_SECONDS", math.inf)

    def find_launcher() -> str:
        with suppress(ClusterFailed):
            launcher = "backend_type = 'autovacuum launcher'"
            return sql(shared_database, f"SELECT pid FROM pg_stat_activity WHERE {launcher}")
        return ""

    async def read() -> object:
        with closing(PostgresDatabase(parse_database_url(empty_database))) as database:
            return (await reader.DatabaseReader(database).get_many([b"k"]))[0]

    async def scenario() -> None:
        async with postgres_store(empty_database) as running:
            await put(running.writer, b"k")
        assert await read() is not None
        crashed = find_launcher()
        os.kill(int(crashed), signal.SIGKILL)  # The postmaster survives, and starts recovery.
        while await asyncio.to_thread(find_launcher) in ("", crashed):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        with pytest.raises(MetastoreUnavailable, match="restarted"):
            await read()
        async with postgres_store(empty_database) as running:
            await put(running.writer, b"other")
            assert await read() is not None

    run(scenario)


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER DATABASE {name} SET standard_conforming_strings = off",
        "CREATE PUBLICATION everything FOR ALL TABLES",
    ],
)
def test_records_are_loaded_and_read_despite_an_administrators_settings(
    shared_database: SharedDatabase, statement: str
) -> None:
    cluster = shared_database[0]
    url = cluster.create_database()
    sql((cluster, url), statement.format(name=url.rpartition("/")[2]))
    loaded = KeyValue(b"k", b"v", 1, 1, 1)

    async def scenario() -> None:
        with closing(PostgresDatabase(parse_database_url(url))) as database:
            await database.prepare()
            loader = DatabaseLoader(database)
            await loader.open()
            await loader.write(b"begun", [loaded])
        async with postgres_store(url) as running:
            await put(running.writer, b"other")
            assert await running.writer.get_many([b"k"]) == (loaded,)
        assert sql((cluster, url), "SELECT version FROM ostraka.schema_version") == "1"

    run(scenario)


def test_wal_archivers_are_not_counted_as_standbys() -> None:
    require_postgres()

    def start_archiver(name: str) -> None:
        folder = cluster.folder / name
        folder.mkdir()
        hand_over(folder)
        source = f"host={cluster.folder} port={primary.port} user=postgres application_name={name}"
        command: list[str | Path] = [
            postgres_programs() / "pg_receivewal",
            "--no-sync",
            "-d",
            source,
            "-D",
            folder,
        ]
        stack.callback(stack.enter_context(spawn(unprivileged(command), folder / "log")).kill)
        listed = f"SELECT state FROM pg_stat_replication WHERE application_name = '{name}'"
        eventually(lambda: primary.sql(listed) == "streaming", 60)

    async def count() -> tuple[int, int]:
        with closing(PostgresDatabase(parse_database_url(cluster.url("postgres")))) as database:
            statistics = await database.read_statistics()
        return statistics.standbys, statistics.archivers

    with PostgresCluster(standby=True) as cluster, ExitStack() as stack:
        primary = cluster.primary
        start_archiver("barman_receive_wal")
        assert asyncio.run(count()) == (1, 1)
        start_archiver("any_name")
        primary.sql(f"GRANT pg_read_all_stats TO {USER}")
        assert asyncio.run(count()) == (1, 2)
