"""An asyncio HTTP/1.1 client with persistent connections, for requests to other servers.

No request occupies a thread, so a slow or hung server does not delay other requests.
"""

import asyncio
import contextlib
import ipaddress
import os
import re
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final, NamedTuple, cast
from urllib.parse import SplitResult, urlsplit

import httptools

from gateway.http_client.proxies import Proxy, parse_proxy_settings
from gateway.s3.headers import is_header_name, is_header_value
from placement.buffer import Buffer
from placement.runtime.system_calls import unacknowledged_bytes
from placement.runtime.tls import TlsFiles, client_context

USER_AGENT: Final = "Ostraka"
"""The User-Agent of every request. Web application firewalls block requests without one."""
_READ_SIZE_BYTES: Final = 64 << 10
_HEAD_SIZE_BYTES_MAX: Final = 64 << 10
_REQUEST_TARGET: Final = re.compile(r"[!-~]+")
_EXPECT_CONTINUE_TIMEOUT_SECONDS: Final = 1.0
"""How long to wait for 100 Continue before sending the body. Some servers never send it."""
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_IDLE_CONNECTIONS_MAX: Final = 128
_IDLE_TIMEOUT_SECONDS: Final = 30.0
"""Idle connections expire after this time, because a firewall may have dropped them silently."""

OVERLOAD_STATUSES: Final = frozenset({429, 503})
"""The statuses with which a server asks for fewer requests."""
REQUEST_ERRORS: Final = (OSError, ValueError, httptools.HttpParserError)
"""The exceptions of a failed request: network errors, invalid URLs and malformed responses."""
_CONNECTION_CLOSED_ERRORS: Final = (ConnectionError, ssl.SSLError)
"""The exceptions that show that the server has closed an idle connection."""


