"""Group commit of the embedded metastore.

Transactions that arrive while a commit runs are applied together, flushed together (to the log on the drives,
or by SQLite where there is none) and answered together. Statements run on the loop; a COMMIT that flushes runs
in a thread, and checkpoints in another.
"""

import asyncio
import logging
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown, PlacementError
from placement.metastore.commit_log import (
    AttachedShards,
    AttachedShardsLost,
    CommitLog,
    LogRecord,
    TermId,
    append_all,
)
from placement.metastore.history import Change, History, Watches
from placement.metastore.interface import Txn
from placement.metastore.leases import Leases
from placement.metastore.sqlite.batches import (
    AppliedTxn,
    BatchWork,
    QueuedTxn,
    count_client_txns,
    split_next_batch,
)
from placement.metastore.sqlite.check import RowVerifier
from placement.metastore.sqlite.checkpoints import Checkpointer, checkpoint
from placement.metastore.sqlite.damage import note_damage
from placement.metastore.sqlite.file import (
    DiskThread,
    capture_error,
    fail_promise,
    log_reserve_error,
    prepare,
    repair_wal_after_crash,
    take_lock,
)
from placement.metastore.sqlite.file import commit as _commit
from placement.metastore.sqlite.file import connect as _connect
from placement.metastore.sqlite.log_state import LogState
from placement.metastore.sqlite.reading import CommittedReader
from placement.metastore.sqlite.reserve import SpaceMonitor, SpaceReserve
from placement.metastore.sqlite.tables import SqliteSpace, read_leases
from placement.metastore.sqlite.upgrade import open_tables
from placement.metastore.transactions import execute, point_keys
from placement.runtime.batch_delay import BatchDelay
from placement.runtime.clock import Clock, Randomness, SystemRandomness
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure
from placement.runtime.sqlite_errors import is_out_of_space

_logger = logging.getLogger("ostraka.metadata")

WAITING_MAX = 16_384
RECORD_SIZE_BYTES_MAX = 4 << 20
"""The limit on the values written by one batch, and so on one log record. The last transaction may
exceed it.
"""
CARGO_SIZE_BYTES_MAX = 128 << 20
"""Shards that may wait for their transactions."""
COVERED_MIN = 100
TRY_SECONDS = 5.0
"""So long the log rests when the drives did not take a record."""


