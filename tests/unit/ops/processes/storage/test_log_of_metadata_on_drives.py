"""The metadata log on the drives survives everything that happens before the metadata opens."""

import asyncio
import os
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from ops.config.process_settings import DriveEntry, ProcessSettings
from ops.config.serve import assign_slots, drive_settings
from ops.errors import OperationFailed
from ops.processes.storage.process import _request_repair
from ops.rebuild import migration
from ops.rebuild.embedded.opening import _apply_drives_log, _open_metadata_file
from ops.rebuild.embedded.recovery import (
    read_drive_identities,
    read_drives_log,
    temporary_node,
)
from ops.store.directory import StoreDirectory
from ops.store.serve_map import next_map
from placement.errors import MetastoreFull
from placement.ids import DriveId, Slot
from placement.key_chain import KeyChain, encode_keys
from placement.metastore.interface import KeyValue, Put, Txn
from placement.metastore.sqlite import commits as sqlite_commits
from placement.metastore.sqlite.checkpoints import checkpoint
from placement.metastore.sqlite.commit_log import LogRecord, TermId
from placement.metastore.sqlite.log_state import LogPosition, read_log_position
from placement.metastore.sqlite.reserve import SpaceReserve
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.io.files import OsFileLayer
from storage_node.metadata_log import recovery as log_recovery
from storage_node.metadata_log.log import MetadataLog, derive_log_secret
from storage_node.metadata_log.recovery import LogTail
from storage_node.node import Node
from tests.support.doubles.faulty_files import FaultyFiles
from tests.support.node_calls import put_shards
from tests.support.storage.nodes import body_of, copies
from tests.support.waiting import eventually_async

CLUSTER, KEY = b"c" * 16, b"k" * 32


class Store:
    """A store directory and its drives."""

    def __init__(self, directory: Path, drives: int = 1) -> None:
        self.roots = [str(directory / f"d{number}") for number in range(drives)]
        self.path = str(directory / "metadata" / "metadata.sqlite")
        os.mkdir(directory / "metadata")
        self.settings = ProcessSettings(
            role="storage",
            directory=str(directory),
            run=str(directory),
            cluster_id=CLUSTER,
            cluster_key=KEY,
            drives=[DriveEntry(root, False, slot) for slot, root in enumerate(self.roots)],
        )

    @asynccontextmanager
    async def served(self) -> AsyncIterator[MetadataLog]:
        """Open the metadata log on the drives that are present."""
        ids = {path: identity.drive for path, identity in read_drive_identities(self.settings)}
        node = await Node.open(
            NodeConfig(
                CLUSTER,
                1,
                tuple(
                    DriveConfig(Slot(slot), root, may_adopt=False, expected=ids.get(root))
                    for slot, root in enumerate(self.roots)
                    if root in ids or not ids
                ),
                segment_size_bytes=32 << 10,
                prewrite_size_bytes=8 << 10,
            ),
            OsFileLayer(),
            SystemClock(),
            SystemRandomness(),
            runs_maintenance=False,
            keeps_log=True,
        )
        yield MetadataLog(node, derive_log_secret(KEY), len(self.roots), len(self.roots))
        await node.close()

    def saved(self) -> list[bytes]:
        """Return the contents of the database file and its write-ahead log."""
        return [Path(self.path + end).read_bytes() for end in ("", "-wal")]

    def put_back(self, *files: bytes) -> None:
        """Restore the saved files, as a crash would leave them."""
        for end, data in zip(("", "-wal"), files, strict=False):
            Path(self.path + end).write_bytes(data)

    def revisions(self) -> list[int]:
        """Return all revisions in the log."""
        found = read_drives_log(self.settings, LogPosition(0, TermId(1, 0))).records_after(
            0, TermId(1, 0)
        )
        assert not found.has_gap
        return [record.after for record in found.records]


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path)


async def test_reading_drives_for_a_metadata_rebuild_preserves_the_log(store: Store) -> None:
    async with store.served() as log:
        for number in range(8):
            appended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            put = KeyValue(b"k%d" % number, os.urandom(10_000), number + 1, number + 1, 1)
            log.append(LogRecord(1, 5, number, number + 1, 1, [put]), (), appended.set_result)
            assert await appended
    assert store.revisions() == list(range(1, 9))
    async with temporary_node(
        store.settings, read_drive_identities(store.settings), OsFileLayer()
    ) as (served, _):
        for _ in range(3):
            await served.run_maintenance()
    assert store.revisions() == list(range(1, 9))