class Origin(NamedTuple):
    """The scheme, host and port of a server."""

    scheme: str
    host: str
    port: int

    @classmethod
    def from_url(cls, url: str) -> Origin:
        """Return the origin of a URL. Raise ValueError if its port or host is invalid."""
        parts = urlsplit(url)
        default = _DEFAULT_PORTS.get(parts.scheme, 80)
        return cls(parts.scheme, parts.hostname or "", parts.port or default)

    @property
    def authority(self) -> str:
        """The value of the Host header, which omits the scheme's default port."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _DEFAULT_PORTS[self.scheme] else f"{host}:{self.port}"


class Request(NamedTuple):
    """A request. With `streamed_size_bytes`, the caller sends the body after 100 Continue."""

    method: str
    origin: Origin
    target: str
    headers: Mapping[str, str]
    body: bytes = b""
    streamed_size_bytes: int = 0

    @classmethod
    def to_url(cls, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Request:
        """Return a request with Host and User-Agent. Raise ValueError if the URL is invalid."""
        parts = urlsplit(url)
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        if not (
            parts.scheme in _DEFAULT_PORTS and parts.hostname and _REQUEST_TARGET.fullmatch(target)
        ):
            raise ValueError(f"{url!r} is not a valid http or https URL")
        origin = Origin.from_url(url)._replace(host=parts.hostname.encode("idna").decode())
        headers = {"Host": origin.authority, "User-Agent": USER_AGENT, **headers}
        return cls(method, origin, target, headers, body)

    def for_proxy(self, proxy: Proxy) -> Request:
        """Return the form in which a proxy forwards a plain HTTP request."""
        target = f"http://{self.origin.authority}{self.target}"
        return self._replace(target=target, headers={**self.headers, **proxy.headers})

    def encode(self) -> bytes:
        """Serialize the request. Raise ValueError if a header is invalid."""
        lines = [f"{self.method} {self.target} HTTP/1.1"]
        for name, value in self.headers.items():
            if not is_header_name(name.lower()) or not is_header_value(value):
                raise ValueError(f"{name!r} cannot be sent as a header")
            lines.append(f"{name}: {value}")
        if self.streamed_size_bytes:
            lines += [f"content-length: {self.streamed_size_bytes}", "expect: 100-continue"]
        elif self.body or self.method in ("POST", "PUT"):
            lines.append(f"content-length: {len(self.body)}")
        return "\r\n".join((*lines, "", "")).encode("latin-1") + self.body


class Response:
    """An HTTP response that is parsed incrementally. The `on_*` methods are httptools callbacks.

    Interim responses are skipped, except that 100 Continue sets `may_continue`. Set `is_head` for
    the response to a HEAD request, which has no body. Body bytes beyond `body_size_bytes_max` are
    discarded, and `is_truncated` is set.
    """

    def __init__(self, *, body_size_bytes_max: int = 0, is_head: bool = False) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.body = bytearray()
        self.size_bytes = 0
        self.may_continue = False
        self.is_complete = False
        self.is_truncated = False
        self.keep_alive = False
        self._body_size_bytes_max = body_size_bytes_max
        self._is_head = is_head
        self._parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Raise HttpParserError, or ValueError for oversized headers."""
        self.size_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            raise httptools.HttpParserError("the server tried to switch protocols") from None
        except httptools.HttpParserError:
            self.keep_alive = False
            if not self.is_complete:
                raise
        if not self.status and self.size_bytes > _HEAD_SIZE_BYTES_MAX:
            raise ValueError("the response headers are too long")

    def feed_eof(self) -> None:
        """Handle the end of the connection, which completes a body of unspecified length."""
        self.keep_alive = False
        if self.status and not self.headers.keys() & {"content-length", "transfer-encoding"}:
            self.is_complete = True

    def close(self) -> None:
        """Drop the parser, whose callbacks keep this response in a reference cycle."""
        del self._parser

    def on_message_begin(self) -> None:
        if self.status:  # an unsolicited second response
            self.keep_alive = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:  # Trailers are ignored.
            key, text = name.decode("latin-1").lower(), value.decode("latin-1")
            self.headers[key] = f"{self.headers[key]}, {text}" if key in self.headers else text

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200:
            self.may_continue = self.may_continue or status == 100
            self.headers.clear()
        elif not self.status:
            self.status = status
            self.keep_alive = self._parser.should_keep_alive()
            self.is_complete = self._is_head

    def on_body(self, data: bytes) -> None:
        if self._is_head:
            self.keep_alive = False
            return
        room = self._body_size_bytes_max - len(self.body)
        self.body += data[:room]
        self.is_truncated = self.is_truncated or len(data) > room

    def on_message_complete(self) -> None:
        self.is_complete = self.status > 0