class GroupCommit:
    """The only writer of a file. Belongs to one event loop."""

    def __init__(
        self,
        path: str,
        clock: Clock,
        *,
        cluster_id: bytes = b"",
        randomness: Randomness | None = None,
        report_progress: Callable[[str], None] = _logger.info,
    ) -> None:
        """Open or make the file; `report_progress` hears of a long upgrade. Raises MetastoreUnavailable when another process
        owns it, a newer format wrote it, it belongs to another cluster, or SQLite cannot open it."""
        self._path = path
        with ExitStack() as undo:
            self._lock = take_lock(path + ".lock")
            undo.callback(os.close, self._lock)
            try:
                # Before SQLite needs a page: a WAL cannot be begun on a full disk.
                self._room = SpaceMonitor(SpaceReserve(path), self._make_reserve)
            except OSError as error:
                raise MetastoreUnavailable(f"cannot use {path}: {error}") from error
            self.has_lost_commits = repair_wal_after_crash(path)
            """Commits are lost that were durable: the log is damaged beyond mending."""
            try:
                self._connection = undo.enter_context(closing(_connect(path)))
                prepare(self._connection, path)
                facts = open_tables(self._connection, path, cluster_id, report_progress)
                leases = read_leases(self._connection)
                self._use = LogState(self._connection)
                self._use.begin_startup_term(clock.now_ms(), facts.revision)
                self._reads = CommittedReader(path)
            except sqlite3.Error as error:
                raise MetastoreUnavailable(f"cannot open {path}: {error}") from error
            undo.pop_all()
        self.cluster_id = facts.cluster_id
        self.batches = 0
        self.transactions = 0
        self.commit_seconds = 0.0
        self._commit_began = 0.0
        self._leases = Leases(clock, randomness or SystemRandomness())
        self._leases.replace(leases)
        self._space = SqliteSpace(self._connection, self._leases)
        self._history = History(facts.revision)
        self._revision = facts.revision
        self._watches = Watches(self._history, facts.revision)
        self._rows = RowVerifier(path, facts, lambda: self._watches.revision)
        self._waiting: list[QueuedTxn] = []
        self._batch: list[AppliedTxn] = []
        self.is_starting = False
        """What a store changes before it serves is little, and also written on a full disk: until it uses its log."""
        self._log: CommitLog | None = None
        self._has_record = self._is_logged = False
        """Whether the running batch changes anything, and the drives are told of it."""
        self._is_written = True
        self._unwritten: BaseException | None = None
        """Whether SQLite was given the running batch, and why it did not take it."""
        self._is_behind = False
        """The file alone has some of the last records."""
        self._log_rests_until = 0.0
        self._cargo_bytes = 0
        self._committing = False
        self._scheduled = False
        self._broken: str | None = None
        self.broken = asyncio.Event()
        """Set when nothing can be done any more: the store must be closed and opened again."""
        self._loop = asyncio.get_running_loop()
        self._disk = DiskThread(self._loop)
        self._checkpoints = Checkpointer(path, self._loop, self._checkpointed)
        self._delay = BatchDelay(self._start_batch)
        if not self._room.is_scarce:  # then it is what deletes live on
            self._make_reserve()

    def _make_reserve(self) -> None:
        self._disk.run(self._room.reserve.make, log_reserve_error)

    @property
    def revision(self) -> int:
        """The newest durable revision."""
        return self._watches.revision

    def _run(self, work: BatchWork) -> "asyncio.Future[object]":
        future: asyncio.Future[object] = self._loop.create_future()
        self._enqueue(work, future)
        return future

    def _enqueue(
        self,
        work: Txn | BatchWork,
        promise: Any,
        cargo: AttachedShards | None = None,
        *,
        is_duty: bool = False,
    ) -> None:
        if self._broken is not None or len(self._waiting) >= WAITING_MAX:
            promise.set_exception(
                MetastoreUnavailable(self._broken or "too many transactions wait")
            )
            return
        self._waiting.append(QueuedTxn(work, promise, cargo, is_duty))
        if cargo is not None:
            self._cargo_bytes += cargo.size_bytes
        self._schedule()

    def _schedule(self) -> None:
        """Begin a batch one turn later, so that others can be part of it."""
        if not self._committing and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._gathered)

    def _gathered(self) -> None:
        self._scheduled = False
        if self._log is None:
            self._start_batch()
        elif self._waiting and not self._committing:
            if clients := count_client_txns(self._waiting):
                self._delay.schedule(clients)
            else:
                self._start_batch()

    def _start_batch(self) -> None:
        """Apply what waits, then commit it: with a log once that has it."""
        if self._broken is not None or self._committing or self._scheduled:
            return
        waiting, self._waiting = split_next_batch(self._waiting)
        if not waiting:
            return
        if clients := count_client_txns(waiting):
            self._delay.record_sent(clients)
        durable = self._watches.revision
        self._batch = []
        record: LogRecord | None = None
        log, has_enough = self._log, self._is_log_available()
        if self._is_behind and log is not None and has_enough:
            self._waiting[:0] = waiting
            self._committing = True
            self._send_kept(log)
            return
        try:
            if log is not None and not has_enough and not self._is_behind:
                _logger.error("too few drives take the metadata's log: DIR keeps what follows, too")
                self._connection.execute("PRAGMA synchronous=FULL")
                self._is_behind = True
            self._connection.execute("BEGIN IMMEDIATE")
            wanted = [one for one in waiting if not one.promise.done()]
            if len(wanted) < len(waiting):  # some have given up
                self._cargo_bytes -= sum(
                    [one.cargo.size_bytes for one in waiting if one.cargo and one.promise.done()]
                )
                waiting = wanted
            keys: list[bytes] = []
            for one in wanted:
                if isinstance(one.work, Txn):
                    keys += point_keys(one.work)
            self._space.begin_journal()
            self._space.prefetch(keys)
            for number, one in enumerate(wanted):
                if self._space.journal_size_bytes > RECORD_SIZE_BYTES_MAX:
                    self._waiting[:0] = wanted[number:]
                    waiting = wanted[:number]
                    break
                self._apply(one)
            if self._revision != durable and self._use.has_log:
                record = self._record(durable, is_short=not has_enough)
            self._is_written = False
            if log is None or not has_enough:
                self._write()
                if record is not None:
                    self._use.add_to_backlog(record)
        except Exception as error:  # even a bug in one member must not leave the batch half open
            self._roll_back(waiting, error)
            return
        self._committing = True
        self._has_record, self._is_logged = record is not None, False
        self._commit_began = self._loop.time()
        cargo = [one.member.cargo for one in self._batch if one.member.cargo is not None]
        if log is not None and (cargo or record is not None):
            self._is_logged = record is not None
            log.append(record, cargo, self._logged)
            self._loop.call_soon(self._write_meanwhile)
        else:
            self._finish()

    def _write(self) -> None:
        """Hand the running batch to SQLite, once. Raises sqlite3.Error."""
        if not self._is_written:
            self._is_written = True
            self._space.flush()
            if self._revision != self._watches.revision:
                self._rows.write(self._connection, self._revision)
                self._use.write_term()

    def _write_meanwhile(self) -> None:
        """The same while the drives are flushed; who waits is told of an error once they have answered."""
        self._unwritten = self._unwritten or capture_error(self._write)

    def _finish(self) -> None:
        """End the running batch: at once where SQLite flushes nothing, since the drives have the log."""
        self._write_meanwhile()
        if self._unwritten is not None:
            self._refused(self._unwritten)
        elif self._log is None or self._is_behind:
            self._disk.run(partial(_commit, self._connection), self._committed)
        else:
            self._committed(capture_error(partial(_commit, self._connection)))

    def _record(self, before: int, *, is_short: bool) -> LogRecord:
        needs = [
            one.member.cargo.blob
            for one in self._batch
            if one.member.cargo is not None and one.has_changed
        ]
        log = self._log
        copies = 1 if log is None else max(1, min(log.copies, log.drives))
        return self._use.make_record(
            self._space.journal, before, self._revision, copies, needs, is_short=is_short
        )

    def _apply(self, one: QueuedTxn) -> None:
        try:
            if isinstance(one.work, Txn):
                result: object
                result, changes = execute(self._space, self._history, one.work, self._revision)
            else:
                result, changes = one.work(self._revision)
        except PlacementError as error:
            self._batch.append(AppliedTxn(one, error, has_changed=False))
            return
        if changes:
            self._revision += 1
            self._history.append(self._revision, changes)
            self._rows.apply(changes)
        self._batch.append(AppliedTxn(one, result, bool(changes)))

    def _logged(self, is_logged: bool) -> None:
        """The drives have answered."""
        is_lacking = any(
            one.has_changed and one.member.cargo is not None and not one.member.cargo.is_stored
            for one in self._batch
        )
        if (is_logged or self._is_behind) and not is_lacking:
            self._loop.call_soon(self._finish)
        elif self._is_logged:
            if not is_logged:
                self._log_rests_until = self._loop.time() + TRY_SECONDS
            self._take_back(self._try_others)
        else:
            self._try_others()

    def _is_log_available(self) -> bool:
        log = self._log
        is_rested = self._loop.time() >= self._log_rests_until
        return log is not None and log.drives >= log.copies and is_rested

    def _send_kept(self, log: CommitLog) -> None:
        """Let the drives have what the file alone has, and the beginning of this term; then the batches go
        on."""

        def told(is_logged: bool) -> None:
            self._committing = False
            if self._broken is not None:
                return
            if is_logged:
                self._caught_up()
            else:
                self._log_rests_until = self._loop.time() + TRY_SECONDS
            self._schedule()

        append_all(log, self._to_send(log.copies), told)

    def _to_send(self, copies: int = 0) -> Iterator[LogRecord]:
        """See LogUse. A file that cannot tell it is given up."""
        try:
            yield from self._use.records_to_send(self._watches.revision, copies)
        except sqlite3.Error as error:
            note_damage(self._path, error)
            self._break(f"cannot read what the drives have yet to get: {error}")

    def _caught_up(self) -> None:
        """The file needs no flush of its own from here on."""
        try:
            self._connection.execute("BEGIN IMMEDIATE")
            self._use.write_term()
            self._use.clear_backlog()
            self._connection.execute("COMMIT")
            checkpoint(self._connection)
            self._connection.execute("PRAGMA synchronous=NORMAL")
        except sqlite3.Error as error:
            if not is_out_of_space(error, self._path):
                self._break(f"cannot write down that the drives have the log: {error}")
                return
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            self._room.mark_full(error)
            self._log_rests_until = self._loop.time() + TRY_SECONDS  # then they are told again
            return
        self._use.confirm_term()
        self._is_behind = False

    async def use_log(
        self, log: CommitLog, place: TermId, cpu_pressure: CpuPressure = no_cpu_pressure
    ) -> None:
        """Commit through a log from now on, in a new term. Where too few drives take it, the file goes on being
        flushed until they do. Raises MetastoreUnavailable."""
        while self._waiting or self._committing:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        try:
            self._use.begin()
            self._use.begin_term(place)
            # Where the last term ended is decided here, before the drives hear of it.
            self._connection.execute("PRAGMA synchronous=FULL")
            self._connection.execute("BEGIN IMMEDIATE")
            self._use.write_term()
            self._use.add_initial_record(self._watches.revision)
            self._connection.execute("COMMIT")
            checkpoint(self._connection)
        except sqlite3.Error as error:
            raise MetastoreUnavailable(f"cannot write {self._path}: {error}") from error
        self._log, self._is_behind, self.is_starting = log, True, False
        self._delay = BatchDelay(self._start_batch, cpu_pressure)
        if self._is_log_available():
            self._committing = True
            self._send_kept(log)
        while self._committing:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        if self._is_behind:
            _logger.error("too few drives take the metadata's log: DIR keeps what follows, too")
            # Those that do get what follows, which without the rest would lead on from nowhere.
            self._committing = True
            told: asyncio.Future[bool] = self._loop.create_future()
            append_all(log, self._to_send(), told.set_result)
            await told
            self._committing = False
            self._schedule()

    async def trim_backlog(self, revision: int) -> None:
        """A copy of the metadata on the drives leads up to there: what the file keeps for the log need not begin
        before. Else it would grow as long as drives are away. Raises MetastoreUnavailable."""

        def drop(_: int) -> tuple[None, list[Change]]:
            if self._use.count_covered(revision) >= COVERED_MIN:
                self._use.drop_covered(revision)
            return None, []

        if self._is_behind:
            await self._run(drop)  # also to count them: the connection may wait for the disk now

    def _take_back(self, then: Callable[[], None]) -> None:
        """Say on the drives that what they were told last never happened, before anybody else hears of it."""
        log = self._log
        assert log is not None
        self._use.next_term()
        durable = self._watches.revision
        record = self._use.make_term_record(durable, log.copies)
        # Where too few drives take that, the metadata's own file says it with its next transaction.
        log.append(record, (), lambda _: then(), everywhere=True)

    def _try_others(self) -> None:
        """A batch again without those whose shards are not stored."""
        batch, self._batch = self._batch, []
        again: list[QueuedTxn] = []
        for one, _, _ in batch:
            if one.cargo is None or one.cargo.is_stored:
                again.append(one._replace(cargo=None))
            else:
                fail_promise(one.promise, AttachedShardsLost("a shard was not stored"))
            if one.cargo is not None:
                self._cargo_bytes -= one.cargo.size_bytes
        self._committing = False
        self._waiting[:0] = again
        if self._undo():
            self._schedule()

    def _refused(self, error: BaseException) -> None:
        """SQLite did not take the running batch: nothing of it counts, on the drives neither."""
        if self._is_logged:
            self._is_logged = False
            self._take_back(partial(self._refused, error))
            return
        self._committing = False
        batch, self._batch = self._batch, []
        self._roll_back([one.member for one in batch], error)

    def _committed(self, error: BaseException | None) -> None:
        """The commit has ended: answer its members."""
        if error is not None and is_out_of_space(error, self._path):
            # Its last page was not written, so nothing of it counts; what it wrote is overwritten.
            self._refused(error)
            return
        self._committing = False
        batch, self._batch = self._batch, []
        if error is not None:
            # Nobody knows what a failed flush left behind: never go on from here.
            _logger.critical("the metadata commit failed", exc_info=error)
            self._history.drop_after(self._watches.revision)
            for one in batch:
                fail_promise(one.member.promise, OutcomeUnknown(f"the commit failed: {error}"))
            self._break(f"a commit failed and the store must be opened again: {error}")
            return
        self._room.is_full = False
        self.batches += 1
        self.transactions += len(batch)
        self.commit_seconds += self._loop.time() - self._commit_began
        self._use.on_commit(has_record=self._has_record)
        self._rows.commit()
        self._watches.advance(self._revision)
        for (_, promise, cargo, _), result, _ in batch:
            if cargo is not None:
                self._cargo_bytes -= cargo.size_bytes
            if promise.done():
                continue
            if cargo is not None and not cargo.is_stored:
                promise.set_exception(AttachedShardsLost("a shard was not stored"))
            elif isinstance(result, PlacementError):
                promise.set_exception(result)
            else:
                promise.set_result(result)
        self._space.trim()
        self._committing = self._checkpoints.begin_if_due(
            self._space.rows_written, self._disk, self._connection, scarce=self._room.is_scarce
        )
        if self._waiting:
            self._schedule()

    def _checkpointed(self, error: BaseException | None, waited: bool) -> None:
        if waited:
            self._committing = False
        if is_out_of_space(error, self._path):
            _logger.warning("the metadata checkpoint is put off: %s", error)
            error = None
        if error is not None:
            _logger.critical("the metadata checkpoint failed", exc_info=error)
            self._break(f"a checkpoint failed and the store must be opened again: {error}")
        elif self._waiting:
            self._schedule()

    def _roll_back(self, waiting: list[QueuedTxn], error: BaseException | None) -> None:
        """Nothing of the batch was committed: take it back and say so."""
        kind = MetastoreFull if is_out_of_space(error, self._path) else MetastoreUnavailable
        if kind is MetastoreUnavailable:
            _logger.error("a metadata batch was not applied", exc_info=error)
            if error is not None:
                note_damage(self._path, error)
        else:
            self._room.mark_full(error)
        self._batch = []
        for one in waiting:
            if one.cargo is not None:
                self._cargo_bytes -= one.cargo.size_bytes
            fail_promise(one.promise, kind(f"not applied: {error}"))
        if self._undo() and self._waiting:
            self._schedule()

    def _undo(self) -> bool:
        """Forget the running transaction; whether that went well."""
        self._is_written, self._unwritten = True, None
        self._space.forget()
        self._rows.undo()
        self._history.drop_after(self._watches.revision)
        self._revision = self._watches.revision
        self._use.leases = []
        try:
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            self._leases.replace(read_leases(self._connection))
        except sqlite3.Error as second:
            self._break(f"cannot roll back: {second}")
            return False
        return True

    def _break(self, reason: str) -> None:
        """Refuse everything from now on."""
        if self._broken is not None:
            return
        self._broken = reason
        self.broken.set()
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            fail_promise(one.promise, MetastoreUnavailable(reason))
        self._watches.fail(MetastoreUnavailable(reason))
