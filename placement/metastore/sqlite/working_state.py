"""The in-memory state of the metadata, including the batch that is not committed yet."""

import asyncio

from placement.errors import PlacementError
from placement.metastore.interface import Compare, Txn
from placement.metastore.leases import Leases
from placement.metastore.recent_revisions import RecentRevisions, WatchDispatcher
from placement.metastore.sqlite.batches import AppliedTxn, CommitBatch, QueuedTxn
from placement.metastore.sqlite.change_history import RevisionChanges
from placement.metastore.sqlite.check import RowVerifier
from placement.metastore.sqlite.database import LockedMetadataFile
from placement.metastore.sqlite.tables import SqliteKeySpace, read_leases
from placement.metastore.transactions import all_compares, execute_txn, single_keys_read_by_txn

RECORD_SIZE_BYTES_MAX = 4 << 20
"""The size limit for the values in one batch. The batch's last transaction may exceed it."""


class TentativeBatchState:
    """Applies a batch of transactions tentatively, and then publishes or discards its changes.

    `revision` includes the open batch, and `watches.revision` is the last durable revision. They
    are equal between batches.
    """

    def __init__(self, database: LockedMetadataFile, leases: Leases) -> None:
        header = database.initial_header
        leases.replace(database.initial_leases)
        self._database = database
        self.leases = leases
        self.keys = SqliteKeySpace(database.connection, leases)
        self.revision = header.revision
        self.recent = RecentRevisions(header.revision)
        self.watches = WatchDispatcher(self.recent, header.revision)
        self.rows = RowVerifier(
            database.path, header, database.initial_sums, lambda: self.watches.revision
        )
        self._revisions: list[RevisionChanges] = []
        """The changes of the open batch."""
        self._now = asyncio.get_running_loop().time

    @property
    def has_changes(self) -> bool:
        return self.revision != self.watches.revision

    def apply(self, batch: CommitBatch) -> list[QueuedTxn]:
        """Begin an SQLite transaction and evaluate a batch's transactions in order.

        Transactions beyond the size limit are removed from the batch and returned.
        """
        self._database.connection.execute("BEGIN IMMEDIATE")
        txns, prefetched = batch.txns, []
        compared: list[Compare] = []
        for txn in txns:
            if isinstance(txn.work, Txn):
                prefetched += single_keys_read_by_txn(txn.work)
                compared += all_compares(txn.work)
        self.keys.begin_journal()
        self._revisions = []
        self.keys.prefetch(prefetched)
        if ranges := [(each.key, each.range_end) for each in compared if each.range_end]:
            self.keys.prefetch_empty_ranges(ranges)
        for number, txn in enumerate(txns):
            if self.keys.journal_size_bytes > RECORD_SIZE_BYTES_MAX:
                batch.txns = txns[:number]
                return txns[number:]
            batch.applied.append(self._apply_one(txn))
        return []

    def _apply_one(self, txn: QueuedTxn) -> AppliedTxn:
        result: object
        try:
            if isinstance(txn.work, Txn):
                result, changes = execute_txn(self.keys, self.recent, txn.work, self.revision)
            else:
                result, changes = txn.work(self.revision)
        except PlacementError as error:
            return AppliedTxn(txn, error, has_changed=False)
        if changes:
            self.revision += 1
            self.recent.append(self.revision, changes)
            self.rows.apply(changes)
            self._revisions.append((self.revision, changes))
        return AppliedTxn(txn, result, bool(changes))

    def write(self, batch: CommitBatch) -> None:
        """Write a batch's rows to SQLite, at most once. Raises sqlite3.Error."""
        if not batch.needs_write:
            return
        batch.needs_write = False
        self.keys.flush()
        if self.has_changes:
            self.rows.write(self._database.connection, self.revision)
            self._database.log_state.write_term()
            self._write_history()

    def _write_history(self) -> None:
        database = self._database
        if database.disk_space.is_scarce:  # deletes need the remaining space
            database.history.clear()
            return
        database.history.append(self.watches.revision, self._revisions)
        database.history.trim(self._now(), self.revision)
        if self.rows.is_save_due:
            self.rows.save(database.connection)

    def publish(self, batch: CommitBatch) -> None:
        """Make a committed batch's revision the durable one, and notify watchers."""
        self._database.log_state.on_commit(has_record=batch.has_record)
        self.rows.commit()
        self.watches.advance(self.revision)

    def discard(self, batch: CommitBatch) -> None:
        """Undo a batch in memory and in SQLite. Raises sqlite3.Error."""
        batch.needs_write = False
        self.keys.clear_cache_and_writes()
        self.rows.undo()
        self.recent.drop_after(self.watches.revision)
        self.revision = self.watches.revision
        self._database.log_state.leases = []
        connection = self._database.connection
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        self.leases.replace(read_leases(connection))