class Connection(asyncio.Protocol):
    """A client connection that carries one request at a time.

    Sending and waiting raise one of REQUEST_ERRORS if the connection fails, including TimeoutError
    if no byte is sent or received for `stall_seconds`.
    """

    def __init__(self) -> None:
        self.stall_seconds: float | None = None
        self.is_open = False
        self.is_writable = True
        self.owes_body = False
        """Whether the server would take the next request for the rest of a streamed body."""
        self.idle_since = 0.0
        self._is_reading = True
        self._transport: asyncio.Transport
        self._response: Response | None = None
        self._failure: Exception | None = None
        self._activity = asyncio.Event()

    @property
    def response(self) -> Response:
        assert self._response is not None, "no request is in progress"
        return self._response

    async def begin(self, data: bytes, response: Response, *, expects_continue: bool) -> None:
        """Send a serialized request, and wait for the headers of its response or 100 Continue."""
        self._response, self.owes_body = response, expects_continue
        await self.send(data)
        if not expects_continue:
            await self.wait_until(lambda: response.status)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_EXPECT_CONTINUE_TIMEOUT_SECONDS):
                await self.wait_until(lambda: response.may_continue or response.status)

    async def send(self, data: Buffer) -> None:
        """Write data and wait until its buffer can be reused or the server has responded."""
        response = self.response
        if self.is_open and not response.status:
            self._transport.write(data)
        # Yield, or a fast sender would starve other tasks and never see an early response.
        await asyncio.sleep(0)
        await self.wait_until(lambda: response.status or (self.is_open and self.is_writable))

    async def read_body(self) -> None:
        """Wait until the response is complete, or has reached its size limit."""
        response = self.response
        await self.wait_until(lambda: response.is_complete or response.is_truncated)

    async def wait_until(self, condition: Callable[[], object]) -> None:
        stall_seconds = self.stall_seconds
        while not condition():
            if self._failure is not None:
                raise self._failure
            self._activity.clear()
            unsent = 0 if stall_seconds is None else self._unsent_size_bytes()
            try:
                async with asyncio.timeout(stall_seconds):
                    await self._activity.wait()
            except TimeoutError:
                if self._unsent_size_bytes() >= unsent:
                    raise TimeoutError(
                        f"no data was transferred for {stall_seconds:.0f} s"
                    ) from None

    async def start_tls(self, tls: ssl.SSLContext, host: str) -> Connection:
        """Return a connection that uses TLS over this one, and replaces it."""
        loop, secure = asyncio.get_running_loop(), Connection()
        self._transport.set_write_buffer_limits()
        secure._transport = self._transport  # data may arrive before `start_tls` returns
        transport = await loop.start_tls(self._transport, secure, tls, server_hostname=host)
        if transport is None or transport.is_closing():
            raise ConnectionError("the server closed the connection after the TLS handshake")
        secure.connection_made(transport)
        return secure

    def set_reading(self, is_reading: bool) -> None:
        """Pause or resume reading, so that a slow consumer slows down the server."""
        if self.is_open and is_reading != self._is_reading:
            self._is_reading = is_reading
            if is_reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def end_request(self) -> Response:
        """Return the response, and break the reference cycles that would keep both bodies alive."""
        response, self._response = self.response, None
        response.close()
        if self._failure is not None:  # Its traceback holds the frames that use this connection.
            self._failure = ConnectionError("the connection was closed")
        return response

    def mark_idle(self) -> None:
        self.set_reading(True)
        self.idle_since = asyncio.get_running_loop().time()

    def close(self) -> None:
        """Close the connection immediately, even during a request."""
        self.is_open = False
        self._transport.abort()

    # Called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not derive from asyncio's classes.
        self._transport = stream = cast("asyncio.Transport", transport)
        self.is_open = True
        if stream.get_extra_info("sslcontext") is None:
            # Senders reuse their buffers, so `send` must wait until the kernel has everything. TLS
            # makes its own copy.
            stream.set_write_buffer_limits(high=0)

    def pause_writing(self) -> None:
        self.is_writable = False

    def resume_writing(self) -> None:
        self.is_writable = True
        self._activity.set()

    def data_received(self, data: bytes) -> None:
        """Parse response bytes. Data on an idle connection means that the server is closing."""
        if self._response is None:
            self.close()
            return
        try:
            self._response.feed(data)
        except (ValueError, httptools.HttpParserError) as error:
            self._fail(error)
            self._transport.abort()
        self._activity.set()

    def eof_received(self) -> None:
        if self._response is not None:
            self._response.feed_eof()
        self._fail(ConnectionError("the server closed the connection without a complete response"))

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, OSError) and self._response is not None and self._failure is None:
            self._read_early_response(self._response)
        self._fail(exc or ConnectionError("the connection was closed"))

    def _read_early_response(self, response: Response) -> None:
        """Read a response that is still in the socket after a write error.

        A server that responds early and closes makes the next write fail, and the transport then
        stops reading. The socket stays open until `connection_lost` returns.
        """
        if self._transport.get_extra_info("sslcontext") is None:
            descriptor = self._transport.get_extra_info("socket").fileno()
            with contextlib.suppress(*REQUEST_ERRORS):
                while data := os.read(descriptor, _READ_SIZE_BYTES):
                    response.feed(data)
                response.feed_eof()

    def _fail(self, failure: Exception) -> None:
        self.is_open = False
        self._failure = self._failure or failure
        self._activity.set()

    def _unsent_size_bytes(self) -> int:
        """Return the number of written bytes that the server has not acknowledged yet."""
        if not self.is_open:
            return 0
        descriptor = self._transport.get_extra_info("socket").fileno()
        return self._transport.get_write_buffer_size() + unacknowledged_bytes(descriptor)


