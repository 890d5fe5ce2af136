"""The replication queues, one per bucket and destination.

Tasks from releases with one destination per bucket are in no queue. They are moved into queues
first, in order.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple, TypeVar

from gateway.domain.replication import destination_id
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord, ReplicationTask
from gateway.metadata.records import BucketRecord, RecordError, decode, encode
from ops.keeper.tolerant_reads import iter_readable, try_decode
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
from placement.metastore.pages import (
    iter_keys_with_prefix,
    iter_pages_with_prefix,
    list_key_groups_with_prefix,
)
from placement.metastore.writes import write_all

_PAGE_BUCKETS: Final = 500
_PAGE_TASKS: Final = 1000
_FIRST_TASK_READ_LIMIT: Final = 32
"""The keys read to find a queue's first task. On a long queue, etcd is slower with a limit of 1."""
_DISCARD_DESTINATION: Final = destination_id("")
"""A placeholder destination for old tasks that must be discarded."""

_Entry = TypeVar("_Entry", ReplicationTask, BackfillRecord)


class QueuedTask(NamedTuple):
    """A replication task with its metadata key and revision."""

    kv: KeyValue
    task: ReplicationTask


class QueueDamaged(Exception):
    """A task or the backfill cursor of a queue cannot be decoded."""


def decode_tasks(kvs: Iterable[KeyValue]) -> list[QueuedTask]:
    """Decode queue entries. Raises QueueDamaged."""
    return [QueuedTask(kv, _decode_entry(ReplicationTask, kv)) for kv in kvs]


def _decode_entry(kind: type[_Entry], kv: KeyValue) -> _Entry:
    try:
        return decode(kind, kv.value)
    except RecordError as error:
        raise QueueDamaged(str(error)) from error


async def pending_queues(metastore: Metastore) -> list[bytes]:
    """Return the prefixes of the queues that have tasks or a pending backfill.

    For a bucket with tasks in the old format, only the prefix of those tasks is returned.
    """
    cursors = iter_keys_with_prefix(
        metastore, keys.BACKFILLS, page_keys=_PAGE_TASKS, keys_only=True
    )
    found = {keys.queue_prefix_of_backfill(kv.key): None async for kv in cursors}
    found |= dict.fromkeys(
        await list_key_groups_with_prefix(
            metastore, keys.REPLICATIONS, keys.queue_prefix_of_task, page_keys=_PAGE_TASKS
        )
    )
    return [
        queue
        for queue in found
        if not keys.destination_of_queue(queue)
        or keys.replication_tasks_prefix(keys.bucket_of_queue(queue)) not in found
    ]


async def read_cursor_and_bucket(metastore: Metastore, queue: bytes) -> tuple[KeyValue | None, str]:
    """Return a queue's backfill cursor (or None) and its bucket's name. Raises QueueDamaged.

    The name is "" if the queue is empty.
    """
    cursors, first = await metastore.read(
        (
            Range(keys.backfill_progress_key(queue)),
            Range(queue, prefix_end(queue), limit=_FIRST_TASK_READ_LIMIT),
        )
    )
    if cursors.kvs:
        return cursors.kvs[0], _decode_entry(BackfillRecord, cursors.kvs[0]).bucket
    return None, _decode_entry(ReplicationTask, first.kvs[0]).bucket if first.kvs else ""


async def read_task_page(
    metastore: Metastore,
    queue: bytes,
    limit: int,
    is_new: Callable[[bytes], bool],
    not_due_ms: tuple[int, int],
) -> tuple[list[QueuedTask], bool]:
    """Return the tasks at the head of a queue, and whether more are queued. Raises QueueDamaged.

    Reading continues until half of `limit` tasks have an object key that `is_new`. Rejected versions
    come last, except those that were rejected within the range `not_due_ms`.
    """
    rejected = keys.failed_replications_prefix(queue)
    due, ahead = (rejected + each.to_bytes(8, "big") for each in not_due_ms)
    waiting, again, early = await metastore.read(
        (
            Range(queue, rejected, limit=limit),
            Range(rejected, due, limit=limit),
            Range(ahead, prefix_end(rejected), limit=limit),
        )
    )
    tasks: list[QueuedTask] = []
    new = 0
    while True:
        page = decode_tasks(waiting.kvs)
        tasks += page
        new += sum(is_new(each.task.object_key) for each in page)
        if not waiting.more or 2 * new >= limit:
            break
        after = waiting.kvs[-1].key + b"\x00"
        waiting = await metastore.range(Range(after, rejected, limit=limit))
    if not waiting.more:
        tasks += decode_tasks((*again.kvs, *early.kvs))
    return tasks, waiting.more or again.more or early.more


async def repair_queue(metastore: Metastore, queue: bytes) -> None:
    """Delete a queue's damaged tasks, and start a backfill to find their objects again."""
    existing = keys.backfill_progress_key(queue)
    bucket = await _bucket_name(metastore, keys.bucket_of_queue(queue))
    backfill = (
        Put(existing, encode(BackfillRecord(bucket=bucket))) if bucket else DeleteRange(existing)
    )
    await metastore.txn(Txn((), (backfill,)))
    async for page in iter_pages_with_prefix(metastore, queue, page_keys=OPERATIONS_MAX):
        damaged = [kv.key for kv in page.kvs if try_decode(ReplicationTask, kv) is None]
        await write_all(metastore, [DeleteRange(key) for key in damaged])


async def _bucket_name(metastore: Metastore, bucket_id: BucketId) -> str:
    async for kv, bucket in iter_readable(metastore, BucketRecord, keys.BUCKETS, _PAGE_BUCKETS):
        if bucket.bucket_id == bucket_id:
            return kv.key[len(keys.BUCKETS) :].decode()
    return ""


async def migrate_legacy_tasks(
    metastore: Metastore, bucket: bytes, destinations: Collection[bytes]
) -> None:
    """Move a page of old-format tasks under the prefix `bucket` into all `destinations`."""
    destinations = destinations or (_DISCARD_DESTINATION,)
    limit = OPERATIONS_MAX // (1 + len(destinations))
    cursors, waiting, rejected = await metastore.read(
        (
            Range(keys.backfill_progress_key(bucket)),
            Range(bucket, keys.replication_queues_prefix(bucket), limit=limit),
            Range(keys.failed_replications_prefix(bucket), prefix_end(bucket), limit=limit),
        )
    )
    writes: list[Operation] = []
    for kv in (*waiting.kvs, *rejected.kvs, *cursors.kvs)[:limit]:
        writes += [Put(keys.with_destination(kv.key, each), kv.value) for each in destinations]
        writes.append(DeleteRange(kv.key))
    if writes:
        await metastore.txn(Txn((), tuple(writes)))
