"""`python -m ops.processes.liveness PORT`: exits with 0 if the local admin port reports a live
process.

This is the container image's health check, which does not know whether the port uses TLS.
"""

import http.client
import ssl
import sys
from contextlib import closing
from typing import Final

HOST: Final = "127.0.0.1"
TIMEOUT_SECONDS: Final = 4.0
_PATH: Final = "/health/live"


def is_live(port: int) -> bool:
    """Return whether the admin port passes its liveness check, over HTTP or else over HTTPS.

    After a timeout or a refused connection, HTTPS is not tried.
    """
    # The certificate is not verified: it names the public host, and the request has no secrets.
    context = ssl._create_unverified_context()  # noqa: S323, SLF001
    for connection in (
        http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_SECONDS),
        http.client.HTTPSConnection(HOST, port, timeout=TIMEOUT_SECONDS, context=context),
    ):
        with closing(connection):
            try:
                connection.request("GET", _PATH)
                status = connection.getresponse().status
            except (TimeoutError, ConnectionRefusedError):
                return False
            except (OSError, http.client.HTTPException):
                continue
            if status == http.HTTPStatus.OK:
                return True
    return False


if __name__ == "__main__":
    sys.exit(not is_live(int(sys.argv[1])))
