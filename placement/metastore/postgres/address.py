"""Parses the URL of a PostgreSQL database."""

import re
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

DEFAULT_PORT = 5432
SSL_MODES = ("disable", "prefer", "require", "verify-ca", "verify-full")
TLS_FILE_PARAMETERS = ("sslrootcert", "sslcert", "sslkey")
SYSTEM_CAS = "system"
"""The value of `sslrootcert` that stands for the operating system's CAs."""
_EXAMPLE_URL = "postgresql://USER@HOST:5432/DATABASE"
_SERVER_LIST_PATTERN = r"(?:\[[^]]*]|:\d|[^@/?:[])*"
_QUERY_START = re.compile(rf"@{_SERVER_LIST_PATTERN}/[^@?]*\?(?=[a-z_]+=)|\?(?=ssl[a-z]+=)")
"""Matches up to the "?" before a URL's parameters. A password may contain "@", "/" or "?" too."""


@dataclass(frozen=True, slots=True)
class DatabaseAddress:
    """The servers of a database, and how to log in. Neither `str` nor `repr` shows the password."""

    servers: tuple[tuple[str, int], ...]
    user: str
    database: str
    tls: tuple[tuple[str, str], ...] = ()
    """The URL's TLS parameters, with libpq's names."""
    password: str = field(default="", repr=False)

    @property
    def tls_files(self) -> dict[str, str]:
        """The paths that the URL names, by parameter."""
        return {
            name: value
            for name, value in self.tls
            if name in TLS_FILE_PARAMETERS and (name, value) != ("sslrootcert", SYSTEM_CAS)
        }

    def __str__(self) -> str:
        servers = ",".join(map(format_server, self.servers))
        query = f"?{urlencode(self.tls, safe='/')}" if self.tls else ""
        user, database = quote(self.user, safe=""), quote(self.database, safe="")
        return f"postgresql://{user}@{servers}/{database}{query}"


def format_server(server: tuple[str, int]) -> str:
    host, port = server
    if host.startswith("/"):
        return f"{quote(host, safe='')}:{port}"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_password(url: str) -> tuple[str, str | None]:
    """Return a URL without its password, and the decoded password, or None if it has none."""
    scheme, _, rest = url.partition("://")
    login, location = _split_login(rest)
    user, colon, password = login.partition(":")
    return (f"{scheme}://{user}@{location}", unquote(password)) if colon else (url, None)


def _split_login(text: str) -> tuple[str, str]:
    """Split what follows a URL's scheme at the last "@" before the parameters."""
    query = _QUERY_START.search(text)
    at = text.rfind("@", 0, query.end() if query else None)
    return text[: max(at, 0)], text[at + 1 :]


def parse_database_url(url: str, password: str = "") -> DatabaseAddress:
    """Parse a URL in libpq's format. `password`, if given, replaces the one in the URL.

    Raises ValueError with a message that quotes no part of the URL that could be a password.
    """
    scheme, _, rest = url.strip().partition("://")
    if scheme.lower() not in ("postgresql", "postgres"):
        raise ValueError(f"the database's URL must have the form {_EXAMPLE_URL}")
    login, location = _split_login(rest)
    user, _, url_password = login.partition(":")
    if not user:
        raise ValueError(f"the database's URL names no user: use the form {_EXAMPLE_URL}")
    location, _, query = location.partition("?")
    servers, _, database = location.partition("/")
    if not database:
        raise ValueError(f"the database's URL names no database: use the form {_EXAMPLE_URL}")
    return DatabaseAddress(
        servers=tuple(_parse_server(server) for server in servers.split(",")),
        user=unquote(user),
        database=unquote(database),
        tls=_parse_tls_parameters(query),
        password=password or unquote(url_password),
    )


def _parse_server(text: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or port == 0:
        raise ValueError("each server in the database's URL must be HOST or HOST:PORT")
    if text.lower().startswith("%2f"):  # the directory of a Unix socket
        host = unquote(text.partition(":")[0])
    return host, port or DEFAULT_PORT


def _parse_tls_parameters(query: str) -> tuple[tuple[str, str], ...]:
    parameters = dict(parse_qsl(query, keep_blank_values=True))
    # Ostraka always looks for the primary, which is what this parameter asks of libpq.
    if parameters.get("target_session_attrs") in ("read-write", "primary"):
        del parameters["target_session_attrs"]
    known = ("sslmode", *TLS_FILE_PARAMETERS)
    for name in parameters:
        if name not in known:
            raise ValueError(
                f"the database's URL has the parameter {name}, but supports only {', '.join(known)}"
            )
    if "sslrootcert" in parameters:
        parameters.setdefault("sslmode", "verify-full")
    mode = parameters.get("sslmode", "prefer")
    if mode not in SSL_MODES:
        raise ValueError(f"sslmode in the database's URL must be one of {', '.join(SSL_MODES)}")
    if mode.startswith("verify") and "sslrootcert" not in parameters:
        raise ValueError(f"sslmode={mode} needs sslrootcert=FILE, the certificate of the CA")
    if parameters.get("sslrootcert") == SYSTEM_CAS and mode != "verify-full":
        raise ValueError("sslrootcert=system trusts public CAs, so it needs sslmode=verify-full")
    return tuple(parameters.items())
