"""TLS for a buffered protocol, on top of the event loop's plain TCP transport.

The event loop's own TLS layer passes each write and each read through OpenSSL's buffers whole, so
these buffers grow to the size of the largest message and stay that large. This layer passes slices
that fit into the CPU cache, and all connections of a thread share one buffer for received bytes.
"""

import asyncio
import mmap
import ssl
import threading
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import Any, cast

from placement.buffer import Buffer
from placement.runtime.connection_prefix import with_prefix

HANDSHAKE_TIMEOUT_SECONDS = 10.0
_SLICE_SIZE_BYTES = 64 << 10
"""The most bytes that are encrypted at once."""
_RECEIVE_SIZE_BYTES = 128 << 10


class _ThreadBuffers(threading.local):
    """Holds the buffer for received ciphertext, which is empty again after each callback."""

    def __init__(self) -> None:
        # Some AMD processors copy five times slower to an address just after a page boundary, which
        # is where malloc puts a large bytearray.
        self.received = memoryview(mmap.mmap(-1, _RECEIVE_SIZE_BYTES, flags=mmap.MAP_PRIVATE))


_buffers = _ThreadBuffers()


class TlsTransport(asyncio.BufferedProtocol, asyncio.Transport):
    """The protocol of a TCP connection, and the encrypting transport of another protocol.

    The inner protocol gets no callback unless the handshake succeeds. It must delimit its own
    messages, because a connection that is cut looks like one that was closed. After
    `pause_reading`, it still gets the bytes that were already received.
    """

    def __init__(
        self,
        protocol: asyncio.BufferedProtocol,
        context: ssl.SSLContext,
        server_hostname: str | None = None,
        handshake: asyncio.Future[None] | None = None,
        handshake_seconds: float | None = None,
    ) -> None:
        """Create the client side if `server_hostname` is given, and otherwise the server side.

        `handshake` is set to the outcome of the handshake.
        """
        self._protocol = protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname is None, server_hostname
        )
        self._handshake = handshake
        self._handshake_seconds = handshake_seconds or HANDSHAKE_TIMEOUT_SECONDS
        self._received = _buffers.received
        self._is_established = False
        self._error: Exception | None = None

    # --- called by the TCP transport ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not derive from asyncio's classes.
        self._tcp = cast("asyncio.Transport", transport)
        self._handshake_timer = asyncio.get_running_loop().call_later(
            self._handshake_seconds, self._fail, TimeoutError("the TLS handshake timed out")
        )
        self._process_incoming()

    def connection_lost(self, exc: Exception | None) -> None:
        self._handshake_timer.cancel()
        error = self._error or exc
        if self._is_established:
            self._protocol.connection_lost(error)
        elif self._handshake is not None and not self._handshake.done():
            self._handshake.set_exception(
                error or ConnectionResetError("the peer closed the connection in the TLS handshake")
            )

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._received

    def buffer_updated(self, nbytes: int) -> None:
        self._incoming.write(self._received[:nbytes])
        self._process_incoming()

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        if self._is_established:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._is_established:
            self._protocol.resume_writing()

    # --- called by the inner protocol ---

    def write(self, data: Buffer) -> None:
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[Buffer]) -> None:
        """Encrypt and send the buffers, which the caller may reuse as soon as this returns."""
        if self.is_closing():
            return
        encrypted = []
        try:
            for data in list_of_data:
                view = memoryview(data)
                for start in range(0, len(view), _SLICE_SIZE_BYTES):
                    self._tls.write(view[start : start + _SLICE_SIZE_BYTES])
                    encrypted.append(self._outgoing.read())
        except ssl.SSLError as error:
            self._fail(error)
        else:
            self._tcp.writelines(encrypted)

    def close(self) -> None:
        """Send the queued bytes and TLS's closure alert, without waiting for the peer's alert."""
        if not self._tcp.is_closing():
            self._send_closure_alert()
            self._tcp.close()

    def abort(self) -> None:
        self._tcp.abort()

    def is_closing(self) -> bool:
        return self._tcp.is_closing()

    def pause_reading(self) -> None:
        self._tcp.pause_reading()

    def resume_reading(self) -> None:
        self._tcp.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._tcp.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._tcp.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._tls if name == "ssl_object" else self._tcp.get_extra_info(name, default)

    # --- TLS ---

    def _process_incoming(self) -> None:
        try:
            if not self._is_established:
                self._tls.do_handshake()
                self._finish_handshake()
            self._decrypt()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.eof_received()
            self.close()
        except ssl.SSLError as error:
            self._send_pending()  # the alert that tells the peer why
            self._fail(error)
        self._send_pending()

    def _finish_handshake(self) -> None:
        self._is_established = True
        self._handshake_timer.cancel()
        self._send_pending()
        self._protocol.connection_made(self)
        if self._handshake is not None and not self._handshake.done():
            self._handshake.set_result(None)

    def _decrypt(self) -> None:
        """Pass all complete records to the inner protocol. Raises SSLError."""
        protocol, incoming, tls = self._protocol, self._incoming, self._tls
        read: Any = tls.read
        while (incoming.pending or tls.pending()) and not self.is_closing():
            buffer = memoryview(protocol.get_buffer(-1))
            size, filled = len(buffer), 0
            try:
                # Each call returns at most one record. Checking `pending` saves an exception.
                while True:
                    count = read(size - filled, buffer[filled:])
                    if not count:
                        raise ssl.SSLZeroReturnError
                    filled += count
                    if filled == size or not incoming.pending:
                        break
            finally:
                if filled:
                    protocol.buffer_updated(filled)

    def _send_closure_alert(self) -> None:
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._send_pending()

    def _send_pending(self) -> None:
        """Send the messages that TLS itself has produced."""
        if self._outgoing.pending and not self._tcp.is_closing():
            self._tcp.write(self._outgoing.read())

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._tcp.abort()


async def connect_tls(
    protocol: asyncio.BufferedProtocol,
    host: str,
    port: int,
    context: ssl.SSLContext,
    ip: str = "",
    prefix: bytes = b"",
) -> TlsTransport:
    """Connect `protocol` to a server whose certificate is valid for `host`. Raises OSError.

    With `ip`, the name is not resolved. `prefix` is sent unencrypted, before the handshake.
    """
    loop = asyncio.get_running_loop()
    handshake: asyncio.Future[None] = loop.create_future()
    transport = TlsTransport(protocol, context, host, handshake)
    connecting = loop.create_connection(lambda: with_prefix(prefix, transport), ip or host, port)
    await complete_handshake(connecting, handshake)
    return transport


async def complete_handshake(
    connecting: Awaitable[tuple[asyncio.Transport, object]], handshake: asyncio.Future[None]
) -> None:
    """Wait for a TCP connection and for its TLS handshake, and abort it if that fails."""
    try:
        tcp, _ = await connecting
        try:
            await handshake
        except BaseException:
            tcp.abort()
            raise
    finally:
        handshake.cancel()
