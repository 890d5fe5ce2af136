"""Counters of a drive's work, for metrics."""

from dataclasses import dataclass


@dataclass(slots=True)
class DriveCounters:
    """A drive's activity since it was opened, as reported by the STATS request.

    Each put and delete is charged the duration of its commit group. `flushes` counts group flushes.
    """

    puts: int = 0
    put_seconds: float = 0.0
    gets: int = 0
    get_seconds: float = 0.0
    background_get_seconds: float = 0.0
    """The part of `get_seconds` that background work took."""
    commits: int = 0
    commit_seconds: float = 0.0
    deletes: int = 0
    delete_seconds: float = 0.0
    flushes: int = 0
    flush_seconds: float = 0.0
    commit_bytes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    groups: int = 0
    errors: int = 0
    write_backs: int = 0
