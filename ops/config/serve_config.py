"""The validated configuration of `ostraka serve`."""

import errno
import os
import re
import socket
import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit

from gateway.http.trusted_proxies import TrustedProxies
from gateway.kms.settings import VaultSettings
from ops.config.mistyped_paths import expand_ranges
from ops.config.sign_in_settings import SignInSettings
from ops.runtime.cpu_limit import usable_cpus
from placement.rpc.handshake import format_address
from placement.schemes import Scheme, default_scheme

LIFECYCLE_DAY_SECONDS = "OSTRAKA_LIFECYCLE_DAY_SECONDS"
"""Seconds that a day of lifecycle rules lasts (the keeper reads it): for tests."""
SCRUB_PASS_SECONDS = "OSTRAKA_SCRUB_PASS_SECONDS"  # noqa: S105 - no password
"""Seconds in which the keeper verifies every shard once (the keeper reads it)."""
SNAPSHOT_SECONDS = "OSTRAKA_SNAPSHOT_SECONDS"
"""Seconds between whole copies of the metadata to the drives (the keeper reads it)."""
HUNG_SECONDS = "OSTRAKA_HUNG_SECONDS"
"""Seconds after which a supervisor replaces a process that stands still."""
CANARY_SECONDS = "OSTRAKA_CANARY_SECONDS"
"""Seconds between the canary's rounds; 0 turns it off."""
ROOT_ACCESS_KEY = "OSTRAKA_ROOT_ACCESS_KEY"
ROOT_SECRET_KEY = "OSTRAKA_ROOT_SECRET_KEY"  # noqa: S105 - the variable's name
ETCD = "OSTRAKA_ETCD"
CLUSTER_KEY_FILE = "OSTRAKA_CLUSTER_KEY_FILE"
ETCD_CA = "OSTRAKA_ETCD_CA"
ETCD_CERT = "OSTRAKA_ETCD_CERT"
ETCD_KEY = "OSTRAKA_ETCD_KEY"
DIRECTORY = "OSTRAKA_DIR"
NODE_CA = "OSTRAKA_NODE_CA"
NODE_CERT = "OSTRAKA_NODE_CERT"
NODE_KEY = "OSTRAKA_NODE_KEY"
TRUSTED_PROXIES = "OSTRAKA_TRUSTED_PROXIES"
_KNOWN_VARIABLES = frozenset(
    {
        TRUSTED_PROXIES,
        ROOT_ACCESS_KEY,
        ROOT_SECRET_KEY,
        ETCD,
        ETCD_CA,
        ETCD_CERT,
        ETCD_KEY,
        CLUSTER_KEY_FILE,
        DIRECTORY,
        NODE_CA,
        NODE_CERT,
        NODE_KEY,
        LIFECYCLE_DAY_SECONDS,
        SCRUB_PASS_SECONDS,
        SNAPSHOT_SECONDS,
        HUNG_SECONDS,
        CANARY_SECONDS,
    }
)
_PREFIX = "OSTRAKA_"
_DOMAIN = re.compile(
    r"[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*"
)
_SECRET_KEY = re.compile(r"[!-~]{8,128}")

DRIVES_DEFAULT = 6
DRIVES_MAX = 64
WORKERS_MAX = 64


class ConfigError(Exception):
    """The configuration contradicts itself or the machine. The message is one sentence."""


class Secret(str):
    """Text that no `repr` shows."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "Secret('…')"


NO_SECRET = Secret()


@dataclass(frozen=True, slots=True)
class Credentials:
    """The root account's key pair."""

    access_key: str
    secret_key: Secret


@dataclass(frozen=True, slots=True)
class DriveSetting:
    """One drive in slot order. `may_adopt`: a folder that `--drives N` made and that may come back
    empty; a mount given by `--drive` may not. `is_gone`: it is not there, and an operator said that it
    never will be again. `by_command`: it was added while the store ran, so `--drive` need not name it.
    `slot`: its place in the store's list; -1 while it has none."""

    path: str
    may_adopt: bool
    is_gone: bool = False
    by_command: bool = False
    slot: int = field(default=-1, compare=False)


