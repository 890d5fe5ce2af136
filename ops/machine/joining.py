"""The protocol by which a machine joins a cluster: one request and one response, as JSON lines over
TLS 1.3.

The token contains the fingerprint of the cluster's CA. The joining machine first requests the CA
certificate and checks its fingerprint. It then reconnects, trusting only that CA, and sends the
token's secret. So neither side reveals a secret to an unauthenticated peer.
"""

import asyncio
import contextlib
import hmac
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ops.machine.certificates import fingerprint
from ops.machine.directory import MachineDirectory, StoredDatabase
from ops.machine.etcd.program import describe_version_mismatch
from ops.machine.tokens import JoinToken, TokenRejected, check_token, redeem_token
from placement.rpc.handshake import format_address
from placement.runtime.clock import Clock, SystemClock
from placement.runtime.tls import server_context

LINE_SIZE_BYTES_MAX: Final = 1 << 18
"""A request may contain a cluster key with all its predecessors, which take 57 bytes each."""
RESPONSE_SIZE_BYTES_MAX: Final = 4 << 20
"""A response may contain the database's CA file, which can be a whole bundle of certificates."""
TIMEOUT_SECONDS: Final = 10.0
_CONNECTIONS_MAX: Final = 32
_CLOCK_SKEW_MINUTES_MAX: Final = 15
"""The largest clock difference allowed when joining. S3 rejects signatures beyond it."""
_log = logging.getLogger("ostraka.machine")


class JoinRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """A machine's request to join. Without a secret, it requests only the CA certificate."""

    secret: bytes = b""
    name: str = ""
    address: str = ""
    cluster_id: bytes = b""
    """The cluster that the machine's drives belong to, or empty if they are new."""
    former_addresses: list[str] = []
    """Set by a machine of the cluster that is changing its address."""
    etcd_version: str = ""
    """The version of the machine's etcd program. Earlier releases do not send it."""
    new_cluster_key: bytes = b""
    new_authority_key: bytes = b""
    """With one of these keys, the request comes from a rotation, and asks to install that key."""


class JoinResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The response to a join request. `refused` holds a final error, and `wait` a reason to
    retry.
    """

    refused: str = ""
    wait: str = ""
    authority: bytes = b""
    authority_key: bytes = b""
    cluster_key: bytes = b""
    endpoints: list[str] = []
    etcd_members: int = 0
    grace: float = 0.0
    now_ns: int = 0
    """The responding machine's clock. Earlier releases do not send it."""
    etcd_quota: int = 0
    etcd_version: str = ""
    """The cluster's etcd version, if that is the reason for the rejection."""
    database: StoredDatabase | None = None
    is_installed: bool = False


class EtcdMismatch(TokenRejected):
    """The joining machine's etcd cannot run in this cluster."""

    def __init__(self, version: str, cluster_version: str) -> None:
        super().__init__(f"it has etcd {version}, and the cluster runs etcd {cluster_version}")
        self.cluster_version = cluster_version


class JoinDeferred(Exception):
    """The cluster cannot admit the machine at the moment. The request should be retried."""


JoinCheck = Callable[[JoinRequest], Awaitable[None]]
"""A function that raises TokenRejected or JoinDeferred if a machine may not join."""


class JoinServer:
    """The server that admits machines with a valid token, and sends them the cluster's keys."""

    def __init__(
        self, directory: MachineDirectory, clock: Clock, check: JoinCheck, install: JoinCheck
    ) -> None:
        self._directory = directory
        self._clock = clock
        self._check = check
        self._install = install
        self._server: asyncio.Server | None = None
        self._connections = 0

    async def open(self, host: str, port: int) -> None:
        """Start listening for join requests. Raises OSError."""
        context = server_context(str(self._directory.certificate), str(self._directory.key))
        self._server = await asyncio.start_server(
            self._serve,
            host,
            port,
            ssl=context,
            limit=LINE_SIZE_BYTES_MAX,
            ssl_handshake_timeout=TIMEOUT_SECONDS,
        )

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections > _CONNECTIONS_MAX:
                return
            async with asyncio.timeout(TIMEOUT_SECONDS):
                line = await reader.readline()
                response = await self._respond(msgspec.json.decode(line, type=JoinRequest))
                writer.write(msgspec.json.encode(response) + b"\n")
                await writer.drain()
        except OSError, ValueError, TimeoutError:
            return  # the client sent an invalid request or disconnected
        finally:
            self._connections -= 1
            writer.close()
            with contextlib.suppress(OSError, ValueError):
                await writer.wait_closed()

    async def _respond(self, request: JoinRequest) -> JoinResponse:
        directory, settings = self._directory, self._directory.settings()
        assert settings is not None
        try:
            if request.new_cluster_key or request.new_authority_key:
                await self._install(request)
                return JoinResponse(is_installed=True)
            if not request.secret:
                ca_certificate = directory.ca_certificate.read_bytes()
                return JoinResponse(authority=ca_certificate, now_ns=self._clock.now_ns())
            machine = f"{request.name} ({request.address})"
            check_token(directory.invitations, request.secret, machine, self._clock.now_ns())
            await self._check(request)
            redeem_token(directory.invitations, request.secret, machine, self._clock.now_ns())
        except TokenRejected as rejection:
            _log.warning("rejected a machine that tried to join: %s", rejection)
            version = rejection.cluster_version if isinstance(rejection, EtcdMismatch) else ""
            return JoinResponse(refused=str(rejection), etcd_version=version)
        except JoinDeferred as why:
            return JoinResponse(wait=str(why))
        return JoinResponse(
            authority=directory.ca_certificate.read_bytes(),
            authority_key=directory.ca_key.read_bytes(),
            cluster_key=directory.cluster_key.read_bytes(),
            endpoints=directory.endpoints.read_text().split(),
            etcd_members=settings.etcd_members,
            grace=settings.grace,
            etcd_quota=settings.etcd_quota,
            database=settings.database,
        )


