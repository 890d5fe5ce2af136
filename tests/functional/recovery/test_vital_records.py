"""`serve` repairs the records that it needs to start, if they were damaged before being stored."""

import asyncio
from pathlib import Path

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode
from placement.ids import Epoch
from placement.membership.records import CLUSTER
from placement.metastore.interface import Put, Txn
from placement.metastore.pages import has_keys
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess, served_until_killed
from tests.support.waiting import eventually


async def has_snapshot(store: StoreProcess) -> bool:
    async with metadata_of(store) as metastore:
        return await has_keys(metastore, keys.SNAPSHOT_PARTS)


def damage(found) -> bytes:
    if found.key == keys.account(keys.ROOT_ACCOUNT_ID):
        # Its last field can change, so a snapshot would not prove that field's value.
        return bytes(found.value[:-2] + b"\xc1" + found.value[-1:])
    return bytes(found.value[:-1])


async def damage_vital_records(store: StoreProcess) -> list[bytes]:
    owner = SqliteMetastore(str(store.directory / "metadata" / "metadata.sqlite"), SystemClock())
    try:
        (pointer,) = await owner.get_many([keys.MAP_CURRENT])
        assert pointer is not None
        vital = [
            CLUSTER,
            keys.MAP_CURRENT,
            keys.map_epoch_key(Epoch(decode(CurrentMapEpochRecord, pointer.value).epoch)),
            keys.account(keys.ROOT_ACCOUNT_ID),
            keys.access_key(store.credentials[0]),
        ]
        found = filter(None, await owner.get_many(vital))
        await owner.txn(Txn((), tuple(Put(kv.key, damage(kv)) for kv in found)))
        return vital
    finally:
        await owner.close()


def test_damaged_vital_records_are_repaired_at_the_start(tmp_path: Path) -> None:
    with served_until_killed(tmp_path / "data") as store:
        store.client().create_bucket(Bucket="bucket")
        store.client().put_object(Bucket="bucket", Key="a", Body=b"kept")
        eventually(lambda: asyncio.run(has_snapshot(store)), 60)
        store.stop()
        vital = asyncio.run(damage_vital_records(store))
        s3 = store.start().client()
        assert s3.get_object(Bucket="bucket", Key="a")["Body"].read() == b"kept"
        assert store.output.count("was damaged and has been repaired") == len(vital)
