"""Connects etcd members that have all changed their addresses.

etcd dials its peers at the URLs in its member list, and changing that list takes a quorum. If two members have both
moved, neither finds the other. A relay then does for the local member what the member would do itself: it opens the
peer's message stream at the new address, and posts each Raft message to the local member unchanged. Raft stays in
charge, so no committed write is lost. Once the peer's URL is corrected, etcd's own stream replaces the relay's.
"""

import contextlib
import logging
import socket
import ssl
import threading
from collections.abc import Iterator
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from typing import Final
from urllib.parse import urlsplit

import msgspec
from cryptography import x509

from ops.config.cluster_ports import PORTS
from ops.machine.directory import MachineDirectory, MachineSettings
from placement.rpc.handshake import format_address
from placement.runtime.tls import TlsFiles, client_context

CONNECT_SECONDS: Final = 3.0
_READ_SECONDS: Final = 10.0
"""Timeout of a relay's connections. etcd sends a heartbeat on an idle stream every two seconds."""
_RETRY_SECONDS: Final = 1.0
_LENGTH_SIZE_BYTES: Final = 8
_LINK_HEARTBEAT: Final = b"\x08\x08\x10\x00\x18\x00"
"""The start of a Raft heartbeat from member 0 to member 0, which only keeps the stream open."""
_PEER_PORT_OFFSET: Final = PORTS.index("etcd peers") - PORTS.index("etcd")
_log = logging.getLogger("ostraka.machine")


class _Member(msgspec.Struct, frozen=True):
    id: int
    peer_urls: list[str] = msgspec.field(name="peerURLs")
    name: str = ""


class _EtcdVersionResponse(msgspec.Struct, frozen=True):
    etcdserver: str


def start_relays(
    directory: MachineDirectory, settings: MachineSettings, stop: threading.Event
) -> None:
    """Start a thread per peer to relay its Raft messages. No stream opens after `stop` is set."""
    if directory.state().etcd is None:
        return
    for url in directory.endpoints.read_text().split():
        where = urlsplit(url)
        if url != settings.etcd_url() and where.hostname and where.port:
            relay = _Relay(directory, settings, where.hostname, where.port + _PEER_PORT_OFFSET)
            threading.Thread(target=relay.run, args=(stop,), daemon=True).start()


def identify_machine(directory: MachineDirectory, host: str, port: int) -> str:
    """Return the name of the cluster machine at `host` and `port`. Raises OSError, ValueError."""
    with (
        socket.create_connection((host, port), CONNECT_SECONDS) as connection,
        _tls_context(directory).wrap_socket(connection, server_hostname=host) as secured,
    ):
        certificate = x509.load_der_x509_certificate(secured.getpeercert(binary_form=True) or b"")
    return str(certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value)


def _tls_context(directory: MachineDirectory) -> ssl.SSLContext:
    return client_context(
        TlsFiles(str(directory.ca_certificate), str(directory.certificate), str(directory.key))
    )


class _Relay:
    """Carries the Raft messages of one peer to the local member."""

    def __init__(
        self, directory: MachineDirectory, settings: MachineSettings, host: str, port: int
    ) -> None:
        self._directory = directory
        self._settings = settings
        self._host = host
        self._port = port

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(_RETRY_SECONDS):
            try:
                self._relay_if_needed()
            except (OSError, ValueError, HTTPException) as error:
                # Either member may not have started yet. The agent reports a lasting lack of quorum.
                _log.debug("cannot relay etcd peer traffic from %s: %s", self._host, error)

    def _relay_if_needed(self) -> None:
        own = self._settings
        peer_name = identify_machine(self._directory, self._host, self._port)
        with (
            self._connect(own.address, own.internal_port("etcd peers")) as local,
            self._connect(self._host, self._port) as remote,
        ):
            listing = _get(local, "/members", {})
            members = {m.name: m for m in msgspec.json.decode(listing.read(), type=list[_Member])}
            receiver, sender = members.get(own.name), members.get(peer_name)
            if receiver is None or sender is None or receiver is sender:
                return
            if f"https://{format_address(self._host, self._port)}" in sender.peer_urls:
                return
            version = msgspec.json.decode(
                _get(local, "/version", {}).read(), type=_EtcdVersionResponse
            )
            common = {
                "X-Etcd-Cluster-ID": listing.getheader("X-Etcd-Cluster-ID", ""),
                "X-Server-Version": version.etcdserver,
            }
            stream_headers = common | {
                "X-Server-From": f"{receiver.id:x}",
                "X-Raft-To": f"{sender.id:x}",
            }
            post_headers = common | {"X-Server-From": f"{sender.id:x}"}
            stream = _get(remote, f"/raft/stream/message/{receiver.id:x}", stream_headers)
            for message in _read_messages(stream):
                local.request("POST", "/raft", message, post_headers)
                local.getresponse().read()  # Raft resends whatever the member rejects

    def _connect(self, host: str, port: int) -> contextlib.closing[HTTPSConnection]:
        context = _tls_context(self._directory)
        return contextlib.closing(
            HTTPSConnection(host, port, timeout=_READ_SECONDS, context=context)
        )


def _get(connection: HTTPSConnection, path: str, headers: dict[str, str]) -> HTTPResponse:
    connection.request("GET", path, headers=headers)
    response = connection.getresponse()
    if response.status != HTTPStatus.OK:
        raise HTTPException(f"GET {path} returned {response.status}")
    return response


def _read_messages(stream: HTTPResponse) -> Iterator[bytes]:
    while len(prefix := stream.read(_LENGTH_SIZE_BYTES)) == _LENGTH_SIZE_BYTES:
        size_bytes = int.from_bytes(prefix)
        message = stream.read(size_bytes)
        if len(message) < size_bytes:
            return
        if not message.startswith(_LINK_HEARTBEAT):
            yield message
