"""Verifies the rows of the embedded metastore: each must match its checksum, and none may be
missing.

In a damaged file, a failed lookup does not prove that a key is absent. Code that deletes
unreferenced data therefore first verifies the key ranges that it has read (decision 0059). Progress
is kept by range, so a caller that gives up or a restart loses at most one range's scan.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Sequence

from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite import range_sums
from placement.metastore.sqlite.range_sums import KeyRange, RangeSums
from placement.metastore.sqlite.rows import (
    SUM_MASK,
    RowChecksumTotals,
    RowDamaged,
    Sums,
    add_rows_to_sums,
    decode_sums,
    verify_rows,
)
from placement.metastore.sqlite.saved_sums import save_sums
from placement.metastore.sqlite.tables import (
    SELECT_FROM_KEY,
    SELECT_VALUES,
    StoreHeader,
    connect_to_read,
    read_header,
    write_header,
)
from placement.metastore.verification import RowCheck

CHECK_BATCH_ROWS = 256
"""The number of rows verified between two yields to the event loop, which takes about 0.2 ms."""
CHECK_TIME_SHARE = 0.1
"""The fraction of the event loop's time that a verification may use."""
VERIFICATION_TTL_SECONDS = 60.0
VERIFICATION_TTL_SECONDS_PER_ROW = 0.0004
"""A range's verification stays valid this long for each row in the file, and at least
`VERIFICATION_TTL_SECONDS`. Deletions all over the key space then cost about 1% of a CPU.
"""
ROUTINE_ROWS = 32_768
"""The rows that the routine check verifies every `VERIFICATION_TTL_SECONDS` in an idle store."""
ROUTINE_PASS_SECONDS_MAX = 7 * 86_400.0
SAVE_INTERVAL_SECONDS = 10.0
_UNSAVED_RANGES_MAX = 512
_OFFLINE_BATCH_ROWS = 4096
_PAUSE_SECONDS = 0.001
_CREDIT_SECONDS = 1.0
"""A check may use the unused share of this much past time, so that a short one never waits."""


class IncrementalRowScan:
    """One incremental scan of the rows in [start, end), which tolerates concurrent commits."""

    def __init__(self, start: bytes = b"", end: bytes | None = None) -> None:
        self._start, self._end = start, end
        self.next_key = start
        """The keys from `start` up to this one have been verified."""
        self.sums: Sums = {}
        self.rows = 0
        self._committed_since = 0

    @property
    def total(self) -> int:
        """The sum of the checksums of the verified rows, after the commits since."""
        return (sum(self.sums.values()) + self._committed_since) & SUM_MASK

    def check_next(self, connection: sqlite3.Connection, rows: int = CHECK_BATCH_ROWS) -> bool:
        """Verify the next rows, and return whether more may follow. Raises RowDamaged."""
        if self._end is None:
            page = connection.execute(SELECT_FROM_KEY, (self.next_key, rows)).fetchall()
        else:
            page = connection.execute(SELECT_VALUES, (self.next_key, self._end, rows)).fetchall()
        if page:
            keys, _ = verify_rows(page)
            if keys[-1] < self.next_key:
                raise RowDamaged("rows are out of order")
            add_rows_to_sums(self.sums, keys, [row[3] for row in page])
            self.next_key = keys[-1] + b"\x00"
            self.rows += len(page)
        return len(page) == rows and self.next_key != self._end

    def add(self, differences: Iterable[tuple[bytes, int]]) -> None:
        """Account for commits that changed rows which the scan has already passed."""
        for key, difference in differences:
            if self._start <= key < self.next_key:
                self._committed_since += difference

    def require_matching_checksums(self, sums: Sums) -> None:
        """Raise RowDamaged unless the checksums of a scan without commits add up to `sums`."""
        for kind in self.sums.keys() | sums.keys():
            if self.sums.get(kind, 0) != sums.get(kind, 0):
                raise RowDamaged(f"rows whose keys start with {kind!r} are missing or unexpected")