def numbered(drives: Iterable[DriveSetting], first: int = 0) -> tuple[DriveSetting, ...]:
    """With their places in a store's list, in which `first` are before them."""
    return tuple(replace(drive, slot=slot) for slot, drive in enumerate(drives, first))


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeConfig:
    """Everything `ostraka serve` was told. No drives: those the store has, or six new folders."""

    directory: Path
    drives: tuple[DriveSetting, ...] = ()
    scheme: Scheme | None = None
    less_redundancy: bool = False
    bind: str = "127.0.0.1"
    port: int = 9000
    admin_port: int = 9001
    website_port: int | None = None
    console_port: int | None = None
    public_endpoint: str = ""
    sign_in: SignInSettings | None = None
    region: str = "us-east-1"
    workers: int = field(default_factory=lambda: min(usable_cpus(), 16))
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
    key_on_drives: bool = False

    def __post_init__(self) -> None:
        """Refuse contradictions before anything starts."""
        if len(self.drives) > DRIVES_MAX:
            raise ConfigError(f"at most {DRIVES_MAX} drives are served, not {len(self.drives)}")
        # Links are resolved later, with a timeout: a drive may hang.
        paths = [drive.path for drive in self.drives]
        if len(set(paths)) != len(paths):
            raise ConfigError("two --drive options name the same folder")
        ports = {"--port": self.port, "--admin-port": self.admin_port}
        if self.website_port is not None:
            ports["--website-port"] = self.website_port
        if self.console_port is not None:
            ports["--console-port"] = self.console_port
        elif self.sign_in is not None:
            raise ConfigError("--sign-in is for the console: --console-port opens it")
        for name, port in ports.items():
            if not 0 <= port <= 65535:
                raise ConfigError(f"{name} must be between 0 and 65535, not {port}")
            if port and list(ports.values()).count(port) > 1:
                same = [other for other, its in ports.items() if its == port]
                raise ConfigError(f"{' and '.join(same)} must differ, both are {port}")
        if not 1 <= self.workers <= WORKERS_MAX:
            raise ConfigError(f"--workers must be between 1 and {WORKERS_MAX}, not {self.workers}")
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("--tls-cert and --tls-key go together")
        for file in (self.tls_cert, self.tls_key):
            if file is not None and not file.is_file():
                raise ConfigError(f"{file} is not a file")
        _check_certificate(self.tls_cert, self.tls_key)
        if not self.bind or not self.bind.isascii() or not self.bind.isprintable():
            raise ConfigError(f"--bind must name an address, not {self.bind!r}")
        check_address("--public-endpoint", self.public_endpoint)
        for domain in self.domains:
            if len(domain) > 253 or not _DOMAIN.fullmatch(domain):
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
            raise ConfigError(f"{self.region!r} is not a region's name")

    def own_url(self, port: int) -> str:
        """Of one of these ports, for who is on this machine."""
        return own_url(self.bind, port, secure=self.tls_cert is not None)


def own_url(bind: str, port: int, *, secure: bool) -> str:
    """Of a port that is bound to an address, for who is on this machine. What stands for all addresses
    of a family cannot be asked; and not everywhere does that of IPv6 take IPv4's connections, too."""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bind, bind)  # noqa: S104
    return f"{'https' if secure else 'http'}://{format_address(host, port)}"


def cannot_listen(bind: str, port: int, option: str, error: OSError) -> ConfigError:
    """Why a port was not opened, and the option that moves it."""
    ways = {
        errno.EADDRINUSE: f"{option} N takes another port",
        errno.EACCES: f"ports below 1024 are for root, {option} N takes another",
        errno.EADDRNOTAVAIL: "--bind takes an address of this machine",
    }
    if isinstance(error, socket.gaierror):
        way = "--bind takes an address of this machine"
    else:
        way = ways.get(error.errno or 0, f"{option} and --bind say where")
    return ConfigError(f"cannot listen on {bind}, port {port}: {error.strerror}; {way}")


def check_address(option: str, url: str) -> None:
    """That a server could be there, or that it is "". Raises ConfigError."""
    try:
        parts = urlsplit(url)
        is_one = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
        is_one = is_one and "@" not in parts.netloc
    except ValueError:  # of the port
        is_one = False
    if url and (not is_one or f"{parts.scheme}://{parts.netloc}" != url.rstrip("/")):
        raise ConfigError(f"{option} must be like https://s3.example.com, not {url!r}")


