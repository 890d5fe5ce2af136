"""The keeper process of `serve`, which runs the background jobs and the admin port."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from ops.admin.api.probes import AdminApplication, LazyAdminApplication
from ops.admin.api.server import AdminPortServer
from ops.admin.backend.readiness import why_store_is_unready
from ops.admin.backend.traffic import WorkerTraffic
from ops.admin.bucket_history.store_default import DefaultRetentionOption
from ops.canary.canary import Canary
from ops.config.process_settings import ProcessSettings
from ops.keeper.jobs import BackgroundJobs
from ops.processes.audit import open_audit_log, reopen_on_sighup
from ops.runtime.process_metrics import ProcessMonitor
from ops.store.clients import connect
from ops.store.map_store import MapStore
from ops.store.requested_scheme import apply_scheme
from placement.runtime.cpu_pressure import CpuPressureMeter
from placement.runtime.supervised_tasks import run_until_first_ends
from placement.schemes import Scheme

UPLOAD_BUFFER_COUNT = 2


async def run_keeper(
    settings: ProcessSettings, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Run the background jobs and the admin port until `stop` is set."""
    clients = await connect(settings, buffers=UPLOAD_BUFFER_COUNT)
    if settings.scheme is not None:
        scheme = Scheme(*settings.scheme)
        await apply_scheme(
            MapStore(clients.metastore), scheme, less_redundancy=settings.less_redundancy
        )
    default_keep = DefaultRetentionOption(clients, settings.default_keep_seconds)
    await default_keep.start()
    duties = BackgroundJobs(
        clients, encryption=settings.encryption, cpu_pressure=CpuPressureMeter()
    )
    canary = Canary(clients, settings.encryption)
    watch = ProcessMonitor("keeper").start()
    traffic = WorkerTraffic(settings, clients)
    traffic.start()
    audit_log = open_audit_log(settings, clients)
    reopen_on_sighup(audit_log)
    started_at = clients.clock.monotonic()

    def build_admin_api() -> AdminApplication:
        from ops.admin.api.app import build_admin_app
        from ops.admin.api.routing import BackendReadinessGate
        from ops.admin.backend.backend import AdminBackend
        from ops.admin.backend.serve import ServeDeployment

        deployment = ServeDeployment(settings, clients, duties, started_at)
        gate = BackendReadinessGate()
        gate.backend = AdminBackend(settings, clients, deployment, watch, canary.result, traffic)
        return build_admin_app(gate, lambda: audit_log)

    port = AdminPortServer(
        socket.socket(fileno=settings.admin_fd),
        LazyAdminApplication(partial(why_store_is_unready, clients), build_admin_api),
        settings.tls_cert,
        settings.tls_key,
        settings.trusted_proxies,
    )
    canary.start()
    try:
        await port.start()
        ready()
        await run_until_first_ends(port.serve_until(stop), duties.sole_keeper.run())
    finally:
        watch.stop()
        default_keep.stop()
        await canary.close()  # before the last changes are copied to the drives
        if stop.is_set():
            await duties.last_seen.finish()
            await duties.snapshot.finish()
        await port.stop()
        if audit_log is not None:
            await audit_log.lines.close()
        await traffic.close()
        await duties.close()
        await duties.sole_keeper.close()
        await clients.close()
