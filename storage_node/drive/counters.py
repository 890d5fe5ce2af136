"""Counters of a drive's work, for metrics."""

from dataclasses import dataclass


@dataclass(slots=True)
class DriveCounters:
    """What a drive did since it was opened; read by the `stats` verb. Puts and deletes take as long
    as the group they were part of; a flush is one of a group's."""

    puts: int = 0
    put_seconds: float = 0.0
    gets: int = 0
    get_seconds: float = 0.0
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
