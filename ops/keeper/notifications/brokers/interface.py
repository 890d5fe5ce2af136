"""The interface that each message broker's client implements."""

import ssl
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

from gateway.domain.broker_addresses import BrokerAddress

CONNECT_TIMEOUT_SECONDS = 8.0
"""The connect timeout. It is shorter than the delivery timeout, so that its clearer error comes
first.
"""


class EventTarget(NamedTuple):
    """A destination's URL and credentials. `authorization` is USER:PASSWORD, a token, or ""."""

    url: str
    authorization: str = ""

    def __repr__(self) -> str:
        return f"Target({self.url!r})"


class Publisher(Protocol):
    """A connection to one broker address. Its methods raise the client library's errors."""

    async def publish(self, key: str, message: bytes) -> None:
        """Publish a message and wait for the broker's acknowledgment.

        Messages with the same `key` stay in order if each is awaited before the next.
        """
        ...

    async def close(self) -> None: ...


class BrokerLogin(NamedTuple):
    """The credentials and TLS context for a broker connection.

    `user` and `password` are "" without credentials, and a token is a password without a user.
    `tls` is None for plain TCP.
    """

    user: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None

    def __repr__(self) -> str:
        return f"Login({self.user!r})"


class BrokerClient(NamedTuple):
    """A broker's connect function and its library's errors, besides OSError and TimeoutError."""

    connect: Callable[[BrokerAddress, BrokerLogin], Awaitable[Publisher]]
    failures: tuple[type[Exception], ...]
