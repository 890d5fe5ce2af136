"""Attaches to a sandbox that already runs, as in a container. This works on any system."""

import contextlib
import re
import time
from collections.abc import Iterator, Mapping

from pytest_ostraka.controls import ControlClient, SandboxError, connect
from pytest_ostraka.sandbox import Sandbox
from pytest_ostraka.variables import build_client_variables

_KEY_VARIABLES = ("OSTRAKA_ROOT_ACCESS_KEY", "OSTRAKA_ROOT_SECRET_KEY")
_URL_PATTERN = re.compile(r"http://((?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::([0-9]{1,5}))?)/?", re.ASCII)
_CONNECT_ATTEMPTS = 30
_RETRY_SECONDS = 0.5


@contextlib.contextmanager
def attach_sandbox(
    url: str, environ: Mapping[str, str], *, has_other_workers: bool = False
) -> Iterator[Sandbox]:
    """Use a new account of a running sandbox during the block. Raises SandboxError."""
    address = _URL_PATTERN.fullmatch(url.strip())
    if address is None or int(address[2] or 0) > 65535:
        raise SandboxError("the sandbox's URL must have the form http://HOST:PORT")
    host, endpoint = address[1], f"http://{address[1]}"
    access_key, secret_key = (environ.get(name, "").strip() for name in _KEY_VARIABLES)
    advice = f"Set {' and '.join(_KEY_VARIABLES)} to the keys that the sandbox was started with"
    if not (access_key and secret_key):
        raise SandboxError(f"the keys for {endpoint} are missing. {advice}")
    if not _is_sandbox(host):
        raise SandboxError(
            f"{endpoint} is not a sandbox, so the tests will not use it. Give the S3 port of"
            " `ostraka sandbox`, version 0.4.0 or newer"
        )
    try:
        run = ControlClient(endpoint, access_key, secret_key, "us-east-1").call("attach")
    except SandboxError as error:
        raise SandboxError(f"cannot attach to {endpoint} ({error}). {advice}") from None
    settings = (endpoint, run["access_key"], run["secret_key"], run["region"])
    variables = build_client_variables(environ, *settings)
    with connect(host) as held:
        # This request gets no response. If the process is killed, the sandbox sees it close.
        held.request("GET", "/?sandbox=hold", headers={"x-ostraka-run": run["token"]})
        try:
            yield Sandbox(
                run | {"endpoint": endpoint, "admin_url": "", "environment": variables},
                suffix=f"-{run['id']}",
                has_other_workers=has_other_workers,
            )
        finally:
            ControlClient(*settings).call("detach")


def _is_sandbox(host: str) -> bool:
    """Identify a server with an unsigned GET, which cannot change any store.

    A container that is still starting refuses or closes connections, so those errors are retried.
    """
    attempts_left = _CONNECT_ATTEMPTS
    while True:
        try:
            with connect(host) as connection:
                connection.request("GET", "/?sandbox=identify")
                with connection.getresponse() as response:
                    return "x-ostraka-sandbox" in response.headers
        except SandboxError as error:
            attempts_left -= 1
            if not attempts_left or not isinstance(error.__cause__, ConnectionError):
                raise
        time.sleep(_RETRY_SECONDS)
