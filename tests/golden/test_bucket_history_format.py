"""Bucket history as it was first stored stays readable, and earlier releases are shut out.

`bucket_history_v1.txt` has a key and a value in hex on each line. In a versioned bucket, "k" was
written, the snapshot "before" was created, a delete marker was added, and the version was deleted.
The keeper had numbered all but the last change.
"""

import asyncio
import dataclasses
from pathlib import Path

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.history_format.history_records import ChangeKind
from gateway.metadata.records import BucketRecord, decode, encode
from ops.store.map_store import MapStore
from placement.balance import balance_map
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.schemes import Scheme
from tests.support.doubles.metadata_doubles import Rig

STORED = {
    bytes.fromhex(key): bytes.fromhex(value.strip("-"))
    for key, value in map(
        str.split, Path(__file__).with_name("bucket_history_v1.txt").read_text().splitlines()
    )
}
RELEASED_RECORD_VERSION, RELEASED_MAP_VERSION_MAX = 1, 3
"""The first bytes that commit 5d71307a accepts in a record and in a cluster map."""


def test_stored_history_is_readable() -> None:
    rig = Rig()

    async def main() -> None:
        await rig.memory.txn(Txn((), tuple(Put(*item) for item in STORED.items())))
        entry = await rig.metadata.buckets.read_unchecked("bucket")
        history, feed = rig.metadata.bucket_history, rig.metadata.bucket_changes
        (snapshot,) = await history.list_snapshots(entry)
        for point in (
            await history.at_snapshot(entry, "before"),
            await history.at_time(entry, snapshot.created_us - 1),
        ):
            found = await history.lookup(entry, point, "k")
            assert found is not None
            assert (found.record.size_bytes, found.record.etag) == (3, b"e" * 16)
            assert keys.reference(found.record.group, found.record_key) in STORED
        changes = [(await feed.after(entry, number, 1)).changes[0] for number in range(3)]
        assert [(each.kind, each.key, each.retained_bytes) for each in changes] == [
            (ChangeKind.PUT, b"k", None),
            (ChangeKind.DELETE, b"k", 3),
            (ChangeKind.DELETE_VERSION, b"k", 3),
        ]
        assert {each.retained_key(entry.bucket_id) for each in changes} == {
            key for key in STORED if key.startswith(keys.RETAINED)
        }

    asyncio.run(main())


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
        await maps.allow_bucket_history()
        await maps.allow_bucket_history()
        return (await maps.current())[0]

    after = asyncio.run(main())
    assert after == dataclasses.replace(before, epoch=Epoch(2), allows_bucket_history=True)
    assert before.encode()[0] <= RELEASED_MAP_VERSION_MAX < after.encode()[0]
