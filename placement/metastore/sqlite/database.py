"""Opens and closes the metadata file for the one process that writes it."""

import asyncio
import os
import sqlite3
from collections.abc import Callable
from contextlib import ExitStack, closing

from placement.errors import MetastoreUnavailable
from placement.metastore.sqlite.change_history import ChangeHistory
from placement.metastore.sqlite.file import (
    DiskThread,
    configure_writer_connection,
    connect,
    log_reserve_error,
    repair_wal_after_crash,
    take_lock,
)
from placement.metastore.sqlite.log_state import LogState
from placement.metastore.sqlite.reading import CommittedReader
from placement.metastore.sqlite.reserve import (
    LOW_FREE_SPACE_BYTES,
    RESERVE_SIZE_BYTES,
    SpaceMonitor,
    SpaceReserve,
)
from placement.metastore.sqlite.saved_sums import load_sums
from placement.metastore.sqlite.tables import read_leases
from placement.metastore.sqlite.upgrade import create_or_upgrade_tables
from placement.runtime.clock import Clock


class LockedMetadataFile:
    """The metadata file, locked for writing, with its connections, thread and reserved space."""

    def __init__(
        self, path: str, cluster_id: bytes, clock: Clock, report_progress: Callable[[str], None]
    ) -> None:
        """Open or create the file. `report_progress` receives messages during a long upgrade.

        Raises MetastoreUnavailable if another process owns the file, its format is too new, it
        belongs to another cluster, or SQLite cannot open it.
        """
        self.path = path
        with ExitStack() as undo:
            self.lock = take_lock(path + ".lock")
            undo.callback(os.close, self.lock)
            try:
                # This may release the reserve. Do it first: SQLite needs space to start a WAL.
                self.disk_space = SpaceMonitor(SpaceReserve(path), self._make_reserve)
            except OSError as error:
                raise MetastoreUnavailable(f"cannot use {path}: {error}") from error
            self.has_lost_commits = repair_wal_after_crash(path)
            try:
                self.connection = undo.enter_context(closing(connect(path)))
                configure_writer_connection(self.connection, path)
                self.initial_header = create_or_upgrade_tables(
                    self.connection, path, cluster_id, report_progress
                )
                self.initial_leases = read_leases(self.connection)
                self.history = ChangeHistory(self.connection, self.initial_header.revision)
                self.initial_sums = load_sums(self.connection, self.initial_header)
                self.log_state = LogState(self.connection)
                self.log_state.begin_startup_term(clock.now_ms(), self.initial_header.revision)
                self.reader = CommittedReader(path)
            except sqlite3.Error as error:
                raise MetastoreUnavailable(f"cannot open {path}: {error}") from error
            undo.pop_all()
        self.disk_thread = DiskThread(asyncio.get_running_loop())
        if not self.disk_space.is_scarce:  # else deletes need the remaining space
            self._make_reserve()

    def _make_reserve(self) -> None:
        self.disk_thread.run(self.disk_space.reserve.make, log_reserve_error)

    def close(self) -> None:
        self.disk_thread.close()
        self.reader.close()
        self.connection.close()
        # Reserve even when space is low: other programs may fill the disk before the next start.
        self.disk_space.reserve.make(room_bytes=RESERVE_SIZE_BYTES + LOW_FREE_SPACE_BYTES)
        os.close(self.lock)
