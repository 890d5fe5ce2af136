"""Queries etcd members on their peer ports, which respond without a quorum and before verification."""

import contextlib
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from typing import Final
from urllib.parse import urlsplit

import msgspec
from cryptography import x509

from ops.config.cluster_ports import ETCD_PEER_PORT_OFFSET
from ops.machine.directory import MachineDirectory, MachineSettings
from placement.runtime.tls import TlsFiles, client_context

CONNECT_TIMEOUT_SECONDS: Final = 3.0
PEER_ERRORS: Final = (OSError, ValueError, HTTPException)


class ListedMember(msgspec.Struct, frozen=True):
    """An entry in one member's own copy of the member list, which may be outdated."""

    id: int
    peer_urls: list[str] = msgspec.field(name="peerURLs")
    name: str = ""


def other_peer_addresses(
    directory: MachineDirectory, settings: MachineSettings
) -> list[tuple[str, int]]:
    """Return the host and peer port of each other etcd member that this machine knows of."""
    urls = [url for url in directory.endpoints.read_text().split() if url != settings.etcd_url()]
    return [
        (where.hostname, where.port + ETCD_PEER_PORT_OFFSET)
        for where in map(urlsplit, urls)
        if where.hostname and where.port
    ]


def find_duplicate_member(directory: MachineDirectory, settings: MachineSettings) -> str:
    """Return another host on which this machine's etcd member is running, or "" if none is found."""

    def query(peer: tuple[str, int]) -> str:
        # A peer that is offline must not prevent the start, because it may need this member's vote.
        with contextlib.suppress(*PEER_ERRORS), connect(directory, *peer) as connection:
            own = parse_members(get(connection, "/members", {})).get(settings.name)
            if own is not None and settings.etcd_url("etcd peers") not in own.peer_urls:
                where = urlsplit(own.peer_urls[0])
                host = where.hostname or ""
                if identify_machine(directory, host, where.port or 0) == settings.name:
                    return host
        return ""

    with ThreadPoolExecutor() as threads:
        return max(threads.map(query, other_peer_addresses(directory, settings)), default="")


def accepts_connections(url: str, timeout_seconds: float = CONNECT_TIMEOUT_SECONDS) -> bool:
    where = urlsplit(url)
    with contextlib.suppress(OSError):
        socket.create_connection((where.hostname, where.port or 0), timeout_seconds).close()
        return True
    return False


def identify_machine(directory: MachineDirectory, host: str, port: int) -> str:
    """Return the name of the cluster machine at `host` and `port`. Raises OSError, ValueError."""
    with (
        socket.create_connection((host, port), CONNECT_TIMEOUT_SECONDS) as connection,
        _tls_context(directory).wrap_socket(connection, server_hostname=host) as secured,
    ):
        certificate = x509.load_der_x509_certificate(secured.getpeercert(binary_form=True) or b"")
    return str(certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value)


def connect(
    directory: MachineDirectory,
    host: str,
    port: int,
    timeout_seconds: float = CONNECT_TIMEOUT_SECONDS,
) -> contextlib.closing[HTTPSConnection]:
    context = _tls_context(directory)
    return contextlib.closing(HTTPSConnection(host, port, timeout=timeout_seconds, context=context))


def get(connection: HTTPSConnection, path: str, headers: dict[str, str]) -> HTTPResponse:
    connection.request("GET", path, headers=headers)
    response = connection.getresponse()
    if response.status != HTTPStatus.OK:
        raise HTTPException(f"GET {path} returned {response.status}")
    return response


def parse_members(listing: HTTPResponse) -> dict[str, ListedMember]:
    """Return the members in a response to `GET /members`, by name."""
    return {m.name: m for m in msgspec.json.decode(listing.read(), type=list[ListedMember])}


def _tls_context(directory: MachineDirectory) -> ssl.SSLContext:
    return client_context(
        TlsFiles(str(directory.ca_certificate), str(directory.certificate), str(directory.key))
    )
