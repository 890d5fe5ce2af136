"""A cheap flood: many connections that each repeat one signed request as fast as it is answered."""

import select
import socket
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from itertools import islice
from urllib.parse import urlsplit

from tests.bench._load import Signer, Target


def encode_request(
    target: Target,
    method: str,
    path: str,
    query: str = "",
    body: bytes = b"",
    more: Mapping[str, str] = {},
) -> bytes:
    """Return the bytes of a signed request, which stays valid for fifteen minutes."""
    headers = {"Host": urlsplit(target.endpoint).netloc}
    if target.access_key:
        headers |= Signer(target).headers(method, path, query, more=more)
    if method == "PUT":
        headers["Content-Length"] = str(len(body))
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{method} {path}{'?' if query else ''}{query} HTTP/1.1\r\n{lines}\r\n".encode() + body


class RepeatingConnection:
    """A connection that sends one request again and again. `status` is that of the last response."""

    def __init__(self, endpoint: str, request: bytes) -> None:
        address = urlsplit(endpoint)
        self.socket = socket.create_connection((address.hostname, address.port or 80), timeout=60)
        self.socket.settimeout(None)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.status = 0
        self._request = request
        self._missing_bytes = 0

    def send(self, request: bytes = b"") -> None:
        """Send `request`, or else the previous one again."""
        self._request = request or self._request
        self.socket.sendall(self._request)

    def receive(self) -> bool:
        """Read what has arrived, and return whether the response is complete."""
        data = self.socket.recv(1 << 18)
        assert data, "the store closed the connection"
        if not self._missing_bytes:
            self.status = int(data[9:12])
            start = data.index(b"Content-Length: ") + len(b"Content-Length: ")
            length = int(data[start : data.index(b"\r", start)])
            self._missing_bytes = data.index(b"\r\n\r\n") + 4 + length
        self._missing_bytes -= len(data)
        return not self._missing_bytes

    def call(self) -> int:
        """Send the request, wait for the whole response and return its status."""
        self.send()
        while not self.receive():
            pass
        return self.status


def flood(requests: Sequence[tuple[str, bytes]], seconds: float) -> Counter[int]:
    """Repeat each (endpoint, request) on its own connection, and count the responses by status."""
    opened = [RepeatingConnection(*each) for each in requests]
    connections = {each.socket.fileno(): each for each in opened}
    statuses: Counter[int] = Counter()
    with select.epoll() as poller:
        for descriptor, connection in connections.items():
            poller.register(descriptor, select.EPOLLIN)
            connection.send()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for descriptor, _ in poller.poll(0.1):
                connection = connections[descriptor]
                if connection.receive():
                    statuses[connection.status] += 1
                    connection.send()
    for connection in opened:
        connection.socket.close()
    return statuses


def send_each(endpoint: str, requests: Iterable[bytes], connections: int) -> Counter[int]:
    """Send each request once, several at a time, and count the responses by status."""
    remaining = iter(requests)
    busy: dict[int, RepeatingConnection] = {}
    statuses: Counter[int] = Counter()
    with ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        for request in islice(remaining, connections):
            connection = RepeatingConnection(endpoint, request)
            busy[stack.enter_context(connection.socket).fileno()] = connection
            poller.register(connection.socket, select.EPOLLIN)
            connection.send()
        while busy:
            ready = poller.poll(120)
            assert ready, "the store does not respond"
            for descriptor, _ in ready:
                if not (connection := busy[descriptor]).receive():
                    continue
                statuses[connection.status] += 1
                if request := next(remaining, b""):
                    connection.send(request)
                else:
                    poller.unregister(busy.pop(descriptor).socket)
    return statuses
