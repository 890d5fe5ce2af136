"""The replication queues, one per bucket and destination.

Tasks from releases with one destination per bucket are in no queue. They are moved into queues
first, in order.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple

import msgspec

from gateway.domain.replication import ResyncScope, destination_id
from gateway.domain.versions import order_from_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord, ReplicationTask, start_backfill
from gateway.metadata.records import BucketRecord, RecordError, decode, encode
from ops.keeper.replication.destination_state import DestinationRecord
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
_AGE_SAMPLE_TASKS: Final = 200
_FIRST_TASK_READ_LIMIT: Final = 32
"""The keys read to find a queue's first task. On a long queue, etcd is slower with a limit of 1."""
_DISCARD_DESTINATION: Final = destination_id("")
"""A placeholder destination for old tasks that must be discarded."""


class QueuedTask(NamedTuple):
    """A replication task with its metadata key and revision."""

    kv: KeyValue
    task: ReplicationTask


class QueueDamaged(Exception):
    """A task or the backfill cursor of a queue cannot be decoded."""


def decode_tasks(kvs: Iterable[KeyValue]) -> list[QueuedTask]:
    """Decode queue entries. Raises QueueDamaged."""
    return [QueuedTask(kv, _decode_entry(ReplicationTask, kv)) for kv in kvs]


def _decode_entry[Entry: (ReplicationTask, BackfillRecord)](
    kind: type[Entry], kv: KeyValue
) -> Entry:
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


class QueueSize(NamedTuple):
    """A queue's length. `oldest_ms` is when its oldest waiting task or its scan was queued."""

    waiting: int
    refused: int
    is_scanning: bool
    oldest_ms: int | None


async def measure_queue(metastore: Metastore, queue: bytes, now_ms: int) -> QueueSize:
    """Count a queue, and find its oldest task among the first ones. Raises QueueDamaged."""
    rejected = keys.failed_replications_prefix(queue)
    waiting, failed, first, cursors = await metastore.read(
        (
            Range(queue, rejected, count_only=True),
            Range(rejected, prefix_end(queue), count_only=True),
            Range(queue, rejected, limit=_AGE_SAMPLE_TASKS),
            Range(keys.backfill_progress_key(queue)),
        )
    )
    times = [_queued_ms(each.task, now_ms) for each in decode_tasks(first.kvs)]
    times += [_decode_entry(BackfillRecord, kv).started_ms or now_ms for kv in cursors.kvs]
    return QueueSize(waiting.count, failed.count, bool(cursors.kvs), min(times, default=None))


def _queued_ms(task: ReplicationTask, now_ms: int) -> int:
    """Return when a task was queued. For earlier releases, only a new version's id tells that."""
    if task.queued_ms or task.is_amended or not task.version_id:
        return task.queued_ms or now_ms
    return order_from_version_id(task.version_id) // 10**6


async def defer_oldest_tasks(
    metastore: Metastore, queue: bytes, bucket: str, count: int, now_ms: int
) -> None:
    """Drop a full queue's oldest tasks, after starting a scan that will find them again."""
    rejected = keys.failed_replications_prefix(queue)
    for _ in range(0, count, _PAGE_TASKS):
        page = await metastore.range(Range(queue, rejected, limit=min(count, _PAGE_TASKS)))
        if tasks := [each.task for each in decode_tasks(page.kvs)]:
            oldest_ms = min(_queued_ms(each, now_ms) for each in tasks)
            scope = max(each.scan or ResyncScope.NONE for each in tasks)
            await start_backfill(metastore, queue, bucket, oldest_ms, scope)
            await write_all(metastore, [DeleteRange(queue, page.kvs[-1].key + b"\x00")])


async def remember_interrupted_resync(
    metastore: Metastore, queue: bytes, cursor: KeyValue | None, tasks: Iterable[QueuedTask]
) -> None:
    """Record that these entries, which will be discarded, belong to a resync, if they do."""
    scopes = [each.task.scan for each in tasks]
    if cursor is not None:
        scopes.append(_decode_entry(BackfillRecord, cursor).scope)
    if scope := max(filter(None, scopes), default=None):
        key = keys.replication_destination_key(queue)
        (kv,) = await metastore.get_many([key])
        record = try_decode(DestinationRecord, kv) or DestinationRecord()
        record = msgspec.structs.replace(record, interrupted=max(scope, record.interrupted))
        await write_all(metastore, [Put(key, encode(record))])


async def repair_queue(metastore: Metastore, queue: bytes, now_ms: int) -> None:
    """Delete a queue's damaged tasks, and start a backfill to find their objects again."""
    if bucket := await _bucket_name(metastore, keys.bucket_of_queue(queue)):
        await start_backfill(metastore, queue, bucket, now_ms)
    else:
        await write_all(metastore, [DeleteRange(keys.backfill_progress_key(queue))])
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
