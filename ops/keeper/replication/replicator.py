"""Replicates queued versions to remote stores, and records their status.

Each destination of a bucket has its own queue and window, so an offline destination delays no
other. Versions of one key are sent in order, oldest first, and different keys concurrently. An
unhealthy store is retried with back-off. A version that the store rejects is marked FAILED and
retried much later, behind all others, so that it blocks none.
"""

import asyncio
import contextlib
import logging
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from copy import copy
from functools import partial
from typing import Final

import msgspec

from gateway.blobs.errors import BlobDamaged, BlobUnavailable, ObjectsError
from gateway.context import Context
from gateway.domain.encryption import EncryptionError
from gateway.domain.notifications import SERVICE_PRINCIPAL, EventCause
from gateway.domain.replication import (
    DESTINATIONS_MAX,
    ReplicationRule,
    ReplicationStatus,
    ResyncScope,
    destination_id,
)
from gateway.http_client.s3_client import STALL_TIMEOUT_SECONDS, RemoteRequestError, S3Client
from gateway.kms.interface import KeyServiceError
from gateway.metadata import keys
from gateway.metadata.buckets.replica_state import read_replica_state
from gateway.metadata.buckets.replication import (
    ReplicationTask,
    is_skipped_for_encryption,
    matching_replication_rules,
    start_backfill,
    with_replication_status,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import MetadataError, NoSuchBucket
from gateway.metadata.objects.event_queue import FailedReplication, queue_event
from gateway.metadata.records import ObjectRecord, RecordError, encode
from gateway.metadata.settings.remotes import RemoteRecord
from gateway.metadata.unreadable import require_readable
from gateway.s3.errors import S3Error
from gateway.s3.signing import SigningCredentials
from ops.keeper.job_status import ReplicationCounts, ReplicationJobStatus
from ops.keeper.replication.backfill import PAGE_RECORDS, queue_existing_objects
from ops.keeper.replication.delivery import Outcome, deliver, seconds_until_due
from ops.keeper.replication.queues import (
    QueueDamaged,
    QueuedTask,
    decode_tasks,
    defer_oldest_tasks,
    measure_queue,
    migrate_legacy_tasks,
    pending_queues,
    read_cursor_and_bucket,
    read_task_page,
    remember_interrupted_resync,
    repair_queue,
)
from ops.keeper.replication.remote_bucket import LearnedTraits
from ops.keeper.replication.responses import (
    RemoteInternalError,
    RemoteOverloaded,
    RemoteStoreClient,
    ReplicaRejected,
    failure_reason,
)
from ops.keeper.replication.sender import ReplicaSender
from ops.keeper.target_workers import TargetWorkers
from ops.keeper.windows.feeding import QueueFeeder, QueuePage
from ops.keeper.windows.rule import WindowLimits
from ops.keeper.windows.sending import Attempt
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.writes import write_all, write_if_unchanged
from placement.runtime.clock import Clock

WINDOW_LIMITS: Final = WindowLimits(STALL_TIMEOUT_SECONDS)
CONCURRENT_ROUNDS_PER_STORE: Final = 64
"""The most queues per remote store that are read at once. After an outage, thousands may wait."""
CONCURRENT_TRANSFERS_PER_STORE: Final = 256
"""The most transfers to one remote store, from the windows of all buckets together."""
REJECTED_RETRY_SECONDS: Final = 900.0
"""The delay before a rejected version is retried."""
QUEUED_VERSIONS_MAX: Final = 1_000_000
"""The most versions queued for one bucket and destination, which take about 200 MB of metadata."""
_FAILED_KEYS_MAX: Final = 4096
"""The most failing keys that are remembered per queue, so that later reads can skip them."""
_DEFER_BATCH_TASKS: Final = 10_000
_LARGE_QUEUE_TASKS: Final = 10_000
_QUEUE_COUNT_INTERVAL_SECONDS: Final = 10.0
"""How often a large queue is counted, because counting costs more than sending a page."""
_ATTEMPTS_MAX: Final = 8 + DESTINATIONS_MAX
"""The attempts to update a version's status, which other destinations update concurrently."""
_FAILURE_EVENT_CAUSE: Final = EventCause(
    "Replication:OperationFailedReplication", SERVICE_PRINCIPAL, SERVICE_PRINCIPAL
)
SOURCE_READ_ERRORS: Final = (
    *(S3Error, ObjectsError, EncryptionError, KeyServiceError, RecordError, MetadataError),
)

log = logging.getLogger("ostraka.keeper.replication")

RemoteClientFactory = Callable[[RemoteRecord, str], RemoteStoreClient]
"""Creates the client for a remote store from its record and its secret key."""


def remote_client_factory(clock: Clock) -> RemoteClientFactory:
    """Return a factory for HTTP clients of remote stores."""

    def dial(remote: RemoteRecord, secret_key: str) -> S3Client:
        return S3Client(
            remote.url, SigningCredentials(remote.access_key, secret_key, remote.region), clock
        )

    return dial


class _Route(msgspec.Struct, frozen=True):
    """A queue's bucket and the sender for its destination, as they were last read."""

    entry: BucketEntry
    sender: ReplicaSender
    counts: ReplicationCounts


class _RouteChanged(Exception):
    """The queue's bucket, destination or remote store has become unusable during a round."""


class _Outbox:
    """The versions on their way from one queue."""

    def __init__(self, queue: bytes, route: _Route, send: _SendTask, clock: Clock) -> None:
        self.queue = queue
        self.route = route
        self.feeder: QueueFeeder[bytes, QueuedTask] = QueueFeeder(
            partial(send, self), clock, WINDOW_LIMITS, failed_keys_max=_FAILED_KEYS_MAX
        )
        self.is_backfilling = False
        self.backfill_failure: str | None = None

    def begin_round(self, route: _Route) -> None:
        self.route, self.is_backfilling, self.backfill_failure = route, False, None


_SendTask = Callable[[_Outbox, QueuedTask, Attempt], Awaitable[None]]


class Replicator:
    """The background job that replicates queued versions, through one window per queue."""

    def __init__(
        self,
        context: Context,
        dial: RemoteClientFactory,
        on_new_route: Callable[[bytes, BucketEntry], None] = lambda _queue, _entry: None,
    ) -> None:
        """Create the job. `on_new_route` gets each queue whose remote is new or was replaced."""
        self._on_new_route = on_new_route
        self._context = context
        self._metadata = context.metadata
        self._metastore = context.metadata.metastore
        self._dial = dial
        self._rounds = TargetWorkers(context.clock)
        self._stores: dict[str, tuple[RemoteRecord, RemoteStoreClient]] = {}
        self._turns: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONCURRENT_ROUNDS_PER_STORE)
        )
        """Limits the concurrent rounds of each remote store."""
        self._transfers: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONCURRENT_TRANSFERS_PER_STORE)
        )
        self._outboxes: dict[bytes, _Outbox] = {}
        self._counted_at: dict[bytes, float] = {}
        """When each large queue was last counted."""
        self._oldest_ms: dict[bytes, int] = {}
        """When the oldest outstanding change of each queue was queued."""
        self._traits: dict[bytes, tuple[RemoteRecord, LearnedTraits]] = {}
        self.skipping: set[bytes] = set()
        """The queues that have skipped a version because of its encryption."""
        self._queue_names: dict[bytes, tuple[str, str]] = {}
        self.counts: dict[tuple[str, str], ReplicationCounts] = {}
        """The counters by (bucket name, destination)."""

    @property
    def sent(self) -> int:
        """The number of versions sent since the process started."""
        return sum(each.sent for each in self.counts.values())

    @property
    def waiting(self) -> int:
        """The number of queued versions, as of each queue's last count."""
        return sum(each.waiting for each in self.counts.values())

    def status(self) -> ReplicationJobStatus:
        now_ms = self._context.clock.now_ms()
        rows = {names: copy(each) for names, each in self.counts.items()}
        for queue, names in self._queue_names.items():
            if queue in self._oldest_ms:
                rows[names].lag_seconds = max(now_ms - self._oldest_ms[queue], 0) // 1000
            if queue in self._traits:
                _, traits = self._traits[queue]
                rows[names].stores_plaintext = traits.stores_plaintext
                rows[names].dropped_changes = traits.dropped_changes
        return ReplicationJobStatus(replicated=list(rows.values()))

    async def work(self) -> bool:
        """Start sending from each idle queue that has tasks. Return whether work remains."""
        try:
            pending = await pending_queues(self._metastore)
            self._clear_counts_of_empty_queues(pending)
            for queue in pending:
                name = queue.hex()
                if self._rounds.can_start_round(name):
                    self._rounds.begin(name, self._run_round_within_limit(queue))
            return await self._rounds.wait()
        except asyncio.CancelledError:
            await self.close()
            raise

    async def close(self) -> None:
        """Cancel running transfers, which the job's next leader repeats, and close the clients."""
        await self._rounds.close()
        for queue in tuple(self._outboxes):
            await self._close_outbox(queue)
        for _, store in self._stores.values():
            store.close()
        self._stores.clear()

    def _clear_counts_of_empty_queues(self, pending: list[bytes]) -> None:
        """Reset the queues that were emptied after their last count, possibly by another keeper."""
        for queue in self._oldest_ms.keys() - set(pending):
            del self._oldest_ms[queue]
        for names in self.counts.keys() - {self._queue_names.get(queue) for queue in pending}:
            counts = self.counts[names]
            counts.waiting, counts.refused, counts.is_scanning, counts.error = 0, 0, False, ""

    def forget_traits(self, queue: bytes) -> None:
        """Forget what responses have shown about a destination that was rebuilt or removed."""
        self._traits.pop(queue, None)

    async def _close_outbox(self, queue: bytes) -> None:
        if (outbox := self._outboxes.pop(queue, None)) is not None:
            await outbox.feeder.close()

    async def _run_round_within_limit(self, queue: bytes) -> bool:
        """Run a round of a queue once the remote store's concurrency limit allows it."""
        async with self._turns[await self._remote_store_for_queue(queue)]:
            try:
                return await self._run_replication_round(queue)
            except NoSuchBucket, _RouteChanged:
                return True  # the next round discards the queue or reports the failure
            except QueueDamaged as error:
                log.warning(
                    "a replication queue has a damaged entry, rescanning its bucket: %s", error
                )
                await repair_queue(self._metastore, queue, self._context.clock.now_ms())
                return True

    async def _remote_store_for_queue(self, queue: bytes) -> str:
        """Return the name of the queue's remote store, or "" if it is unknown."""
        if queue in self._queue_names:
            return _store_name(self._queue_names[queue][1])
        with contextlib.suppress(QueueDamaged, RecordError):
            _, bucket = await read_cursor_and_bucket(self._metastore, queue)
            entry = await self._bucket(bucket, queue)
            if entry is not None and entry.replication is not None:
                destinations = entry.replication.destinations
                return _store_name(destinations.get(keys.destination_of_queue(queue), ""))
        return ""

    async def _run_replication_round(self, queue: bytes) -> bool:
        """Send from a queue for a while, and return whether more is ready. Raises QueueDamaged."""
        destination = keys.destination_of_queue(queue)
        cursor, bucket = await read_cursor_and_bucket(self._metastore, queue)
        if not bucket:  # the last transfer has just ended
            return False
        entry = await self._bucket(bucket, queue)
        destinations = _destinations_of(entry)
        if not destination:
            await migrate_legacy_tasks(self._metastore, queue, destinations)
            return True
        if entry is None or destination not in destinations:  # the bucket or the rule was deleted
            return await self._discard_page(entry, queue, cursor)
        names = self._queue_names[queue] = entry.name, destinations[destination]
        counts = self.counts.setdefault(names, ReplicationCounts(*names))
        try:
            route = _Route(entry, await self.sender_for_destination(entry, names[1]), counts)
        except (RemoteRequestError, *SOURCE_READ_ERRORS) as error:
            await self._close_outbox(queue)
            await self._update_queue_counts(entry, queue, counts, is_more=False)
            self._back_off(queue, counts, str(error), progressed=False)
            return False
        if queue not in self._outboxes:
            self._outboxes[queue] = _Outbox(queue, route, self._send_task, self._context.clock)
        outbox = self._outboxes[queue]
        outbox.begin_round(route)
        result = await outbox.feeder.run_round(partial(self._refill, outbox))
        await self._update_queue_counts(
            entry, queue, counts, is_more=result.is_more, progressed=result.progressed
        )
        if outbox.backfill_failure is not None:
            self._back_off(queue, counts, outbox.backfill_failure, progressed=result.progressed)
            return False
        counts.failed += result.failure is not None
        if result.failure is not None or (result.progressed and result.pause_seconds_max is None):
            counts.error = result.failure or ""
        if result.failure is not None and result.is_first_failure:
            _log_failure(counts, result.failure)
        is_more = result.is_more or (outbox.is_backfilling and result.failure is None)
        pause = None if is_more else result.pause_seconds_max
        self._rounds.plan_next_round(queue.hex(), progressed=result.progressed, seconds_max=pause)
        return is_more

    def _back_off(
        self, queue: bytes, counts: ReplicationCounts, reason: str, *, progressed: bool
    ) -> None:
        counts.failed += 1
        counts.error = reason
        if self._rounds.back_off(queue.hex(), progressed=progressed):
            _log_failure(counts, reason)

    async def _discard_page(
        self, entry: BucketEntry | None, queue: bytes, cursor: KeyValue | None
    ) -> bool:
        """Discard tasks and the backfill of a deleted bucket or a removed destination.

        Return whether more tasks are queued.
        """
        await self._close_outbox(queue)
        self._counted_at.pop(queue, None)
        names = self._queue_names.pop(queue, None)
        # else a recreated bucket uses these counters
        if names is not None and names not in self._queue_names.values():
            self.counts.pop(names, None)
        page = await self._metastore.range(Range(queue, prefix_end(queue), limit=OPERATIONS_MAX))
        tasks = decode_tasks(page.kvs)
        if entry is not None:
            await remember_interrupted_resync(self._metastore, queue, cursor, tasks)
            for each in tasks:
                await self._finish_task(
                    entry, each, await self._read_task_version(entry, each.task), ""
                )
        ends = [each.kv.key for each in tasks] + ([cursor.key] if cursor is not None else [])
        await write_all(self._metastore, [DeleteRange(key) for key in ends])
        return page.more

    async def _refill(
        self, outbox: _Outbox, is_new: Callable[[bytes], bool]
    ) -> QueuePage[bytes, QueuedTask]:
        """Return a queue's next tasks by key, and continue its backfill if they are the last."""
        queue, limit = outbox.queue, outbox.feeder.page_entries
        now_ms, pause_ms = self._context.clock.now_ms(), int(REJECTED_RETRY_SECONDS * 1000)
        # A rejection with a later time was recorded by a clock that was ahead.
        not_due_ms = max(now_ms - pause_ms, 0), now_ms + pause_ms
        tasks, is_more = await read_task_page(self._metastore, queue, limit, is_new, not_due_ms)
        # The rules must be at least as new as the tasks, or a task could seem to match none.
        entry = await self._bucket(outbox.route.entry.name, queue)
        if entry is None or keys.destination_of_queue(queue) not in _destinations_of(entry):
            raise _RouteChanged
        counts = outbox.route.counts
        try:
            sender = await self.sender_for_destination(entry, counts.destination)
        except (RemoteRequestError, *SOURCE_READ_ERRORS) as error:
            raise _RouteChanged from error
        outbox.route = _Route(entry, sender, counts)
        if not is_more and outbox.backfill_failure is None:
            is_more = outbox.is_backfilling = await self._continue_backfill(outbox, limit)
        lines: dict[bytes, list[QueuedTask]] = {}
        for each in tasks:
            lines.setdefault(each.task.object_key, []).append(each)
        return QueuePage(lines, is_more)

    async def _continue_backfill(self, outbox: _Outbox, records: int) -> bool:
        """Look at about that many existing objects. Return whether a backfill was in progress.

        This continues even if some versions fail, because it only needs a store that responds.
        """
        route, key = outbox.route, keys.backfill_progress_key(outbox.queue)
        keeps_ids = None
        for _ in range(0, records, PAGE_RECORDS):
            (cursor,) = await self._metastore.get_many([key])
            if cursor is None:
                break
            if keeps_ids is None:
                try:
                    keeps_ids = await route.sender.remote.preserves_version_ids()
                except RemoteRequestError as error:
                    outbox.backfill_failure = str(error)
                    break
            await queue_existing_objects(self._metastore, route.entry, cursor, keeps_ids=keeps_ids)
        return keeps_ids is not None

    async def _update_queue_counts(
        self,
        entry: BucketEntry,
        queue: bytes,
        counts: ReplicationCounts,
        *,
        is_more: bool,
        progressed: bool = False,
    ) -> None:
        now = self._context.clock.monotonic()
        if is_more and now - self._counted_at.get(queue, -math.inf) < _QUEUE_COUNT_INTERVAL_SECONDS:
            return
        now_ms = self._context.clock.now_ms()
        size = await measure_queue(self._metastore, queue, now_ms)
        counts.waiting, counts.refused, counts.is_scanning, oldest_ms = size
        if oldest_ms is None:
            self._oldest_ms.pop(queue, None)
        else:  # While transfers fail, the oldest task may have left the head without being sent.
            before_ms = self._oldest_ms.get(queue, oldest_ms) if not progressed else oldest_ms
            self._oldest_ms[queue] = min(oldest_ms, before_ms)
        if size.waiting + size.refused > _LARGE_QUEUE_TASKS:
            self._counted_at[queue] = now
        else:
            self._counted_at.pop(queue, None)
        # Loop, because more than one batch can accumulate during the longest back-off.
        for _ in range(QUEUED_VERSIONS_MAX, size.waiting, _DEFER_BATCH_TASKS):
            await defer_oldest_tasks(self._metastore, queue, entry.name, _DEFER_BATCH_TASKS, now_ms)

    async def _bucket(self, name: str, queue: bytes) -> BucketEntry | None:
        """Return the queue's bucket, or None if it was deleted or recreated."""
        try:
            entry = await self._metadata.buckets.read_unchecked(name)
        except NoSuchBucket:
            return None
        return entry if entry.bucket_id == keys.bucket_of_queue(queue) else None

    async def sender_for_destination(self, entry: BucketEntry, destination: str) -> ReplicaSender:
        """Return a sender for the destination. Raises RemoteRequestError for an unknown store."""
        remote = await self._metadata.remotes.read(_store_name(destination))
        if remote is None or not remote.allows_account(entry.record.owner):
            raise RemoteRequestError("the remote store is not configured for this bucket's owner")
        known = self._stores.get(remote.name)
        if known is None or known[0] != remote:
            if known is not None:
                known[1].close()
            secret = self._metadata.remotes.decrypt_secret_key(remote)
            known = self._stores[remote.name] = remote, self._dial(remote, secret)
        queue = keys.replication_queue_prefix(entry.bucket_id, destination_id(destination))
        if queue not in self._traits or self._traits[queue][0] != remote:
            self._traits[queue] = remote, LearnedTraits()
            self._on_new_route(queue, entry)
        bucket = destination.rpartition("/")[2]
        return ReplicaSender(self._context, known[1], bucket, self._traits[queue][1])

    async def _send_task(self, outbox: _Outbox, waiting: QueuedTask, attempt: Attempt) -> None:
        """Send a task, and report a failure to the window. Raises NoSuchBucket and PlacementError."""
        if seconds := seconds_until_due(waiting.task, self._context.clock.now_ms()):
            await self._context.clock.sleep(seconds)
        async with self._transfers[_store_name(outbox.route.counts.destination)]:
            route = outbox.route
            try:
                await self._send(route, waiting, attempt)
            except NoSuchBucket:
                raise
            except RemoteInternalError as error:
                attempt.reject(str(error))
            except RemoteRequestError as error:
                attempt.fail(str(error), is_overloaded=isinstance(error, RemoteOverloaded))
            except SOURCE_READ_ERRORS as error:
                attempt.reject(str(error))
            finally:
                route.counts.sent_bytes += route.sender.sent_bytes
                route.sender.sent_bytes = 0

    async def _send(self, route: _Route, waiting: QueuedTask, attempt: Attempt) -> None:
        """Replicate one version and record its status.

        Raises RemoteRequestError or a read error, in which case the task stays queued.
        """
        entry, sender, task = route.entry, route.sender, waiting.task
        if task.upload_id:
            key = keys.s3_key_of_record_key(task.object_key).decode()
            await sender.abort_upload(key, task.upload_id)
        version = await self._read_task_version(entry, task)
        rule = None if version is None else _matching_replication_rule(entry, waiting, version)
        queue = keys.queue_prefix_of_task(waiting.kv.key)
        if version is None or rule is None:
            if version is not None and is_skipped_for_encryption(
                entry, keys.destination_of_queue(queue), task.object_key, version.record
            ):
                self.skipping.add(queue)
            await self._finish_task(entry, waiting, version, "")
            return
        status = _version_replication_status(entry, waiting, version)
        if _is_task_redundant(waiting, status):
            await self._finish_task(entry, waiting, None, "")
            return
        attempt.reserve(version.record.size_bytes if task.is_new or task.is_promotion else 0)
        note, has_lock = partial(self._save_upload_id, waiting), entry.record.object_lock
        try:
            with attempt.timed():
                outcome = await deliver(
                    sender, waiting, version, rule, note, status=status, has_object_lock=has_lock
                )
        except (ReplicaRejected, BlobDamaged) as rejection:
            await self._record_rejection(entry, waiting, version, rule, rejection)
            return
        if outcome is Outcome.DISPLACED_CURRENT:
            now_ms = self._context.clock.now_ms()
            await start_backfill(self._metastore, queue, entry.name, now_ms, ResyncScope.COMPLETED)
        if outcome is not Outcome.SENT:
            await self._finish_task(entry, waiting, None, "")
            return
        route.counts.sent += 1
        await self._finish_task(entry, waiting, version, ReplicationStatus.COMPLETED)

    async def _record_rejection(
        self,
        entry: BucketEntry,
        waiting: QueuedTask,
        version: ObjectEntry,
        rule: ReplicationRule,
        reason: Exception,
    ) -> None:
        """Mark a rejected version FAILED and requeue it for much later, unless it was deleted.

        Raises `reason` if it is only a transient read error.
        """
        current = await self._read_task_version(entry, waiting.task)
        if current is None:
            await self._finish_task(entry, waiting, None, "")
            return
        was_rewritten = current.mod_revision != version.mod_revision
        if isinstance(reason, BlobDamaged) and (
            was_rewritten or isinstance(reason, BlobUnavailable)
        ):
            raise reason
        log.warning(
            "version %s of %s/%s was rejected by %s: %s",
            *(waiting.task.version_id.hex(), entry.name, version.key, rule.destination, reason),
        )
        failure = FailedReplication(
            rule_id=rule.id,
            destination=rule.arn,
            made_ms=max(version.record.modified_ms, version.record.order // 1_000_000),
            reason=failure_reason(reason),
        )
        await self._finish_task(entry, waiting, version, ReplicationStatus.FAILED, failure)

    async def _save_upload_id(self, waiting: QueuedTask, upload_id: str) -> None:
        task = msgspec.structs.replace(waiting.task, upload_id=upload_id)
        await write_if_unchanged(self._metastore, waiting.kv, Put(waiting.kv.key, encode(task)))

    async def _read_task_version(
        self, entry: BucketEntry, task: ReplicationTask
    ) -> ObjectEntry | None:
        key = keys.s3_key_of_record_key(task.object_key).decode()
        version = await self._metadata.versions.find(entry, key, task.version_id)
        if version is not None:
            require_readable(version)
        return version

    async def _finish_task(
        self,
        entry: BucketEntry,
        waiting: QueuedTask,
        sent: ObjectEntry | None,
        status: str,
        failure: FailedReplication | None = None,
    ) -> None:
        """Remove a finished task, or requeue a rejected one, and store the version's replication
        status.

        If the version was modified since it was sent, the task of that modification sets the status
        instead. FAILED is stored regardless. If the record had no status for this destination, the
        modification queued no task, so this task stays and is sent again.
        """
        done: tuple[Operation, ...] = (DeleteRange(waiting.kv.key),)
        if sent is not None and status == ReplicationStatus.FAILED:
            now_ms = self._context.clock.now_ms()
            key = keys.failed_replication_key(waiting.kv.key, now_ms)
            done = (*done, Put(key, waiting.kv.value))
            if not keys.is_failed_replication(waiting.kv.key):
                events = queue_event(
                    entry,
                    _FAILURE_EVENT_CAUSE,
                    sent.record_key,
                    sent.record,
                    now_ms,
                    replication=failure,
                )
                done = (*done, *events)
        current = sent  # the transaction fails if the version has changed since
        for _ in range(_ATTEMPTS_MAX):
            is_amended = (
                status != ReplicationStatus.FAILED
                and current is not None
                and sent is not None
                and _was_modified(sent.record, current.record)
            )
            if (
                is_amended
                and status
                and current is not None
                and not _version_replication_status(entry, waiting, current)
            ):
                return
            if current is None or sent is None or is_amended:
                await self._metastore.txn(Txn((), done))
                return
            destination = keys.destination_of_queue(waiting.kv.key)
            record = with_replication_status(entry, current.record, destination, status)
            txn = Txn(
                (key_unchanged_condition(current.record_key, current.mod_revision),),
                done
                if record == current.record
                else (*done, Put(current.record_key, encode(record))),
            )
            if (await self._metadata.transactions.run(txn)).succeeded:
                return
            current = await self._read_task_version(entry, waiting.task)


def _destinations_of(entry: BucketEntry | None) -> Mapping[bytes, str]:
    return {} if entry is None or entry.replication is None else entry.replication.destinations


def _log_failure(counts: ReplicationCounts, reason: str) -> None:
    log.warning(
        "replication of bucket %s to %s failed and will be retried: %s",
        *(counts.bucket, counts.destination, reason),
    )


def _store_name(destination: str) -> str:
    return destination.rpartition("/")[0]


def _was_modified(sent: ObjectRecord, current: ObjectRecord) -> bool:
    return current is not sent and (
        current.commit_id != sent.commit_id
        or read_replica_state(current).promoted_order != read_replica_state(sent).promoted_order
    )


def _is_task_redundant(waiting: QueuedTask, status: str) -> bool:
    """Return whether another task makes this one unnecessary, given the version's `status`.

    A rejected version may have been sent since, and the retry of a FAILED version includes later
    modifications.
    """
    if keys.is_failed_replication(waiting.kv.key):
        return status == ReplicationStatus.COMPLETED
    return not waiting.task.is_new and status == ReplicationStatus.FAILED


def _version_replication_status(
    entry: BucketEntry, waiting: QueuedTask, version: ObjectEntry
) -> str:
    """Return the version's replication status for the task's destination."""
    statuses = read_replica_state(version.record, entry.replication).statuses
    return statuses.get(keys.destination_of_queue(waiting.kv.key), "")


def _matching_replication_rule(
    entry: BucketEntry, waiting: QueuedTask, version: ObjectEntry
) -> ReplicationRule | None:
    """Return the rule that replicates the version to the task's destination, or None."""
    rules = matching_replication_rules(entry, waiting.task.object_key, version.record)
    return rules.get(keys.destination_of_queue(waiting.kv.key))
