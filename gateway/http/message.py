"""The HTTP request type, and the interface between the HTTP layer and the application."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

import msgspec

from gateway.http.admission import AdmissionControl
from gateway.s3.message import ObjectAccessLogRecord, Principal, S3Response


class BodyTooLargeError(Exception):
    """A request body exceeds the size limit that its reader specified."""


class RawBody(Protocol):
    """A request body after HTTP framing is removed but before aws-chunked decoding.

    Reads raise `ClientDisconnected` once the client has disconnected, timed out or broken the
    framing. The protocol has then already responded and discards the application's response. Only
    one task may read at a time.
    """

    size_bytes: int | None
    """The Content-Length: 0 if there is no body, and None if it is chunked."""

    @property
    def is_paced(self) -> bool: ...

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the body's end.

        The socket may write into the buffer until this call returns or is cancelled.
        """
        ...

    async def read_all(self, limit_bytes: int) -> bytes:
        """Read the rest of the body. Raise BodyTooLargeError if it exceeds `limit_bytes`."""
        ...

    def take_if_received(self) -> bytes | None:
        """Take the rest of the body if it has been fully received, otherwise return None."""
        ...


class ClientConnection(Protocol):
    """The connection on which a request arrived."""

    def has_client_closed(self) -> bool:
        """Return whether the client has closed its side, even if data before that is unread."""
        ...


class HttpRequest(msgspec.Struct, eq=False):
    """An HTTP request, with the fields that are filled in for its access log line and metrics.

    `target` is the raw path and query. `headers` has lowercase names and Latin-1 values, which
    preserves every byte; repeated headers are joined with ",". `remote` is the client's IP address,
    or "" on a Unix socket. `request_id` and `host_id` are sent as x-amz-request-id and x-amz-id-2
    and appear in error documents. `tls_version` is a string such as "1.2", or "" without TLS.
    """

    method: str
    target: bytes
    headers: dict[str, str]
    body: RawBody
    secure: bool
    remote: str
    received_monotonic: float
    request_id: str
    host_id: str = ""
    tls_version: str = ""
    prefers_stream: bool = False
    """Whether to stream the response to save memory, because many clients are reading slowly."""
    admission: AdmissionControl | None = None
    connection: ClientConnection | None = None
    # Set by `gateway.tenants`, which defines the types.
    tenant: Any = None
    throttle: Any = None
    end_turn: Callable[[HttpRequest], None] | None = None
    is_rate_limited: bool = False
    # Set by the application for the logs.
    operation: str = ""
    bucket: str = ""
    key: str = ""
    access_key: str = ""
    principal: Principal | None = None
    """The caller, once its signature is verified."""
    identity: str = ""
    """The identities that an IAM action referred to."""
    error_code: str = ""
    had_internal_error: bool = False
    had_unreadable_data: bool = False
    """Whether the request needed data that could not be read."""
    deletes: Sequence[ObjectAccessLogRecord] = ()
    # Set by the protocol before `FinishedCallback` is called. Status 0 means that no response was sent.
    status: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    first_byte_seconds: float = 0.0
    total_seconds: float = 0.0


Application = Callable[[HttpRequest], Awaitable[S3Response]]
"""The request handler. It starts without a task (see `placement.runtime.stages`).

Errors must be returned as responses. Any exception except `ClientDisconnected` is logged as a bug
and results in a 500.
"""

FinishedCallback = Callable[[HttpRequest], None]
"""A callback that runs once when any request has ended, even a rejected or aborted one."""

OverloadHandler = Callable[[HttpRequest], S3Response]
"""A function that builds the response to a request rejected by admission control."""