def detect_address_toward(token: JoinToken) -> str:
    """Return the local address of a connection to the token's machine. Raises OSError."""
    with socket.create_connection((token.host, token.port), TIMEOUT_SECONDS) as connection:
        return str(connection.getsockname()[0])


def request_join(token: JoinToken, machine: JoinRequest) -> JoinResponse:
    """Send a join request to the token's machine, and return the cluster's keys and settings.

    Raises TokenRejected, JoinDeferred, or OSError if that machine is unreachable.
    """
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = (
        ssl.CERT_NONE
    )  # only the CA is requested, and its fingerprint is checked below
    greeting = _send_request((token.host, token.port), unverified, JoinRequest())
    ca_certificate = greeting.authority
    try:
        matches = hmac.compare_digest(fingerprint(ca_certificate), token.fingerprint)
    except ValueError:
        matches = False
    if not matches:
        where = format_address(token.host, token.port)
        raise TokenRejected(
            f"the server at {where} does not belong to this token's cluster. Run `ostraka invite` "
            "on a machine of the cluster, and copy the whole line that it prints"
        )
    if greeting.now_ns:
        _require_synchronized_clocks(token.host, SystemClock().now_ns() - greeting.now_ns)
    verified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The fingerprint covers only the first certificate, so no other one may be trusted.
    issuer = x509.load_pem_x509_certificate(ca_certificate)
    verified.load_verify_locations(cadata=issuer.public_bytes(Encoding.DER))
    response = _send_request(
        (token.host, token.port), verified, msgspec.structs.replace(machine, secret=token.secret)
    )
    if response.refused:
        raise TokenRejected(
            describe_version_mismatch(machine.etcd_version, response.etcd_version)
            or response.refused
        )
    if response.wait:
        raise JoinDeferred(response.wait)
    return response


def send_secret(ca_file: Path, address: tuple[str, int], request: JoinRequest) -> str:
    """Ask a machine to install a new key. Return why it has not done so yet, or ""."""
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(ca_file)
        response = _send_request(address, context, request)
    except (OSError, JoinDeferred) as error:
        return f"it does not respond ({getattr(error, 'strerror', None) or error})"
    return "" if response.is_installed else response.wait or response.refused or "no reason given"


def _require_synchronized_clocks(host: str, ahead_ns: int) -> None:
    """Raise JoinDeferred if the clocks differ enough to invalidate signatures or certificates."""
    minutes = round(abs(ahead_ns) / 60e9)
    if minutes >= _CLOCK_SKEW_MINUTES_MAX:
        raise JoinDeferred(
            f"this machine's clock is {minutes} minutes {'ahead of' if ahead_ns > 0 else 'behind'} the clock of {host}."
            " Correct the wrong one, for example with `timedatectl set-ntp true`; joining then continues"
        )


def _send_request(
    address: tuple[str, int], context: ssl.SSLContext, request: JoinRequest
) -> JoinResponse:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    with (
        socket.create_connection(address, TIMEOUT_SECONDS) as connection,
        context.wrap_socket(connection, server_hostname=address[0]) as secured,
        secured.makefile("rb") as responses,
    ):
        secured.sendall(msgspec.json.encode(request) + b"\n")
        line = responses.readline(RESPONSE_SIZE_BYTES_MAX + 1)
    if not line.endswith(b"\n"):
        raise JoinDeferred(
            f"{format_address(*address)} did not send a complete response to the join request"
        )
    try:
        return msgspec.json.decode(line, type=JoinResponse)
    except msgspec.MsgspecError as error:
        raise JoinDeferred(
            f"{format_address(*address)} sent an unreadable response; it may run another version "
            "of Ostraka"
        ) from error
