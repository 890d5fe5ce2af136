"""Runs the admin port: uvicorn, TLS and access."""

import asyncio
import contextlib
import hashlib
import hmac
import socket
from collections.abc import Callable, Generator, Sequence
from typing import cast

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from gateway.http.connection_acceptor import ConnectionAcceptor
from gateway.http.proxy_protocol import NO_HEADER, ProxyHeader
from gateway.http.server import StoppableServer, enable_certificate_reload
from gateway.http.trusted_proxies import TrustedProxies
from gateway.s3.addressing import parse_query
from gateway.s3.authentication import parse_claim
from gateway.s3.errors import S3Error
from gateway.s3.message import S3Request
from gateway.s3.payload import BytesBody
from ops.admin.api.app import AdminApplication, Authorize
from ops.admin.errors import AdminError
from ops.store.clients import Clients

REGION = "us-east-1"
"""Region of the admin port's signatures, whatever the store's own is."""


class _Server(StoppableServer):
    """Accepts connections as the S3 port does, so that a trusted proxy may send a PROXY header.

    Network load balancers send that header with their health checks too.
    """

    def __init__(self, config: uvicorn.Config, proxies: TrustedProxies | None) -> None:
        super().__init__(config)
        self._proxies = proxies

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup([])
        assert sockets is not None
        (listener,) = sockets
        acceptor = ConnectionAcceptor(
            listener,
            self._new_protocol,
            tls=self.config.ssl,
            connected=self.server_state.connections.__len__,
            make_room=lambda: False,
            balancer=None,
            proxies=self._proxies,
        )
        acceptor.open()
        self.servers = [cast("asyncio.Server", acceptor)]

    def _new_protocol(self, proxy_header: ProxyHeader = NO_HEADER) -> asyncio.Protocol:
        return _Protocol(self.config, self.server_state, proxy_header.remote)

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        """Leave signals to the process's main function."""
        yield


class _Protocol(HttpToolsProtocol):
    """Reports the client that a PROXY header names instead of the proxy, for the audit log."""

    def __init__(self, config: uvicorn.Config, state: ServerState, remote: str) -> None:
        super().__init__(config, state, {})
        self._remote = remote

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        if self._remote:
            self.client = (self._remote, 0)


class AdminPort:
    """Serves an application on one listening socket."""

    def __init__(
        self,
        listener: socket.socket,
        app: AdminApplication,
        tls_cert: str = "",
        tls_key: str = "",
        trusted_proxies: Sequence[str] = (),
    ) -> None:
        self._listener = listener
        config = uvicorn.Config(
            app,
            lifespan="off",
            loop="none",
            log_config=None,
            access_log=False,
            server_header=False,
            timeout_graceful_shutdown=5,
            ssl_certfile=tls_cert or None,
            ssl_keyfile=tls_key or None,
        )
        enable_certificate_reload(config)
        self._server = _Server(config, TrustedProxies(trusted_proxies) if trusted_proxies else None)
        self.serving: asyncio.Task[None] = asyncio.get_running_loop().create_task(self._serve())

    async def _serve(self) -> None:
        await self._server.serve([self._listener])

    async def start(self) -> None:
        """Until connections are accepted."""
        while not self._server.started and not self.serving.done():  # noqa: ASYNC110 - uvicorn has no event
            await asyncio.sleep(0.02)

    async def serve_until(self, stop: asyncio.Event, *work: asyncio.Task[None]) -> None:
        """Until `stop`, or until the server or one of `work` ends of itself."""
        stopped = asyncio.create_task(stop.wait())
        try:
            await asyncio.wait({self.serving, stopped, *work}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            stopped.cancel()

    async def stop(self) -> None:
        """Answer what is open, then end."""
        self._server.stop()
        await self.serving


def authorizer(clients_of: Callable[[], Clients | None]) -> Authorize:
    """Root's signature, checked against the accounts; nobody is let in before there are clients."""

    async def authorize(
        method: str, raw_path: bytes, raw_query: bytes, headers: dict[str, str], body: bytes
    ) -> None:
        request = S3Request(
            method=method,
            bucket=None,
            key=None,
            query=_arguments(raw_query),
            headers=headers,
            raw_path=raw_path,
            raw_query=raw_query,
            body=BytesBody(body),  # type: ignore[arg-type]
            request_id="",
        )
        clients = clients_of()
        if clients is None:
            raise AdminError(
                503, "ServiceUnavailable", "The cluster cannot be reached yet.", "not_connected"
            )
        try:
            claim = parse_claim(request, region=REGION)
            if claim is None or "authorization" not in headers:  # URLs may leave the body unsigned
                raise AdminError(403, "AccessDenied", "The request must be signed.", "unsigned")
            identity = await clients.metadata.identity(claim.access_key)
            if identity is None:
                raise AdminError(
                    403, "InvalidAccessKeyId", "The access key is not known.", "unknown_access_key"
                )
            verified = claim.verify(identity.secret, clients.clock.now_ns() / 1e9)
        except S3Error as error:
            raise AdminError(403, error.code.code, error.message, "invalid_signature") from error
        if not identity.principal.is_root:
            raise AdminError(403, "AccessDenied", "Only root may administer the store.", "not_root")
        _check_body(verified.content_sha256, body)

    return authorize


def _arguments(raw_query: bytes) -> dict[str, str]:
    try:
        return parse_query(raw_query)
    except S3Error as error:
        raise AdminError(400, error.code.code, error.message, "invalid_query") from error


def _check_body(announced: str, body: bytes) -> None:
    computed = hashlib.sha256(body).hexdigest()
    if not hmac.compare_digest(announced.lower().encode(), computed.encode()):
        raise AdminError(
            403,
            "XAmzContentSHA256Mismatch",
            "The body is not the one signed.",
            "body_hash_mismatch",
        )
