"""Limits on uncollected garbage, and how writes slow down near them.

Every overwrite, delete and replaced part queues a garbage entry. If clients do this faster than the
keeper collects, or no keeper runs, the metadata grows and drive space is not freed.
"""

ENTRIES_BEFORE_SLOWDOWN = 1_000_000
"""Above this many garbage entries, writes that add more are delayed in proportion."""
ENTRIES_MAX = 2_000_000
"""Above this many garbage entries, writes that add more are rejected. Each takes about 250 bytes of
metadata.
"""
DELAY_SECONDS_MAX = 1.0
"""The longest that a garbage backlog delays a write. It is well below the commit deadline."""


def commit_delay_seconds(waiting: int, slowed: int, most: int) -> float | None:
    """Return how long to delay a write with `waiting` garbage entries, or None to reject it."""
    if waiting > most:
        return None
    return DELAY_SECONDS_MAX * max(waiting - slowed, 0) / (most - slowed)
