"""The metadata writer, which applies all transactions to the database in batches.

A batch takes two statements. One reads the keys that its requests depend on, and the other writes
their changes with the next row of the log. That row is accepted only as the successor of the row
that was read, so two writers at once are slow but never wrong. Under load, most keys of the next
batch are read while one commits.

Every request is answered only after a commit that a standby has confirmed, even if it changes
nothing. What it read may otherwise exist on the primary alone, and be lost in a failover.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from copy import copy
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown, PlacementError
from placement.metastore.ancestry import history_has_commit
from placement.metastore.coalesce import WAITING_MAX
from placement.metastore.interface import (
    KeyValue,
    Range,
    RangeResult,
    Txn,
    TxnPromise,
    TxnResult,
    WatchBatch,
)
from placement.metastore.leases import Leases, clamp_ttl
from placement.metastore.postgres.batch import (
    Batch,
    BatchPlan,
    Compact,
    GrantLease,
    RenewLease,
    RevokeLease,
    WriterRequest,
    with_revision_raised,
)
from placement.metastore.postgres.database import Database, LogPosition, Query, Snapshot
from placement.metastore.postgres.ownership import add_elected_flag, is_by_elected_writer
from placement.metastore.postgres.read_ahead import KeyLookup, KnownRows, rows_after_commit
from placement.metastore.postgres.reader import TRUSTED_AGE_SECONDS, DatabaseReader
from placement.metastore.postgres.safety import require_safe_settings
from placement.metastore.postgres.watches import CommitLogWatches
from placement.metastore.postgres.witness import LogPositionWitness
from placement.metastore.recent_revisions import RecentRevisions
from placement.metastore.transactions import check_txn
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task, wait_at_most

HEARTBEAT_SECONDS = 0.5
"""An idle writer commits this often, which shows readers that their server is the primary."""
NEW_PRIMARY_WAIT_SECONDS = TRUSTED_AGE_SECONDS + 2.0
LOG_KEPT_SECONDS = 6 * 3600.0
NOT_COMMITTED_YET = "the metadata writer has not committed yet"
_POSITION_SAVE_INTERVAL_SECONDS = 1.0
_FINAL_POSITION_SAVE_SECONDS = 2.0
"""How long a closing writer tries to save its last commit log position in etcd."""
_LOG_PRUNE_INTERVAL_SECONDS = 2.0
_RETRY_SECONDS = 0.25
_SLOW_COMMIT_SECONDS = 0.1
_OTHER_CLUSTER_COMMITS_MIN = 3
"""This many commits by another elected writer prove a second cluster. One may be a handover."""
_OTHER_CLUSTER_WINDOW_SECONDS = 60.0
_REVISIONS_SKIPPED_AFTER_LOSS = 1 << 24
"""The revisions skipped after the database has lost commits, so that none is used twice."""
_BATCH_REQUESTS_MAX = 512
_BATCH_SIZE_BYTES_MAX = 2 << 20
_BATCH_UNLIMITED_SCANS_MAX = 16
_EXPIRED_LEASES_PER_BATCH = 64
_READ_AHEAD_REQUESTS_MIN = 64
"""The fewest waiting requests whose keys are worth a statement of their own."""

GetMany = Callable[[Sequence[bytes]], Awaitable[tuple[KeyValue | None, ...]]]
_ScanIndexesOrError = range | Exception
"""The indexes of a request's scans in its batch's query, or the request's rejection."""
_log = logging.getLogger("ostraka.metadata")


class WriterStatus(msgspec.Struct, kw_only=True):
    """The state of a writer. `problem` says why its last batch failed, and is "" otherwise."""

    problem: str = ""
    revision: int = 0
    has_synchronous_standby: bool = False
    batches: int = 0
    requests: int = 0
    commit_seconds: float = 0.0
    """The total time that the batches took to commit."""


class _QueuedRequest(NamedTuple):
    request: WriterRequest
    promise: TxnPromise | None
    """Receives the request's outcome. It is None for the writer's own lease revocations."""


