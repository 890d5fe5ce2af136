"""Keeps one connection to each message broker that receives events."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from gateway.domain.broker_addresses import parse_broker_address, parse_broker_credentials
from gateway.http_client.webhook import TIMEOUT_SECONDS, DeliveryFailed
from ops.keeper.notifications.brokers.clients import BrokerLibraryMissing, import_broker_client
from ops.keeper.notifications.brokers.interface import (
    BrokerClient,
    BrokerLogin,
    EventTarget,
    Publisher,
)
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import is_being_cancelled
from placement.runtime.tls import client_context

IDLE_TIMEOUT_SECONDS: Final = 60.0
_CLOSE_TIMEOUT_SECONDS: Final = 5.0

log = logging.getLogger("ostraka.keeper.notifications")


class _Connection:
    """A connection to one broker, opened on first use and not reused after a failure."""

    def __init__(self, target: EventTarget, client: BrokerClient) -> None:
        self._target = target
        self._client = client
        self._failures: tuple[type[Exception], ...] = (OSError, ValueError, *client.failures)
        self._opening = asyncio.Lock()
        self._publisher: Publisher | None = None
        self.failure = ""
        self.may_be_stale = False
        """True once the connection has been used. A used connection may have been dropped while
        idle.
        """
        self.users = 0
        self.used_at = 0.0

    async def publish(self, key: str, message: bytes) -> None:
        """Publish a message, connecting first if necessary. Raises DeliveryFailed."""
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                publisher = await self._ensure_open()
                await publisher.publish(key, message)
        except TimeoutError:
            self.may_be_stale = False
            self.failure = f"no response within {TIMEOUT_SECONDS:.0f} s"
        except self._failures as error:
            self.failure = f"{type(error).__name__}: {error}"
        except asyncio.CancelledError:
            if is_being_cancelled():
                raise
            self.failure = "the connection was aborted"  # canceled by the client library
        else:
            self.may_be_stale = True
            return
        raise DeliveryFailed(self.failure)

    async def close(self) -> None:
        """Close the connection in any state, ignoring the client library's errors."""
        publisher, self._publisher = self._publisher, None
        if publisher is None:
            return
        try:
            async with asyncio.timeout(_CLOSE_TIMEOUT_SECONDS):
                await publisher.close()
        except self._failures as error:
            log.debug("a broker connection did not close cleanly: %r", error)
        except asyncio.CancelledError:
            if is_being_cancelled():
                raise

    async def _ensure_open(self) -> Publisher:
        async with self._opening:
            if self.failure:
                raise DeliveryFailed(self.failure)
            if self._publisher is None:
                address = parse_broker_address(self._target.url)
                user, password = "", ""
                if self._target.authorization:
                    user, password = parse_broker_credentials(
                        address.system, self._target.authorization
                    )
                tls = await asyncio.to_thread(client_context) if address.uses_tls else None
                self._publisher = await self._client.connect(
                    address, BrokerLogin(user, password, tls)
                )
            return self._publisher


class BrokerConnections:
    """The pool of broker connections of one process."""

    def __init__(
        self, clock: Clock, client_of: Callable[[str], BrokerClient] = import_broker_client
    ) -> None:
        self._clock = clock
        self._client_of = client_of
        self._connections: dict[EventTarget, _Connection] = {}

    async def publish(self, target: EventTarget, key: str, message: bytes) -> None:
        """Publish a message and wait for the broker's acknowledgment.

        Raises DeliveryFailed, in which case the broker may still have received the message.
        """
        connection = self._connection_to(target)
        try:
            await self._publish(connection, target, key, message)
        except DeliveryFailed:
            if not connection.may_be_stale:
                raise
            await self._publish(self._connection_to(target), target, key, message)

    async def close_idle(self) -> None:
        """Close the connections that were not used recently. Their destination may have changed."""
        latest = self._clock.monotonic() - IDLE_TIMEOUT_SECONDS
        for target, connection in tuple(self._connections.items()):
            if not connection.users and connection.used_at < latest:
                del self._connections[target]
                await connection.close()

    async def close(self) -> None:
        while self._connections:
            await self._connections.popitem()[1].close()

    def _connection_to(self, target: EventTarget) -> _Connection:
        connection = self._connections.get(target)
        if connection is None:
            try:
                client = self._client_of(parse_broker_address(target.url).system)
            except (BrokerLibraryMissing, ValueError) as error:
                raise DeliveryFailed(str(error)) from error
            connection = self._connections[target] = _Connection(target, client)
        return connection

    async def _publish(
        self, connection: _Connection, target: EventTarget, key: str, message: bytes
    ) -> None:
        connection.users += 1
        try:
            await connection.publish(key, message)
        finally:
            connection.users -= 1
            connection.used_at = self._clock.monotonic()
            if connection.failure:
                if self._connections.get(target) is connection:
                    del self._connections[target]
                if not connection.users:
                    await connection.close()
