"""Resumes bucket replication in a store that has taken the place of another."""

from gateway.metadata import keys
from gateway.metadata.buckets.replication import start_backfill, unpack_replication
from gateway.metadata.records import BucketRecord
from ops.keeper.tolerant_reads import iter_readable
from placement.ids import BucketId
from placement.metastore.interface import Metastore


async def queue_unreplicated_versions(metastore: Metastore, now_ms: int) -> None:
    """Have bucket replication look for the versions that only the other store had queued."""
    async for kv, record in iter_readable(metastore, BucketRecord, keys.BUCKETS, 200):
        name = kv.key.removeprefix(keys.BUCKETS).decode()
        rules = unpack_replication(record.replication, name)
        for destination in rules.destinations if rules and not keys.is_deleted_bucket(name) else ():
            queue = keys.replication_queue_prefix(BucketId(record.bucket_id), destination)
            await start_backfill(metastore, queue, name, now_ms)
