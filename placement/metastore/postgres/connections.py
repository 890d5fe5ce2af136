"""Connections to the primary of a database, and the translation of their errors."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import asyncpg

from placement.errors import MetastoreDenied, MetastoreFull, MetastoreUnavailable
from placement.metastore.postgres.address import DatabaseAddress, format_server
from placement.metastore.postgres.driver import open_connection

STATEMENT_TIMEOUT_SECONDS = 5.0
TIMELINE_SQL = "CASE WHEN pg_is_in_recovery() THEN '' ELSE left(pg_walfile_name('0/1'), 8) END"
"""An SQL expression for the server's timeline in hexadecimal, or '' on a standby."""
_VERSION_MIN = 14
_NEWER_PRIMARY_WAIT_SECONDS = 0.3
"""After finding one primary, how long to wait for other servers, in case one was promoted later."""
_RECONNECT_SECONDS_MIN = 2.0

# Every statement is meant to use an index, with one plan for all parameters. The lock timeout keeps
# commits from piling up behind one that waits for a standby.
_SESSION_SETTINGS = """
    SET plan_cache_mode = force_generic_plan; SET jit = off; SET enable_seqscan = off;
    SET enable_bitmapscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off;
    SET max_parallel_workers_per_gather = 0; SET default_transaction_isolation = 'read committed';
    SET statement_timeout = 0; SET lock_timeout = '2s'; SET client_min_messages = warning;
    SET client_connection_check_interval = '1s'
"""
_DRIVER_ERRORS = (
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    OSError,
)
_ACCESS_DENIED_ERRORS = (
    asyncpg.InvalidAuthorizationSpecificationError,
    asyncpg.InsufficientPrivilegeError,
    asyncpg.InvalidCatalogNameError,
)

T = TypeVar("T")


class WaitingForLock(MetastoreUnavailable):
    """A statement had no effect, because an earlier commit has not finished."""


class _NoResponse(MetastoreUnavailable):
    """A server did not respond before the deadline."""


class Connection:
    """One connection, whose methods raise `MetastoreUnavailable`.

    A statement that takes too long loses its connection. It is never cancelled, because that would
    make a commit visible that no standby has.
    """

    def __init__(self, raw: asyncpg.Connection[Any], server: tuple[str, int]) -> None:
        self.raw = raw
        self.server = server
        self.timeline = ""
        self.warnings: list[str] = []
        """The server's warnings during the last statement."""
        raw.add_log_listener(lambda _, message: self.warnings.append(str(message)))

    def fetch(
        self,
        statement: str,
        arguments: Sequence[object] = (),
        seconds: float = STATEMENT_TIMEOUT_SECONDS,
    ) -> Awaitable[list[Any]]:
        return self.run(self.raw.fetch(statement, *arguments), seconds)

    async def execute(self, statements: str, seconds: float = STATEMENT_TIMEOUT_SECONDS) -> None:
        await self.run(self.raw.execute(statements), seconds)

    async def run(self, call: Awaitable[T], seconds: float = STATEMENT_TIMEOUT_SECONDS) -> T:
        """Await a call on the asyncpg connection. Close the connection if it exceeds `seconds`."""
        self.warnings.clear()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        timer = loop.call_at(deadline, self.close)
        try:
            return await call
        except _DRIVER_ERRORS as error:
            is_late = loop.time() >= deadline - 0.01
            raise _translate(TimeoutError() if is_late else error, self.server) from error
        finally:
            timer.cancel()

    def close(self) -> None:
        self.raw.terminate()


class ConnectionPool:
    """Up to `size` connections to the primary, which are opened when they are needed."""

    def __init__(self, address: DatabaseAddress, size: int) -> None:
        self._address = address
        self._slots = asyncio.Semaphore(size)
        self._primary: tuple[str, int] | None = None
        self._idle: list[Connection] = []
        self._current: set[Connection] = set()
        """The connections opened since the pool was last reset. Only these may be reused."""
        self._reset_at = -math.inf
        self._must_find_primary = False
        self._is_closed = False

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[Connection]:
        """Provide a pooled connection. After an error, the pool looks for the primary again."""
        async with self._slots:
            connection = await self._acquire()
            is_reusable = False
            try:
                yield connection
                is_reusable = True
            except MetastoreUnavailable:
                self.reset()
                raise
            finally:
                if is_reusable and connection in self._current:
                    self._idle.append(connection)
                else:
                    self._discard(connection)

    async def fetch(
        self,
        statement: str,
        arguments: Sequence[object] = (),
        seconds: float = STATEMENT_TIMEOUT_SECONDS,
    ) -> list[Any]:
        async with self.connection() as connection:
            return await connection.fetch(statement, arguments, seconds)

    def reconnect(self) -> None:
        """Drop the connections and find the primary server again, unless that was just done."""
        if asyncio.get_running_loop().time() - self._reset_at >= _RECONNECT_SECONDS_MIN:
            self.reset()

    def check_primary(self) -> None:
        """Like `reconnect`, but replace only one connection unless the primary has changed."""
        now = asyncio.get_running_loop().time()
        if now - self._reset_at >= _RECONNECT_SECONDS_MIN:
            self._reset_at, self._must_find_primary = now, True

    def close(self) -> None:
        self._is_closed = True
        for connection in self._current:
            connection.close()
        self.reset()

    def reset(self) -> None:
        """Close the idle connections now, and the others when they are released."""
        self._reset_at = asyncio.get_running_loop().time()
        self._primary = None
        self._current.clear()
        while self._idle:
            self._idle.pop().close()

    async def _acquire(self) -> Connection:
        must_find_primary, self._must_find_primary = self._must_find_primary, False
        if must_find_primary:
            self._primary = None
            if self._idle:
                self._discard(self._idle.pop(0))
        while self._idle and not must_find_primary:
            connection = self._idle.pop()
            if not connection.raw.is_closed():
                return connection
            self._current.discard(connection)
        self._require_open()
        servers = self._address.servers if self._primary is None else (self._primary,)
        self._primary = None
        connection = await _connect_to_primary(self._address, servers)
        if self._is_closed:
            connection.close()
        self._require_open()
        found = connection.server, connection.timeline
        if must_find_primary and any((one.server, one.timeline) != found for one in self._current):
            self.reset()
        self._primary = connection.server
        self._current.add(connection)
        return connection

    def _discard(self, connection: Connection) -> None:
        self._current.discard(connection)
        connection.close()

    def _require_open(self) -> None:
        if self._is_closed:
            raise MetastoreUnavailable("closed")


