"""Linearizable reads straight from the database's primary.

A primary that has been replaced may not know it, but no standby confirms its commits any more. The
writer commits twice a second, and each row of the log says when the last confirmed one was written.
A reader trusts a server only while that is recent. The writer waits for longer than that before it
first commits on a new primary.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any

from placement.errors import MetastoreUnavailable, RequestTooLarge
from placement.metastore.coalesce import RequestCoalescer
from placement.metastore.interface import OPERATIONS_MAX, KeyValue, Range, RangeResult
from placement.metastore.postgres.database import (
    LogHead,
    Query,
    ReadableDatabase,
    Scan,
    Snapshot,
    range_bounds,
)

TRUSTED_AGE_SECONDS = 3.0
ROWS_PER_STATEMENT = 2048
"""Concurrent reads share a statement until they may return this many rows."""
STATEMENTS_IN_FLIGHT = 2
"""The most concurrent SQL statements for key lookups, and separately for range reads."""


def reason_server_may_be_stale(head: LogHead) -> str | None:
    """Return why a server's data may be outdated or may still be lost, or None if it is current."""
    if not head.timeline:
        return "the PostgreSQL server is a standby"
    # Until then, the newest row may be one that only this server has.
    if head.written_on_timeline != head.timeline or head.predates_restart:
        return "the metadata writer has not committed since PostgreSQL failed over or restarted"
    if head.age_seconds > TRUSTED_AGE_SECONDS:
        return "the metadata writer has not completed a commit to PostgreSQL recently"
    return None


class _QueuedRead:
    """One caller's keys or ranges, and the most rows that they can return."""

    __slots__ = ("future", "requests", "rows")

    def __init__(self, requests: Sequence[Any], rows: int) -> None:
        self.requests = requests
        self.rows = rows
        self.future: asyncio.Future[Any] | None = None


class DatabaseReader:
    """Reads current keys and ranges from PostgreSQL. Concurrent reads share a statement."""

    def __init__(self, database: ReadableDatabase) -> None:
        self._database = database
        self._lookups = RequestCoalescer(
            _take_read_batch, self._read_keys, in_flight_max=STATEMENTS_IN_FLIGHT
        )
        self._ranges = RequestCoalescer(
            _take_read_batch, self._read_ranges, in_flight_max=STATEMENTS_IN_FLIGHT
        )

    def get_many(self, keys: Sequence[bytes]) -> asyncio.Future[tuple[KeyValue | None, ...]]:
        _require_within_limit(keys)
        return self._lookups.submit(_QueuedRead(keys, len(keys)))

    def read(self, requests: Sequence[Range]) -> asyncio.Future[tuple[RangeResult, ...]]:
        _require_within_limit(requests)
        return self._ranges.submit(_QueuedRead(requests, sum(map(_max_rows_returned, requests))))

    def close(self) -> None:
        self._lookups.close()
        self._ranges.close()

    async def _read_keys(self, reads: list[_QueuedRead]) -> list[tuple[KeyValue | None, ...]]:
        keys = dict.fromkeys(key for read in reads for key in read.requests)
        snapshot = await self._read_current(Query(keys=list(keys)))
        found = {kv.key: kv for kv in snapshot.found}
        return [tuple(map(found.get, read.requests)) for read in reads]

    async def _read_ranges(self, reads: list[_QueuedRead]) -> list[tuple[RangeResult, ...]]:
        query = Query()
        for read in reads:
            for request in read.requests:
                start, end = range_bounds(request.key, request.range_end)
                if request.count_only:
                    query.counts.append((start, end))
                else:
                    limit = request.limit + 1 if request.limit else 0
                    query.scans.append(Scan(start, end, limit, request.keys_only))
        snapshot = await self._read_current(query)
        revision = snapshot.head.position.revision
        scans, counts = iter(snapshot.scans), iter(snapshot.counts)

        def result_of(request: Range) -> RangeResult:
            if request.count_only:
                return RangeResult(revision, (), False, next(counts))
            kvs = next(scans)
            page = tuple(kvs[: request.limit or None])
            return RangeResult(revision, page, len(page) < len(kvs), len(kvs))

        return [tuple(map(result_of, read.requests)) for read in reads]

    async def _read_current(self, query: Query) -> Snapshot:
        snapshot = await self._database.read(query)
        if (reason := reason_server_may_be_stale(snapshot.head)) is not None:
            self._database.reconnect()
            raise MetastoreUnavailable(reason)
        return snapshot


def _require_within_limit(requests: Sequence[object]) -> None:
    if len(requests) > OPERATIONS_MAX:
        raise RequestTooLarge(f"{len(requests)} reads exceed the limit of {OPERATIONS_MAX}")


def _max_rows_returned(request: Range) -> int:
    if request.range_end is None:
        return 1
    return request.limit if request.limit and not request.count_only else ROWS_PER_STATEMENT


def _take_read_batch(waiting: deque[_QueuedRead]) -> list[_QueuedRead]:
    taken = [waiting.popleft()]
    rows = taken[0].rows
    while waiting and rows + waiting[0].rows <= ROWS_PER_STATEMENT:
        taken.append(waiting.popleft())
        rows += taken[-1].rows
    return taken