def _check_certificate(certificate: Path | None, key: Path | None) -> None:
    if certificate is None or key is None:
        return
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        # A password would be asked for at the terminal, of every process.
        context.load_cert_chain(certificate, key, password="")
    except (OSError, ValueError) as error:
        reason = getattr(error, "reason", None) or getattr(error, "strerror", None) or str(error)
        raise ConfigError(f"{certificate} and {key} cannot be used for TLS: {reason}") from None


def is_webhook(place: str) -> bool:
    """Whether an audit log goes to a server, and not to a file."""
    return place.startswith(("http://", "https://"))


def _check_webhook(url: str) -> None:
    try:
        parts = urlsplit(url)
        is_one = bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:  # of the port
        is_one = False
    if not is_one or not url.isascii() or not url.isprintable() or " " in url:
        raise ConfigError("--audit-log must be a file, or like https://logs.example.com/ostraka")


def read_authorization(file: Path | None) -> Secret:
    """The one line of a file with a secret; "" for none. Raises ConfigError."""
    if file is None:
        return NO_SECRET
    try:
        text = file.read_text().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "it is no text"
        raise ConfigError(f"{file} cannot be read: {reason}") from None
    if not text or not text.isprintable() or not text.isascii():
        raise ConfigError(f"{file} must hold one line, like: Bearer TOKEN")
    return Secret(text)


def _check_log_file(option: str, path: str) -> None:
    if path in ("", "-"):
        return
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o640))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigError(f"{option} {path!r} cannot be written: {reason}") from None


def scheme_for(asked: Scheme | None, drives: int) -> Scheme:
    """The scheme of new objects on that many drives; ConfigError when the one asked is too wide."""
    if asked is None:
        return default_scheme(drives)
    if asked.width > drives:
        raise ConfigError(f"scheme {asked} needs {asked.width} drives, there are {drives}")
    return asked


def drive_settings(
    directory: Path, count: int | None, paths: tuple[str, ...]
) -> tuple[DriveSetting, ...]:
    """The drives of `--drives N` or of repeated `--drive PATH`, not both; () for neither."""
    if paths and count is not None:
        raise ConfigError("give either --drives N or --drive PATH, not both")
    if any(not path or "\0" in path for path in paths):
        raise ConfigError("--drive must name a folder")
    if paths:
        try:
            named = [one for path in paths for one in expand_ranges(path, DRIVES_MAX)]
        except ValueError as error:
            raise ConfigError(f"--drive: {error}") from None
        return tuple(DriveSetting(os.path.abspath(path), may_adopt=False) for path in named)
    if count is None:
        return ()
    if not 1 <= count <= DRIVES_MAX:
        raise ConfigError(f"--drives must be between 1 and {DRIVES_MAX}, not {count}")
    return own_folders(directory, count)


def own_folders(directory: Path, count: int) -> tuple[DriveSetting, ...]:
    """`drive1` … `driveN` under DIR: folders that may come back empty."""
    return tuple(
        DriveSetting(str(directory / f"drive{number}"), may_adopt=True)
        for number in range(1, count + 1)
    )


def credentials_from(environ: Mapping[str, str]) -> Credentials | None:
    """Root credentials from the environment, if both are set; ConfigError for anything odd."""
    unknown = sorted(
        name
        for name in environ
        if name.upper().startswith(_PREFIX) and name not in _KNOWN_VARIABLES
    )
    if unknown:
        raise ConfigError(f"unknown environment variable {unknown[0]}")
    access_key, secret_key = environ.get(ROOT_ACCESS_KEY), environ.get(ROOT_SECRET_KEY)
    if access_key is None and secret_key is None:
        return None
    if access_key is None or secret_key is None:
        raise ConfigError(f"{ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY} go together")
    return checked_credentials(access_key, secret_key)


def checked_credentials(access_key: object, secret_key: object) -> Credentials:
    """A key pair from outside; ConfigError for one that could not be signed with."""
    if not isinstance(access_key, str) or not isinstance(secret_key, str):
        raise ConfigError("access key and secret key must be text")
    if not (3 <= len(access_key) <= 128 and access_key.isalnum() and access_key.isascii()):
        raise ConfigError(f"{ROOT_ACCESS_KEY} must be 3 to 128 letters and digits")
    if not _SECRET_KEY.fullmatch(secret_key):
        raise ConfigError(
            f"{ROOT_SECRET_KEY} must be 8 to 128 printable ASCII characters without spaces"
        )
    return Credentials(access_key, Secret(secret_key))
