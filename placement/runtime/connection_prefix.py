"""Sends a few bytes at the start of a connection, before its real protocol begins."""

import asyncio
from typing import cast


def with_prefix(prefix: bytes, protocol: asyncio.BufferedProtocol) -> asyncio.BufferedProtocol:
    """Return a protocol that sends `prefix`, and then leaves the connection to `protocol`."""
    return _PrefixSender(prefix, protocol) if prefix else protocol


class _PrefixSender(asyncio.BufferedProtocol):
    def __init__(self, prefix: bytes, protocol: asyncio.BufferedProtocol) -> None:
        self._prefix = prefix
        self._protocol = protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.set_protocol(self._protocol)
        # uvloop's transports do not derive from asyncio's classes.
        cast("asyncio.Transport", transport).write(self._prefix)
        self._protocol.connection_made(transport)
