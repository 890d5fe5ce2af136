"""An event loop on virtual time whose Unix sockets are in memory, so that real RPC runs on it."""

import asyncio
import contextvars

from tests.sim.loop import VirtualLoop


class _Transport(asyncio.Transport):
    """One end of a connection. Its protocol runs in the simulated process that created it."""

    def __init__(self, loop, protocol, context):
        super().__init__()
        self.loop, self.protocol, self.context = loop, protocol, context
        self.peer = self
        self._is_closed = False

    def write(self, data):
        if not self._is_closed:
            self.loop.call_soon(self.peer.receive, bytes(data), context=self.peer.context)

    def receive(self, data):
        while data and not self._is_closed:
            buffer = self.protocol.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size], data = data[:size], data[size:]
            self.protocol.buffer_updated(size)

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self.loop.call_soon(self.protocol.connection_lost, None, context=self.context)
            self.loop.call_soon(self.peer.close, context=self.peer.context)

    abort = close

    def is_closing(self):
        return self._is_closed

    def set_write_buffer_limits(self, high=None, low=None):
        """Do nothing, because the buffer is unlimited."""


class _Listener:
    def __init__(self, listeners, path, factory):
        self.factory, self.context = factory, contextvars.copy_context()
        self.close = lambda: listeners.pop(path, None)


class SocketLoop(VirtualLoop):
    """A `VirtualLoop` that connects Unix sockets by their paths."""

    def __init__(self):
        super().__init__()
        self._listeners = {}

    async def create_unix_server(self, protocol_factory, *, sock, backlog):  # type: ignore[override]
        with sock:
            path = sock.getsockname()
        self._listeners[path] = _Listener(self._listeners, path, protocol_factory)
        return self._listeners[path]

    async def create_unix_connection(self, protocol_factory, path):  # type: ignore[override]
        if (listener := self._listeners.get(path)) is None:
            raise ConnectionRefusedError(path)
        client = _Transport(self, protocol_factory(), contextvars.copy_context())
        server = _Transport(self, listener.factory(), listener.context)
        client.peer, server.peer = server, client
        self.call_soon(server.protocol.connection_made, server, context=server.context)
        client.protocol.connection_made(client)
        return client, client.protocol
