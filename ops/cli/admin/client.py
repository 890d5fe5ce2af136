"""The HTTP client of `ostraka admin`: finds the admin port and sends signed requests."""

import hashlib
import http.client
import json
import os
import ssl
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from gateway.http_client.client import USER_AGENT
from gateway.s3.signing import SigningCredentials, authorization_header
from gateway.s3.sigv4 import format_sigv4_timestamp
from ops.cli.admin.cluster_gateway import read_root_credentials, selected_cluster
from ops.config.credentials import Credentials, credentials_from_environment
from ops.config.environment import CLUSTER_KEY_FILE, DIRECTORY, ETCD, SESSION_TOKEN
from ops.config.errors import ConfigError
from ops.config.gateway import check_admin_url
from ops.store.root_credentials import load_credentials
from ops.store.running_store import PORTS_NAME, find_running_stores, read_ports
from placement.runtime.clock import SystemClock
from placement.runtime.paths import is_directory
from placement.runtime.tls import TlsFiles, client_context
from placement.runtime.user_files import UserFileError

URL_DEFAULT: Final = "http://127.0.0.1:9001"
TIMEOUT_SECONDS: Final = 30.0
REGION = "us-east-1"
_RELOAD_HINT = (
    "Install a valid certificate and its key. Until then, a running store keeps the previous ones"
)
_BACKUP_PATH = "/api/v1/metadata-copy"
_BACKUP_UNSUPPORTED_MESSAGE = (
    "runs an earlier release of Ostraka, which cannot create backups. For a cluster, run `etcdctl snapshot save FILE`"
    " and copy the cluster key. For `serve`, stop it and copy its directory without the drives."
    " `ostraka admin backup create` works after the upgrade"
)


class AdminRequestError(Exception):
    """The admin port rejected a request or could not be reached."""

    def __init__(self, message: str, code: str = "", *, is_transient: bool = False) -> None:
        super().__init__(message)
        self.code = code
        self.is_transient = is_transient


@dataclass(frozen=True, slots=True)
class AdminAddress:
    """The admin port that a command uses, and the credentials for it.

    `tls_cert` is the certificate that a store on this machine must present. `store` is the
    directory of `serve`, if it is known.
    """

    url: str
    credentials: Credentials
    tls_cert: str = ""
    store: Path | None = None
    s3_url: str = ""
    """The store's S3 endpoint, if it is known."""
    region: str = "us-east-1"


def find_admin_port(url: str, directory: Path | None) -> AdminAddress:
    """Find the admin port and root's credentials. Raises ConfigError.

    The sources are, in order: `directory`, the environment, the running store whose admin port is
    `url`, and the only store or cluster machine that runs here. A `url` other than the default
    always decides where requests go. Otherwise they go to no other store than the named one.
    """
    check_admin_url("--url", url or " ")
    given = credentials_from_environment(os.environ)
    named = None if directory is not None else directory_from_environment()
    if directory is None and given is not None and (named is None or url != URL_DEFAULT):
        return AdminAddress(url, given)
    if directory is None and url != URL_DEFAULT and (found := _find_store_at(url)):
        directory, url = found
    if (gateway := selected_cluster(directory)) is not None:
        credentials = given or read_root_credentials(directory)
        if not gateway.admin_url or url not in (URL_DEFAULT, gateway.admin_url):
            return AdminAddress(url, credentials)
        return AdminAddress(gateway.admin_url, credentials, gateway.tls_cert, s3_url=gateway.s3_url)
    if named is not None and directory is None and url == URL_DEFAULT:
        _require_reachable_store(named)
    if directory is None:
        directory = named or require_one_store(find_running_stores())
    try:
        credentials = load_credentials(directory)
    except ConfigError:
        if given is None or not is_directory(directory):
            raise
        credentials = given
    ports = read_ports(directory)
    if ports is not None and url == URL_DEFAULT and ports.is_from_another_directory(directory):
        raise ConfigError(
            f"the store in {directory} is not running: it is a copy that has not been started."
            " Start it, or name the original with --dir"
        )
    if ports is None or url not in (URL_DEFAULT, ports.admin_url):
        return AdminAddress(url, credentials, store=directory)
    return AdminAddress(
        ports.admin_url, credentials, ports.tls_cert, directory, ports.s3_url, ports.region
    )


def directory_from_environment() -> Path | None:
    """Return the store that OSTRAKA_DIR names, unless other variables name a cluster."""
    environment = os.environ
    if environment.get(ETCD) and environment.get(CLUSTER_KEY_FILE):
        return None
    return Path(environment[DIRECTORY]) if environment.get(DIRECTORY) else None


def _require_reachable_store(directory: Path) -> None:
    """Raise ConfigError if requests for the `serve` in OSTRAKA_DIR could reach another store."""
    ports = read_ports(directory)
    owner = _find_store_at(URL_DEFAULT if ports is None else ports.admin_url)
    is_running = directory.resolve() in find_running_stores()
    if not is_running and (ports is None or owner is not None):
        raise ConfigError(
            f"{DIRECTORY} is {directory}, but no store runs there: start it, correct {DIRECTORY},"
            " or name another store with --dir"
        )


def _find_store_at(url: str) -> tuple[Path, str] | None:
    """Return the directory and admin URL of the running store whose admin port is `url`."""
    wanted = url.rstrip("/")
    spellings = (wanted, wanted.replace("://localhost:", "://127.0.0.1:"))
    for directory in find_running_stores():
        if (ports := read_ports(directory)) is not None and ports.admin_url in spellings:
            return directory, ports.admin_url
    return None


