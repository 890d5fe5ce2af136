"""Connection settings of etcd: members, TLS, credentials, deadlines."""

from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit

from placement.runtime.tls import NO_FILES, TlsFiles

_PORT_DEFAULT = 2379


@dataclass(frozen=True, slots=True)
class EtcdOptions:
    """Everything a client needs. Raises ValueError for what cannot work."""

    endpoints: tuple[str, ...]
    """`http://host:port` or `https://host:port`, one a member; all of one kind."""
    endpoints_file: str = ""
    """Lists them, one a line, and is read again when a member fails: members may be replaced."""
    files: TlsFiles = NO_FILES
    """Who signs the members' certificates, and the client's own; its CN is the user where etcd checks
    certificates."""
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    timeout_seconds: float = 5.0
    """A whole call: every member that is tried, and the pauses between."""
    attempt_seconds: float = 2.5
    """One member's answer, when there is another member to ask."""
    watch_resume_seconds: float = 10.0
    """How long a watch tries to resume before it says that the connection is lost."""
    reads_in_flight: int = 2
    """Batches of reads under way at once; what comes meanwhile goes into the next."""
    writes_in_flight: int = 2
    """Batches of transactions under way at once."""
    data_prefixes: tuple[bytes, ...] = ()
    """Prefixes of the keys that may not be added when etcd is nearly at its quota (write_limit.py)."""
    maintenance_ignores_hostnames: bool = False
    """Whether maintenance requests accept any certificate that the authority has signed, whatever host it names."""

    def __post_init__(self) -> None:
        if not self.endpoints:
            raise ValueError("no etcd endpoint is given")
        schemes = {_split(url)[0] for url in self.endpoints}
        if len(schemes) > 1:
            raise ValueError("etcd endpoints are either all http or all https")
        if schemes == {"http"} and any(self.files):
            raise ValueError("certificates are given, but the etcd endpoints are not https")
        if bool(self.files.certificate) != bool(self.files.key):
            raise ValueError("a client certificate and its key come together")
        if (self.user is None) != (self.password is None):
            raise ValueError("an etcd user and its password come together")
        seconds = (self.timeout_seconds, self.attempt_seconds, self.watch_resume_seconds)
        if min(seconds) <= 0 or min(self.reads_in_flight, self.writes_in_flight) < 1:
            raise ValueError("deadlines and numbers of batches are positive")

    @property
    def tls(self) -> bool:
        """Whether the members speak TLS."""
        return _split(self.endpoints[0])[0] == "https"

    @property
    def addresses(self) -> tuple[str, ...]:
        """`host:port` of each member."""
        return tuple(_split(url)[1] for url in self.endpoints)

    def newest_addresses(self) -> tuple[str, ...]:
        """Those that the file lists now. Raises OSError, ValueError."""
        return replace(self, endpoints=listed_endpoints(self.endpoints_file)).addresses


def listed_endpoints(path: str) -> tuple[str, ...]:
    """The URLs in a file, one a line. Raises OSError."""
    return tuple(Path(path).read_text().split())


def _split(url: str) -> tuple[str, str]:
    """(scheme, host:port)."""
    parts = urlsplit(url)
    try:
        port = parts.port or _PORT_DEFAULT
    except ValueError as error:
        raise ValueError(f"{url!r} has no valid port") from error
    if parts.scheme not in {"http", "https"} or not parts.hostname:
        raise ValueError(f"{url!r} is not http://host:port or https://host:port")
    if parts.path.strip("/") or parts.query or parts.fragment or parts.username is not None:
        raise ValueError(f"{url!r} has more than a host and a port")
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    return parts.scheme, f"{host}:{port}"
