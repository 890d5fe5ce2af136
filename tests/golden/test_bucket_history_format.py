"""Bucket history as it was first stored stays readable, and earlier releases are shut out.

`bucket_history_v1.txt` has a key and a value in hex on each line. In a versioned bucket, "k" was
written, the snapshot "before" was created, a delete marker was added, and the version was deleted.
The keeper had numbered all but the last change.

In `deleted_bucket_v1.txt`, "honest" wrote "a". Then "thief" tagged the bucket, wrote "a" and "b" and
deleted both, and the bucket was deleted.
"""

import asyncio
import dataclasses
from pathlib import Path

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.history_format.history_records import ChangeKind
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import BucketRecord, decode, encode
from ops.admin.bucket_history.deleted_buckets import DeletedBucketService
from ops.admin.bucket_history.rewinds import RewindService
from ops.store.map_store import MapStore
from ops.store.time.rules import ForwardClockStep, StoreTime
from placement.balance import balance_map
from placement.cluster_map import BUCKET_HISTORY_FORMAT, ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.schemes import Scheme
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.versioned_bucket import past_object
from tests.unit.ops.keeper.bucket_history.test_rewind import Store, in_event_loop


def read_stored(name: str) -> dict[bytes, bytes]:
    lines = map(str.split, Path(__file__).with_name(name).read_text().splitlines())
    return {bytes.fromhex(key): bytes.fromhex(value.strip("-")) for key, value in lines}


STORED, DELETED = read_stored("bucket_history_v1.txt"), read_stored("deleted_bucket_v1.txt")
RELEASED_RECORD_VERSION, RELEASED_MAP_VERSION_MAX = 1, 3
"""The first bytes that commit 5d71307a accepts in a record and in a cluster map."""


async def test_stored_history_is_readable() -> None:
    rig = Rig()
    await rig.memory.txn(Txn((), tuple(Put(*item) for item in STORED.items())))
    entry = await rig.metadata.buckets.read_unchecked("bucket")
    history, feed = rig.metadata.bucket_history, rig.metadata.bucket_changes
    (snapshot,) = await history.list_snapshots(entry)
    for point in (
        await history.at_snapshot(entry, "before"),
        await history.at_time(entry, snapshot.created_us - 1),
    ):
        found = await past_object(history, entry, point, "k")
        assert found is not None
        assert (found.record.size_bytes, found.record.etag) == (3, b"e" * 16)
        assert keys.group_reference_key(found.record.group, found.record_key) in STORED
    changes = [(await feed.after(entry, number, 1)).changes[0] for number in range(3)]
    assert [(each.kind, each.key, each.retained_bytes) for each in changes] == [
        (ChangeKind.PUT, b"k", None),
        (ChangeKind.DELETE, b"k", 3),
        (ChangeKind.DELETE_VERSION, b"k", 3),
    ]
    assert {each.retained_key(entry.bucket_id) for each in changes} == {
        key for key in STORED if key.startswith(keys.HISTORY_RECORD_PREFIXES)
    }


@in_event_loop
async def test_a_stored_deleted_bucket_comes_back_without_the_thiefs_changes():
    store = Store()
    await store.memory.txn(Txn((), tuple(Put(*item) for item in DELETED.items())))
    await store.settle(600)
    service = DeletedBucketService(store.metadata, store.clock)
    (deleted,) = (await service.buckets()).buckets
    await service.undelete(deleted.id, "", 1_700_000_040_004_000, "thief typo", with_settings=True)
    while await store.rewinder().work():
        pass
    store.entry = await store.metadata.buckets.read_unchecked("bucket")
    etags = {key: record.etag.hex() for key, record in (await store.objects()).items()}
    assert etags == {"a": "603d71d409e7a54d87bdc1f70442027a"}
    (rewind,) = await RewindService(store.metadata, store.clock).rewinds("bucket")
    assert rewind.unmatched_requesters == ("typo",)
    assert store.entry.record.has_default_history
    assert not store.entry.record.tags
    assert decode(StoreSettings, DELETED[keys.STORE_SETTINGS]).default_keep_seconds == 86400


def test_the_stored_time_is_readable() -> None:
    state = decode(StoreTime, DELETED[keys.STORE_TIME])
    assert (state.uptime_ns, state.time_ns, state.unconfirmed_ns, state.jump_ns) == (1, 2, 5, 8)
    assert state.steps == (ForwardClockStep(start_ns=13, end_ns=14, size_ns=15),)


def test_only_a_bucket_with_history_is_closed_to_earlier_releases() -> None:
    record = decode(BucketRecord, STORED[keys.bucket("bucket")])
    assert encode(record)[0] != RELEASED_RECORD_VERSION
    assert encode(msgspec.structs.replace(record, history=None))[0] == RELEASED_RECORD_VERSION


@pytest.mark.parametrize("is_balanced", [False, True])
def test_only_a_map_that_allows_history_is_closed_to_earlier_releases(is_balanced: bool) -> None:
    drives = tuple(MapDrive(Slot(n), DriveId(bytes([n]) * 16), "n", "h", "") for n in range(3))
    plain = ClusterMap(Epoch(1), drives, Scheme(2, 1), 16)
    before = balance_map(plain) if is_balanced else plain

    async def main() -> ClusterMap | None:
        maps = MapStore(Rig().memory)
        assert await maps.replace(before, 0)
        await maps.raise_stored_format(BUCKET_HISTORY_FORMAT)
        await maps.raise_stored_format(BUCKET_HISTORY_FORMAT)
        return (await maps.current())[0]

    after = asyncio.run(main())
    assert after == dataclasses.replace(before, epoch=Epoch(2), stored_format=BUCKET_HISTORY_FORMAT)
    assert before.encode()[0] <= RELEASED_MAP_VERSION_MAX < after.encode()[0]
