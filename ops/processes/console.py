"""The web console's child process under `ostraka serve`."""

import asyncio
import socket
from collections.abc import Callable

from ops.config.process_settings import ProcessSettings
from ops.console.store import StoreEndpoints
from ops.processes.console_command import serve_console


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
        settings.cluster_key,  # a stable key, so that sessions survive a restart
        socket.socket(fileno=settings.console_fd),
        (settings.tls_cert, settings.tls_key),
        stop,
        ready,
        settings.sign_in,
    )
