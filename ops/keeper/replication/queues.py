"""Replication queues: one per bucket and destination.

What was queued when buckets had only one destination is in none. It is moved first, and keeps its order.
"""

import contextlib
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from gateway.domain.replication import destination_id
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord, ReplicationTask
from gateway.metadata.records import BucketRecord, RecordError, decode, encode
from placement.ids import BucketId
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    prefix_end,
)
from placement.metastore.pages import all_under, groups_under, pages_under

_PAGE_BUCKETS: Final = 500
_PAGE_TASKS: Final = 1000
_FEW_TASKS: Final = 32
"""A page of so many costs etcd less than the first alone where very many wait
(`placement.metastore.etcd.paging`)."""
_NOWHERE: Final = destination_id("")
"""No bucket has this destination: what waits for it is forgotten as all is that nobody asks for."""


class Waiting(NamedTuple):
    """A task as it was read."""

    kv: KeyValue
    task: ReplicationTask


def tasks_in(kvs: Iterable[KeyValue]) -> list[Waiting]:
    """What waits there. Raises RecordError."""
    return [Waiting(kv, decode(ReplicationTask, kv.value)) for kv in kvs]


async def queues_waited_for(metastore: Metastore) -> list[bytes]:
    """All that hold something, or are to be filled with what was there before; of a bucket whose tasks
    are still to be moved only the prefix of these."""
    begun = all_under(metastore, keys.BACKFILLS, page_keys=_PAGE_TASKS, keys_only=True)
    found = {keys.queue_of_backfill(kv.key): None async for kv in begun}
    found |= dict.fromkeys(
        await groups_under(metastore, keys.REPLICATIONS, keys.queue_of, page_keys=_PAGE_TASKS)
    )
    return [
        queue
        for queue in found
        if not keys.destination_of_queue(queue)
        or keys.replications_of(keys.bucket_of_queue(queue)) not in found
    ]


async def begun_and_bucket(metastore: Metastore, queue: bytes) -> tuple[KeyValue | None, str]:
    """How far the queue is filled with what was there before, if it is to be; and the name that its
    bucket had, "" when nothing waits. Raises RecordError."""
    begun, first = await metastore.read(
        (Range(keys.backfill(queue)), Range(queue, prefix_end(queue), limit=_FEW_TASKS))
    )
    if begun.kvs:
        return begun.kvs[0], decode(BackfillRecord, begun.kvs[0].value).bucket
    return None, decode(ReplicationTask, first.kvs[0].value).bucket if first.kvs else ""


async def look_anew(metastore: Metastore, queue: bytes) -> None:
    """Where something of a queue cannot be read: that goes, and whatever is not replicated yet is looked for
    in the bucket, if it still is."""
    existing = keys.backfill(queue)
    bucket = await _name_of(metastore, keys.bucket_of_queue(queue))
    anew = Put(existing, encode(BackfillRecord(bucket=bucket))) if bucket else DeleteRange(existing)
    await metastore.txn(Txn((), (anew,)))
    async for page in pages_under(metastore, queue, page_keys=OPERATIONS_MAX):
        ends = tuple(DeleteRange(kv.key) for kv in page.kvs if not _is_readable(kv))
        if ends:
            await metastore.txn(Txn((), ends))


async def _name_of(metastore: Metastore, bucket_id: BucketId) -> str:
    async for kv in all_under(metastore, keys.BUCKETS, page_keys=_PAGE_BUCKETS):
        with contextlib.suppress(RecordError):
            if decode(BucketRecord, kv.value).bucket_id == bucket_id:
                return kv.key[len(keys.BUCKETS) :].decode()
    return ""


def _is_readable(task: KeyValue) -> bool:
    try:
        decode(ReplicationTask, task.value)
    except RecordError:
        return False
    return True


async def move_tasks(metastore: Metastore, bucket: bytes, destinations: Collection[bytes]) -> None:
    """Queue for all `destinations` of a bucket a page of what is in no queue. `bucket` is the prefix of
    what waits in it."""
    destinations = destinations or (_NOWHERE,)
    limit = OPERATIONS_MAX // (1 + len(destinations))
    begun, waiting, refused = await metastore.read(
        (
            Range(keys.backfill(bucket)),
            Range(bucket, keys.queues_of(bucket), limit=limit),
            Range(keys.failed_replications(bucket), prefix_end(bucket), limit=limit),
        )
    )
    writes: list[Operation] = []
    for kv in (*waiting.kvs, *refused.kvs, *begun.kvs)[:limit]:
        writes += [Put(keys.with_destination(kv.key, each), kv.value) for each in destinations]
        writes.append(DeleteRange(kv.key))
    if writes:
        await metastore.txn(Txn((), tuple(writes)))
