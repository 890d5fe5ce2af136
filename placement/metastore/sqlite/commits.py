"""The commit pipeline of the embedded metastore.

Transactions that arrive during a commit are queued, and then applied, flushed and acknowledged
together as one batch (decisions 0041 and 0058). A batch passes through these steps:

1. Gather. Wait one event loop iteration, and briefly for the clients of recent batches.
2. Apply. Evaluate the transactions in order inside one SQLite transaction (`TentativeBatchState`).
3. Log. Append the batch's record and its attached shards to the drives, under one flush. While the
   drives flush, write the rows to SQLite.
4. Commit. If the log is current, COMMIT needs no flush and runs on the event loop. Otherwise the
   record is kept in the file, and a flushing COMMIT runs in a thread (`DriveLogWriter`).
5. Publish. Advance the durable revision, notify watchers and resolve the promises.

`CommitStage` records what the pipeline is waiting for:

    IDLE -> SCHEDULED -> IDLE                 gather
    IDLE -> LOGGING -> COMMITTING -> IDLE     a batch; without a log, LOGGING is skipped
    LOGGING or COMMITTING -> VOIDING -> IDLE  a batch failed after its record was sent
    IDLE -> CATCHING_UP -> IDLE               the drives are receiving the backlog
    IDLE -> CHECKPOINTING -> IDLE             a checkpoint needs the connection

Invariants:

- At most one batch is open, and a new one starts only in stage IDLE.
- No result, read or watch event exposes a revision before it is durable: on enough drives, or
  flushed by SQLite.
- A transaction takes effect only if all its attached shards are stored. If some are not, the batch
  is undone and its other transactions are queued again.
- A record that was sent to the drives but not committed is voided by a new term before any of its
  transactions is rejected or retried. Otherwise recovery could apply it.
- The backlog is sent to the drives before the log becomes current again.
- After a COMMIT fails for any reason but a full disk, the file's state is unknown. The batch fails
  with OutcomeUnknown, and the store rejects all writes until it is reopened.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Any

from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown, PlacementError
from placement.metastore.interface import Txn
from placement.metastore.leases import Leases
from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite.batches import (
    BatchWork,
    CommitBatch,
    QueuedTxn,
    TxnQueue,
    count_client_txns,
)
from placement.metastore.sqlite.checkpoints import Checkpointer
from placement.metastore.sqlite.commit_log import (
    AttachedShards,
    AttachedShardsLost,
    CommitLog,
    LogRecord,
    TermId,
)
from placement.metastore.sqlite.damage import mark_damaged_if_corrupt
from placement.metastore.sqlite.database import LockedMetadataFile
from placement.metastore.sqlite.file import capture_error, commit, fail_promise
from placement.metastore.sqlite.log_writer import (
    TOO_FEW_DRIVES,
    CommitDurabilityMode,
    DriveLogWriter,
)
from placement.metastore.sqlite.working_state import TentativeBatchState
from placement.runtime.batch_delay import BatchSendTimer
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure
from placement.runtime.sqlite_errors import is_out_of_space

_logger = logging.getLogger("ostraka.metadata")

QUEUED_TXNS_MAX = 16_384
OBSOLETE_LOG_RECORDS_MIN = 100
"""The fewest obsolete records that are worth deleting from the backlog of unsent log records."""
_SHARD_NOT_STORED = "a shard was not stored"


class CommitStage(Enum):
    """The stage that the metadata commit pipeline is in."""

    IDLE = auto()
    SCHEDULED = auto()
    LOGGING = auto()
    COMMITTING = auto()
    VOIDING = auto()
    CATCHING_UP = auto()
    CHECKPOINTING = auto()


_IDLE = CommitStage.IDLE  # enum member lookups are slow


class GroupCommit:
    """Commits queued transactions to the metadata file in batches, on one event loop."""

    def __init__(self, database: LockedMetadataFile, leases: Leases) -> None:
        self._loop = asyncio.get_running_loop()
        self._database = database
        self._state = TentativeBatchState(database, leases)
        self._queue = TxnQueue()
        self._log_writer = DriveLogWriter(database, self._stop)
        self._checkpointer = Checkpointer(database.path, self._loop, self._on_checkpoint)
        self._delay = BatchSendTimer(self._start_batch)
        self._stage = _IDLE
        self._stop_reason: str | None = None
        self.broken = asyncio.Event()
        """Set when the store has stopped accepting writes and must be reopened."""
        self.batches = 0
        self.transactions = 0
        self.commit_seconds = 0.0

    @property
    def revision(self) -> int:
        return self._state.watches.revision

    @property
    def _is_busy(self) -> bool:
        return self._stage not in (_IDLE, CommitStage.SCHEDULED)

    @property
    def _has_work(self) -> bool:
        return bool(self._queue.waiting) or self._is_busy

    # -- Gather --

    def _run_in_batch(self, work: BatchWork) -> asyncio.Future[object]:
        """Run `work` as part of a batch, and return a future that resolves after the commit."""
        future: asyncio.Future[object] = self._loop.create_future()
        self._enqueue(work, future)
        return future

    def _enqueue(
        self,
        work: Txn | BatchWork,
        promise: Any,
        attached_shards: AttachedShards | None = None,
        *,
        is_background: bool = False,
    ) -> None:
        if self._stop_reason is not None or len(self._queue.waiting) >= QUEUED_TXNS_MAX:
            reason = self._stop_reason or "too many transactions are queued"
            promise.set_exception(MetastoreUnavailable(reason))
            return
        self._queue.add(QueuedTxn(work, promise, attached_shards, is_background))
        if self._stage is _IDLE:
            self._schedule_batch()

    def _schedule_batch(self) -> None:
        """Start a batch in the next loop iteration, so that more transactions can join it."""
        if self._stage is _IDLE:
            self._stage = CommitStage.SCHEDULED
            self._loop.call_soon(self._start_or_delay_batch)

    def _start_or_delay_batch(self) -> None:
        if self._stage is not CommitStage.SCHEDULED:
            return  # a checkpoint or catch-up took over, and schedules again when it ends
        self._stage = _IDLE
        if self._log_writer.log is not None and (clients := count_client_txns(self._queue.waiting)):
            self._delay.schedule(clients)
        else:
            self._start_batch()

    # -- Apply and log --

    def _start_batch(self) -> None:
        queue, writer = self._queue, self._log_writer
        if self._stop_reason is not None or self._stage is not _IDLE or not queue.waiting:
            return
        txns = queue.take_batch()
        if clients := count_client_txns(txns):
            self._delay.record_sent(clients)
        is_log_available = writer.is_available
        if is_log_available and writer.mode is CommitDurabilityMode.BEHIND:
            queue.put_back(txns)
            self._catch_up_drive_log()
            return
        batch = CommitBatch(queue.drop_abandoned(txns))
        try:
            record = self._apply(batch, is_log_available=is_log_available)
        except Exception as error:  # even a bug in one transaction must not leave the batch open
            self._reject(batch, error)
            return
        batch.has_record, batch.started_at = record is not None, self._loop.time()
        attached_shards = [
            txn.attached_shards for txn in batch.txns if txn.attached_shards is not None
        ]
        if writer.log is not None and (attached_shards or record is not None):
            self._stage = CommitStage.LOGGING
            writer.log.append(record, attached_shards, partial(self._on_logged, batch))
            self._loop.call_soon(self._write_rows, batch)
        else:
            self._commit(batch)

    def _apply(self, batch: CommitBatch, *, is_log_available: bool) -> LogRecord | None:
        """Apply a batch's transactions tentatively, and return its log record if it needs one."""
        state, writer, log_state = self._state, self._log_writer, self._database.log_state
        if not is_log_available and writer.mode is CommitDurabilityMode.CURRENT:
            writer.fall_back_to_sqlite_flushes()
        self._queue.put_back(state.apply(batch))
        record = None
        if state.has_changes and log_state.has_log:
            record = log_state.make_record(
                state.keys.journal,
                self.revision,
                state.revision,
                writer.copies,
                [shards.blob for shards in batch.required_shards()],
                is_short=not is_log_available,
            )
        if not is_log_available:
            state.write(batch)
            if record is not None:
                log_state.add_to_backlog(record)
        return record

    def _write_rows(self, batch: CommitBatch) -> None:
        """Write a batch's rows to SQLite. An error is reported only after the drives respond."""
        if batch.needs_write:
            batch.write_error = capture_error(partial(self._state.write, batch))

    def _on_logged(self, batch: CommitBatch, is_logged: bool) -> None:
        is_durable = is_logged or self._log_writer.mode is CommitDurabilityMode.BEHIND
        if is_durable and all(shards.is_stored for shards in batch.required_shards()):
            self._loop.call_soon(self._commit, batch)
            return
        if batch.has_record and not is_logged:
            self._log_writer.back_off()
        self._invalidate_log_record(batch, partial(self._retry_without_failed_shards, batch))

    # -- Commit and publish --

    def _commit(self, batch: CommitBatch) -> None:
        self._stage = CommitStage.COMMITTING
        self._write_rows(batch)
        run_commit = partial(commit, self._database.connection)
        if batch.write_error is not None:
            self._invalidate_log_record(batch, partial(self._reject, batch, batch.write_error))
        elif self._log_writer.mode is CommitDurabilityMode.CURRENT:
            self._on_committed(batch, capture_error(run_commit))
        else:
            self._database.disk_thread.run(run_commit, partial(self._on_committed, batch))

    def _on_committed(self, batch: CommitBatch, error: BaseException | None) -> None:
        database, state = self._database, self._state
        if error is not None and is_out_of_space(error, database.path):
            # The commit frame was not written, so the batch has no effect on the file.
            self._invalidate_log_record(batch, partial(self._reject, batch, error))
            return
        self._stage = _IDLE
        if error is not None:
            _logger.critical("the metadata commit failed", exc_info=error)
            state.recent.drop_after(self.revision)
            for txn in batch.txns:
                fail_promise(txn.promise, OutcomeUnknown(f"the commit failed: {error}"))
            self._stop(f"a commit failed and the store must be opened again: {error}")
            return
        database.disk_space.is_full = False
        self.batches += 1
        self.transactions += len(batch.txns)
        self.commit_seconds += self._loop.time() - batch.started_at
        state.publish(batch)
        self._queue.release_attached_shards(batch.txns)
        for (_, promise, attached_shards, _), result, _ in batch.applied:
            if promise.done():
                continue
            if attached_shards is not None and not attached_shards.is_stored:
                promise.set_exception(AttachedShardsLost(_SHARD_NOT_STORED))
            elif isinstance(result, PlacementError):
                promise.set_exception(result)
            else:
                promise.set_result(result)
        state.keys.trim()
        if self._checkpointer.begin_if_due(
            state.keys.rows_written,
            database.disk_thread,
            database.connection,
            scarce=database.disk_space.is_scarce,
        ):
            self._stage = CommitStage.CHECKPOINTING
        elif self._queue.waiting:
            self._schedule_batch()

    def _on_checkpoint(self, error: BaseException | None, has_blocked_commits: bool) -> None:
        if has_blocked_commits:
            self._stage = _IDLE
        if is_out_of_space(error, self._database.path):
            _logger.warning("the metadata checkpoint is postponed: %s", error)
            self._database.disk_space.mark_full(error)
            error = None
        if error is not None:
            _logger.critical("the metadata checkpoint failed", exc_info=error)
            self._stop(f"a checkpoint failed and the store must be opened again: {error}")
        elif self._queue.waiting:
            self._schedule_batch()

    # -- Failures --

    def _invalidate_log_record(self, batch: CommitBatch, then: Callable[[], None]) -> None:
        """Invalidate a failed batch's log record if it was sent to the drives, then call `then`."""
        if batch.has_record and self._log_writer.log is not None:
            self._stage = CommitStage.VOIDING
            self._log_writer.cancel_last_record(self.revision, then)
        else:
            then()

    def _retry_without_failed_shards(self, batch: CommitBatch) -> None:
        """Undo a batch, fail the transactions whose shards were not stored and requeue the rest."""
        self._queue.release_attached_shards(batch.txns)
        retries: list[QueuedTxn] = []
        for txn in batch.txns:
            if txn.attached_shards is None or txn.attached_shards.is_stored:
                retries.append(txn._replace(attached_shards=None))
            else:
                fail_promise(txn.promise, AttachedShardsLost(_SHARD_NOT_STORED))
        self._stage = _IDLE
        self._queue.put_back(retries)
        self._roll_back_batch(batch)

    def _reject(self, batch: CommitBatch, error: BaseException) -> None:
        """Undo a batch that SQLite did not accept, and fail its transactions.

        If the disk has just filled up, the reserved space is released and the batch's deletes are
        retried.
        """
        self._stage = _IDLE
        path, space = self._database.path, self._database.disk_space
        kind = MetastoreFull if is_out_of_space(error, path) else MetastoreUnavailable
        releases_reserve = kind is MetastoreFull and not space.is_scarce
        if kind is MetastoreFull:
            space.mark_full(error)
        else:
            _logger.error("a metadata batch was not applied", exc_info=error)
            mark_damaged_if_corrupt(path, error)
        self._queue.release_attached_shards(batch.txns)
        retries: list[QueuedTxn] = []
        for txn in batch.txns:
            if releases_reserve and txn.is_delete:
                retries.append(txn)
            else:
                fail_promise(txn.promise, kind(f"not applied: {error}"))
        self._queue.put_back(retries)
        self._roll_back_batch(batch)

    def _roll_back_batch(self, batch: CommitBatch) -> None:
        """Roll a batch back. Then start the next one, or fail the queue if the store has stopped."""
        try:
            self._state.discard(batch)
        except sqlite3.Error as error:
            self._stop(f"cannot roll back: {error}")
        if self._stop_reason is not None:
            self._fail_queued(self._stop_reason)
        elif self._queue.waiting:
            self._schedule_batch()

    def _stop(self, reason: str) -> None:
        """Fail all queued transactions and watches, and reject future writes."""
        if self._stop_reason is not None:
            return
        self._stop_reason = reason
        self.broken.set()
        self._fail_queued(reason)
        self._state.watches.fail(MetastoreUnavailable(reason))

    def _fail_queued(self, reason: str) -> None:
        waiting, self._queue.waiting = self._queue.waiting, []
        for txn in waiting:
            fail_promise(txn.promise, MetastoreUnavailable(reason))

    # -- The log on the drives --

    async def use_log(
        self, log: CommitLog, term: TermId, cpu_pressure: CpuPressure = no_cpu_pressure
    ) -> None:
        """Start making commits durable on the drives, through `log`. Raises MetastoreUnavailable.

        While too few drives accept the log, SQLite keeps flushing each commit.
        """
        writer = self._log_writer
        await poll_while(lambda: self._has_work)
        writer.attach(log, term, self.revision)
        self._delay = BatchSendTimer(self._start_batch, cpu_pressure)
        if writer.is_available:
            self._catch_up_drive_log()
        await poll_while(lambda: self._is_busy)
        if writer.mode is CommitDurabilityMode.BEHIND:
            _logger.error(TOO_FEW_DRIVES)
            # The online drives receive later records, which are useless without the backlog.
            self._stage = CommitStage.CATCHING_UP
            sent: asyncio.Future[bool] = self._loop.create_future()
            writer.send_backlog(self.revision, sent.set_result, is_short=True)
            await sent
            self._stage = _IDLE
            self._schedule_batch()

    def _catch_up_drive_log(self) -> None:
        self._stage = CommitStage.CATCHING_UP
        self._log_writer.send_backlog(self.revision, self._on_backlog_sent)

    def _on_backlog_sent(self, is_logged: bool) -> None:
        self._stage = _IDLE
        if self._stop_reason is not None:
            return
        if is_logged:
            self._log_writer.finish_catching_up()
        else:
            self._log_writer.back_off()
        self._schedule_batch()

    async def trim_backlog(self, revision: int) -> None:
        """Delete the unsent log records that a snapshot up to `revision` has made obsolete.

        Otherwise they would accumulate while drives are offline. Raises MetastoreUnavailable.
        """
        log_state = self._database.log_state

        def trim(_: int) -> tuple[None, list[KeyChangeStates]]:
            if log_state.count_backlog_up_to(revision) >= OBSOLETE_LOG_RECORDS_MIN:
                log_state.delete_backlog_up_to(revision)
            return None, []

        if self._log_writer.mode is CommitDurabilityMode.BEHIND:
            # Even the count must wait for a batch, because a thread may be using the connection.
            await self._run_in_batch(trim)


async def poll_while(condition: Callable[[], bool]) -> None:
    """Poll until `condition` is false. For startup and shutdown, so that commits need not
    signal.
    """
    while condition():  # noqa: ASYNC110
        await asyncio.sleep(0.001)
