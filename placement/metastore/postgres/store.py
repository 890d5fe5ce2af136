"""The client of the metastore on PostgreSQL."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from placement.errors import MetastoreDenied, MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import KeyValue, Range, RangeResult, Txn, TxnResult
from placement.metastore.postgres.database import ReadableDatabase
from placement.metastore.postgres.reader import DatabaseReader
from placement.metastore.remote import RemoteMetastore
from placement.rpc.client import RpcClient
from placement.runtime.clock import Clock
from placement.runtime.stages import require_task

RETRY_TIMEOUT_SECONDS = 10.0
"""How long a request is retried, which is enough for another writer to take over."""
_PAUSE_SECONDS_MIN = 0.02
_PAUSE_SECONDS_MAX = 0.5

A = TypeVar("A")
T = TypeVar("T")


class PostgresMetastore(RemoteMetastore):
    """A `Metastore` that reads from the database and sends everything else to the writer.

    Without a database, it reads through the writer too. The caller must close the database and the
    RPC clients.
    """

    def __init__(self, database: ReadableDatabase | None, clock: Clock) -> None:
        super().__init__()
        self._reader = None if database is None else DatabaseReader(database)
        self._clock = clock
        self._writer: RpcClient | None = None
        self._is_closed = False

    def use_writer(self, writer: RpcClient | None) -> None:
        """Send further requests to this writer. With None, they wait for one."""
        self._writer = writer

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        if self._reader is not None:
            return await self._retry(self._reader.get_many, keys)
        results = await self.read([Range(key) for key in keys])
        return tuple(result.kvs[0] if result.kvs else None for result in results)

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        """Read ranges from one snapshot. Reads of older revisions go to the writer."""
        if self._reader is None or any(request.revision for request in requests):
            return await self._retry(super().read, requests)
        return await self._retry(self._reader.read, requests)

    async def get_by_majority(self, keys: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return values that the synchronous standbys have too, so that no failover undoes them."""
        results = (await self.txn(Txn((), tuple(Range(key) for key in keys)))).results
        found = [result.kvs for result in results if isinstance(result, RangeResult)]
        return tuple(kvs[0].value if kvs else None for kvs in found)

    async def txn(self, txn: Txn) -> TxnResult:
        return await self._retry(super().txn, txn)

    async def lease_grant(self, ttl_seconds: int) -> int:
        return await self._retry(super().lease_grant, ttl_seconds)

    async def lease_keep_alive(self, lease: int) -> int:
        return await self._retry(super().lease_keep_alive, lease)

    async def close(self) -> None:
        self._is_closed, self._writer = True, None
        if self._reader is not None:
            self._reader.close()

    def _connection(self) -> RpcClient:
        if self._writer is None:
            raise MetastoreUnavailable("no metadata writer is running: check the keepers")
        return self._writer

    async def _retry(self, call: Callable[[A], Awaitable[T]], argument: A) -> T:
        """Repeat a call for `RETRY_TIMEOUT_SECONDS` while it fails without any effect."""
        deadline, pause = self._clock.monotonic() + RETRY_TIMEOUT_SECONDS, _PAUSE_SECONDS_MIN
        while True:
            try:
                return await call(argument)
            except OutcomeUnknown, MetastoreFull, MetastoreDenied:
                raise
            except MetastoreUnavailable:
                if self._is_closed or self._clock.monotonic() + pause > deadline:
                    raise
            await require_task()
            await self._clock.sleep(pause)
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
