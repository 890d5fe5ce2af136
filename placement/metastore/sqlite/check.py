"""Verifies every row of the embedded metastore: each must match its checksum, and none may be
missing.

In a damaged file, a failed lookup does not prove that a key is absent. Code that deletes
unreferenced data therefore verifies all rows first.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing

from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite.rows import (
    RowChecksumTotals,
    RowDamaged,
    Sums,
    add_change_to_sums,
    add_rows_to_sums,
    decode_sums,
    verify_rows,
)
from placement.metastore.sqlite.tables import (
    SELECT_FROM_KEY,
    StoreHeader,
    connect_to_read,
    read_header,
    write_header,
)

CHECK_BATCH_ROWS = 256
"""The number of rows verified between two yields to the event loop, which takes about 0.2 ms."""
CHECK_TIME_SHARE = 0.1
"""The fraction of the event loop's time that a verification may use."""
VERIFICATION_TTL_SECONDS = 60.0
VERIFICATION_TTL_FACTOR = 10.0
"""A verification stays valid for this multiple of its duration, and at least `VERIFICATION_TTL_SECONDS`. That
limits its cost to 1% of a CPU.
"""
_OFFLINE_BATCH_ROWS = 4096
_PAUSE_SECONDS = 0.001


class IncrementalRowScan:
    """One incremental scan of all rows, which tolerates concurrent commits."""

    def __init__(self) -> None:
        self._next = b""
        """All keys below this one have been verified."""
        self.sums: Sums = {}

    def check_next(self, connection: sqlite3.Connection, rows: int = CHECK_BATCH_ROWS) -> bool:
        """Verify the next rows, and return whether more may follow. Raises RowDamaged."""
        page = connection.execute(SELECT_FROM_KEY, (self._next, rows)).fetchall()
        if page:
            keys, _ = verify_rows(page)
            if keys[-1] < self._next:
                raise RowDamaged("rows are out of order")
            add_rows_to_sums(self.sums, keys, [row[3] for row in page])
            self._next = keys[-1] + b"\x00"
        return len(page) == rows

    def apply(self, changes: Iterable[KeyChangeStates]) -> None:
        """Update the scan's checksum totals for commits that changed rows it has already passed."""
        for change in changes:
            if change.key < self._next:
                add_change_to_sums(self.sums, change)

    def require_matching_checksums(self, sums: Sums) -> None:
        """Raise RowDamaged unless the checksums of the finished scan add up to `sums`."""
        for kind in self.sums.keys() | sums.keys():
            if self.sums.get(kind, 0) != sums.get(kind, 0):
                raise RowDamaged(f"rows whose keys start with {kind!r} are missing or unexpected")


class RowVerifier:
    """Keeps running totals of a metadata file's row checksums, and checks all rows against them.

    Use it only on the event loop of the process that writes the file.
    """

    def __init__(self, path: str, header: StoreHeader, revision: Callable[[], int]) -> None:
        """Load the expected totals of the row checksums from the file's `header` row.

        `revision` is a function that returns the last committed revision.
        """
        self._path = path
        self._header = header
        self._sums = RowChecksumTotals(header.sums)
        self._changes: list[KeyChangeStates] = []
        """The changes of the open SQLite transaction."""
        self._revision = revision
        self._running: IncrementalRowScan | None = None
        self._lock = asyncio.Lock()
        self._valid_until = float("-inf")

    def apply(self, changes: Sequence[KeyChangeStates]) -> None:
        self._changes += changes

    def write(self, connection: sqlite3.Connection, revision: int) -> None:
        """Write the new revision and checksum totals to the header row, in the open transaction."""
        self._sums.apply(self._changes)
        write_header(connection, self._header._replace(revision=revision, sums=self._sums.encode()))

    def commit(self) -> None:
        self._sums.commit()
        if self._running is not None:
            self._running.apply(self._changes)
        self._changes.clear()

    def undo(self) -> None:
        self._sums.undo()
        self._changes.clear()

    async def verify(self, share: float, *, afresh: bool) -> None:
        """Verify all rows, using at most `share` of the event loop's time. Raises sqlite3.Error.

        Does nothing if a recent verification is still valid, unless `afresh` is set.
        """
        loop = asyncio.get_running_loop()
        async with self._lock:
            began = loop.time()
            if began < self._valid_until and not afresh:
                return
            check = self._running = IncrementalRowScan()
            try:
                # Use a new connection, because an existing one would serve pages from its cache.
                with closing(connect_to_read(self._path, cache_size_kib=64)) as connection:
                    while True:
                        at = loop.time()
                        more = self._check_next(check, connection)
                        if more is False:
                            break
                        elapsed = loop.time() - at
                        pause = elapsed * (1 / share - 1) if more else _PAUSE_SECONDS
                        await asyncio.sleep(pause)
                check.require_matching_checksums(self._sums.committed)
            finally:
                self._running = None
            now = loop.time()
            self._valid_until = now + max(
                VERIFICATION_TTL_SECONDS, VERIFICATION_TTL_FACTOR * (now - began)
            )

    def _check_next(self, check: IncrementalRowScan, connection: sqlite3.Connection) -> bool | None:
        """Verify the next rows, and return whether more may follow.

        Returns None if the file contains a commit that the writer has not processed yet.
        """
        connection.execute("BEGIN")
        try:
            header = read_header(connection)
            if header is None or header.revision < self._revision():
                raise RowDamaged("the file is older than its last commit")
            if header.revision > self._revision():
                return None
            return check.check_next(connection)
        finally:
            connection.execute("ROLLBACK")


def sum_stored_checksums(connection: sqlite3.Connection) -> Sums:
    """Add up the stored checksums of all rows, without verifying them."""
    sums: Sums = {}
    rows = connection.execute("SELECT key, checksum FROM kv")
    while page := rows.fetchmany(_OFFLINE_BATCH_ROWS):
        add_rows_to_sums(sums, *zip(*page, strict=True))
    return sums


def check_rows(connection: sqlite3.Connection) -> None:
    """Verify all rows of a database that is not being written. Raises RowDamaged.

    Format 1 has no checksums and always passes.
    """
    header = read_header(connection)
    if header is not None and header.sums:
        check = IncrementalRowScan()
        while check.check_next(connection, _OFFLINE_BATCH_ROWS):
            pass
        check.require_matching_checksums(decode_sums(header.sums))
