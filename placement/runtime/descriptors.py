"""How many files and connections a process may have open."""

import resource

LIMIT_MAX = 1 << 20
"""More is of no use, and some systems say a thousand times that."""


def raise_descriptor_limit() -> int:
    """Take all that the system allows: service managers and shells often begin with 1,024. The limit
    from now on."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, LIMIT_MAX)
    if soft == resource.RLIM_INFINITY or soft >= allowed:
        return soft if soft != resource.RLIM_INFINITY else LIMIT_MAX
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    return allowed
