"""The audit log: JSON lines that record who did what to which bucket, object or identity.

They go to a file or a webhook. See ops/docs/audit-log.md for the format.
"""

import asyncio
import json
import logging
from collections import deque
from itertools import islice
from typing import Any, Final, Protocol

from gateway.http.message import HttpRequest
from gateway.http_client.webhook import DeliveryFailed, Webhook, WebhookClient
from gateway.s3.message import ObjectAccessLogRecord
from placement.runtime.clock import Clock

WAITING_BYTES_MAX: Final = 8 << 20
"""Limit on the lines queued for a webhook. Further lines are dropped and counted."""
MESSAGE_LINES_MAX: Final = 500
_BATCH_DELAY_SECONDS: Final = 0.5
_RETRY_DELAY_SECONDS_MAX: Final = 30.0
_CLOSE_TIMEOUT_SECONDS: Final = 5.0
_TEXT_CHARACTERS_MAX: Final = 2048
_UNAUTHENTICATED_CODES: Final = frozenset(
    {
        "AuthorizationHeaderMalformed",
        "ExpiredToken",
        "InvalidAccessKeyId",
        "InvalidClientTokenId",
        "InvalidToken",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
    }
)
"""Error codes that mean the request did not prove possession of its access key."""
IDENTITY_PARAMETERS: Final = (
    "UserName",
    "RoleName",
    "GroupName",
    "PolicyArn",
    "PolicyName",
    "AccessKeyId",
    "LDAPUsername",
)
"""The parameters of IAM actions that name identities. None of them is secret."""

log = logging.getLogger("ostraka.audit")


class LineSink(Protocol):
    """A destination for audit log lines: an `AccessLog` or a `WebhookSink`."""

    lost_total: int

    def write_line(self, line: str) -> None:
        """Queue a line that ends with a newline, without blocking. Call this on the event loop."""
        ...

    async def close(self) -> None:
        """Write the remaining lines, waiting at most a few seconds."""
        ...


class ActionParameters(Protocol):
    """The parameters of an IAM action."""

    def get(self, name: str, /) -> str | None:
        """Return a parameter's value, or None if it is absent."""
        ...


def format_action_identities(fields: ActionParameters) -> str:
    """Return the identities that an IAM action refers to, as space-separated `name=value` pairs."""
    return " ".join(
        f"{name}={value}" for name in IDENTITY_PARAMETERS if (value := fields.get(name))
    )


def format_audit_line(
    *,
    at_ns: int,
    source: str,
    remote: str,
    requester: str,
    access_key: str,
    operation: str,
    identity: str,
    status: int,
    request_id: str = "",
    bucket: str = "",
    key: str = "",
    error_code: str = "",
    user_agent: str = "",
    person: str = "",
) -> str:
    """Format an audit event as one line of ASCII JSON, which prevents log injection."""
    fields: dict[str, Any] = {
        "time": round(at_ns / 1e9, 3),
        "source": source,
        "request_id": request_id,
        "remote": remote,
        "requester": requester,
        "person": person,
        "access_key": access_key[:_TEXT_CHARACTERS_MAX],
        "operation": operation,
        "bucket": bucket[:_TEXT_CHARACTERS_MAX],
        "key": key[:_TEXT_CHARACTERS_MAX],
        "identity": identity[:_TEXT_CHARACTERS_MAX],
        "status": status,
        "error_code": error_code,
        "user_agent": user_agent[:_TEXT_CHARACTERS_MAX],
    }
    return json.dumps({name: value for name, value in fields.items() if value != ""}) + "\n"


