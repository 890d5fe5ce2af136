"""`python -m ops.processes.liveness [PORT | --ready | --wait]`: exits with 0 if the store is live.

This is the container image's health check, which knows neither the store's ports nor whether they
use TLS. PORT names the admin port. With `--ready`, reads and writes must work. `--wait` repeats
that check until it passes.
"""

import http.client
import ssl
import sys
import time
from contextlib import closing
from typing import Final
from urllib.parse import urlsplit

from ops.store.running_store import find_running_stores, read_ports

HOST: Final = "127.0.0.1"
TIMEOUT_SECONDS: Final = 4.0
_RETRY_SECONDS: Final = 0.25
_LIVE_PATH: Final = "/health/live"
_READY_PATH: Final = "/minio/health/cluster"


def check_store(*, must_be_ready: bool) -> bool:
    """Check the only `serve` store that runs here, or else the default port."""
    host, port = HOST, 9000 if must_be_ready else 9001
    stores = find_running_stores()
    if len(stores) == 1 and (urls := read_ports(stores[0])):
        url = urlsplit(urls.s3_url if must_be_ready else urls.admin_url)
        host, port = url.hostname or host, url.port or port
    return is_live(port, host, _READY_PATH if must_be_ready else _LIVE_PATH)


def wait_until_ready() -> None:
    """Return once the local store serves reads and writes. Like `mc ready`, never give up."""
    if not check_store(must_be_ready=True):
        sys.stderr.write("Waiting for the store in this container\n")
        while not check_store(must_be_ready=True):
            time.sleep(_RETRY_SECONDS)
    sys.stdout.write("The cluster is ready\n")


def is_live(port: int, host: str = HOST, path: str = _LIVE_PATH) -> bool:
    """Return whether a port passes a health check, over HTTP or else over HTTPS.

    After a timeout or a refused connection, HTTPS is not tried.
    """
    # The certificate is not verified: it names the public host, and the request has no secrets.
    context = ssl._create_unverified_context()  # noqa: S323, SLF001
    for connection in (
        http.client.HTTPConnection(host, port, timeout=TIMEOUT_SECONDS),
        http.client.HTTPSConnection(host, port, timeout=TIMEOUT_SECONDS, context=context),
    ):
        with closing(connection):
            try:
                connection.request("GET", path)
                status = connection.getresponse().status
            except TimeoutError, ConnectionRefusedError:
                return False
            except OSError, http.client.HTTPException:
                continue
            if status == http.HTTPStatus.OK:
                return True
    return False


if __name__ == "__main__":
    argument = sys.argv[1] if sys.argv[1:] else ""
    if argument == "--wait":
        wait_until_ready()
        sys.exit()
    if argument.isdigit():
        sys.exit(not is_live(int(argument)))
    sys.exit(not check_store(must_be_ready=argument == "--ready"))
