"""Checkpoints the embedded metastore's write-ahead log (WAL) in the background.

Commits wait for a checkpoint only when the WAL must be reset.
"""

import asyncio
import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial

from placement.metastore.sqlite.file import DiskThread, connect

CHECKPOINT_ROWS = 4_000
"""The number of rows written between checkpoints: about 16 MiB of WAL, at one page per row."""
CHECKPOINT_ROWS_WHEN_FULL = 128
"""The rows written between checkpoints on a full disk, where the WAL must fit in reserved space."""
WAL_PAGES_MAX = 16_384
"""Above this WAL size (64 MiB), a checkpoint waits for readers so that it can reset the WAL."""


class Checkpointer:
    """Runs the WAL checkpoints of the metadata file, one at a time."""

    def __init__(
        self,
        path: str,
        loop: asyncio.AbstractEventLoop,
        done: Callable[[BaseException | None, bool], None],
    ) -> None:
        """Report each checkpoint's error, if any, and whether it blocked commits, to `done`."""
        self._path = path
        self._thread = DiskThread(loop)
        self._done = done
        self._rows = self._measured_at_rows = 0
        self._is_running = self._is_wal_long = False

    def begin_if_due(
        self, rows: int, disk: DiskThread, connection: sqlite3.Connection, *, scarce: bool
    ) -> bool:
        """Start a checkpoint if one is due, and return whether the next commit must wait for it.

        `rows` is the total number of rows written so far.
        """
        new = rows - self._rows
        waits = self._is_wal_long or (
            new >= CHECKPOINT_ROWS_WHEN_FULL and (scarce or self._is_wal_outgrowing_disk(rows))
        )
        if self._is_running or not (waits or new >= CHECKPOINT_ROWS):
            return False
        self._rows = rows
        self._is_running, self._is_wal_long = True, False
        if waits:
            disk.run(partial(checkpoint, connection), partial(self._on_done, waited=True))
        else:
            self._thread.run(self._checkpoint_in_background, partial(self._on_done, waited=False))
        return waits

    def _is_wal_outgrowing_disk(self, rows: int) -> bool:
        """Return whether the WAL exceeds the free space, so that a checkpoint might not fit."""
        if rows - self._measured_at_rows < CHECKPOINT_ROWS_WHEN_FULL:
            return False
        self._measured_at_rows = rows
        try:
            return os.stat(self._path + "-wal").st_size > shutil.disk_usage(self._path).free
        except OSError:
            return False  # commits report what is wrong with the files

    def _checkpoint_in_background(self) -> None:
        with closing(connect(self._path)) as connection:
            _, pages, _ = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        self._is_wal_long = pages > WAL_PAGES_MAX

    def _on_done(self, error: BaseException | None, *, waited: bool) -> None:
        self._is_running = False
        self._done(error, waited)

    def close(self) -> None:
        """Wait for the last checkpoint and stop the thread."""
        self._thread.close()


def checkpoint(connection: sqlite3.Connection) -> None:
    """Checkpoint the WAL, and reset it if it is large. No commit may be running."""
    _, pages, _ = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
    if pages > WAL_PAGES_MAX:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
