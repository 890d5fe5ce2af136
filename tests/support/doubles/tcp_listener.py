"""A scriptable TCP server for tests of network clients."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Listener:
    """A loopback server that handles each connection with `serve`."""

    def __init__(
        self, serve: Serve, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1"
    ) -> None:
        self._serve, self._tls, self._host = serve, tls, host
        self.open = 0
        self.connections = 0

    async def __aenter__(self) -> str:
        self._server = await asyncio.start_server(self._connected, self._host, 0, ssl=self._tls)
        host = f"[{self._host}]" if ":" in self._host else self._host
        return f"{host}:{self._server.sockets[0].getsockname()[1]}"

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.open += 1
        self.connections += 1
        try:
            await self._serve(reader, writer)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            self.open -= 1
            writer.close()
