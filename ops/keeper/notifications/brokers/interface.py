"""What every message broker's client offers here."""

import ssl
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

from gateway.domain.broker_addresses import BrokerAddress

CONNECT_SECONDS = 8.0
"""Less than a delivery may take in all, so that a client's own error is told where it has one."""


class Target(NamedTuple):
    """A destination's address, and the credentials for it ("" for none): USER:PASSWORD, or a token."""

    url: str
    authorization: str = ""

    def __repr__(self) -> str:
        return f"Target({self.url!r})"


class Publisher(Protocol):
    """A connection to one address. Both methods raise the client's failures."""

    async def publish(self, key: str, message: bytes) -> None:
        """Return once the broker has acknowledged the message. Of the same `key` the order is kept if
        each is awaited before the next."""
        ...

    async def close(self) -> None:
        """Nothing is published after it."""
        ...


class Login(NamedTuple):
    """How to connect. `user` and `password` are "" without credentials; a token is a password alone.
    `tls` is None where none is spoken."""

    user: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None

    def __repr__(self) -> str:
        return f"Login({self.user!r})"


class Client(NamedTuple):
    """One system's. `failures` are the library's own errors; OSError and TimeoutError come besides."""

    connect: Callable[[BrokerAddress, Login], Awaitable[Publisher]]
    failures: tuple[type[Exception], ...]
