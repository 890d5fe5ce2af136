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
from typing import Final

import msgspec

from ops.machine.certificates import fingerprint
from ops.machine.directory import MachineFolder
from ops.machine.etcd.program import describe_mismatch
from ops.machine.tokens import Token, TokenRefused, admit, invited
from placement.rpc.handshake import format_address
from placement.runtime.clock import Clock, SystemClock
from placement.runtime.tls import server_context

LINE_SIZE_BYTES_MAX: Final = 16_384
TIMEOUT_SECONDS: Final = 10.0
_CONNECTIONS_MAX: Final = 32
_CLOCK_SKEW_MINUTES_MAX: Final = 15
"""S3 rejects requests that were signed with a clock this far off."""
_log = logging.getLogger("ostraka.machine")


class Ask(msgspec.Struct, frozen=True, omit_defaults=True):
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


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The response to a join request. `refused` is a permanent error, and `wait` is a reason to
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


class EtcdMismatch(TokenRefused):
    """The joining machine's etcd cannot run in this cluster."""

    def __init__(self, version: str, cluster_version: str) -> None:
        super().__init__(f"it has etcd {version}, and the cluster runs etcd {cluster_version}")
        self.cluster_version = cluster_version


class NotYet(Exception):
    """The cluster cannot admit the machine at the moment. The request should be retried."""


Check = Callable[[Ask], Awaitable[None]]
"""A function that checks whether a machine may join. It raises TokenRefused or NotYet if not."""


class Door:
    """The server that admits machines with a valid token, and sends them the cluster's keys."""

    def __init__(self, folder: MachineFolder, clock: Clock, check: Check) -> None:
        self._folder = folder
        self._clock = clock
        self._check = check
        self._server: asyncio.Server | None = None
        self._connections = 0

    async def open(self, host: str, port: int) -> None:
        """Start listening for join requests. Raises OSError."""
        context = server_context(str(self._folder.certificate), str(self._folder.key))
        self._server = await asyncio.start_server(
            self._serve,
            host,
            port,
            ssl=context,
            limit=LINE_SIZE_BYTES_MAX,
            ssl_handshake_timeout=TIMEOUT_SECONDS,
        )

    async def close(self) -> None:
        """Stop listening for join requests."""
        if self._server is not None:
            self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections > _CONNECTIONS_MAX:
                return
            async with asyncio.timeout(TIMEOUT_SECONDS):
                line = await reader.readline()
                answer = await self._answer(msgspec.json.decode(line, type=Ask))
                writer.write(msgspec.json.encode(answer) + b"\n")
                await writer.drain()
        except (OSError, ValueError, TimeoutError):
            return  # the client sent an invalid request or disconnected
        finally:
            self._connections -= 1
            writer.close()
            with contextlib.suppress(OSError, ValueError):
                await writer.wait_closed()

    async def _answer(self, ask: Ask) -> Answer:
        folder, settings = self._folder, self._folder.settings()
        assert settings is not None
        authority = folder.authority.read_bytes()
        if not ask.secret:
            return Answer(authority=authority, now_ns=self._clock.now_ns())
        try:
            machine = f"{ask.name} ({ask.address})"
            invited(folder.invitations, ask.secret, machine, self._clock.now_ns())
            await self._check(ask)
            admit(folder.invitations, ask.secret, machine, self._clock.now_ns())
        except TokenRefused as refused:
            _log.warning("rejected a machine that tried to join: %s", refused)
            version = refused.cluster_version if isinstance(refused, EtcdMismatch) else ""
            return Answer(refused=str(refused), etcd_version=version)
        except NotYet as why:
            return Answer(wait=str(why))
        return Answer(
            authority=authority,
            authority_key=folder.authority_key.read_bytes(),
            cluster_key=folder.cluster_key.read_bytes(),
            endpoints=folder.endpoints.read_text().split(),
            etcd_members=settings.etcd_members,
            grace=settings.grace,
            etcd_quota=settings.etcd_quota,
        )


def own_address_towards(token: Token) -> str:
    """Return the local address of a connection to the token's machine. Raises OSError if it is
    unreachable.
    """
    with socket.create_connection((token.host, token.port), TIMEOUT_SECONDS) as connection:
        return str(connection.getsockname()[0])


def ask_to_join(token: Token, machine: Ask) -> Answer:
    """Send a join request to the token's machine, and return the cluster's keys and settings.

    Raises TokenRefused, NotYet, or OSError if that machine is unreachable.
    """
    stranger = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    stranger.check_hostname = False
    stranger.verify_mode = (
        ssl.CERT_NONE
    )  # only the CA is requested, and its fingerprint is checked below
    greeting = _asked(token, stranger, Ask())
    authority = greeting.authority
    try:
        is_it = hmac.compare_digest(fingerprint(authority), token.fingerprint)
    except ValueError:
        is_it = False
    if not is_it:
        where = format_address(token.host, token.port)
        raise TokenRefused(
            f"the server at {where} does not belong to this token's cluster. Run `ostraka invite` "
            "on a machine of the cluster, and copy the whole line that it prints"
        )
    if greeting.now_ns:
        _require_same_time(token.host, SystemClock().now_ns() - greeting.now_ns)
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.load_verify_locations(cadata=authority.decode())
    answer = _asked(token, trusting, msgspec.structs.replace(machine, secret=token.secret))
    if answer.refused:
        raise TokenRefused(
            describe_mismatch(machine.etcd_version, answer.etcd_version) or answer.refused
        )
    if answer.wait:
        raise NotYet(answer.wait)
    return answer


def _require_same_time(host: str, ahead_ns: int) -> None:
    """Raise NotYet while the clocks differ so much that signatures or certificates would be rejected."""
    minutes = round(abs(ahead_ns) / 60e9)
    if minutes >= _CLOCK_SKEW_MINUTES_MAX:
        raise NotYet(
            f"this machine's clock is {minutes} minutes {'ahead of' if ahead_ns > 0 else 'behind'} the clock of {host}."
            " Correct the wrong one, for example with `timedatectl set-ntp true`; joining then continues"
        )


def _asked(token: Token, context: ssl.SSLContext, ask: Ask) -> Answer:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    address = (token.host, token.port)
    with (
        socket.create_connection(address, TIMEOUT_SECONDS) as connection,
        context.wrap_socket(connection, server_hostname=token.host) as secured,
        secured.makefile("rb") as answers,
    ):
        secured.sendall(msgspec.json.encode(ask) + b"\n")
        line = answers.readline(LINE_SIZE_BYTES_MAX + 1)
    if not line.endswith(b"\n"):
        raise NotYet(
            f"{format_address(*address)} did not send a complete response to the join request"
        )
    try:
        return msgspec.json.decode(line, type=Answer)
    except msgspec.MsgspecError as error:
        raise NotYet(
            f"{format_address(*address)} sent an unreadable response; it may run another version "
            "of Ostraka"
        ) from error