class _ConnectionPool:
    """A pool of idle connections."""

    def __init__(self) -> None:
        self._idle: deque[tuple[Origin, Connection]] = deque()
        self._is_closed = False

    def take_idle(self, origin: Origin) -> Connection | None:
        """Take an idle connection to the origin out of the pool, closing expired ones."""
        oldest = asyncio.get_running_loop().time() - _IDLE_TIMEOUT_SECONDS
        for entry in reversed(tuple(self._idle)):
            idle_origin, connection = entry
            if not connection.is_open or connection.idle_since < oldest:
                self._idle.remove(entry)
                connection.close()
            elif idle_origin == origin:
                self._idle.remove(entry)
                return connection
        return None

    def release(self, origin: Origin, connection: Connection) -> None:
        """Return a connection to the pool after a request, or close it if it cannot be reused."""
        response = connection.end_request()
        is_quiet = connection.is_open and connection.is_writable and not connection.owes_body
        if response.is_complete and response.keep_alive and is_quiet and not self._is_closed:
            connection.mark_idle()
            self._idle.append((origin, connection))
            if len(self._idle) > _IDLE_CONNECTIONS_MAX:
                self._idle.popleft()[1].close()
        else:
            connection.close()

    def close(self) -> None:
        """Close the idle connections, and from now on every connection that is released."""
        self._is_closed = True
        while self._idle:
            self._idle.pop()[1].close()


def is_secure_url(url: str) -> bool:
    """Return whether a URL is safe for secrets, because it uses HTTPS or a loopback address."""
    try:
        parts = urlsplit(url)
        return bool(parts.hostname) and (parts.scheme == "https" or is_loopback_http(parts))
    except ValueError:
        return False


def is_loopback_http(url: SplitResult) -> bool:
    """Return whether a URL is plain HTTP to this host, so secrets need no encryption."""
    host = url.hostname or ""
    try:
        return url.scheme == "http" and ipaddress.ip_address(host).is_loopback
    except ValueError:
        return url.scheme == "http" and host == "localhost"


async def connect(
    origin: Origin,
    pinned_certificate: str = "",
    *,
    tls: ssl.SSLContext | None = None,
    proxy: Proxy | None = None,
) -> Connection:
    """Open a connection, or raise one of REQUEST_ERRORS.

    An HTTPS server is verified with `tls` if it is given. Otherwise it must present the certificate
    in the file `pinned_certificate`, whatever its host name, or by default one that the system's
    CAs have signed.
    """
    if origin.scheme != "https":
        tls = None
    elif tls is None:  # Loading the CA certificates blocks.
        files = TlsFiles(pinned_certificate)
        tls = await asyncio.to_thread(client_context, files, pinned=bool(pinned_certificate))
    if proxy is not None:
        return await _connect_through(proxy, origin, tls)
    loop = asyncio.get_running_loop()
    _, connection = await loop.create_connection(Connection, origin.host, origin.port, ssl=tls)
    return connection


