"""Determines whether an SQLite error was caused by a lack of disk space.

SQLite reports ENOSPC as SQLITE_FULL, but an exceeded quota (EDQUOT) as a generic I/O error, and any
failure to create a file as SQLITE_CANTOPEN. For those errors, this module writes a small file next
to the database and inspects the errno.
"""

import os
import sqlite3
import tempfile

from placement.errors import NO_SPACE_ERRNOS
from placement.runtime.clock import SystemRandomness

_FULL_CODES = frozenset({sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE})
_AMBIGUOUS_CODES = frozenset(
    {sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_SHMOPEN, sqlite3.SQLITE_CANTOPEN}
)
_PROBE_SIZE_BYTES = 64 << 10
"""Size of the probe file. It exceeds one SQLite write, because a quota may still fit one page."""


def is_out_of_space(error: BaseException | None, database: str) -> bool:
    """Return whether an SQLite error means that the disk is full. This may write a probe file."""
    code = getattr(error, "sqlite_errorcode", None)
    if code is None:
        return False
    if code in _FULL_CODES or code & 0xFF == sqlite3.SQLITE_FULL:
        return True
    return (code in _AMBIGUOUS_CODES or code & 0xFF == sqlite3.SQLITE_CANTOPEN) and not _has_space(
        os.path.dirname(os.path.abspath(database))
    )


def _has_space(directory: str) -> bool:
    """Return False if writing a file in the directory fails for lack of space, otherwise True."""
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as probe:
            # Use random data so that the filesystem cannot compress it, and sync it because some
            # filesystems check the quota only then.
            left = memoryview(SystemRandomness().token(_PROBE_SIZE_BYTES))
            while left:
                left = left[probe.write(left) :]
            os.fsync(probe.fileno())
    except OSError as error:
        return error.errno not in NO_SPACE_ERRNOS
    return True
