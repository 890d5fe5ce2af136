"""The validated configuration of the S3 and admin ports, for `serve`, `gateway` and `keeper`."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from gateway.http.trusted_proxies import TrustedProxies
from gateway.kms.settings import VaultSettings
from ops.config.credentials import NO_SECRET, Secret
from ops.config.errors import ConfigError
from ops.runtime.cpu_limit import usable_cpus
from placement.rpc.handshake import format_address
from placement.runtime.paths import is_regular_file
from placement.runtime.tls import server_context
from placement.runtime.user_files import UserFileError

WORKERS_MAX = 64
_DOMAIN_PATTERN = re.compile(
    r"[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*"
)


def default_workers(reserved_cpus: int = 0) -> int:
    """Return the number of S3 worker processes to run if `--workers` is not given."""
    return max(1, min(usable_cpus() - reserved_cpus, 16))


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayConfig:
    """The validated options of the S3 and admin ports. The constructor raises ConfigError."""

    bind: str = "127.0.0.1"
    port: int = 9000
    admin_port: int = 9001
    website_port: int | None = None
    region: str = "us-east-1"
    any_region: bool = False
    workers: int = field(default_factory=default_workers)
    tls_cert: Path | None = None
    tls_key: Path | None = None
    domains: tuple[str, ...] = ()
    trusted_proxies: tuple[str, ...] = ()
    access_log: str = ""
    audit_log: str = ""
    audit_authorization: Secret = NO_SECRET
    encrypt_at_rest: bool = False
    customer_keys_over_http: bool = False
    vault: VaultSettings | None = None
    default_keep_seconds: int | None = None

    def __post_init__(self) -> None:
        check_ports(self.ports)
        if not 1 <= self.workers <= WORKERS_MAX:
            raise ConfigError(f"--workers must be between 1 and {WORKERS_MAX}, not {self.workers}")
        require_certificate_with_key(self.tls_cert, self.tls_key)
        for file in (self.tls_cert, self.tls_key):
            if file is not None and not is_regular_file(file):
                raise ConfigError(f"{file} is not a file. Check --tls-cert and --tls-key")
        _check_certificate(self.tls_cert, self.tls_key)
        if not self.bind or not self.bind.isascii() or not self.bind.isprintable():
            raise ConfigError(f"--bind must be an IP address or a host name, not {self.bind!r}")
        for domain in self.domains:
            if len(domain) > 253 or not _DOMAIN_PATTERN.fullmatch(domain):
                raise ConfigError(f"--domain must be a host name, not {domain!r}")
        try:
            TrustedProxies(self.trusted_proxies)
        except ValueError as error:
            raise ConfigError(f"--trusted-proxy must be an address or a network: {error}") from None
        _check_log_file("--access-log", self.access_log)
        if is_webhook(self.audit_log):
            _check_webhook(self.audit_log)
        else:
            _check_log_file("--audit-log", self.audit_log)
        if not self.region or not self.region.isascii() or "/" in self.region:
            raise ConfigError(f"--region must be a name like us-east-1, not {self.region!r}")

    @property
    def ports(self) -> dict[str, int]:
        """The port numbers, keyed by the option that sets each."""
        ports = {"--port": self.port, "--admin-port": self.admin_port}
        return ports if self.website_port is None else ports | {"--website-port": self.website_port}

    def local_client_url(self, port: int) -> str:
        """Return the URL at which a client on this machine reaches `port`."""
        return local_client_url(self.bind, port, secure=self.tls_cert is not None)


def check_ports(ports: Mapping[str, int]) -> None:
    """Raise ConfigError if a port is out of range or used twice. The keys are option names."""
    for option, port in ports.items():
        if not 0 <= port <= 65535:
            raise ConfigError(f"{option} must be between 0 and 65535, not {port}")
        same = [other for other, number in ports.items() if number == port]
        if port and len(same) > 1:
            raise ConfigError(f"{' and '.join(same)} must differ, but both are {port}")


def require_certificate_with_key(certificate: Path | None, key: Path | None) -> None:
    if (certificate is None) != (key is None):
        raise ConfigError("--tls-cert and --tls-key must be given together")


def local_client_url(bind: str, port: int, *, secure: bool) -> str:
    """Return the URL at which a client on this machine reaches a port that is bound to `bind`.

    A wildcard address becomes the loopback address of the same family, because an IPv6 socket does
    not always accept IPv4 connections.
    """
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bind, bind)  # noqa: S104
    return f"{'https' if secure else 'http'}://{format_address(host, port)}"


def check_base_url(option: str, url: str, form: str = "like https://s3.example.com") -> None:
    """Raise ConfigError unless `url` is empty, or an HTTP(S) URL without a path or credentials."""
    if not url or _is_base_url(url):
        return
    lacks_scheme = re.fullmatch(r"\S+(\.\w+|:[0-9]+)/?", url) and _is_base_url(f"http://{url}")
    advice = f": did you mean http://{url}?" if lacks_scheme and url.isprintable() else ""
    raise ConfigError(f"{option} must be {form}, not {url!r}{advice}")


def check_admin_url(option: str, url: str) -> None:
    """Raise ConfigError unless `url` is empty, or can be the URL of an admin port."""
    check_base_url(option, url, "the URL of the admin port (not S3), like http://HOST:9001")


def _is_base_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:  # the port is invalid
        return False
    is_bare = "@" not in parts.netloc and f"{parts.scheme}://{parts.netloc}" == url.rstrip("/")
    return is_valid and is_bare


def _check_certificate(certificate: Path | None, key: Path | None) -> None:
    if certificate is None or key is None:
        return
    try:
        server_context(str(certificate), str(key))
    except UserFileError as error:
        raise ConfigError(str(error)) from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "reason", None) or getattr(error, "strerror", None) or str(error)
        raise ConfigError(f"{certificate} and {key} cannot be used for TLS: {reason}") from None


def is_webhook(destination: str) -> bool:
    """Return whether an `--audit-log` value is a URL rather than a file."""
    return destination.startswith(("http://", "https://"))


def _check_webhook(url: str) -> None:
    try:
        parts = urlsplit(url)
        is_valid = bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:  # the port is invalid
        is_valid = False
    if not is_valid or not url.isascii() or not url.isprintable() or " " in url:
        raise ConfigError(
            "--audit-log must be a file, or a URL like https://logs.example.com/ostraka"
        )


def _check_log_file(option: str, path: str) -> None:
    if path in ("", "-"):
        return
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o640))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigError(f"{option} {path!r} cannot be written: {reason}") from None