async def _connect_through(proxy: Proxy, origin: Origin, tls: ssl.SSLContext | None) -> Connection:
    """Connect to a proxy. With `tls`, open a tunnel, so that the proxy sees only the origin."""
    address = Origin("http", proxy.host, proxy.port)
    try:
        connection = await connect(address)
    except OSError as error:
        raise ConnectionError(f"the proxy {address.authority} is unreachable: {error}") from error
    if tls is None:
        return connection
    try:
        target = f"{origin.authority.removesuffix(f':{origin.port}')}:{origin.port}"
        headers = {"Host": target, "User-Agent": USER_AGENT, **proxy.headers}
        request, response = Request("CONNECT", address, target, headers), Response(is_head=True)
        await connection.begin(request.encode(), response, expects_continue=False)
        if response.status >= 300 or not connection.is_open:
            raise ConnectionError(
                f"the proxy {address.authority} did not connect to {target}: status {response.status}"
            )
        return await connection.start_tls(tls, origin.host)
    except BaseException:
        connection.close()
        raise


class HttpClient:
    """Sends requests, reusing idle connections. Redirects are not followed.

    A request is sent again if the server had closed the idle connection, so it must be safe to
    repeat. `timeout_seconds` limits each wait for data, not the whole request. It also limits
    connecting, unless `connect_seconds` does. `connect` explains the options for TLS.

    Requests use the environment's proxy, if that is enabled. Set `is_direct` for requests to the
    store's own processes.
    """

    def __init__(
        self,
        *,
        timeout_seconds: float,
        body_size_bytes_max: int,
        connect_seconds: float | None = None,
        pinned_certificate: str = "",
        tls: ssl.SSLContext | None = None,
        is_direct: bool = False,
    ) -> None:
        self._proxies = parse_proxy_settings({} if is_direct else os.environ)
        self._timeout_seconds = timeout_seconds
        self._body_size_bytes_max = body_size_bytes_max
        self._connect_seconds = connect_seconds or timeout_seconds
        self._pinned_certificate = pinned_certificate
        self._tls = tls
        self._pool = _ConnectionPool()

    async def request(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes = b""
    ) -> Response:
        """Send a request and return its response, whose body is truncated at the size limit.

        Raise one of REQUEST_ERRORS if the request is invalid or gets no complete response.
        """
        async with self.exchange(Request.to_url(method, url, headers, body)) as connection:
            await connection.read_body()
            return connection.response

    @contextlib.asynccontextmanager
    async def exchange(
        self, request: Request, new_response: Callable[[Connection], Response] | None = None
    ) -> AsyncIterator[Connection]:
        """Send a request, and provide its connection once the response headers have arrived.

        For a streamed body, provide it once the body may be sent. Raises one of REQUEST_ERRORS.
        """
        proxy = self._proxies.proxy_for(*request.origin)
        if proxy is not None and request.origin.scheme == "http":
            request = request.for_proxy(proxy)
        data, origin = request.encode(), request.origin
        idle = self._pool.take_idle(origin)
        while True:
            connection = idle or await self._connect(origin, proxy)
            connection.stall_seconds = self._timeout_seconds
            response = new_response(connection) if new_response else self._new_response(request)
            try:
                try:
                    is_streamed = request.streamed_size_bytes > 0
                    await connection.begin(data, response, expects_continue=is_streamed)
                except _CONNECTION_CLOSED_ERRORS:
                    if idle is None or response.size_bytes:
                        raise
                    idle = None  # The server had closed it. Try once more, on a new connection.
                    continue
                yield connection
                return
            finally:
                self._pool.release(origin, connection)

    def close(self) -> None:
        """Close the idle connections. Connections in use are closed when their request ends."""
        self._pool.close()

    def _new_response(self, request: Request) -> Response:
        is_head = request.method == "HEAD"
        return Response(body_size_bytes_max=self._body_size_bytes_max, is_head=is_head)

    async def _connect(self, origin: Origin, proxy: Proxy | None) -> Connection:
        try:
            async with asyncio.timeout(self._connect_seconds):
                return await connect(origin, self._pinned_certificate, tls=self._tls, proxy=proxy)
        except TimeoutError:
            route = "" if proxy is None else f" through the proxy {proxy.host}"
            raise TimeoutError(f"connecting to {origin.authority}{route} timed out") from None