def require_one_store(stores: list[Path]) -> Path:
    match stores:
        case [one]:
            return one
        case []:
            raise ConfigError(
                "no store of this user runs on this machine: give --dir DIR, or for another "
                "machine give --url, OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY"
            )
        case several:
            names = ", ".join(map(str, several))
            raise ConfigError(
                f"several stores run on this machine: choose one of {names} with --dir"
            )


def call(
    url: str,
    directory: Path | None,
    method: str,
    path: str,
    document: dict[str, Any] | None = None,
    *,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> Any:
    """Send a signed request and return its JSON. Raises AdminRequestError and ConfigError."""
    admin = find_admin_port(url, directory)
    url, credentials = admin.url, admin.credentials
    body = b"" if document is None else json.dumps(document).encode()
    headers = {
        "host": urlsplit(url).netloc,
        "content-type": "application/json",
        "x-amz-date": signature_timestamp(),
        "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
    }
    token = os.environ.get(SESSION_TOKEN, "").strip()
    if token and credentials == credentials_from_environment(os.environ):
        if not (token.isascii() and token.isprintable()):
            raise ConfigError(f"{SESSION_TOKEN} contains invalid characters, such as a line break")
        headers["x-amz-security-token"] = token
    signing = SigningCredentials(credentials.access_key, str(credentials.secret_key), REGION)
    headers["authorization"] = authorization_header(signing, method, path, headers)
    headers["User-Agent"] = USER_AGENT
    try:
        status, content = _send_with_tls_fallback(
            admin, timeout_seconds, method, path, body, headers
        )
    except ConnectionRefusedError as error:
        raise AdminRequestError(_connection_refused_text(admin), is_transient=True) from error
    except (OSError, http.client.HTTPException) as error:
        message = f"{url} cannot be reached: {error}"
        if admin.tls_cert and isinstance(error, ssl.SSLCertVerificationError):
            message = (
                f"{admin.tls_cert} does not verify {url}: {error.verify_message}. {_RELOAD_HINT}"
            )
        raise AdminRequestError(message, is_transient=True) from error
    if status == 404 and path == _BACKUP_PATH and b'"detail"' in content:
        raise AdminRequestError(f"{url} {_BACKUP_UNSUPPORTED_MESSAGE}")
    if status >= 300:
        failure = _response_error(status, content)
        failure.is_transient = status >= 500
        raise failure
    try:
        return json.loads(content) if content else None
    except ValueError:  # a page of a proxy or of another program
        raise _response_error(status, content) from None


def _send_with_tls_fallback(
    admin: AdminAddress, timeout_seconds: float, *request: Any
) -> tuple[int, bytes]:
    """Send a request, and return the status and body. Raises OSError and HTTPException.

    The default local port may unexpectedly use TLS, as in a gateway's pod. The request is then
    retried over TLS without verification, because the certificate covers only the public names.
    """
    parts = urlsplit(admin.url)
    plain = connect(parts.netloc, parts.scheme, admin.tls_cert, timeout_seconds)
    try:
        return _send_request(plain, request)
    except ConnectionRefusedError, TimeoutError:
        raise
    except OSError, http.client.HTTPException:
        if admin.url != URL_DEFAULT:
            raise
        context = ssl._create_unverified_context()  # noqa: S323, SLF001
        secure = http.client.HTTPSConnection(parts.netloc, timeout=timeout_seconds, context=context)
        with suppress(ssl.SSLError):
            return _send_request(secure, request)
        raise


def _send_request(
    connection: http.client.HTTPConnection, request: tuple[Any, ...]
) -> tuple[int, bytes]:
    with closing(connection):
        connection.request(*request)
        response = connection.getresponse()
        return response.status, response.read()


def connect(
    address: str, scheme: str, tls_cert: str, timeout_seconds: float
) -> http.client.HTTPConnection:
    """Create a connection. With `tls_cert`, the server must present that certificate."""
    if scheme != "https":
        return http.client.HTTPConnection(address, timeout=timeout_seconds)
    try:
        # The host name is not checked, because the certificate is for the name that clients use.
        context = client_context(TlsFiles(tls_cert), pinned=bool(tls_cert))
    except UserFileError as error:
        raise AdminRequestError(f"the store's certificate {error}. {_RELOAD_HINT}") from None
    return http.client.HTTPSConnection(address, timeout=timeout_seconds, context=context)


def _connection_refused_text(admin: AdminAddress) -> str:
    if admin.store is not None and admin.store in find_running_stores():
        return (
            f"{admin.url} cannot be reached, and the store's run/{PORTS_NAME} in {admin.store} is "
            "damaged or missing: name its admin port with --url, or restart it"
        )
    if admin.store is not None:
        return (
            f"{admin.url} cannot be reached: the store in {admin.store} is not running; start it "
            "first, or name its admin port with --url"
        )
    return f"{admin.url} cannot be reached: nothing listens there; name the admin port with --url"


def _response_error(status: int, content: bytes) -> AdminRequestError:
    """Return the exception for a response that is an error, or is not from an admin port."""
    if content.startswith(b"<"):
        return AdminRequestError(
            f"no admin port answers there: --url names another port ({status})"
        )
    try:
        response = json.loads(content)
    except ValueError:
        response = {}
    match response:
        case {"detail": [*faults]}:  # omit the rejected values, which may be secrets
            return AdminRequestError(
                "; ".join(f"{fault['loc'][-1]}: {fault['msg']}" for fault in faults)
            )
        case {"code": code, "message": message} if "detail" not in response:
            return AdminRequestError(f"{code}: {message}", str(response.get("reason", "")))
    if status in (307, 404):
        return AdminRequestError(
            "nothing with that name exists, or the store runs an earlier release without this command"
        )
    return AdminRequestError(f"the admin port responded with status {status}")


def signature_timestamp() -> str:
    return format_sigv4_timestamp(SystemClock().now_ms() // 1000)
