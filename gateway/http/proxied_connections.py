"""Receives the PROXY protocol header that precedes a connection's data and TLS handshake."""

import asyncio
import socket
from typing import Final

from gateway.http.proxy_protocol import SIZE_BYTES_MAX, ProxyHeader, read_proxy_header

_FIRST_BYTE_TIMEOUT_SECONDS: Final = 75.0
"""Time limit for the first byte. Proxies may open connections in advance."""
_HEADER_TIMEOUT_SECONDS: Final = 3.0
"""Time limit from the header's first byte to its last. Proxies send it in one piece."""
_HEADER_POLL_INTERVAL_SECONDS: Final = 0.01


def peer_ip_address(connection: socket.socket) -> str:
    """Return the peer's IP address, or "" for a Unix socket. Raise OSError if disconnected."""
    return ip_address_of(connection.getpeername())


def ip_address_of(peer: object) -> str:
    """Return the IP address in a socket address. An IPv4 client of an IPv6 socket gets its IPv4 form."""
    address = str(peer[0]) if isinstance(peer, tuple) else ""
    return address.removeprefix("::ffff:") if "." in address else address


async def receive_proxy_header(connection: socket.socket) -> ProxyHeader:
    """Read exactly the PROXY header, if there is one, from a connection.

    Raise ValueError if it is invalid, or OSError if the connection closes or times out first.
    """
    async with asyncio.timeout(_FIRST_BYTE_TIMEOUT_SECONDS):
        await _wait_readable(connection)
    async with asyncio.timeout(_HEADER_TIMEOUT_SECONDS):
        # Poll, because peeked data stays readable and there is no event to wait for.
        while (header := read_proxy_header(_peek(connection))) is None:  # noqa: ASYNC110
            await asyncio.sleep(_HEADER_POLL_INTERVAL_SECONDS)
    if header.size_bytes:
        connection.recv(header.size_bytes)
    return header


def _peek(connection: socket.socket) -> bytes:
    data = connection.recv(SIZE_BYTES_MAX, socket.MSG_PEEK)
    if not data:
        raise ConnectionError("the proxy closed the connection")
    return data


async def _wait_readable(connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(connection, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(connection)
