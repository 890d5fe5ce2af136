"""What an error of SQLite says about the disk: out of space, or something else.

SQLite reports ENOSPC as SQLITE_FULL. A quota that is used up (EDQUOT) it reports as an I/O error like
any other, and a file that cannot be made as SQLITE_CANTOPEN, whatever the reason. So a small file is
written beside the database: its error number tells.
"""

import os
import sqlite3
import tempfile

from placement.errors import NO_SPACE
from placement.runtime.clock import SystemRandomness

_SAYS_FULL = frozenset({sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE})
_MAY_BE_FULL = frozenset(
    {sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_SHMOPEN, sqlite3.SQLITE_CANTOPEN}
)
_TRIAL_SIZE_BYTES = 64 << 10
"""More than SQLite writes at once: what is left of a quota may hold a single page."""


def is_out_of_space(error: BaseException | None, database: str) -> bool:
    """Whether SQLite failed for want of space. May write to the disk to find out."""
    code = getattr(error, "sqlite_errorcode", None)
    if code is None:
        return False
    if code in _SAYS_FULL or code & 0xFF == sqlite3.SQLITE_FULL:
        return True
    return (code in _MAY_BE_FULL or code & 0xFF == sqlite3.SQLITE_CANTOPEN) and not _has_space(
        os.path.dirname(os.path.abspath(database))
    )


def _has_space(folder: str) -> bool:
    """Whether a file can be written there; also true where that fails for another reason."""
    try:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as trial:
            # Random, so that no filesystem compresses it into nothing; flushed, since some look at
            # the quota only then.
            left = memoryview(SystemRandomness().token(_TRIAL_SIZE_BYTES))
            while left:
                left = left[trial.write(left) :]
            os.fsync(trial.fileno())
    except OSError as error:
        return error.errno not in NO_SPACE
    return True