async def _connect_to_primary(
    address: DatabaseAddress, servers: Sequence[tuple[str, int]]
) -> Connection:
    """Connect to the most recently promoted primary. Try all servers at once, as one may hang."""
    attempts = [asyncio.create_task(_connect(address, server)) for server in servers]
    pending, chosen = set(attempts), None
    try:
        while pending and not _successful_connections(attempts):
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        if pending:
            await asyncio.wait(pending, timeout=_NEWER_PRIMARY_WAIT_SECONDS)
        chosen = max(
            _successful_connections(attempts), key=lambda each: each.timeline, default=None
        )
    finally:
        for connection in _successful_connections(attempts):
            if connection is not chosen:
                connection.close()
        for attempt in attempts:
            attempt.cancel()
    if chosen is not None:
        return chosen
    errors = [attempt.exception() for attempt in attempts]
    is_denied = any(isinstance(error, MetastoreDenied) for error in errors)
    raise (MetastoreDenied if is_denied else MetastoreUnavailable)("; ".join(map(str, errors)))


def _successful_connections(attempts: Sequence[asyncio.Task[Connection]]) -> list[Connection]:
    return [
        attempt.result()
        for attempt in attempts
        if attempt.done() and not attempt.cancelled() and attempt.exception() is None
    ]


async def _connect(address: DatabaseAddress, server: tuple[str, int]) -> Connection:
    """Connect to a server. Raises MetastoreUnavailable unless it considers itself the primary."""
    try:
        raw = await open_connection(address, server)
    except _DRIVER_ERRORS as error:
        raise _translate(error, server) from error
    connection = Connection(raw, server)
    try:
        name, version = format_server(server), raw.get_server_version().major
        if version < _VERSION_MIN:
            raise MetastoreDenied(
                f"PostgreSQL at {name} has version {version}, but {_VERSION_MIN} or newer is needed"
            )
        await _configure_session(connection)
        ((connection.timeline,),) = await connection.fetch(f"SELECT {TIMELINE_SQL}")
        if not connection.timeline:
            raise MetastoreUnavailable(f"PostgreSQL at {name} is a standby")
    except BaseException:
        connection.close()
        raise
    return connection


async def _configure_session(connection: Connection) -> None:
    """Apply the session settings. A timeout here suggests that PgBouncer's pool is exhausted."""
    try:
        await connection.execute(_SESSION_SETTINGS, STATEMENT_TIMEOUT_SECONDS)
    except _NoResponse as error:
        raise MetastoreUnavailable(
            f"{error} after the login: if it is behind PgBouncer, raise default_pool_size"
        ) from error


def _translate(error: Exception, server: tuple[str, int]) -> MetastoreUnavailable:
    name = f"PostgreSQL at {format_server(server)}"
    reason = str(error).partition("\n")[0] or type(error).__name__
    if isinstance(error, TimeoutError):
        return _NoResponse(f"{name} did not respond in time")
    if isinstance(error, asyncpg.LockNotAvailableError):
        return WaitingForLock(f"{name} has not finished an earlier commit: check its standbys")
    if isinstance(error, asyncpg.UndefinedTableError | asyncpg.InvalidSchemaNameError):
        return MetastoreUnavailable(f"{name} holds no metadata")
    if isinstance(error, _ACCESS_DENIED_ERRORS):
        return MetastoreDenied(f"{name} refused access: {reason}")
    if isinstance(error, asyncpg.DiskFullError) and getattr(error, "severity_en", "") == "ERROR":
        return MetastoreFull(f"the disk of {name} is full")
    return MetastoreUnavailable(f"{name} is unavailable: {reason}")
