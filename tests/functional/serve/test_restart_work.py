"""A start of `serve` continues the metadata snapshot and the usage counts."""

import asyncio
import shutil

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import decode
from gateway.metadata.snapshots import SnapshotState
from placement.metastore.interface import Range
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

FAST_SNAPSHOTS = {
    "ops.keeper.metadata_snapshots.FLUSH_DELAY_SECONDS_MAX": 0.5,
    "ops.keeper.metadata_snapshots.POLL_SECONDS_MAX": 0.2,
    "ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.1,
    "ops.keeper.buckets.accounting.PUBLISH_ALL_INTERVAL_SECONDS": 0.2,
}


def read_records(store, start, end=None):
    async def read():
        async with metadata_of(store) as metastore:
            return await metastore.range(Range(start, end))

    return asyncio.run(read())


def await_copy(store):
    """Wait until the drives' snapshot has all changes so far, and return its number."""
    revision = read_records(store, keys.OBJECTS, b"p").kvs[-1].mod_revision

    def number():
        states = [decode(SnapshotState, kv.value) for kv in read_records(store, keys.SNAPSHOT).kvs]
        return states and states[0].whole and states[0].told >= revision and states[0].number

    eventually(number, 60)
    return number()


def await_count(store, objects):
    def counts():
        found = read_records(store, keys.USAGE, b"z/v").kvs
        return [decode(UsageRecord, kv.value).objects for kv in found]

    eventually(lambda: counts() == [objects], 60)


def has_logged(store, text):
    store.read(0)
    return text in store.output


def test_restarts_neither_rewrite_the_snapshot_nor_recount(tmp_path):
    store = StoreProcess(
        tmp_path / "store", ("--drives", "1", "--workers", "1", "--log-level", "info")
    )
    store.constants = FAST_SNAPSHOTS
    try:
        s3 = store.start().client()
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="0", Body=b"0")
        first = await_copy(store)
        await_count(store, 1)
        for count, end in ((2, store.stop), (3, store.kill)):
            s3.put_object(Bucket="bucket", Key=f"{count}", Body=b"last before the end")
            end()
            store.start()
            assert await_copy(store) == first
            await_count(store, count)
            eventually(lambda: has_logged(store, "continuing the usage"), 30)
            assert "continuing the usage counts of 1 of 1 buckets" in store.output

        # The continued snapshot is complete.
        assert store.stop() == 0
        shutil.rmtree(store.directory / "metadata")
        listed = store.start().client().list_objects_v2(Bucket="bucket")["Contents"]
        assert [each["Key"] for each in listed] == ["0", "2", "3"]
    finally:
        store.kill()
