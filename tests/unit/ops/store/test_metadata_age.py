"""Drives record the newest metadata that they served, and older metadata may delete nothing."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import decode, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord, SnapshotState
from ops.store.metadata_age import hold_deletion, hold_deletion_if_rolled_back, read_metadata_state
from placement.ids import DriveId
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from storage_node.formats.metadata_mark import (
    MARK_FILE_NAME,
    MetadataMark,
    MetadataMarkWriter,
    decode_marks,
    encode_mark,
    read_newest_mark,
)
from storage_node.io.files import OsFileLayer
from tests.support.doubles.drive_directories import CLUSTER_ID, KEY, drive_in
from tests.support.doubles.memory_metastore import MemoryMetastore

MARK = MetadataMark(CLUSTER_ID, 1, 40, 3, 7)


def test_mark_encoding() -> None:
    stored = bytes.fromhex(
        "4f6d644d0100000063636363636363636363636363636363010000000000000028000000000000000300000000000000"
        "0700000000000000508aa3089a1e7ed5"
    )
    assert decode_marks(stored) == [MARK]
    assert encode_mark(MARK) == stored
    for at in range(len(stored)):
        assert decode_marks(stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :]) == []
        assert decode_marks(stored[:at]) == []


def test_newest_intact_mark_of_any_drive_is_used(tmp_path: Path) -> None:
    directories = [tmp_path / name for name in "abc"]
    drives = {str(directory): drive_in(directory) for directory in directories}
    # like a drive of a release without marks
    assert read_newest_mark(OsFileLayer(), drives, CLUSTER_ID) is None
    memory = MetadataMarkWriter(OsFileLayer())
    for revision in (40, 41, 42):
        memory.finish(MARK._replace(revision=revision), drives)
    newest = MARK._replace(revision=42)
    assert read_newest_mark(OsFileLayer(), drives, CLUSTER_ID) == newest
    assert read_newest_mark(OsFileLayer(), drives, b"x" * 16) is None
    (directories[0] / MARK_FILE_NAME).write_bytes(b"\x00" * 5000)
    (directories[1] / MARK_FILE_NAME).unlink()
    assert read_newest_mark(OsFileLayer(), drives, CLUSTER_ID) == newest
    data = bytearray((directories[2] / MARK_FILE_NAME).read_bytes())
    data[0] ^= 1  # marks alternate between two places, so the previous one remains
    (directories[2] / MARK_FILE_NAME).write_bytes(data)
    kept = read_newest_mark(OsFileLayer(), drives, CLUSTER_ID)
    assert kept is not None
    assert kept.revision in (41, 42)


def test_no_mark_is_written_where_the_drive_is_missing(tmp_path: Path) -> None:
    """The drive may be unmounted, and a nonempty mount point would be rejected later."""
    drive = drive_in(tmp_path / "a")
    (tmp_path / "empty").mkdir()
    other = {str(tmp_path / "empty"): drive, str(tmp_path / "a"): DriveId(bytes(16))}
    MetadataMarkWriter(OsFileLayer()).finish(MARK, other)
    assert list((tmp_path / "empty").iterdir()) == []
    assert not (tmp_path / "a" / MARK_FILE_NAME).exists()


async def create_metastore() -> MemoryMetastore:
    store = MemoryMetastore(SystemClock())
    cluster = encode_membership(cluster_record(CLUSTER_ID, 1, KEY))
    state = SnapshotState(chain=b"", number=3, parts=7, started_ms=1, logged=1, logged_ms=9)
    await store.txn(Txn((), (Put(CLUSTER, cluster), Put(keys.SNAPSHOT, encode(state)))))
    return store


async def mark_of(store: MemoryMetastore) -> MetadataMark:
    now = await read_metadata_state(store)
    assert now is not None
    return now.mark


@pytest.mark.parametrize(
    "change",
    [{"revision": 1000}, {"snapshot": 4, "part": 0}, {"part": 8}],
    ids=["revision", "snapshot", "part"],
)
async def test_older_metadata_holds_deletion_and_gets_a_new_incarnation(
    change: dict[str, Any],
) -> None:
    store = await create_metastore()
    before = await mark_of(store)
    remembered = before._replace(**change)
    assert await hold_deletion_if_rolled_back(store, remembered)
    (held,) = await store.get_many([keys.METADATA_REBUILT])
    assert held is not None
    record = decode(MetadataRebuiltRecord, held.value)
    assert (record.behind, record.running, record.as_of_ms) == (True, False, 9)
    assert (record.revision, record.incarnation) == (before.revision, 2)
    assert (await mark_of(store)).incarnation == 2
    # It is the newest metadata from here on, so it is not held again once confirmed.
    assert not await hold_deletion_if_rolled_back(store, remembered)


async def test_current_or_foreign_metadata_does_not_hold_deletion() -> None:
    store = await create_metastore()
    mark = await mark_of(store)
    others = (None, mark, mark._replace(revision=1), mark._replace(cluster_id=b"", revision=99))
    for remembered in others:
        assert not await hold_deletion_if_rolled_back(store, remembered)
    assert (await store.get_many([keys.METADATA_REBUILT])) == (None,)


async def test_possibly_stale_metadata_holds_deletion() -> None:
    store = await create_metastore()
    await hold_deletion(store)
    (held,) = await store.get_many([keys.METADATA_REBUILT])
    assert held is not None
    assert decode(MetadataRebuiltRecord, held.value).behind
    assert (await mark_of(store)).incarnation == 2


async def test_metadata_with_a_truncated_log_holds_deletion() -> None:
    store = await create_metastore()
    assert await hold_deletion_if_rolled_back(store, None, is_cut=True)
    assert (await mark_of(store)).incarnation == 2


def test_rebuild_record_from_a_release_without_marks_is_still_read() -> None:
    stored = b"\x01" + msgspec.msgpack.encode([False, 2, 3, 40, 50])
    record = MetadataRebuiltRecord(running=False, incarnation=2, number=3, revision=40, as_of_ms=50)
    assert decode(MetadataRebuiltRecord, stored) == record
