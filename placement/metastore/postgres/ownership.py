"""Keeps a writer out of a database that another cluster is writing.

A copy of a cluster has the same id and key, and may even have a copy of its etcd. But one etcd
elects only one writer at a time. A writer therefore marks the log rows that it commits while its
election is confirmed. If an elected writer sees marked rows arrive, they come from another etcd's.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from placement.errors import PlacementError
from placement.metastore.postgres.database import LogPosition, Query, Snapshot
from placement.runtime.clock import Clock

NEW_ETCD_QUIET_SECONDS = 10.0
"""How long a database must have no commits before a cluster with another etcd may write to it."""
SUCCESSOR_QUIET_SECONDS: Final = 2.0
"""How long a database must have no commits before this cluster's next writer takes over."""
REFUSE_AFTER_SECONDS = 15.0
"""How long another writer may keep committing before it counts as belonging to another cluster."""
_POLL_SECONDS: Final = 0.25
_RANDOM_BITS: Final = 48
_ELECTED_MARK: Final = 0x6F73
_log = logging.getLogger("ostraka.metadata")


class DatabaseInUse(PlacementError):
    """Another cluster keeps committing to the database."""


class WatchedDatabase(Protocol):
    """A database whose commit log and list of connected hosts can be read."""

    async def read(self, query: Query) -> Snapshot: ...

    async def read_client_hosts(self) -> list[str]: ...


def add_elected_flag(token: int) -> int:
    return _ELECTED_MARK << _RANDOM_BITS | token % (1 << _RANDOM_BITS)


def is_by_elected_writer(row: LogPosition) -> bool:
    return row.token >> _RANDOM_BITS == _ELECTED_MARK


async def require_no_other_writer(
    database: WatchedDatabase,
    clock: Clock,
    *,
    etcd_already_uses_database: bool,
    read_witness: Callable[[], Awaitable[LogPosition | None]] | None = None,
) -> None:
    """Return once no other cluster can be writing. Raises DatabaseInUse and MetastoreUnavailable.

    If the caller's etcd already uses the database, commits may come from an earlier writer that is
    cut off from etcd. It resigns only when its successor commits, so they are not waited for.
    """
    quiet_seconds = (
        SUCCESSOR_QUIET_SECONDS if etcd_already_uses_database else NEW_ETCD_QUIET_SECONDS
    )
    head = (await database.read(Query())).head
    began = seen_at = clock.monotonic()
    row, changed_at = head.position, began - max(head.age_seconds, 0.0)
    while seen_at - changed_at < quiet_seconds:
        if etcd_already_uses_database and not is_by_elected_writer(row):
            return
        if read_witness is not None and row == await read_witness():
            return
        if changed_at - began > REFUSE_AFTER_SECONDS:
            hosts = ", ".join(await database.read_client_hosts()) or "unknown hosts"
            raise DatabaseInUse(
                f"another cluster is writing to the database, which has connections from {hosts}. "
                "Use a separate database, or stop that cluster and start this process again"
            )
        await clock.sleep(_POLL_SECONDS)
        seen_at = clock.monotonic()  # before the read, so that a slow response is not idle time
        if (newest := (await database.read(Query())).head.position) != row:
            if changed_at <= began:
                _log.warning("another writer is using the database; waiting for it to stop")
            row, changed_at = newest, clock.monotonic()
