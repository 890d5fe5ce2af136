"""Detects corruption of the embedded metastore's SQLite file.

Any reader can leave a marker file. The owner checks for it at its next start and rebuilds the
database. An owner that stops because of the marker writes its last committed revision into it.
"""

import contextlib
import logging
import os
import sqlite3
from contextlib import closing
from pathlib import Path

from placement.metastore.sqlite.check import check_rows
from placement.metastore.sqlite.rows import load_schema, raise_on_text_value
from placement.metastore.sqlite.saved_sums import discard_sums
from placement.metastore.sqlite.tables import read_header
from placement.runtime.paths import path_exists

DAMAGE_MARKER_SUFFIX = ".damaged"
"""The suffix of the marker file that a reader creates when it finds the database corrupt."""
REPLACED_SUFFIX = ".older"
"""The suffix under which the old database is kept after it has been rebuilt."""
_CORRUPTION_CODES = (
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_ERROR,  # a statement does not match the stored schema
    sqlite3.SQLITE_READONLY,  # the file claims a newer version, or was removed
)

log = logging.getLogger("ostraka.metadata")


def is_corruption_error(error: BaseException | None) -> bool:
    """Return whether an SQLite error indicates a corrupt database file."""
    code = getattr(error, "sqlite_errorcode", None)
    if code == sqlite3.SQLITE_IOERR_SHORT_READ:  # the write-ahead log was truncated
        return True
    return code is not None and code & 0xFF in _CORRUPTION_CODES


def mark_damaged_if_corrupt(path: str, error: BaseException) -> None:
    """Create the damage marker for the database at `path` if `error` indicates corruption."""
    marker = Path(path + DAMAGE_MARKER_SUFFIX)
    if is_corruption_error(error) and not path_exists(marker):
        log.critical("%s is damaged (%s); it will be rebuilt", path, error)
        with contextlib.suppress(OSError):
            marker.touch()


def has_damage_marker(path: str) -> bool:
    return os.path.exists(path + DAMAGE_MARKER_SUFFIX)


def record_committed_revision(path: str, revision: int) -> None:
    """Write the revision that the database must have into its damage marker.

    A damaged index of the WAL can hide the last commits and leave a state that is intact in itself.
    """
    try:
        Path(path + DAMAGE_MARKER_SUFFIX).write_bytes(revision.to_bytes(8))
    except OSError as error:
        log.warning("cannot update the damage marker of %s: %s", path, error)


def confirm_damage(path: str) -> bool:
    """Return whether a database that has a damage marker is really corrupt.

    This checks the whole file, and removes the marker if the file is intact.
    """
    marker = Path(path + DAMAGE_MARKER_SUFFIX)
    if not path_exists(marker):
        return False
    try:
        with closing(sqlite3.connect(path)) as connection:
            connection.text_factory = bytes  # the report may quote bytes that are not UTF-8
            load_schema(connection)
            if connection.execute("PRAGMA quick_check(1)").fetchone() == (b"ok",):
                connection.text_factory = raise_on_text_value
                check_rows(connection)
                header = read_header(connection)
                if header is None or header.revision >= int.from_bytes(marker.read_bytes()):
                    discard_sums(connection)  # they may have raised the false alarm
                    marker.unlink()
                    return False
    except sqlite3.Error as error:
        return is_corruption_error(error)
    return True
