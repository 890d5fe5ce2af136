"""The embedded metastore, in the one process that writes its SQLite file.

As in etcd, lease timers restart when the store is opened. Revisions from before the opening raise
`RevisionCompacted`, except in the watches that `change_history` serves.
"""

import asyncio
import logging
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress

from placement.errors import (
    LeaseNotFound,
    MetastoreFull,
    MetastoreUnavailable,
    PlacementError,
    RevisionCompacted,
)
from placement.metastore.interface import (
    KeyValue,
    Range,
    RangeResult,
    Txn,
    TxnPromise,
    TxnResult,
    WatchBatch,
)
from placement.metastore.leases import LEASES_MAX, Leases, clamp_ttl
from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite import check
from placement.metastore.sqlite.change_history import HistoryGap, is_served_from_history
from placement.metastore.sqlite.commit_log import AttachedShards
from placement.metastore.sqlite.commits import GroupCommit, poll_while
from placement.metastore.sqlite.damage import (
    has_damage_marker,
    mark_damaged_if_corrupt,
    record_committed_revision,
)
from placement.metastore.sqlite.database import LockedMetadataFile
from placement.metastore.sqlite.file import SpaceUsage, measure_space
from placement.metastore.sqlite.tables import delete_lease, put_lease
from placement.metastore.transactions import check_revision, check_txn, delete_lease_keys
from placement.metastore.verification import RowCheck
from placement.runtime.clock import Clock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait

_logger = logging.getLogger("ostraka.metadata")

ATTACHED_SHARD_BYTES_MAX = 128 << 20
"""The most shard bytes that may wait in memory for their transactions."""


