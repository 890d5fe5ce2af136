"""Helpers for file descriptors: the limit on their number, and locks."""

import fcntl
import os
import resource
from pathlib import Path

LIMIT_MAX = 1 << 20
"""Cap on the descriptor limit. Some systems allow a thousand times more, which is of no use."""


def raise_descriptor_limit() -> int:
    """Raise the soft limit on file descriptors as far as allowed, and return the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, LIMIT_MAX)
    if soft == resource.RLIM_INFINITY or soft >= allowed:
        return soft if soft != resource.RLIM_INFINITY else LIMIT_MAX
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    return allowed


def open_locked(path: str | Path, flags: int) -> int:
    """Open and lock a path, and return the descriptor. Raises BlockingIOError if it is locked."""
    descriptor = os.open(path, flags, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor
