"""TLS for the connections of HTTP clients."""

import asyncio
import socket
import ssl

from placement.runtime.tls_transport import TlsTransport, complete_handshake

HANDSHAKE_TIMEOUT_SECONDS = 60.0


class _LingeringTlsTransport(TlsTransport):
    """A TLS transport that, once closed, discards its input until the client closes too.

    Unread input would reset the connection, and the client could lose the last response. The
    protocol's timeouts limit the wait.
    """

    _is_lingering = False

    def close(self) -> None:
        if not self.is_closing():
            self._is_lingering = True
            self._incoming.read()  # OpenSSL treats data after its closure alert as an error
            self._send_closure_alert()
            if not self._tcp.is_closing():
                self._tcp.resume_reading()
                try:
                    self._tcp.write_eof()
                except OSError as error:  # the client has reset the connection
                    self._fail(error)

    def is_closing(self) -> bool:
        return self._is_lingering or self._tcp.is_closing()

    def buffer_updated(self, nbytes: int) -> None:
        if not self._is_lingering:
            super().buffer_updated(nbytes)

    def eof_received(self) -> bool:
        if self._is_established and not self._is_lingering:
            self._protocol.eof_received()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        # Break the reference cycles, which would keep OpenSSL's buffers until a full collection.
        self._protocol = asyncio.BufferedProtocol()
        self._error = self._handshake = None


async def accept_tls(
    protocol: asyncio.BufferedProtocol, connection: socket.socket, context: ssl.SSLContext
) -> None:
    """Perform the server's handshake on a connection, and start `protocol`. Raises OSError."""
    loop = asyncio.get_running_loop()
    handshake: asyncio.Future[None] = loop.create_future()
    transport = _LingeringTlsTransport(
        protocol, context, None, handshake, HANDSHAKE_TIMEOUT_SECONDS
    )
    await complete_handshake(loop.connect_accepted_socket(lambda: transport, connection), handshake)
