"""Moves the pages of the embedded metastore's WAL into its file, beside the commits. These wait only for the rest
of a WAL that must start anew."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial

from placement.metastore.sqlite.file import DiskThread, connect

CHECKPOINT_ROWS = 4_000
"""Written between checkpoints: with one 4 KiB page a row, about 16 MiB of WAL."""
CHECKPOINT_ROWS_WHEN_FULL = 128
"""The same while the disk is full: the WAL must fit into what little was kept back."""
WAL_PAGES_MAX = 16_384
"""A WAL beyond this (64 MiB) waits for its readers, so that it can start from its beginning."""


class Checkpointer:
    """One at a time."""

    def __init__(
        self,
        path: str,
        loop: asyncio.AbstractEventLoop,
        done: Callable[[BaseException | None, bool], None],
    ) -> None:
        """`done` is told of an error, if any, and whether commits waited."""
        self._path = path
        self._thread = DiskThread(loop)
        self._done = done
        self._rows = 0
        self._is_running = self._is_wal_long = False

    def begin_if_due(
        self, rows: int, disk: DiskThread, connection: sqlite3.Connection, *, scarce: bool
    ) -> bool:
        """After a commit, with so many rows written so far; whether the next one must wait."""
        new = rows - self._rows
        waits = self._is_wal_long or (scarce and new >= CHECKPOINT_ROWS_WHEN_FULL)
        if self._is_running or not (waits or new >= CHECKPOINT_ROWS):
            return False
        self._rows = rows
        self._is_running, self._is_wal_long = True, False
        if waits:
            disk.run(partial(checkpoint, connection), partial(self._on_done, waited=True))
        else:
            self._thread.run(self._checkpoint_in_background, partial(self._on_done, waited=False))
        return waits

    def _checkpoint_in_background(self) -> None:
        with closing(connect(self._path)) as connection:
            _, pages, _ = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        self._is_wal_long = pages > WAL_PAGES_MAX

    def _on_done(self, error: BaseException | None, *, waited: bool) -> None:
        self._is_running = False
        self._done(error, waited)

    def close(self) -> None:
        """Once the last one has ended."""
        self._thread.close()


def checkpoint(connection: sqlite3.Connection) -> None:
    """While nobody commits. A WAL that grew large is also started anew."""
    _, pages, _ = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
    if pages > WAL_PAGES_MAX:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
