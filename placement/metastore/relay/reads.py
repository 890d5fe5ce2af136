"""Sends the database queries of several workers over a relay's few connections.

The relay caches nothing, and starts a statement only after the queries in it have arrived. Each
worker judges for itself whether the server is current, so reads stay linearizable.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec

from placement.errors import PlacementError
from placement.metastore.coalesce import RequestCoalescer
from placement.metastore.interface import KeyValue
from placement.metastore.postgres.database import (
    LogHead,
    PooledDatabase,
    Query,
    ReadableDatabase,
    Snapshot,
)
from placement.metastore.postgres.reader import (
    ROWS_PER_STATEMENT,
    STATEMENTS_IN_FLIGHT,
    reason_server_may_be_stale,
)
from placement.metastore.relay.link import RelayVerb
from placement.metastore.wire import MetastoreErrorCode, from_remote_error, to_remote_error
from placement.rpc.client import RpcClient
from placement.rpc.frames import RemoteError, RequestNotSent, ResponseLost
from placement.rpc.server import Request

RELAY_CONNECTIONS: Final = STATEMENTS_IN_FLIGHT + 1
"""The size of a relay's pool. Slow range reads always leave a connection for lookups."""
_QUERY_TIMEOUT_SECONDS: Final = 120.0
"""This is only a last resort: statements have their own timeouts, and a stalled relay is dropped."""
_STORE_ERROR_CODES: Final = frozenset(MetastoreErrorCode)

_encode = msgspec.msgpack.Encoder().encode
_decode_query = msgspec.msgpack.Decoder(Query).decode
_decode_snapshot = msgspec.msgpack.Decoder(
    tuple[LogHead, list[KeyValue], list[list[KeyValue]], list[int]]
).decode


class _QueuedQuery:
    __slots__ = ("future", "query", "rows")

    def __init__(self, query: Query) -> None:
        self.query = query
        self.rows = len(query.keys) + ROWS_PER_STATEMENT * len(query.counts)
        self.rows += sum(scan.limit or ROWS_PER_STATEMENT for scan in query.scans)
        self.future: asyncio.Future[Any] | None = None


def _take_batch(waiting: deque[_QueuedQuery]) -> list[_QueuedQuery]:
    taken = [waiting.popleft()]
    rows = taken[0].rows
    while waiting and (rows := rows + waiting[0].rows) <= ROWS_PER_STATEMENT:
        taken.append(waiting.popleft())
    return taken


def merge_queries(queries: list[Query]) -> Query:
    return Query(
        keys=list(dict.fromkeys(key for query in queries for key in query.keys)),
        scans=[scan for query in queries for scan in query.scans],
        counts=[count for query in queries for count in query.counts],
    )


def split_snapshot(snapshot: Snapshot, queries: list[Query]) -> Iterator[Snapshot]:
    """Yield each query's part of the result of `merge_queries`."""
    found = {kv.key: kv for kv in snapshot.found}
    scans, counts = iter(snapshot.scans), iter(snapshot.counts)
    for query in queries:
        yield Snapshot(
            snapshot.head,
            [found[key] for key in query.keys if key in found],
            list(islice(scans, len(query.scans))),
            list(islice(counts, len(query.counts))),
        )


class QueryRelay:
    """Handles the workers' queries. Those that arrive together share a statement."""

    def __init__(self, database: ReadableDatabase) -> None:
        self._database = database
        self._lookups, self._ranges = (
            RequestCoalescer(_take_batch, self._read, in_flight_max=STATEMENTS_IN_FLIGHT)
            for _ in range(2)
        )

    def handle(self, request: Request) -> None:
        query = _decode_query(request.header)
        queue = self._ranges if query.scans or query.counts else self._lookups
        queue.submit(_QueuedQuery(query)).add_done_callback(partial(_respond, request))

    def close(self) -> None:
        self._lookups.close()
        self._ranges.close()

    async def _read(self, batch: list[_QueuedQuery]) -> list[Snapshot]:
        queries = [each.query for each in batch]
        snapshot = await self._database.read(merge_queries(queries))
        if reason_server_may_be_stale(snapshot.head) is not None:
            self._database.reconnect()
        return list(split_snapshot(snapshot, queries))


def _respond(request: Request, result: asyncio.Future[Snapshot]) -> None:
    if (error := result.exception()) is None:
        request.reply(_encode(result.result()))
    else:
        is_expected = isinstance(error, PlacementError)
        request.fail_with_exception(to_remote_error(error) if is_expected else error)  # type: ignore[arg-type]


class RelayedDatabase:
    """Reads through a relay, and from `direct` while the relay cannot answer."""

    def __init__(self, relay: RpcClient, direct: PooledDatabase) -> None:
        self._relay = relay
        self._direct = direct
        self._has_own_connections = False

    async def read(self, query: Query) -> Snapshot:
        try:
            reply = await self._relay.call(
                RelayVerb.QUERY, _encode(query), timeout_seconds=_QUERY_TIMEOUT_SECONDS
            )
        except (ResponseLost, RequestNotSent, RemoteError) as error:
            if isinstance(error, RemoteError) and error.code in _STORE_ERROR_CODES:
                raise from_remote_error(error) from error
            try:  # the relay is gone or stopping, or the result does not fit into a frame
                return await self._direct.read(query)
            finally:
                self._has_own_connections = True
        if self._has_own_connections:
            self._has_own_connections = False
            self._direct.disconnect()
        return Snapshot(*_decode_snapshot(reply.header))

    def reconnect(self) -> None:
        self._direct.reconnect()

    def disconnect(self) -> None:
        self._direct.disconnect()

    def close(self) -> None:
        self._direct.close()
