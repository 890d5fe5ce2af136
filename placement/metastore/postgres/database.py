"""The interface of the metastore's database, which `server` and the simulator implement.

The database holds the keys, the leases and a log with one row for each batch of transactions.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from placement.metastore.interface import Compare, KeyValue
from placement.metastore.postgres.safety import ServerSettings
from placement.metastore.transactions import EVERYTHING_AFTER

KEY_SIZE_BYTES_MAX = 2600
"""The longest key that fits into a PostgreSQL index. Metadata keys have up to about 2,100 bytes."""
READ_CONNECTIONS = 4
"""The most connections with which one process reads, unless it has a relay."""
_AFTER_ALL_KEYS = b"\xff" * (KEY_SIZE_BYTES_MAX + 1)


class LogPosition(NamedTuple):
    """Identifies a row of the commit log. `token` is random, as a restore can reuse `number`."""

    number: int
    token: int
    revision: int


class LogHead(NamedTuple):
    """The newest row of the commit log, and the state of the server that returned it.

    A server's `timeline` changes when it is promoted from a standby, and is "" for a standby.
    `age_seconds` is the time, by the server's clock, since the last row that is known to have
    reached a standby was written.
    """

    position: LogPosition
    compacted_revision: int
    written_on_timeline: str
    timeline: str
    age_seconds: float
    predates_restart: bool


class Scan(NamedTuple):
    """A read of the first `limit` keys in [start, end), or of all of them if `limit` is 0."""

    start: bytes
    end: bytes
    limit: int = 0
    keys_only: bool = False


class Query(msgspec.Struct):
    """The keys, ranges and leases to read from PostgreSQL in one SQL statement."""

    keys: list[bytes] = msgspec.field(default_factory=list)
    scans: list[Scan] = msgspec.field(default_factory=list)
    counts: list[tuple[bytes, bytes]] = msgspec.field(default_factory=list)
    """Ranges whose keys are counted."""
    counterexamples: list[Compare] = msgspec.field(default_factory=list)
    """Range comparisons. For each, the query reads one key that violates it, if there is one."""
    leases: list[int] = msgspec.field(default_factory=list)
    """Leases whose keys are read."""


class Snapshot(NamedTuple):
    """The result of a query, all from one instant.

    `found` holds what `keys`, `counterexamples` and `leases` selected, in no particular order.
    """

    head: LogHead
    found: Sequence[KeyValue]
    scans: Sequence[Sequence[KeyValue]]
    counts: Sequence[int]


class Commit(NamedTuple):
    """The writes of one batch. They apply only if `head` is still the commit log's newest row."""

    head: LogHead
    is_head_confirmed: bool
    """Whether the writer knows that a standby has replicated the previous commit, `head`."""
    position: LogPosition
    compacted_revision: int
    changes: bytes | None
    """The encoded changes of the batch's revisions, or None if it has none."""
    created: Sequence[KeyValue]
    updated: Sequence[KeyValue]
    deleted: Sequence[bytes]
    granted: Sequence[tuple[int, int]]
    """The id and the TTL in seconds of each new lease."""
    revoked: Sequence[int]


class LogPage(NamedTuple):
    """The encoded changes of consecutive commits. Those up to revision `floor` have been pruned."""

    floor: int
    changes: Sequence[bytes]


class ReadableDatabase(Protocol):
    """A database's primary server, as readers use it. `read` may raise `MetastoreUnavailable`."""

    async def read(self, query: Query) -> Snapshot: ...

    def reconnect(self) -> None:
        """Find the primary server again before the next statement."""
        ...


class PooledDatabase(ReadableDatabase, Protocol):
    """A database whose connections are opened when they are needed."""

    def disconnect(self) -> None:
        """Close the connections as soon as they are idle."""
        ...

    def close(self) -> None: ...


class Database(ReadableDatabase, Protocol):
    """The primary server of a database. Every method may raise `MetastoreUnavailable`."""

    async def read_for_batch(self, query: Query) -> tuple[Snapshot, ServerSettings]:
        """Run a query on the writer's own connections, so that other reads cannot delay it."""
        ...

    async def commit(self, commit: Commit) -> bool:
        """Apply a batch and wait until the synchronous standbys have it.

        Return False, with nothing applied, if the log has moved on from `commit.head` or the
        server's timeline has changed. Raise OutcomeUnknown if the wait did not finish.
        """
        ...

    async def read_leases(self) -> list[tuple[int, int]]:
        """Return the id and the TTL in seconds of every lease."""
        ...

    async def read_token(self, number: int) -> int | None:
        """Return the random token of the commit log's row `number`, or None if there is none."""
        ...

    async def read_log(self, first_revision: int) -> LogPage:
        """Return a page of the commit log's changes, from the commit with `first_revision` on."""
        ...

    async def prune_log(self, kept_seconds: float) -> None:
        """Delete a batch of the commit log's rows that are older than `kept_seconds`."""
        ...


def range_bounds(key: bytes, range_end: bytes | None) -> tuple[bytes, bytes]:
    """Return the start and the exclusive end of a range of the `Metastore` interface."""
    if range_end is None:
        return key, key + b"\x00"
    return key, _AFTER_ALL_KEYS if range_end == EVERYTHING_AFTER else range_end