class AuditLog:
    """Writes audit events."""

    def __init__(self, lines: LineSink, clock: Clock) -> None:
        self.lines = lines
        self._clock = clock

    @property
    def lost_total(self) -> int:
        """The number of lines that were dropped."""
        return self.lines.lost_total

    def write(self, request: HttpRequest) -> None:
        """Log a finished S3 request. A multi-object delete gets an additional line per key."""
        self._write(request)
        for access in request.deletes:
            self._write(request, access)

    def _write(self, request: HttpRequest, access: ObjectAccessLogRecord | None = None) -> None:
        principal = None if request.error_code in _UNAUTHENTICATED_CODES else request.principal
        self.lines.write_line(
            format_audit_line(
                at_ns=self._clock.now_ns(),
                source="s3",
                request_id=request.request_id,
                remote=request.remote,
                requester=principal.arn if principal and request.access_key else "",
                person=principal.provenance.person if principal else "",
                access_key=request.access_key,
                operation=request.operation,
                bucket=request.bucket,
                key=request.key if access is None else access.key,
                identity=request.identity,
                status=request.status if access is None else access.status,
                error_code=request.error_code if access is None else access.error_code,
                user_agent=request.headers.get("user-agent", ""),
            )
        )

    def log_admin_request(
        self,
        *,
        remote: str,
        requester: str,
        access_key: str,
        operation: str,
        identity: str,
        status: int,
    ) -> None:
        """Log a request to the admin port."""
        self.lines.write_line(
            format_audit_line(
                at_ns=self._clock.now_ns(),
                source="admin",
                remote=remote,
                requester=requester,
                access_key=access_key,
                operation=operation,
                identity=identity,
                status=status,
            )
        )


class WebhookSink:
    """Posts audit log lines to a webhook in ordered batches, retrying until accepted."""

    def __init__(self, webhook: Webhook, clock: Clock) -> None:
        self.lost_total = 0
        self._webhook = webhook
        self._clock = clock
        self._webhooks = WebhookClient()
        self._waiting: deque[str] = deque()
        self._waiting_bytes = 0
        self._sending: asyncio.Task[None] | None = None
        self._pause: asyncio.Future[None] | None = None
        self._closing = False

    def write_line(self, line: str) -> None:
        if self._closing or self._waiting_bytes + len(line) > WAITING_BYTES_MAX:
            self.lost_total += 1
            return
        self._waiting.append(line)
        self._waiting_bytes += len(line)
        if self._sending is None or self._sending.done():
            self._sending = asyncio.get_running_loop().create_task(self._send_batches())

    async def close(self) -> None:
        self._closing = True
        if self._pause is not None:
            self._pause.cancel()  # Retry immediately, because this is the last chance.
        if self._sending is not None:
            _, late = await asyncio.wait({self._sending}, timeout=_CLOSE_TIMEOUT_SECONDS)
            for task in late:
                task.cancel()
        if self._waiting:
            self.lost_total += len(self._waiting)
            log.warning("audit log: %d lines were not delivered", len(self._waiting))
        self._webhooks.close()

    async def _send_batches(self) -> None:
        pause = _BATCH_DELAY_SECONDS
        await self._sleep(_BATCH_DELAY_SECONDS)
        while self._waiting:
            batch = list(islice(self._waiting, MESSAGE_LINES_MAX))
            try:
                await self._webhooks.post(self._webhook, "".join(batch).encode())
            except DeliveryFailed as error:
                if pause == _BATCH_DELAY_SECONDS:
                    log.warning("cannot deliver the audit log to the webhook (retrying): %s", error)
                pause = min(pause * 2, _RETRY_DELAY_SECONDS_MAX)
                await self._sleep(pause)
                continue
            pause = _BATCH_DELAY_SECONDS
            for line in batch:
                self._waiting.popleft()
                self._waiting_bytes -= len(line)

    async def _sleep(self, seconds: float) -> None:
        """Sleep for `seconds` or until `close` is called. After that, sleep only briefly."""
        if self._closing:
            seconds = min(seconds, _BATCH_DELAY_SECONDS)
        self._pause = asyncio.ensure_future(self._clock.sleep(seconds))
        try:
            await asyncio.wait({self._pause})
        finally:
            self._pause.cancel()
