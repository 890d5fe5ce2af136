"""The comparison of the drives' copy of the metadata with an older store."""

import asyncio

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, encode
from ops.rebuild.newer_records import MissingRecord, update_missing_records
from placement.metastore.interface import Put, Txn
from placement.metastore.memory import MemoryMetastore
from placement.runtime.clock import SystemClock

KEY = keys.OBJECTS + bytes(8) + b"key" + bytes([0, 1])


def copied_version(order, **more):
    return encode(
        ObjectRecord(
            owner="",
            group=b"group",
            group_owner=b"source",
            size_bytes=1,
            etag=b"",
            modified_ms=order,
            commit_id=b"",
            version_id=bytes([order]),
            order=order,
            **more,
        )
    )


def test_only_versions_that_remain_on_the_drives_and_are_absent_are_named():
    async def scenario():
        store = MemoryMetastore(SystemClock())
        await store.txn(Txn((), (Put(KEY, copied_version(1)),)))
        missing: dict[bytes, MissingRecord] = {}
        versions = [(keys.version(KEY, order), copied_version(order)) for order in range(1, 100)]
        marker = (keys.version(KEY, 100), copied_version(100, delete_marker=True))
        await update_missing_records(missing, [*versions, marker], store, {})
        await update_missing_records(missing, [(keys.version(KEY, 2), None)], store, {})
        assert [one.created_ms for one in missing.values()] == list(range(3, 100))

    asyncio.run(scenario())
