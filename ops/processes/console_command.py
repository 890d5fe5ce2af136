"""Runs the web console, for `ostraka console` and for `ostraka serve`."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ops.admin.api.server import AdminPortServer
from ops.config.errors import ConfigError, build_listen_error
from ops.config.gateway import local_client_url
from ops.config.ip_families import listens_on_both_families
from ops.config.process_settings import ProcessSettings
from ops.config.sign_in_settings import SignInSettings
from ops.console.app import Console
from ops.console.session import SessionCookies
from ops.console.sign_in import OidcSignInFlow
from ops.console.standby import StandbyProbe
from ops.console.store import StoreEndpoints
from ops.processes.output import print_status
from ops.processes.startup import STOP_SIGNALS, run_process
from ops.store.key_file import reread_cluster_key
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.user_files import UserFileError, read_key_file

KEY_SIZE_BYTES = 32


def run_console_command(
    place: StoreEndpoints,
    bind: str,
    port: int,
    certificate: tuple[str, str],
    session_key_file: Path | None,
    sign_in: SignInSettings | None,
) -> None:
    """Run the console in the foreground until SIGINT or SIGTERM. Raises ConfigError."""
    key = SystemRandomness().token(KEY_SIZE_BYTES)
    if session_key_file is not None:
        key = _read_session_key(session_key_file)
    is_dual_stack = listens_on_both_families(bind)
    host = "::" if is_dual_stack else bind
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family, dualstack_ipv6=is_dual_stack)
    except OSError as error:
        raise build_listen_error(bind, port, "--port", error) from error
    address = local_client_url(bind, listener.getsockname()[1], secure=bool(certificate[0]))

    async def main(stop: asyncio.Event, ready: Callable[[], None]) -> None:
        def announce() -> None:
            ready()
            print_status(f"ready {address}")

        await serve_console(place, key, listener, certificate, stop, announce, sign_in)

    run_process(main, STOP_SIGNALS)


async def run_console(
    settings: ProcessSettings, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Serve the web console until `stop` is set."""
    place = StoreEndpoints(
        settings.endpoint,
        settings.admin_url,
        settings.region,
        public_endpoint=settings.public_endpoint,
        pinned_certificate=settings.tls_cert,
    )
    await serve_console(
        place,
        # A stored key, so that sessions survive a restart.
        partial(reread_cluster_key, settings.cluster_key_file, settings.cluster_key),
        socket.socket(fileno=settings.console_fd),
        (settings.tls_cert, settings.tls_key),
        stop,
        ready,
        settings.sign_in,
    )


async def serve_console(
    place: StoreEndpoints,
    key: bytes | Callable[[], bytes],
    listener: socket.socket,
    certificate: tuple[str, str],
    stop: asyncio.Event,
    ready: Callable[[], None],
    sign_in: SignInSettings | None = None,
) -> None:
    """Serve the console on `listener` until `stop` is set.

    `key` encrypts the session cookies. `certificate` holds the paths of the TLS certificate and its
    key, or empty strings for plain HTTP. `sign_in` is the optional OpenID Connect provider.
    """
    clock, randomness = SystemClock(), SystemRandomness()
    sessions = SessionCookies(key, clock, randomness)
    provider = None if sign_in is None else OidcSignInFlow(sign_in, place, randomness)
    console = Console(place, sessions, clock, provider, StandbyProbe(place, clock))
    port = AdminPortServer(listener, console.create_app(), *certificate)
    await port.start()
    ready()
    await port.serve_until(stop)
    await port.stop()


def _read_session_key(path: Path) -> bytes:
    try:
        return read_key_file(path, KEY_SIZE_BYTES)
    except UserFileError as error:
        raise ConfigError(f"--session-key-file {path}: {error.reason}") from error
