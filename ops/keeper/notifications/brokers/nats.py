"""Publishes events to NATS through nats-py."""

import hashlib
import re
import sys
from collections import deque
from importlib.metadata import version
from typing import Final

from nats.aio.client import Client as Connection
from nats.errors import Error, NoServersError
from nats.js import JetStreamContext
from nats.js.errors import Error as StreamError

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import (
    CONNECT_TIMEOUT_SECONDS,
    BrokerClient,
    BrokerLogin,
)

_ENFORCES_TLS_SINCE: Final = (2, 17)
"""Older versions of nats-py send the password in clear text unless the server requires TLS."""


class NatsPublisher:
    """Publishes events to a NATS subject, and waits until the server has processed each one.

    The server passes the event to the clients that are subscribed at that moment.
    """

    def __init__(self, connection: Connection, subject: str, errors: deque[Exception]) -> None:
        self._connection = connection
        self._subject = subject
        self._errors = errors

    async def publish(self, key: str, message: bytes) -> None:
        """Publish the message, and raise the server's error if it rejects the message."""
        await self._connection.publish(self._subject, message)
        # NATS has no acknowledgement, but it processes commands in order: any error arrives before
        # the PONG of a later PING. nats-py buffers PUB and writes PING at once, so only the second
        # PING is certain to follow the message. Unlike `flush`, `rtt` always waits for the PONG.
        for _ in range(2):
            await self._connection.rtt(int(CONNECT_TIMEOUT_SECONDS))
        if self._errors:
            raise ConnectionError(str(self._errors[-1]))

    async def close(self) -> None:
        await self._connection.close()


class JetStreamPublisher:
    """Publishes events to a JetStream stream, which stores them and drops recent duplicates."""

    def __init__(self, connection: Connection, subject: str, errors: deque[Exception]) -> None:
        self._connection = connection
        self._stream: JetStreamContext = connection.jetstream(timeout=CONNECT_TIMEOUT_SECONDS)
        self._subject = subject
        self._errors = errors

    async def publish(self, key: str, message: bytes) -> None:
        headers = {"Nats-Msg-Id": hashlib.sha256(message).hexdigest()}
        try:
            await self._stream.publish(self._subject, message, headers=headers)
        except TimeoutError:
            if self._errors:  # a denied request gets no response, only this error
                raise ConnectionError(str(self._errors[-1])) from None
            raise

    async def close(self) -> None:
        await self._connection.close()


async def connect(address: BrokerAddress, login: BrokerLogin) -> NatsPublisher | JetStreamPublisher:
    if login.tls is not None:
        _require_enforced_tls()
    connection = Connection()
    errors: deque[Exception] = deque(maxlen=1)

    async def record_error(error: Exception) -> None:
        errors.append(error)

    try:
        await connection.connect(
            [f"nats://{endpoint}" for endpoint in address.endpoints],
            name="ostraka",
            allow_reconnect=False,
            max_reconnect_attempts=1,
            reconnect_time_wait=0,
            connect_timeout=int(CONNECT_TIMEOUT_SECONDS),
            error_cb=record_error,
            tls=login.tls,
            user=login.user or None,
            password=login.password if login.user else None,
            token=None if login.user else login.password or None,
        )
    except NoServersError as error:
        raise ConnectionError(str(errors[-1]) if errors else str(error)) from error
    except BaseException:
        await connection.close()
        raise
    errors.clear()  # these came from servers that could not be reached
    kind = JetStreamPublisher if "jetstream" in address.options else NatsPublisher
    return kind(connection, address.target, errors)


def _require_enforced_tls() -> None:
    """Reject a nats-py version so old that it may send the password without TLS."""
    installed = version("nats-py")
    if tuple(map(int, re.findall(r"\d+", installed)[:2])) < _ENFORCES_TLS_SINCE:
        raise ConnectionError(
            f"nats-py {installed} cannot enforce TLS. Upgrade it:"
            f" {sys.executable} -m pip install --upgrade 'nats-py<3'"
        )


CLIENT = BrokerClient(connect, (Error, StreamError))
