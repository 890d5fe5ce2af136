"""Raises the process's limit on open files and connections."""

import resource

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
