"""Looks at every row of the embedded metastore: whether each is what was written, and none is missing.

A search that finds nothing proves little of a damaged file. So whoever deletes what the metadata does not name
has all rows looked at before.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing

from placement.metastore.history import Change
from placement.metastore.sqlite.rows import (
    RowDamaged,
    RowSums,
    Sums,
    add_change,
    add_rows,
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
"""Some 0.2 ms."""
CHECK_TIME_SHARE = 0.1
"""Of the loop's time that a look takes."""
VALID_SECONDS = 60.0
VALID_FACTOR = 10.0
"""A look holds for so long, and at least so many times as long as it took: it costs 1 % of a processor."""
_OFFLINE_BATCH_ROWS = 4096
_PAUSE_SECONDS = 0.001


class RowCheck:
    """One look at all rows, a few at a time, while others may be written."""

    def __init__(self) -> None:
        self._next = b""
        """It has looked at all keys before this one."""
        self.sums: Sums = {}

    def check_next(self, connection: sqlite3.Connection, rows: int = CHECK_BATCH_ROWS) -> bool:
        """At the next rows; False when there are no more. Raises RowDamaged."""
        found = connection.execute(SELECT_FROM_KEY, (self._next, rows)).fetchall()
        if found:
            keys, _ = verify_rows(found)
            if keys[-1] < self._next:
                raise RowDamaged("rows are out of order")
            add_rows(self.sums, keys, [row[3] for row in found])
            self._next = keys[-1] + b"\x00"
        return len(found) == rows

    def apply(self, changes: Iterable[Change]) -> None:
        """These were committed since it began."""
        for change in changes:
            if change.key < self._next:
                add_change(self.sums, change)

    def require_sums(self, sums: Sums) -> None:
        """At the end: raise RowDamaged unless these are the sums."""
        for kind in self.sums.keys() | sums.keys():
            if self.sums.get(kind, 0) != sums.get(kind, 0):
                raise RowDamaged(f"rows are missing, or too many, whose keys begin with {kind!r}")


class RowVerifier:
    """What the rows of a file add up to while its owner writes, and looks at them. Belongs to the owner's
    loop."""

    def __init__(self, path: str, facts: StoreHeader, revision: Callable[[], int]) -> None:
        """`revision` tells what is committed. Raises RowDamaged."""
        self._path = path
        self._header = facts
        self._sums = RowSums(facts.sums)
        self._changes: list[Change] = []
        """Of the running transaction."""
        self._revision = revision
        self._running: RowCheck | None = None
        self._lock = asyncio.Lock()
        self._valid_until = float("-inf")

    def apply(self, changes: Sequence[Change]) -> None:
        """The running transaction makes these."""
        self._changes += changes

    def write(self, connection: sqlite3.Connection, revision: int) -> None:
        """It leads to that revision."""
        self._sums.apply(self._changes)
        write_header(connection, self._header._replace(revision=revision, sums=self._sums.encode()))

    def commit(self) -> None:
        """It is committed."""
        self._sums.commit()
        if self._running is not None:
            self._running.apply(self._changes)
        self._changes.clear()

    def undo(self) -> None:
        """It was rolled back."""
        self._sums.undo()
        self._changes.clear()

    async def verify(self, share: float, *, afresh: bool) -> None:
        """At all rows, unless that was done lately and need not be done `afresh`. Raises sqlite3.Error."""
        loop = asyncio.get_running_loop()
        async with self._lock:
            began = loop.time()
            if began < self._valid_until and not afresh:
                return
            check = self._running = RowCheck()
            try:
                # A connection of its own, for what another has read before is in its memory.
                with closing(connect_to_read(self._path, cache_size_kib=64)) as connection:
                    while True:
                        at = loop.time()
                        more = self._check_next(check, connection)
                        if more is False:
                            break
                        took = loop.time() - at
                        pause = took * (1 / share - 1) if more else _PAUSE_SECONDS
                        await asyncio.sleep(pause)
                check.require_sums(self._sums.committed)
            finally:
                self._running = None
            now = loop.time()
            self._valid_until = now + max(VALID_SECONDS, VALID_FACTOR * (now - began))

    def _check_next(self, check: RowCheck, connection: sqlite3.Connection) -> bool | None:
        """Whether there are more rows; None while a commit is there of which the owner was not told yet."""
        connection.execute("BEGIN")
        try:
            facts = read_header(connection)
            if facts is None or facts.revision < self._revision():
                raise RowDamaged("the file is older than what was committed to it")
            if facts.revision > self._revision():
                return None
            return check.check_next(connection)
        finally:
            connection.execute("ROLLBACK")


def read_sums(connection: sqlite3.Connection) -> Sums:
    """Of all rows that were just written."""
    sums: Sums = {}
    rows = connection.execute("SELECT key, checksum FROM kv")
    while found := rows.fetchmany(_OFFLINE_BATCH_ROWS):
        add_rows(sums, *zip(*found, strict=True))
    return sums


def check_rows(connection: sqlite3.Connection) -> None:
    """Raise RowDamaged unless a database that nobody writes has all its rows. One of format 1 cannot tell."""
    facts = read_header(connection)
    if facts is not None and facts.sums:
        check = RowCheck()
        while check.check_next(connection, _OFFLINE_BATCH_ROWS):
            pass
        check.require_sums(decode_sums(facts.sums))
