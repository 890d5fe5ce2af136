"""Shares one port among TLS, plain connections and child processes, by each one's first bytes."""

import asyncio
from collections.abc import Callable
from typing import cast

from placement.rpc.frame_streams import HANDSHAKE_TIMEOUT_SECONDS

_TLS_PREFIX = b"\x16\x03"
"""The start of a TLS handshake. As the length of a hello frame, it would be far too large."""
_CHILD_MARK = 0xFF
"""The second byte of a connection for a child process. It is too large for a hello frame too."""


def encode_child_prefix(number: int) -> bytes:
    """Return the bytes with which a client asks for one of the server's child processes."""
    return bytes((number, _CHILD_MARK))


class TlsDetector(asyncio.BufferedProtocol):
    """Hands a new connection to the protocol that `choose(is_tls)` returns.

    If it asks for a child process, `hand_off` receives the child's number and the descriptor.
    """

    def __init__(
        self,
        choose: Callable[[bool], asyncio.BufferedProtocol],
        hand_off: Callable[[int, int], None] | None = None,
    ) -> None:
        self._choose = choose
        self._hand_off = hand_off
        self._first = memoryview(bytearray(len(_TLS_PREFIX)))
        self._filled = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not derive from asyncio's classes.
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(
            HANDSHAKE_TIMEOUT_SECONDS, self._transport.abort
        )

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._first[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        if self._filled < len(self._first):
            return
        self._timer.cancel()
        if self._hand_off is not None and self._first[1] == _CHILD_MARK:
            self._hand_off(self._first[0], self._transport.get_extra_info("socket").fileno())
            self._transport.abort()  # this closes only this process's descriptor
            return
        protocol = self._choose(self._first == _TLS_PREFIX)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        memoryview(protocol.get_buffer(-1))[: self._filled] = self._first
        protocol.buffer_updated(self._filled)
