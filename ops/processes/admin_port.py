"""Opens the admin API of a cluster's gateway and of a cluster's keeper."""

import contextlib
import socket
from functools import partial

from gateway.http.audit_log import AuditLog
from ops.admin.api.app import build_admin_app
from ops.admin.api.root_keys import RootKeyCache
from ops.admin.api.routing import BackendReadinessGate
from ops.admin.api.server import AdminPortServer
from ops.admin.backend.backend import AdminBackend
from ops.admin.backend.cluster import ClusterDeployment
from ops.canary.canary import Canary
from ops.config.process_settings import ProcessSettings
from ops.processes.audit import open_audit_log, reopen_on_sighup
from ops.runtime.process_metrics import ProcessMonitor
from ops.store.clients import Clients
from placement.membership.certificate_reports import publish_certificates
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task


class AdminApiPort(AdminPortServer):
    """Serves the admin API with root's authentication, TLS, trusted proxies and the audit log.

    Health checks work from the start. Signed requests get 503 until `admit` is called.
    """

    def __init__(self, settings: ProcessSettings, listener: socket.socket, service: str) -> None:
        """`service` names this gateway or keeper in status and metrics."""
        self._service = service
        self._settings = settings
        self._watch = ProcessMonitor(settings.role).start()
        self._resources = contextlib.AsyncExitStack()
        self.gate = BackendReadinessGate()
        self._audit_log: AuditLog | None = None
        super().__init__(
            listener,
            build_admin_app(self.gate, lambda: self._audit_log),
            settings.tls_cert,
            settings.tls_key,
            settings.trusted_proxies,
        )

    def admit(self, clients: Clients) -> None:
        """Open the audit log and accept signed requests. `stop` closes `clients`.

        Without workers, the periodic self-test starts when its result is first requested.
        """
        settings, on_stop = self._settings, self._resources.push_async_callback
        on_stop(clients.close)
        canary = Canary(clients, settings.encryption)
        on_stop(canary.close)
        deployment = ClusterDeployment(clients)
        backend = AdminBackend(
            settings,
            clients,
            deployment,
            self._watch,
            canary.start_and_report,
            service=self._service,
        )
        on_stop(backend.close)
        publish = partial(
            publish_certificates,
            clients.membership,
            self._service,
            clients.clock,
            backend.check_certificates,
        )
        on_stop(cancel_and_wait, start_restarting_task(publish, clients.clock, "certificates"))
        if settings.workers:
            canary.start()
            backend.traffic.start()
        self._audit_log = open_audit_log(settings, clients)
        if self._audit_log is not None:
            on_stop(self._audit_log.lines.close)
        reopen_on_sighup(self._audit_log)
        if (settings.cluster and settings.cluster.database) or not clients.uses_single_metastore:
            self.gate.root_keys = RootKeyCache(clients)
            on_stop(self.gate.root_keys.close)
        self.gate.backend = backend

    async def stop(self) -> None:
        self._watch.stop()
        await super().stop()
        await self._resources.aclose()