class MetadataWriter:
    """A `Metastore` that writes to a database. The caller must still close the database."""

    def __init__(
        self,
        database: Database,
        witness: LogPositionWitness,
        clock: Clock,
        randomness: Randomness,
        *,
        hold_deletion: Callable[[GetMany], Awaitable[Txn]],
        allow_single_server: bool = False,
        is_elected: Callable[[], bool] = lambda: False,
    ) -> None:
        """If the database has lost commits, the transaction that `hold_deletion` builds is applied
        before anybody can read or write. It is given a function that reads the database."""
        self._database = database
        self._witness = witness
        self._clock = clock
        self._randomness = randomness
        self._hold_deletion = hold_deletion
        self._allow_single_server = allow_single_server
        self._is_elected = is_elected
        self._attempted: LogPosition | None = None
        self._foreign_rows: deque[tuple[float, LogPosition]] = deque(
            maxlen=_OTHER_CLUSTER_COMMITS_MIN
        )
        self._reader = DatabaseReader(database)
        self._leases = Leases(clock, randomness)
        self._watches: CommitLogWatches | None = None
        """The active watches, or None until this writer has loaded the database's current state."""
        self._confirmed: LogPosition | None = None
        self._known_rows = KnownRows()
        """The rows that were read ahead, as of `_confirmed`."""
        self._noted: LogPosition | None = None
        self._awaited_timeline = ""
        self._queue: deque[_QueuedRequest] = deque()
        self._has_requests = asyncio.Event()
        self._expiry_checked_at = -math.inf
        self._status = WriterStatus(problem=NOT_COMMITTED_YET)
        self._committing = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False

    def start(self) -> None:
        self._tasks = [
            start_restarting_task(self._run_batches, self._clock, "writing metadata"),
            start_restarting_task(
                self._save_log_positions, self._clock, "noting the log's position"
            ),
            start_restarting_task(self._prune_log, self._clock, "pruning the metadata's log"),
        ]

    def status(self) -> WriterStatus:
        return copy(self._status)

    def has_foreign_commits(self) -> bool:
        """Return whether another cluster has committed to this database in the last minute."""
        since = self._clock.monotonic() - _OTHER_CLUSTER_WINDOW_SECONDS
        return (
            sum(seen_at > since for seen_at, _ in self._foreign_rows) == _OTHER_CLUSTER_COMMITS_MIN
        )

    async def close(self) -> None:
        """Finish the commit in progress. Requests that are still queued fail without effect.

        The log position is saved, because a backup may be restored before the next writer starts.
        """
        self._is_closed = True
        async with self._committing:
            for task in self._tasks:
                await cancel_and_wait(task)
        self._reader.close()
        self._fail_all(MetastoreUnavailable("the metadata writer has stopped"))
        await wait_at_most(_FINAL_POSITION_SAVE_SECONDS, self._save_log_position())

    # The Metastore interface

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        return await self._reader.get_many(keys)

    async def range(self, request: Range) -> RangeResult:
        return (await self.read((request,)))[0]

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        if not any(request.revision for request in requests):
            return await self._reader.read(requests)
        results = (await self.txn(Txn((), tuple(requests)))).results
        return tuple(result for result in results if isinstance(result, RangeResult))

    async def txn(self, txn: Txn) -> TxnResult:
        future: asyncio.Future[TxnResult] = asyncio.get_running_loop().create_future()
        self.submit_to(txn, future)
        return await future

    def submit_to(self, txn: Txn, promise: TxnPromise, *, is_background: bool = False) -> None:
        """Queue a transaction and deliver its result or rejection to `promise`."""
        try:
            check_txn(txn)
            self._enqueue(txn, promise)
        except (PlacementError, ValueError) as error:
            promise.set_exception(error)

    async def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        await self.verify()
        if self._watches is None:
            raise MetastoreUnavailable("the metadata writer is reconnecting")
        batches = self._watches.watch(key, range_end, start_revision, previous=previous)
        async with aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                yield batch

    async def lease_grant(self, ttl_seconds: int) -> int:
        return int(await self._request(GrantLease(clamp_ttl(ttl_seconds))))

    async def lease_keep_alive(self, lease: int) -> int:
        return int(await self._request(RenewLease(lease)))

    async def lease_revoke(self, lease: int) -> None:
        await self._request(RevokeLease(lease))

    async def compact(self, revision: int) -> None:
        await self._request(Compact(revision))

    async def verify(self, *, afresh: bool = False) -> None:
        """Run an empty commit, which checks that the database has not lost earlier commits."""
        await self._request(Txn())

    async def _request(self, request: WriterRequest) -> Any:
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._enqueue(request, future)
        return await future

    def _enqueue(self, request: WriterRequest, promise: TxnPromise) -> None:
        if self._is_closed:
            raise MetastoreUnavailable("the metadata writer has stopped")
        if len(self._queue) >= WAITING_MAX:
            raise MetastoreUnavailable("too many requests are waiting for the metadata writer")
        self._queue.append(_QueuedRequest(request, promise))
        self._has_requests.set()

    # Batches

    async def _run_batches(self) -> None:
        while not self._is_closed:
            try:
                if self._watches is None:
                    await self._take_over_as_writer()
                elif await self._run_batch(self._watches):
                    await self._wait_for_requests()
            except MetastoreUnavailable as error:
                self._report_problem(str(error))
                is_full = isinstance(error, MetastoreFull)
                self._fail_all(error if is_full else MetastoreUnavailable(str(error)))
                self._database.reconnect()
                await self._clock.sleep(_RETRY_SECONDS)
            except Exception as error:
                self._fail_all(OutcomeUnknown(f"the metadata writer failed: {error!r}"))
                raise

    async def _wait_for_requests(self) -> None:
        if not self._queue:
            self._has_requests.clear()
            await wait_at_most(HEARTBEAT_SECONDS, self._has_requests.wait())

    async def _run_batch(self, watches: CommitLogWatches) -> bool:
        """Commit the first queued requests. Return False, with the queue unchanged, if another
        writer has committed or the database has failed over.
        """
        assert self._confirmed is not None
        recent = watches.recent
        self._queue = deque(
            queued for queued in self._queue if queued.promise is None or not queued.promise.done()
        )
        self._queue_expired_leases()
        query, scans = _plan_batch(self._queue, recent, self._confirmed.revision)
        known, self._known_rows = self._known_rows, KnownRows()
        snapshot = known.complete_snapshot(await self._read(known.reduce_query(query)))
        head = snapshot.head
        if head.position != self._confirmed or head.timeline != head.written_on_timeline:
            await self._pause_after_conflict()
            return False
        batch = Batch(query, snapshot, recent, self._leases)
        outcomes: dict[int, Any] = {}
        for index, (queued, own_scans) in enumerate(zip(self._queue, scans, strict=False)):
            if isinstance(own_scans, Exception):
                outcomes[index] = own_scans
            elif not (own_scans and batch.has_changed_scanned_range(own_scans)):
                try:
                    outcomes[index] = batch.apply(queued.request, own_scans)
                except PlacementError as rejection:
                    outcomes[index] = rejection
        reading = asyncio.create_task(self._read_ahead(len(scans), recent, head.position))
        try:
            if await self._commit_and_respond(batch, watches, outcomes, len(scans)):
                self._has_requests.set()  # ends the wait of `reading`
                self._known_rows = rows_after_commit(
                    await reading, head.position, self._confirmed, batch.changed_keys
                )
                return True
        finally:
            reading.cancel()
        await self._pause_after_conflict()
        return False

    async def _commit_and_respond(
        self, batch: Batch, watches: CommitLogWatches, outcomes: dict[int, Any], planned: int
    ) -> bool:
        async with self._committing:
            try:
                is_committed = await self._commit(batch, watches)
            except OutcomeUnknown as error:
                self._send_outcomes(dict.fromkeys(outcomes, error), planned)
                raise
            if is_committed:
                self._send_outcomes(outcomes, planned)
        return is_committed

    async def _read_ahead(
        self, first: int, recent: RecentRevisions, position: LogPosition
    ) -> list[KeyLookup]:
        """While a batch commits, look up the keys of the queued requests from index `first` on."""
        lookups: list[KeyLookup] = []
        end = first + _BATCH_REQUESTS_MAX
        while self._committing.locked() and first < end:
            available = min(len(self._queue), end) - first
            if available < _READ_AHEAD_REQUESTS_MIN:
                self._has_requests.clear()
                await self._has_requests.wait()
                continue
            query, planned = _plan_batch(islice(self._queue, first, end), recent, position.revision)
            try:
                lookups.append(KeyLookup(query.keys, await self._read(Query(keys=query.keys))))
            except MetastoreUnavailable as error:
                _log.debug("the next batch's keys were not read ahead: %s", error)
                break
            if len(planned) < available:  # the next batch is full
                break
            first += available
        return lookups

    def _queue_expired_leases(self) -> None:
        now = self._clock.monotonic()
        if now - self._expiry_checked_at >= HEARTBEAT_SECONDS / 2:
            self._expiry_checked_at = now
            for lease in self._leases.expired_ids()[:_EXPIRED_LEASES_PER_BATCH]:
                self._queue.append(_QueuedRequest(RevokeLease(lease, only_if_expired=True), None))

    def _send_outcomes(self, outcomes: dict[int, Any], planned: int) -> None:
        """Respond to a batch's finished requests. Its other requests stay first in the queue."""
        taken = [self._queue.popleft() for _ in range(planned)]
        for index, outcome in outcomes.items():
            _resolve_promise(taken[index].promise, outcome)
        if len(outcomes) < planned:
            self._queue.extendleft(taken[i] for i in reversed(range(planned)) if i not in outcomes)
        self._status.requests += len(outcomes)

    async def _read(self, query: Query) -> Snapshot:
        snapshot, settings = await self._database.read_for_batch(query)
        self._status.has_synchronous_standby = settings.has_synchronous_standby
        require_safe_settings(settings, allow_single_server=self._allow_single_server)
        return snapshot

    async def _commit(self, batch: Batch, watches: CommitLogWatches) -> bool:
        """Commit a batch. Return False, with nothing applied, if another writer came first."""
        token = int.from_bytes(self._randomness.token(8)) >> 1
        commit = batch.to_commit(
            add_elected_flag(token) if self._is_elected() else token, self._confirmed
        )
        self._attempted = commit.position
        began = self._clock.monotonic()
        if not await self._database.commit(commit):
            return False
        seconds = self._clock.monotonic() - began
        if seconds > _SLOW_COMMIT_SECONDS:
            # PostgreSQL ends the wait for a lost standby silently when the standby is deconfigured.
            try:
                await self._read(Query())
            except MetastoreUnavailable as error:
                raise OutcomeUnknown(str(error)) from error
        self._confirmed = commit.position
        watches.advance(commit.position.revision, commit.compacted_revision)
        self._report_problem("")
        self._status.revision = commit.position.revision
        self._status.batches += 1
        self._status.commit_seconds += seconds
        return True

    # Starting, and recovering from failures

    async def _take_over_as_writer(self) -> None:
        """Become the database's writer: load its state and commit after its newest commit."""
        known = self._confirmed or await self._witness.read()
        head = (await self._read(Query())).head
        if head.timeline not in (head.written_on_timeline, self._awaited_timeline):
            _log.warning("PostgreSQL has a new primary; waiting for readers to leave the old one")
            await self._clock.sleep(NEW_PRIMARY_WAIT_SECONDS)
            self._awaited_timeline = head.timeline
            return
        self._detect_foreign_commit(head.position)
        self._leases.replace(await self._database.read_leases())
        first = Txn()
        has_lost_commits = await self._has_lost_commits(known, head.position)
        if known is not None and has_lost_commits:
            first = await self._hold_deletion(self._read_keys_without_confirmation)
            revision = max(known.revision, head.position.revision) + _REVISIONS_SKIPPED_AFTER_LOSS
            head = with_revision_raised(head, revision)
        watches = CommitLogWatches(self._database, head.position.revision, head.compacted_revision)
        plan = BatchPlan(watches.recent, head.position.revision)
        scans = plan.add(first)
        snapshot = (await self._read(plan.query))._replace(head=head)
        batch = Batch(plan.query, snapshot, watches.recent, self._leases)
        batch.apply(first, scans)
        async with self._committing:
            is_committed = await self._commit(batch, watches)
        if not is_committed:
            await self._pause_after_conflict()
            return
        self._watches = watches
        if has_lost_commits:
            _log.error(
                "the database has lost commits, perhaps because it was restored from a backup: "
                "nothing is deleted until you run `ostraka admin rebuild confirm`"
            )

    def _detect_foreign_commit(self, row: LogPosition) -> None:
        is_new = self._confirmed is not None and row.number > self._confirmed.number
        is_known = row in (self._attempted, *(seen for _, seen in self._foreign_rows))
        if is_new and not is_known and is_by_elected_writer(row) and self._is_elected():
            self._foreign_rows.append((self._clock.monotonic(), row))

    async def _has_lost_commits(self, known: LogPosition | None, newest: LogPosition) -> bool:
        if known is None:
            return False
        # Each row is a run of its own. The drives' lineages reveal a fork among the pruned rows.
        token = await self._database.read_token(known.number)
        run_ends = {token: min(known.number, newest.number)}
        pruned_until = newest.number if token is None else None
        return not history_has_commit(
            run_ends, known.token, known.number, trusted_until=pruned_until
        )

    async def _read_keys_without_confirmation(
        self, keys: Sequence[bytes]
    ) -> tuple[KeyValue | None, ...]:
        found = {kv.key: kv for kv in (await self._read(Query(keys=list(keys)))).found}
        return tuple(map(found.get, keys))

    async def _pause_after_conflict(self) -> None:
        """End the watches and pause after a conflicting commit or a failover, keeping the queue."""
        self._end_watches(MetastoreUnavailable("the metadata writer is reconnecting"))
        await self._clock.sleep(_RETRY_SECONDS * self._randomness.uniform())

    def _fail_all(self, error: MetastoreUnavailable) -> None:
        self._end_watches(error)
        while self._queue:
            _resolve_promise(self._queue.popleft().promise, error)

    def _end_watches(self, error: MetastoreUnavailable) -> None:
        self._known_rows = KnownRows()
        if self._watches is not None:
            self._watches.fail(error)
            self._watches = None

    def _report_problem(self, problem: str) -> None:
        if problem == self._status.problem:
            return
        if problem:
            _log.error("the metadata cannot be written: %s", problem)
        elif self._status.batches:
            _log.warning("the metadata can be written again")
        self._status.problem = problem

    # Periodic work

    async def _save_log_positions(self) -> None:
        while True:
            await self._clock.sleep(_POSITION_SAVE_INTERVAL_SECONDS)
            await self._save_log_position()

    async def _save_log_position(self) -> None:
        if (position := self._confirmed) is not None and position != self._noted:
            try:
                await self._witness.save_position(position)
                self._noted = position
            except MetastoreUnavailable as error:
                _log.debug("the database's position was not noted: %s", error)

    async def _prune_log(self) -> None:
        while True:
            await self._clock.sleep(_LOG_PRUNE_INTERVAL_SECONDS)
            if self._watches is not None:
                try:
                    await self._database.prune_log(LOG_KEPT_SECONDS)
                except MetastoreUnavailable as error:
                    _log.debug("the database's log was not pruned: %s", error)


def _plan_batch(
    requests: Iterable[_QueuedRequest], recent: RecentRevisions, revision: int
) -> tuple[Query, list[_ScanIndexesOrError]]:
    """Build the query for the requests that fit into a batch, with each one's scans or error."""
    plan = BatchPlan(recent, revision)
    scans: list[_ScanIndexesOrError] = []
    for queued in requests:
        try:
            scans.append(plan.add(queued.request))
        except PlacementError as rejection:
            scans.append(rejection)
        if (
            len(scans) >= _BATCH_REQUESTS_MAX
            or plan.size_bytes >= _BATCH_SIZE_BYTES_MAX
            or plan.unlimited_scans >= _BATCH_UNLIMITED_SCANS_MAX
        ):
            break
    return plan.query, scans


def _resolve_promise(promise: TxnPromise | None, outcome: Any) -> None:
    if promise is None or promise.done():
        return
    if isinstance(outcome, MetastoreUnavailable):
        # Each caller gets a copy, because a shared exception would collect all their tracebacks.
        promise.set_exception(type(outcome)(*outcome.args))
    elif isinstance(outcome, Exception):
        promise.set_exception(outcome)
    else:
        promise.set_result(outcome)
