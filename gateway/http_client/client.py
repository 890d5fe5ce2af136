"""An HTTP/1.1 client with persistent connections, for requests to other servers.

Nothing here waits in a thread: a server that hangs, or answers byte by byte, costs nobody else anything.
"""

import asyncio
import contextlib
import ipaddress
import os
import ssl
import sys
from collections import deque
from collections.abc import Callable
from fcntl import ioctl
from termios import TIOCOUTQ
from typing import Final, NamedTuple, cast
from urllib.parse import SplitResult, urlsplit

import httptools

from gateway.s3.message import Buffer
from placement.runtime.tls import TlsFiles, client_context

USER_AGENT: Final = "Ostraka"
"""For every request to another server. Web application firewalls block requests without one."""
_READ_SIZE_BYTES: Final = 64 << 10
_HEAD_SIZE_BYTES_MAX: Final = 64 << 10
_IDLE_MAX: Final = 64
_IDLE_SECONDS: Final = 30.0
"""Longer than that a connection is not trusted: what lies between may have forgotten it silently."""

FAILURES: Final = (OSError, ValueError, httptools.HttpParserError)
"""What is raised where there is no answer: by the network, of names and heads that cannot be."""
CONNECTION_CLOSED: Final = (ConnectionError, ssl.SSLError)
"""A request on an idle connection raises one of these if the server has closed the connection."""


class Place(NamedTuple):
    """Where a server listens."""

    scheme: str
    host: str
    port: int

    @classmethod
    def of(cls, url: str) -> "Place":
        """Raises ValueError."""
        parts = urlsplit(url)
        default = 443 if parts.scheme == "https" else 80
        return cls(parts.scheme, parts.hostname or "", parts.port or default)


class Answer:
    """What a parser finds. Interim answers are passed over, but for the one that asks for the body.

    `to_head`: it has no body, whatever it says. Of a body longer than `body_size_bytes_max` the rest is
    thrown away; then it `is_cut`.
    """

    def __init__(self, *, body_size_bytes_max: int = 0, to_head: bool = False) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.body = bytearray()
        self.size_bytes = 0
        self.may_continue = False
        self.is_complete = False
        self.is_cut = False
        self.keeps_alive = False
        self._body_size_bytes_max = body_size_bytes_max
        self._to_head = to_head
        self._parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Raises HttpParserError for what is no answer, and ValueError for a head without an end."""
        self.size_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            raise httptools.HttpParserError("it wants to speak another protocol") from None
        except httptools.HttpParserError:
            self.keeps_alive = False
            if not self.is_complete:
                raise
        if not self.status and self.size_bytes > _HEAD_SIZE_BYTES_MAX:
            raise ValueError("its answer has no end")

    def end(self) -> None:
        """The server has closed the connection, which is how some bodies end."""
        self.keeps_alive = False
        if self.status and not self.headers.keys() & {"content-length", "transfer-encoding"}:
            self.is_complete = True

    def on_message_begin(self) -> None:
        """For the parser."""
        if self.status:  # an answer that nobody asked for
            self.keeps_alive = False

    def on_header(self, name: bytes, value: bytes) -> None:
        """For the parser."""
        if not self.status:  # else a trailer
            word, text = name.decode("latin-1").lower(), value.decode("latin-1")
            self.headers[word] = f"{self.headers[word]}, {text}" if word in self.headers else text

    def on_headers_complete(self) -> None:
        """For the parser."""
        status = self._parser.get_status_code()
        if status < 200:
            self.may_continue = self.may_continue or status == 100
            self.headers.clear()
        elif not self.status:
            self.status = status
            self.keeps_alive = self._parser.should_keep_alive()
            self.is_complete = self._to_head

    def on_body(self, data: bytes) -> None:
        """For the parser."""
        if self._to_head:
            self.keeps_alive = False
            return
        room = self._body_size_bytes_max - len(self.body)
        self.body += data[:room]
        self.is_cut = self.is_cut or len(data) > room

    def on_message_complete(self) -> None:
        """For the parser."""
        self.is_complete = self.status > 0


class Connection(asyncio.Protocol):
    """One question after the other, each asked by one task: `begin`, `send`, `until`."""

    def __init__(self) -> None:
        self.is_open = False
        self.is_writable = True
        self.idle_since = 0.0
        self._transport: asyncio.Transport
        self._answer: Answer | None = None
        self._failure: Exception | None = None
        self._news = asyncio.Event()

    def begin(self, answer: Answer) -> None:
        """What comes from now on belongs to this answer."""
        self._answer = answer

    async def send(self, data: Buffer, stall_seconds: float | None = None) -> None:
        """Returns when the buffer may be used again, or when there is an answer already. Raises as
        `until` does."""
        answer = self._answer
        assert answer is not None, "nobody waits for an answer"
        if self.is_open and not answer.status:
            self._transport.write(data)
        # Else who sends fast never hears an answer, and nobody else has a turn.
        await asyncio.sleep(0)
        await self.until(
            lambda: answer.status or (self.is_open and self.is_writable), stall_seconds
        )

    async def until(self, is_so: Callable[[], object], stall_seconds: float | None = None) -> None:
        """Raises one of FAILURES when that cannot be any more, among them TimeoutError when for so
        long no byte went either way."""
        while not is_so():
            if self._failure is not None:
                raise self._failure
            self._news.clear()
            unsent = 0 if stall_seconds is None else self._unsent_size_bytes()
            try:
                async with asyncio.timeout(stall_seconds):
                    await self._news.wait()
            except TimeoutError:
                if self._unsent_size_bytes() >= unsent:
                    raise TimeoutError(f"nothing moved for {stall_seconds:.0f} s") from None

    def rest(self) -> None:
        """The answer is complete; the next question may come."""
        self._answer = None
        self.idle_since = asyncio.get_running_loop().time()

    def close(self) -> None:
        """At once, whatever is under way."""
        self.is_open = False
        self._transport.abort()

    # For the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The first call."""
        # uvloop's transports do not derive from asyncio's classes.
        self._transport = stream = cast("asyncio.Transport", transport)
        self.is_open = True
        if stream.get_extra_info("sslcontext") is None:
            # Who sends uses his buffer again. TLS has made a copy of it.
            stream.set_write_buffer_limits(high=0)

    def pause_writing(self) -> None:
        """There are bytes that the kernel has not taken."""
        self.is_writable = False

    def resume_writing(self) -> None:
        """It has."""
        self.is_writable = True
        self._news.set()

    def data_received(self, data: bytes) -> None:
        """Also between questions, where servers say why they close."""
        if self._answer is None:
            self.close()
            return
        try:
            self._answer.feed(data)
        except (ValueError, httptools.HttpParserError) as error:
            self._end(error)
            self._transport.abort()
        self._news.set()

    def eof_received(self) -> None:
        """The transport closes itself then."""
        if self._answer is not None:
            self._answer.end()
        self._end(ConnectionError("it closed the connection without an answer"))

    def connection_lost(self, exc: Exception | None) -> None:
        """The last call; the socket is still there."""
        if isinstance(exc, OSError) and self._answer is not None and self._failure is None:
            self._read_last_words(self._answer)
        self._end(exc or ConnectionError("the connection was closed"))

    def _read_last_words(self, answer: Answer) -> None:
        """Who answers early and closes makes our next write fail. The answer came before that, and the
        transport does not read it any more."""
        if self._transport.get_extra_info("sslcontext") is None:
            descriptor = self._transport.get_extra_info("socket").fileno()
            with contextlib.suppress(*FAILURES):
                while data := os.read(descriptor, _READ_SIZE_BYTES):
                    answer.feed(data)
                answer.end()

    def _end(self, failure: Exception) -> None:
        self.is_open = False
        self._failure = self._failure or failure
        self._news.set()

    def _unsent_size_bytes(self) -> int:
        """What the other side has not confirmed: in our buffer and in the kernel's."""
        if not self.is_open:
            return 0
        descriptor = self._transport.get_extra_info("socket").fileno()
        in_kernel = int.from_bytes(ioctl(descriptor, TIOCOUTQ, bytes(4)), sys.byteorder)
        return self._transport.get_write_buffer_size() + in_kernel