class RowVerifier:
    """Keeps running totals of a metadata file's row checksums, and checks the rows against them.

    Use it only on the event loop of the process that writes the file.
    """

    def __init__(
        self,
        path: str,
        header: StoreHeader,
        saved: tuple[RangeSums, bytes],
        revision: Callable[[], int],
    ) -> None:
        """Start from the totals in the file's `header` row, and the result of `load_sums`.

        `revision` is a function that returns the last committed revision.
        """
        self._path = path
        self._header = header
        self._now = asyncio.get_running_loop().time
        self._sums = RowChecksumTotals(header.sums)
        self._ranges, self._position = saved
        self._changes: list[KeyChangeStates] = []
        """The changes of the open SQLite transaction."""
        self._differences: list[tuple[bytes, int]] = []
        self._saving: set[bytes] = set()
        self._save_at = 0.0
        self._revision = revision
        self._running: tuple[IncrementalRowScan, KeyRange, sqlite3.Connection] | None = None
        self._lock = asyncio.Lock()
        self._rest_until = float("-inf")
        self._known_rows = self._ranges.count_rows()
        self._changes_since_routine = 0
        self.rows_checked = 0

    # -- Commits --

    def apply(self, changes: Sequence[KeyChangeStates]) -> None:
        self._changes += changes

    def write(self, connection: sqlite3.Connection, revision: int) -> None:
        """Write the new revision and checksum totals to the header row, in the open transaction."""
        self._differences = self._sums.apply(self._changes)
        write_header(connection, self._header._replace(revision=revision, sums=self._sums.encode()))

    @property
    def is_save_due(self) -> bool:
        return self._now() >= self._save_at or len(self._ranges.unsaved) >= _UNSAVED_RANGES_MAX

    def save(self, connection: sqlite3.Connection) -> None:
        """Write the check's progress as of the last commit, in the open transaction."""
        self._saving, self._ranges.unsaved = self._ranges.unsaved, set()
        self._save_at = self._now() + SAVE_INTERVAL_SECONDS
        save_sums(connection, self._ranges, self._saving, self._revision(), self._position)

    def commit(self) -> None:
        self._sums.commit()
        self._ranges.add(self._differences)
        if self._running is not None:
            self._running[0].add(self._differences)
        self._changes_since_routine += len(self._differences)
        self._changes, self._differences = [], []
        self._saving.clear()

    def undo(self) -> None:
        self._sums.undo()
        self._ranges.unsaved |= self._saving
        self._changes, self._differences = [], []
        self._saving.clear()

    # -- Checks --

    async def verify(self, check: RowCheck, share: float, seconds: float = float("inf")) -> bool:
        """Work on `check` for up to `seconds`, and return whether it is complete.

        This uses at most `share` of the event loop's time. Raises sqlite3.Error.
        """
        began = self._now()
        oldest = began - check.waited_seconds
        if check.after_revision >= self._revision():
            raise ValueError("a check cannot follow a revision that is still the newest")
        if check.after_revision:
            oldest = float("-inf")
        elif not check.afresh:
            per_row = VERIFICATION_TTL_SECONDS_PER_ROW
            oldest -= max(VERIFICATION_TTL_SECONDS, self._known_rows * per_row)

        def is_due(one: KeyRange) -> bool:
            is_stale = one.checked_at < oldest or one.checked_revision <= check.after_revision
            return is_stale or one.is_provisional

        for start, end in check.ranges:
            while (
                due := next(filter(is_due, self._ranges.overlapping(start, end)), None)
            ) is not None:
                if self._now() - began > seconds:
                    return False
                start = max(start, due.start)
                await self._check_batch(due.start, share, is_due)
        return True

    async def check_routinely(self) -> None:
        """Verify the next ranges after the saved position, at most all. Raises sqlite3.Error.

        The share of each call stays ahead of the writes, so that the position always comes around.
        """
        self._known_rows = self._ranges.count_rows()
        for_age = self._known_rows * VERIFICATION_TTL_SECONDS / ROUTINE_PASS_SECONDS_MAX
        until = self.rows_checked + max(ROUTINE_ROWS, for_age) + 2 * self._changes_since_routine
        self._changes_since_routine, began, wraps = 0, self._now(), 0
        while self.rows_checked < until and wraps < 2:
            ranges = self._ranges.overlapping(self._position, None)
            due = next((one for one in ranges if one.checked_at < began), None)
            if due is None:
                self._position, wraps = b"", wraps + 1
            else:
                self._position = max(self._position, due.start)
                await self._check_batch(due.start, CHECK_TIME_SHARE)

    async def _check_batch(
        self, key: bytes, share: float, is_due: Callable[[KeyRange], bool] | None = None
    ) -> None:
        """Continue the running scan, or begin the next one that the range of `key` needs."""
        async with self._lock:
            at = self._now()
            try:
                if self._running is None:
                    one = self._ranges.find(key)
                    if is_due is not None and not is_due(one):
                        return  # another caller has verified it by now
                    is_waiting = is_due is not None and one.is_provisional
                    self._begin_scan(self._ranges.confirming(one) if is_waiting else one)
                has_read = self._continue_scan()
            except sqlite3.Error:
                self.close()
                raise
            now = self._now()
            self._rest_until = max(self._rest_until, at - _CREDIT_SECONDS) + (now - at) / share
            await asyncio.sleep(max(self._rest_until - now, 0 if has_read else _PAUSE_SECONDS))

    def _begin_scan(self, one: KeyRange) -> None:
        self._running = (
            IncrementalRowScan(one.start, self._ranges.end_of(one)),
            KeyRange(one.start, 0, checked_revision=self._revision(), checked_at=self._now()),
            # Use a new connection, because an existing one would serve pages from its cache.
            connect_to_read(self._path, cache_size_kib=64),
        )

    def _continue_scan(self) -> bool:
        """Verify the next rows. Return False if the writer has yet to process the last commit."""
        assert self._running is not None
        scan, scanned, connection = self._running
        before = scan.rows
        connection.execute("BEGIN")
        try:
            header = read_header(connection)
            if header is None or header.revision < self._revision():
                raise RowDamaged("the file is older than its last commit")
            if header.revision > self._revision():
                return False
            has_more = scan.check_next(connection)
        finally:
            connection.execute("ROLLBACK")
        self.rows_checked += scan.rows - before
        if has_more and scan.rows < range_sums.RANGE_ROWS:
            return True
        self.close()
        scanned.total, scanned.rows = scan.total, scan.rows
        self._known_rows += scan.rows - self._ranges.find(scanned.start).rows
        if has_more:
            self._ranges.cut(scanned, scan.next_key)
        else:
            self._ranges.confirm(scanned)
        return True

    def close(self) -> None:
        """Abandon the running scan."""
        if self._running is not None:
            self._running[2].close()
            self._running = None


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
