"""The options of the metadata writer, and the address that it advertises."""

import contextlib
import ipaddress
import socket
import ssl
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

import typer

from ops.config.environment import NODE_CERT, NODE_KEY
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from placement.rpc.handshake import format_address, parse_address

PORT_DEFAULT: Final = 9107
_LOOPBACK: Final = "127.0.0.1"
_WILDCARD_ADDRESSES: Final = ("0.0.0.0", "::")  # noqa: S104 - only compared, not bound


@dataclass(frozen=True, slots=True, kw_only=True)
class WriterSettings:
    """The validated options of a keeper's metadata writer."""

    listen_host: str
    """The address to listen on, or "" for the one from which this host reaches etcd."""
    listen_port: int
    advertise_host: str = ""
    advertise_ip: str = ""
    tls: ssl.SSLContext | None = None
    allow_single_server: bool = False

    def find_hosts(self, etcd_urls: Iterable[str]) -> tuple[str, str]:
        """Return the host to listen on and the host to advertise. This may block on DNS."""
        listen = self.listen_host or find_address_toward(etcd_urls)
        reachable = find_address_toward(etcd_urls) if listen in _WILDCARD_ADDRESSES else listen
        return listen, self.advertise_host or reachable


@dataclass(frozen=True, slots=True, kw_only=True)
class WriterOptions:
    """The unvalidated options of `ostraka keeper` that concern its metadata writer."""

    metadata_single_server: Annotated[
        bool,
        typer.Option(
            "--metadata-single-server", help="Allow a database without a synchronous standby."
        ),
    ] = False
    writer_listen: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Address on which the metadata writer listens (default: this host's address "
            f"toward etcd, port {PORT_DEFAULT}).",
        ),
    ] = None
    writer_advertise: Annotated[
        str | None,
        typer.Option(
            metavar="HOST",
            help="Host at which other processes reach the metadata writer (default: its address).",
        ),
    ] = None
    writer_advertise_ip: Annotated[
        str | None,
        typer.Option(
            metavar="IP",
            help="IP address to which other processes connect. The TLS certificate must still "
            "match --writer-advertise.",
        ),
    ] = None
    writer_tls_cert: Annotated[
        Path | None,
        typer.Option(
            envvar=NODE_CERT,
            help="TLS certificate chain of the metadata writer, from the CA of the nodes.",
        ),
    ] = None
    writer_tls_key: Annotated[
        Path | None,
        typer.Option(envvar=NODE_KEY, help="Private key of the metadata writer's certificate."),
    ] = None

    def settings(self, cluster: ClusterSettings) -> WriterSettings | None:
        """Validate the options. Return None without a database. Raises ConfigError, ValueError."""
        from ops.processes.node.process import build_server_tls_context

        if cluster.database is None:
            return None
        if (self.writer_tls_cert is None) != (self.writer_tls_key is None):
            raise ConfigError("--writer-tls-cert and --writer-tls-key must be given together")
        if cluster.node_ca and self.writer_tls_cert is None:
            raise ConfigError(
                "connections to the nodes use TLS, so the metadata writer needs a certificate from "
                "their CA: pass --writer-tls-cert and --writer-tls-key"
            )
        host, port = parse_address(self.writer_listen) if self.writer_listen else ("", PORT_DEFAULT)
        _require_free_port(host, port)
        ip = self.writer_advertise_ip
        return WriterSettings(
            listen_host=host,
            listen_port=port,
            advertise_host=self.writer_advertise or "",
            advertise_ip=str(ipaddress.ip_address(ip)) if ip else "",
            tls=build_server_tls_context(self.writer_tls_cert, self.writer_tls_key),
            allow_single_server=self.metadata_single_server,
        )


def _require_free_port(host: str, port: int) -> None:
    """Raise ConfigError if the writer could not listen. It does so only while it is elected."""
    from ops.processes.sockets import listening_socket

    host = host or _WILDCARD_ADDRESSES[0]
    try:
        listening_socket(host, port).close()
    except OSError as error:
        raise ConfigError(
            f"the metadata writer cannot listen on {format_address(host, port)}: {error.strerror}. "
            "Choose another address with --writer-listen HOST:PORT"
        ) from error


def find_address_toward(urls: Iterable[str]) -> str:
    """Return this host's address on the route to the first remote URL, or the loopback address."""
    for url in urls:
        with contextlib.suppress(OSError, UnicodeError):
            parts = urlsplit(url)
            family, kind, _, _, target = socket.getaddrinfo(
                parts.hostname, parts.port or 2379, type=socket.SOCK_DGRAM
            )[0]
            with socket.socket(family, kind) as probe:
                probe.connect(target)  # only looks up the route
                address: str = probe.getsockname()[0]
            if not ipaddress.ip_address(address).is_loopback:
                return address
    return _LOOPBACK
