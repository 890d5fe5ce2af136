"""The admin process of `ostraka gateway`: health, metrics and the admin API."""

import asyncio
import signal
import socket
from collections.abc import Callable

from ops.admin.bucket_history.store_default import DefaultRetentionOption
from ops.config.process_settings import ProcessSettings
from ops.processes.admin_port import AdminApiPort
from ops.store.clients import connect
from placement.rpc.handshake import format_address
from placement.runtime.supervised_tasks import run_until_first_ends

UPLOAD_BUFFER_COUNT = 1


async def run_gateway_admin(
    settings: ProcessSettings, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Run a gateway's admin port, which reports "not ready" until the cluster is reachable."""
    listener = socket.socket(fileno=settings.admin_fd)
    host, number = listener.getsockname()[:2]
    # Several gateways on one machine may differ only in their address.
    address = format_address(host, number)
    port = AdminApiPort(settings, listener, f"gateway {socket.gethostname()} {address}")
    # SIGUSR1 makes the readiness check fail, so load balancers stop routing before workers drain.
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, port.gate.leave)
    await port.start()
    ready()

    async def connect_and_admit() -> None:
        clients = await connect(settings, buffers=UPLOAD_BUFFER_COUNT)
        clients.topology.on_format_too_new = stop.set
        default_keep = DefaultRetentionOption(clients, settings.default_keep_seconds)
        try:
            await default_keep.start()
            port.admit(clients)
            await stop.wait()
        finally:
            default_keep.stop()

    try:
        await run_until_first_ends(port.serve_until(stop), connect_and_admit())
    finally:
        await port.stop()
