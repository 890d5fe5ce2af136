"""A damaged SQLite file of the embedded metastore: noticed by whoever reads it, made anew by its owner's next
start."""

import contextlib
import logging
import os
import sqlite3
from contextlib import closing
from pathlib import Path

from placement.metastore.sqlite.check import check_rows
from placement.metastore.sqlite.rows import load_schema, reject_text

DAMAGE_MARKER_SUFFIX = ".damaged"
"""Beside the file: somebody could not read it."""
REPLACED_SUFFIX = ".older"
"""The same: what was there before it was made anew."""
_CORRUPTION_CODES = (
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_ERROR,  # a statement does not fit what the file says of its tables
    sqlite3.SQLITE_READONLY,  # the file says that it is of a later version, or is not there any more
)

log = logging.getLogger("ostraka.metadata")


def is_corruption_error(error: BaseException | None) -> bool:
    """Whether SQLite found the file itself to be wrong."""
    code = getattr(error, "sqlite_errorcode", None)
    if code == sqlite3.SQLITE_IOERR_SHORT_READ:  # the write-ahead log was truncated
        return True
    return code is not None and code & 0xFF in _CORRUPTION_CODES


def note_damage(path: str, error: BaseException) -> None:
    """Remember it for the owner and its next start, if that is what the error says."""
    marker = Path(path + DAMAGE_MARKER_SUFFIX)
    if is_corruption_error(error) and not marker.exists():
        log.critical("%s is damaged (%s): it is made anew", path, error)
        with contextlib.suppress(OSError):
            marker.touch()


def has_damage_marker(path: str) -> bool:
    """Whether somebody could not read it."""
    return os.path.exists(path + DAMAGE_MARKER_SUFFIX)


def confirm_damage(path: str) -> bool:
    """Whether a file that somebody could not read is damaged indeed: then all of it is looked at."""
    marker = Path(path + DAMAGE_MARKER_SUFFIX)
    if not marker.exists():
        return False
    try:
        with closing(sqlite3.connect(path)) as connection:
            connection.text_factory = bytes  # it may name what is no text any more
            load_schema(connection)
            if connection.execute("PRAGMA quick_check(1)").fetchone() == (b"ok",):
                connection.text_factory = reject_text
                check_rows(connection)
                marker.unlink()
                return False
    except sqlite3.Error as error:
        return is_corruption_error(error)
    return True