def test_unreadable_region_does_not_hide_the_last_batch(store: Store) -> None:
    """Verifying a batch reads more than finding it, so it can hit an unreadable region."""
    blob = os.urandom(16)

    async def scenario() -> None:
        async with store.served() as log:
            for number in range(10):
                appended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
                put = KeyValue(b"k%d" % number, os.urandom(9_000), number + 1, number + 1, 1)
                needs = [blob] if number == 9 else []
                if needs:
                    body = body_of(b"x")
                    drives = [report.drive for report in log._node.reports()]
                    await put_shards(cast("Node", log._node), copies(drives, blob, body, 1), [body])
                record = LogRecord(1, 5, number, number + 1, 1, [put], needs=needs)
                log.append(record, (), appended.set_result)
                assert await appended

    asyncio.run(scenario())
    files, (root,) = FaultyFiles(), store.roots
    *_, before, _ = sorted(Path(root, "segments").iterdir())
    files.unreadable[str(before)] = range(4096, 8192)
    since = LogPosition(9, TermId(1, 5))
    found = log_recovery.read_log(files, store.roots, store.roots, derive_log_secret(KEY), since)
    assert not found.offline
    assert [record.after for record in found.records_after(9, TermId(1, 5)).records] == [10]


def test_unreadable_region_does_not_hide_other_records(store: Store) -> None:
    """A power failure can leave an unreadable region next to the last flushed record."""

    async def scenario() -> None:
        async with store.served() as log:
            for number in range(11):
                appended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
                put = KeyValue(b"k%d" % number, os.urandom(9_000), number + 1, number + 1, 1)
                log.append(LogRecord(1, 5, number, number + 1, 1, [put]), (), appended.set_result)
                assert await appended

    asyncio.run(scenario())
    files, (root,) = FaultyFiles(), store.roots
    *_, last = sorted(Path(root, "segments").iterdir())
    files.unreadable[str(last)] = range(4096, 8192)
    since = LogPosition(10, TermId(1, 5))
    found = log_recovery.read_log(files, store.roots, store.roots, derive_log_secret(KEY), since)
    assert [record.after for record in found.records_after(10, TermId(1, 5)).records] == [11]
    assert found.partly_readable == {root}
    assert not found.missing_drives_needed


def test_records_in_an_unreadable_region_may_be_on_offline_drives() -> None:
    since = LogPosition(0, TermId(1, 0))
    last = LogRecord(1, 5, 0, 1, copies=2, drives=3)

    def lacks(here: str, partly: str) -> int:
        return LogTail(
            OsFileLayer(), list(here), b"", since, [last], (), partly
        ).missing_drives_needed

    assert [lacks("ab", ""), lacks("a", "")] == [0, 1]
    assert [lacks("ab", "a"), lacks("abc", "abc")] == [1, 0]


