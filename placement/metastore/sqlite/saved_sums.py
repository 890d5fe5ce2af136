"""Saves the sums of the key ranges in the metadata file, together with the row check's position.

They are saved every few seconds, and brought up to date from the history of changes when the file
is opened. Sums that do not add up to the header row's totals then are discarded. That covers a file
which an earlier release has written, and damage to these tables.
"""

import logging
import sqlite3
from collections.abc import Iterable
from contextlib import suppress

from placement.errors import RevisionCompacted
from placement.metastore.sqlite.change_history import read_changes
from placement.metastore.sqlite.range_sums import KeyRange, RangeSums
from placement.metastore.sqlite.rows import RowDamaged, checksum_fields, decode_sums
from placement.metastore.sqlite.tables import StoreHeader

_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS range_sums(start BLOB PRIMARY KEY NOT NULL, total BLOB,"
    " row_count INTEGER, checked_revision INTEGER, is_provisional INTEGER, checksum BLOB)"
    " WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS row_check("
    "id INTEGER PRIMARY KEY, revision INTEGER, position BLOB, checksum BLOB)",
)

_log = logging.getLogger("ostraka.metadata")


def load_sums(connection: sqlite3.Connection, header: StoreHeader) -> tuple[RangeSums, bytes]:
    """Return the ranges at the file's revision, and the check's position. Raises sqlite3.Error."""
    for statement in _SCHEMA:
        connection.execute(statement)
    try:
        sums, revision, position = _read_saved(connection, header.revision)
    except RowDamaged as error:
        _log.warning("%s; the sums of the key ranges are computed again", error)
        connection.execute("DELETE FROM range_sums")
        sums, revision, position = RangeSums(), header.revision, b""
    with suppress(RevisionCompacted):  # `reconcile` keeps the kinds that have not changed since
        for _, changes in read_changes(connection, revision, header.revision):
            sums.apply(changes)
    sums.reconcile(decode_sums(header.sums))
    return sums, position


def _read_saved(connection: sqlite3.Connection, present: int) -> tuple[RangeSums, int, bytes]:
    ranges: list[KeyRange] = []
    for start, total, *numbers, checksum in connection.execute(
        "SELECT start, total, row_count, checked_revision, is_provisional, checksum"
        " FROM range_sums ORDER BY start"
    ).fetchall():
        if checksum != checksum_fields(start, total, numbers=numbers):
            raise RowDamaged("the sum of a key range fails its checksum")
        rows, checked_revision, is_provisional = numbers
        ranges.append(
            KeyRange(start, int.from_bytes(total), rows, checked_revision, bool(is_provisional))
        )
    row = connection.execute("SELECT revision, position, checksum FROM row_check").fetchone()
    if row is None:
        return RangeSums(ranges), present, b""
    revision, position, checksum = row
    if checksum != checksum_fields(position, numbers=(revision,)):
        raise RowDamaged("the position of the row check fails its checksum")
    return RangeSums(ranges), revision, position


def save_sums(
    connection: sqlite3.Connection,
    sums: RangeSums,
    starts: Iterable[bytes],
    revision: int,
    position: bytes,
) -> None:
    """Write the ranges that begin at `starts`, as of `revision`, in the open transaction."""
    for start in sorted(starts):
        if (one := sums.get(start)) is None:
            connection.execute("DELETE FROM range_sums WHERE start = ?", (start,))
            continue
        total = one.total.to_bytes(8)
        numbers = (one.rows, one.checked_revision, int(one.is_provisional))
        connection.execute(
            "INSERT OR REPLACE INTO range_sums VALUES (?, ?, ?, ?, ?, ?)",
            (start, total, *numbers, checksum_fields(start, total, numbers=numbers)),
        )
    connection.execute(
        "INSERT OR REPLACE INTO row_check VALUES (0, ?, ?, ?)",
        (revision, position, checksum_fields(position, numbers=(revision,))),
    )


def discard_sums(connection: sqlite3.Connection) -> None:
    """Delete the saved sums, so that they are computed again from the rows."""
    connection.execute("DROP TABLE IF EXISTS range_sums")