class Connections:
    """Those that are open and have nothing to do."""

    def __init__(self) -> None:
        self._idle: deque[tuple[Place, Connection]] = deque()
        self._is_closed = False

    def kept(self, place: Place) -> Connection | None:
        """One to this place that is open still, as far as one can know."""
        self._is_closed = False
        oldest = asyncio.get_running_loop().time() - _IDLE_SECONDS
        for found in reversed(tuple(self._idle)):
            there, connection = found
            if not connection.is_open or connection.idle_since < oldest:
                self._idle.remove(found)
                connection.close()
            elif there == place:
                self._idle.remove(found)
                return connection
        return None

    def give_back(self, place: Place, connection: Connection, answer: Answer) -> None:
        """After its question, however that ended: to be kept if it can be."""
        is_quiet = connection.is_open and connection.is_writable
        if answer.is_complete and answer.keeps_alive and is_quiet and not self._is_closed:
            connection.rest()
            self._idle.append((place, connection))
            if len(self._idle) > _IDLE_MAX:
                self._idle.popleft()[1].close()
        else:
            connection.close()

    def close(self) -> None:
        """After the last question. One that is under way keeps no connection either."""
        self._is_closed = True
        while self._idle:
            self._idle.pop()[1].close()


def is_own_host(url: SplitResult) -> bool:
    """Whether an address is http on this host: secrets go to another one over https only."""
    host = url.hostname or ""
    try:
        return url.scheme == "http" and ipaddress.ip_address(host).is_loopback
    except ValueError:
        return url.scheme == "http" and host == "localhost"


async def connect(place: Place, trusted: str = "") -> Connection:
    """A new connection; the certificate of a server is held to the system's authorities, or must be the
    one in the file `trusted`, whatever its name. Raises one of FAILURES."""
    context = None
    if place.scheme == "https":  # reads the authorities' certificates
        files = TlsFiles(trusted)
        context = await asyncio.to_thread(client_context, files, pinned=bool(trusted))
    loop = asyncio.get_running_loop()
    _, connection = await loop.create_connection(Connection, place.host, place.port, ssl=context)
    return connection