class SqliteMetastore(GroupCommit):
    """Implements `Metastore` as the only writer of an SQLite file, on one event loop."""

    def __init__(
        self,
        path: str,
        clock: Clock,
        *,
        cluster_id: bytes = b"",
        report_progress: Callable[[str], None] = _logger.info,
    ) -> None:
        """Open or create the file. See `LockedMetadataFile` for the arguments and errors."""
        database = LockedMetadataFile(path, cluster_id, clock, report_progress)
        self._leases = Leases(clock, SystemRandomness())
        super().__init__(database, self._leases)
        self._reader = database.reader
        self.get_with_guard_sync = self._reader.get_with_guard_revision
        self.scan_with_guard_sync = self._reader.scan_with_guard_revision
        self.cluster_id = database.initial_header.cluster_id
        self.has_lost_commits = database.has_lost_commits
        """Whether durable commits were lost, because SQLite's WAL was damaged beyond repair."""
        self.is_starting = False
        """Whether the store is starting, and accepts writes even on a full disk. `use_log` ends
        this.
        """
        self._leases.watch(self._expire)
        self._routine_check: asyncio.Task[None] | None = None
        self._compacted = 0

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        return self._reader.get_many(keys)

    async def range(self, request: Range) -> RangeResult:
        return self._reader.read((request,), self._state.recent)[0]

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        return self._reader.read(requests, self._state.recent)

    async def txn(self, txn: Txn) -> TxnResult:
        return await self.submit(txn)

    def submit(self, txn: Txn) -> asyncio.Future[TxnResult]:
        """Queue a transaction and return a future for its result or rejection."""
        future: asyncio.Future[TxnResult] = self._loop.create_future()
        self.submit_to(txn, future)
        return future

    def submit_to(
        self,
        txn: Txn,
        promise: TxnPromise,
        attached_shards: AttachedShards | None = None,
        *,
        is_background: bool = False,
    ) -> None:
        """Queue a transaction and deliver its result or rejection to `promise`.

        `attached_shards` holds shards to flush together with the transaction, and is allowed if `accepts_attached_shards`
        is true. If they are not stored, the promise gets AttachedShardsLost. `is_background` means
        that no client waits for the result, so the next batch does not wait for another write from
        this caller.
        """
        try:
            check_txn(txn)
        except (PlacementError, ValueError) as error:
            promise.set_exception(error)
            return
        is_exempt = self.is_starting and self._log_writer.log is None
        if not (is_exempt or self._database.disk_space.accepts(txn)):
            promise.set_exception(
                MetastoreFull("the metadata disk is full: only deletes are accepted")
            )
            return
        self._enqueue(txn, promise, attached_shards, is_background=is_background)

    @property
    def uses_drive_log(self) -> bool:
        return self._database.log_state.has_log

    def possibly_torn_blobs(self) -> set[bytes]:
        """Return the blobs whose shards a crash may have left incomplete. Call before `use_log`."""
        return {blob for record in self._database.log_state.read_backlog() for blob in record.needs}

    @property
    def accepts_attached_shards(self) -> bool:
        """Return whether shards can currently be flushed together with transactions."""
        return (
            self._log_writer.log is not None
            and self._queue.attached_shard_bytes < ATTACHED_SHARD_BYTES_MAX
        )

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        if range_end is not None and is_served_from_history(key, range_end):
            return self._watch_with_history((key, range_end), start_revision, previous=previous)
        return self._state.watches.watch(key, range_end, start_revision, previous=previous)

    async def _watch_with_history(
        self, watched: tuple[bytes, bytes], position: int, *, previous: bool
    ) -> AsyncIterator[WatchBatch]:
        """Watch a range, and read the file whenever the changes in memory do not reach back."""
        is_first = True
        while True:
            while 0 < position <= min(self._state.recent.floor, self.revision):
                if self._stop_reason is not None:
                    raise MetastoreUnavailable(self._stop_reason)
                if position <= self._compacted:
                    raise RevisionCompacted(self._compacted)
                try:
                    batch = self._reader.read_history(
                        watched, position - 1, self.revision, previous=previous
                    )
                except HistoryGap as gap:
                    # Later watches fail at once, so that no job retries the part before the gap.
                    self._compacted = min(gap.revision, self._state.recent.floor)
                    raise RevisionCompacted(self._compacted) from None
                position = batch.revision + 1
                if batch.events or is_first:
                    is_first = False
                    yield batch
                await asyncio.sleep(0)
            live = self._state.watches.watch(*watched, position, previous=previous)
            try:
                async with aclosing(live):  # type: ignore[type-var]
                    async for batch in live:
                        position, is_first = batch.revision + 1, False
                        yield batch
            except RevisionCompacted:
                if not 0 < position <= min(self._state.recent.floor, self.revision):
                    raise

    def keep_history_after(self, revision: int) -> None:
        """Keep the changes after `revision` for watches, as far as the size limit allows."""
        self._database.history.needed_after = revision

    async def discard_history(self) -> None:
        """Make the jobs that follow all changes start over. Call this before they connect."""

        def discard(_: int) -> tuple[None, list[KeyChangeStates]]:
            self._database.history.clear()
            self._state.rows.save(self._database.connection)
            return None, []

        await self._run_in_batch(discard)

    async def lease_grant(self, ttl_seconds: int) -> int:
        if len(self._leases) >= LEASES_MAX:
            raise MetastoreUnavailable("too many leases")
        lease, ttl_seconds = self._leases.new_id(), clamp_ttl(ttl_seconds)

        def grant(revision: int) -> tuple[None, list[KeyChangeStates]]:
            put_lease(self._database.connection, lease, ttl_seconds)
            self._database.log_state.leases.append((lease, ttl_seconds))
            return None, []

        await self._run_in_batch(grant)
        self._leases.add(lease, ttl_seconds)
        self._leases.watch(self._expire)
        return lease

    async def lease_keep_alive(self, lease: int) -> int:
        return self._leases.renew(lease)

    async def lease_revoke(self, lease: int) -> None:
        def revoke(revision: int) -> tuple[None, list[KeyChangeStates]]:
            if not self._leases.remove(lease):
                raise LeaseNotFound(f"lease {lease} has expired or does not exist")
            delete_lease(self._database.connection, lease)
            self._database.log_state.leases.append((lease, 0))
            return None, delete_lease_keys(self._state.keys, lease, revision)

        await self._run_in_batch(revoke)

    async def compact(self, revision: int) -> None:
        check_revision(self._state.recent, revision, self.revision)
        self._state.recent.compact(revision)
        self._compacted = max(self._compacted, revision)

    async def verify(self, *, afresh: bool = False, share: float = check.CHECK_TIME_SHARE) -> None:
        """Verify the checksums of all keys, using at most `share` of the event loop's time."""
        with self._stopping_on_damage():
            await self._state.rows.verify(RowCheck(afresh=afresh), share)

    async def verify_rows(self, wanted: RowCheck) -> None:
        await self.continue_row_check(wanted, float("inf"))

    async def continue_row_check(self, wanted: RowCheck, seconds: float) -> bool:
        """Work on a check for up to `seconds`, and return whether it is complete."""
        with self._stopping_on_damage():
            return await self._state.rows.verify(wanted, check.CHECK_TIME_SHARE, seconds)

    def start_routine_check(self) -> None:
        """Verify all rows over and over, slowly, to find damage where nothing is being deleted."""
        self._routine_check = asyncio.create_task(self._check_routinely(), name="row check")

    async def _check_routinely(self) -> None:
        while True:
            await asyncio.sleep(check.VERIFICATION_TTL_SECONDS)
            try:
                with self._stopping_on_damage():
                    await self._state.rows.check_routinely()
            except MetastoreUnavailable as error:
                _logger.warning("the routine check of the metadata failed: %s", error)

    @property
    def rows_checked(self) -> int:
        """The number of rows that were verified since the store was opened."""
        return self._state.rows.rows_checked

    @contextmanager
    def _stopping_on_damage(self) -> Iterator[None]:
        if self._database.disk_thread.closed:
            raise MetastoreUnavailable("the metadata store is closed")
        try:
            yield
        except sqlite3.Error as error:
            mark_damaged_if_corrupt(self._database.path, error)
            self.stop_if_damaged()
            raise MetastoreUnavailable(f"cannot read metadata: {error}") from error

    def _save_row_check(self) -> None:
        connection = self._database.connection
        try:
            connection.execute("BEGIN IMMEDIATE")
            self._state.rows.save(connection)
            connection.commit()
        except sqlite3.Error as error:  # closing the connection rolls back
            _logger.warning("cannot save the progress of the row check: %s", error)

    async def close(self) -> None:
        """Commit the queued transactions, then close the file."""
        if self._database.disk_thread.closed:
            return
        await self._leases.close()
        await cancel_and_wait(self._routine_check)
        await poll_while(lambda: self._has_work and self._stop_reason is None)
        if self._stop_reason is None:
            self._save_row_check()
        self._state.rows.close()
        self._stop("closed")
        _logger.info(
            "closing the metadata store; it processed %d transactions in %d commits",
            self.transactions,
            self.batches,
        )
        self._checkpointer.close()
        self._database.close()

    def stop_if_damaged(self) -> None:
        """Stop the store if its file is missing, lacks a commit or is marked as damaged. The next
        start rebuilds it.
        """
        if self._stop_reason is not None:
            return
        if self._reader.is_current_file:
            with suppress(MetastoreUnavailable):  # damage leaves the marker
                self._reader.require_revision(self.revision)
            if not has_damage_marker(self._database.path):
                return
            record_committed_revision(self._database.path, self.revision)
        self._stop("the metadata file is damaged")

    def space_usage(self) -> SpaceUsage:
        """Return the disk usage of the metadata file. Raises MetastoreUnavailable."""
        return measure_space(
            self._database.path, self._reader.used_bytes(), full=self._database.disk_space.is_scarce
        )

    async def _expire(self, lease: int) -> None:
        try:
            await self.lease_revoke(lease)
        except LeaseNotFound:
            return
        except MetastoreUnavailable as error:
            _logger.warning("cannot revoke expired lease %d yet: %s", lease, error)
            self._leases.add(lease, 1)
