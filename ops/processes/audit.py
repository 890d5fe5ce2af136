"""Opens the audit log of a process that serves requests."""

import asyncio
import signal
from pathlib import Path

from gateway.http.access_log import AccessLog
from gateway.http.audit_log import AuditLog, WebhookSink
from gateway.http_client.webhook import Webhook
from ops.config.gateway import is_webhook
from ops.config.process_settings import ProcessSettings
from ops.store.clients import Clients


def open_audit_log(settings: ProcessSettings, clients: Clients) -> AuditLog | None:
    destination = settings.audit_log
    if not destination:
        return None

    if is_webhook(destination):
        webhook = Webhook(destination, settings.audit_authorization)
        return AuditLog(WebhookSink(webhook, clients.clock), clients.clock)
    path = None if destination == "-" else Path(destination)
    return AuditLog(AccessLog(path, clock=clients.clock), clients.clock)


def reopen_on_sighup(*logs: AccessLog | AuditLog | None) -> None:
    """Reopen the logs that are files on every SIGHUP, for log rotation."""
    lines = [log.lines if isinstance(log, AuditLog) else log for log in logs]
    files = [one for one in lines if isinstance(one, AccessLog)]

    def reopen() -> None:
        for file in files:
            file.reopen()

    if files:
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reopen)