async def test_metadata_is_not_served_if_a_full_disk_prevents_log_replay(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    reserve = SpaceReserve(store.path)
    apply = log_recovery.apply_records  # type: ignore[attr-defined]

    def apply_with_room(*args: Any) -> None:
        if reserve.is_held:
            error = sqlite3.OperationalError("database or disk is full")
            error.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise error
        apply(*args)

    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        before, _ = store.saved()
        await owner.txn(Txn((), (Put(b"acknowledged", b""),)))
        await owner.close()
    store.put_back(before)
    monkeypatch.setattr(log_recovery, "apply_records", apply_with_room)
    monkeypatch.setattr(SpaceReserve, "release", lambda self: None)
    with pytest.raises(OperationFailed, match="disk is full"):
        _apply_drives_log(store.settings, store.path)
    monkeypatch.undo()
    monkeypatch.setattr(log_recovery, "apply_records", apply_with_room)
    assert _apply_drives_log(store.settings, store.path) is None
    owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
    assert await owner.get_many([b"acknowledged"]) != (None,)
    await owner.close()


async def test_outdated_database_is_not_migrated_to_a_cluster(store: Store) -> None:
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        before, _ = store.saved()
        await owner.txn(Txn((), (Put(b"acknowledged", b""),)))
        await owner.close()
    drives = drive_settings(Path(), None, tuple(store.roots))
    folder = Path(store.settings.directory)
    directory = StoreDirectory(folder, CLUSTER, KEY, False, assign_slots(drives), -1)
    await migration._open_metadata(directory, SystemClock()).close()
    store.put_back(before)
    with pytest.raises(OperationFailed, match="did not stop cleanly"):
        migration._open_metadata(directory, SystemClock())


async def test_database_is_intact_after_an_interrupted_checkpoint(store: Store) -> None:
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        before = len(store.saved()[0])
        for number in range(20):
            await owner.txn(Txn((), (Put(b"k%d" % number, bytes(4000)),)))
        checkpoint(owner._database.connection)
        main, own_log = store.saved()
        revision = owner.revision
        await owner.close()
    store.put_back(main[:before], own_log)
    assert read_log_position(store.path) == LogPosition(revision, TermId(1, 5))


async def test_one_of_two_drives_may_be_offline_across_several_starts(tmp_path: Path) -> None:
    store = Store(tmp_path, drives=2)
    for start in range(4):
        if start == 1:
            os.rename(store.roots[1], store.roots[1] + ".away")
        if start:
            assert _apply_drives_log(store.settings, store.path) is None
        async with store.served() as log:
            owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
            await owner.use_log(log, TermId(1, 5))
            if start != 2:
                await owner.txn(Txn((), (Put(b"k%d" % start, b""),)))
            await owner.close()


async def test_start_on_a_full_disk_can_write_required_records(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example, startup records which blobs may have lost shards in a crash."""
    clock, randomness = SystemClock(), SystemRandomness()
    now = next_map(None, {Slot(0): DriveId(b"d" * 16)})
    assert now is not None
    put = Txn((), (Put(b"k", b""),))
    opened, _ = await _open_metadata_file(
        store.settings, OsFileLayer(), store.path, clock, randomness
    )
    await opened.owner.close()
    monkeypatch.setattr(SpaceReserve, "free_bytes", lambda self: 0)
    opened, _ = await _open_metadata_file(
        store.settings, OsFileLayer(), store.path, clock, randomness
    )
    await _request_repair(opened.owner, now, {b"b" * 16})
    async with store.served() as log:
        await opened.owner.use_log(log, TermId(1, 5))
        with pytest.raises(MetastoreFull):
            await opened.owner.txn(put)
        await opened.owner.close()


async def test_one_more_drive_may_be_lost_at_each_start(tmp_path: Path) -> None:
    """Two of three copies may be lost, even if the second fails while the log waits for the
    first.
    """
    store = Store(tmp_path, drives=3)
    for start in range(3):
        if start:
            os.rename(store.roots[start], store.roots[start] + ".away")
            assert _apply_drives_log(store.settings, store.path) is None
        async with store.served() as log:
            owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
            await owner.use_log(log, TermId(1, 5))
            await owner.txn(Txn((), (Put(b"k%d" % start, b""),)))
            await owner.close()


async def test_log_covered_by_a_snapshot_is_not_kept_for_offline_drives(tmp_path: Path) -> None:
    store = Store(tmp_path, drives=2)
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        await owner.close()
    os.rename(store.roots[1], store.roots[1] + ".away")
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        for number in range(300):
            await owner.txn(Txn((), (Put(b"k%d" % number, b""),)))
        await owner.trim_backlog(250)
        kept = list(owner._database.log_state.read_backlog())
        assert (kept[0].before, kept[-1].after) == (250, 301)
        await owner.close()
    os.rename(store.roots[1] + ".away", store.roots[1])
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        assert not list(owner._database.log_state.read_backlog())
        await owner.close()
    os.rename(store.roots[0], store.roots[0] + ".away")
    place = TermId(1, 0)
    end = read_drives_log(store.settings, LogPosition(250, place)).records_after(250, place)
    assert end.covers_start
    assert end.records[-1].after == 301


async def test_commits_are_not_blocked_while_the_log_backlog_is_trimmed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(tmp_path, drives=2)
    committing, released = threading.Event(), threading.Event()
    were_released = []

    def rest() -> None:
        committing.set()
        were_released.append(released.wait(10))

    def slowly(connection: sqlite3.Connection) -> None:
        """Simulate a slow disk under DIR."""
        connection.create_function("rest", 0, rest)
        connection.execute("SELECT rest()").fetchone()
        connection.commit()

    async with store.served():
        pass
    os.rename(store.roots[1], store.roots[1] + ".away")
    async with store.served() as log:
        owner = SqliteMetastore(store.path, SystemClock(), cluster_id=CLUSTER)
        await owner.use_log(log, TermId(1, 5))
        with monkeypatch.context() as patch:
            patch.setattr(sqlite_commits, "commit", slowly)
            written = owner.submit(Txn((), (Put(b"k", b""),)))
            await eventually_async(committing.is_set)
            trimming = asyncio.ensure_future(owner.trim_backlog(250))
            await asyncio.sleep(0)
            released.set()
            await written
            await trimming
            assert all(were_released), "the event loop was blocked during the commit"
        await owner.close()


def test_only_members_of_the_log_count_as_missing_or_as_present():
    slots = {name: slot for slot, name in enumerate("abcdefg")}
    last = LogRecord(1, 5, 4, 5, copies=3, drives=7, members=range(6))

    def lacks(here, revision=4):
        since = LogPosition(revision, TermId(1, 5))
        return LogTail(
            OsFileLayer(), list(here), b"", since, [last], slots=slots
        ).missing_drives_needed

    assert lacks("cdef") == 0
    assert lacks("defg") == 1, "g is present, but has none of the records"
    assert lacks("cdef", revision=2) == 1, "g may have the records that are missing"


async def test_retired_key_cannot_extend_the_log(store: Store) -> None:
    new = b"n" * 32
    async with store.served() as log:
        for number, key in enumerate((KEY, KEY, new, new, KEY)):
            log.follow_keys(KeyChain(key))
            appended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            put = KeyValue(b"k", os.urandom(10_000), number + 1, number + 1, 1)
            log.append(LogRecord(1, 5, number, number + 1, 1, [put]), (), appended.set_result)
            assert await appended
    store.settings = msgspec.structs.replace(store.settings, cluster_key=encode_keys((KEY, new)))
    assert store.revisions() == [1, 2, 3, 4]
