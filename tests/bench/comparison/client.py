"""An S3 client that costs little CPU, because it shares the machine with the store.

Like the AWS tools, it signs the SHA-256 of every body unless it uses TLS.
"""

import asyncio
import hashlib
import re
import ssl
from pathlib import Path
from typing import cast
from urllib.parse import urlsplit

from tests.bench._load import Signer, Target

_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_HASH_IN_THREAD_BYTES = 1 << 20
_EMPTY_SHA256 = hashlib.sha256().hexdigest()
_RECEIVED = memoryview(bytearray(1 << 20))
"""All connections receive into this buffer, because response bodies are counted and dropped."""


class Connection(asyncio.BufferedProtocol):
    """One kept-alive connection, with one request at a time."""

    def __init__(self, target: Target) -> None:
        self._signer = Signer(target)
        self._host = urlsplit(target.endpoint).netloc
        self._signs_bodies = target.endpoint.startswith("http:")
        self._transport: asyncio.Transport
        self._response: asyncio.Future[int] | None = None
        self._method = ""
        self._head = b""
        self._length = 0
        self._missing: int | None = None
        """The bytes of the body that have yet to arrive, or None until the head is complete."""

    @classmethod
    async def open(cls, target: Target, certificate: Path | None) -> Connection:
        tls = ssl.create_default_context(cafile=certificate) if certificate else None
        url = urlsplit(target.endpoint)
        host, port, loop = url.hostname or "", url.port or 80, asyncio.get_running_loop()
        return (await loop.create_connection(lambda: cls(target), host, port, ssl=tls))[1]

    def close(self) -> None:
        self._transport.close()

    async def request(self, method: str, path: str, body: bytes | bytearray = b"") -> int:
        """Send a request that must succeed, and return the response's Content-Length."""
        if not self._signs_bodies:
            digest = "UNSIGNED-PAYLOAD"
        elif len(body) >= _HASH_IN_THREAD_BYTES:
            digest = (await asyncio.to_thread(hashlib.sha256, body)).hexdigest()
        else:
            digest = hashlib.sha256(body).hexdigest() if body else _EMPTY_SHA256
        headers = self._signer.headers(method, path, payload=digest)
        if method == "PUT":
            headers["Content-Length"] = str(len(body))
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        head = f"{method} {path} HTTP/1.1\r\nHost: {self._host}\r\n{lines}\r\n".encode()
        self._method, self._head, self._missing = method, b"", None
        self._response = asyncio.get_running_loop().create_future()
        self._transport.writelines([head, body])
        return await self._response

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_exception(exc or ConnectionError("the store closed the connection"))

    def get_buffer(self, sizehint: int) -> memoryview:
        return _RECEIVED

    def buffer_updated(self, nbytes: int) -> None:
        assert self._response is not None
        if self._missing is None:
            received = self._head + _RECEIVED[: min(nbytes, 4096)]
            end = received.find(b"\r\n\r\n")
            if end < 0:
                self._head = received
                return
            if not received.startswith(b"HTTP/1.1 200"):
                self._response.set_exception(AssertionError(received.decode(errors="replace")))
                return
            length = _CONTENT_LENGTH.search(received, 0, end)
            self._length = int(length[1]) if length else 0
            self._missing = 0 if self._method == "HEAD" else self._length
            nbytes -= end + 4 - len(self._head)
        self._missing -= nbytes
        if self._missing == 0:
            self._response.set_result(self._length)
