"""The description of an S3 operation: the requests it matches, its permission and its handler."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from gateway.domain.imports import IMPORT_HEADER, ImportRequest, parse_import_header
from gateway.domain.notifications import EventCause
from gateway.domain.replication import REPLICA_HEADER, ReplicaVersionStamp, parse_replica_header
from gateway.s3.errors import invalid_argument
from gateway.s3.message import Principal, S3Request, S3Response

if TYPE_CHECKING:
    from gateway.context import Context


Handler = Callable[["Context", S3Request], Awaitable[S3Response]]


class ResourceKind(StrEnum):
    """The kind of resource that a request path addresses.

    This is a StrEnum because strings cache their hash, and the router hashes it for every request.
    """

    SERVICE = "service"
    BUCKET = "bucket"
    OBJECT = "object"


@dataclass(frozen=True, slots=True)
class RouteMatch:
    """The method, resource, query parameters and headers that select an operation.

    The entry "list-type=2" requires that value, "events=s3:*" requires a prefix, and "uploads"
    requires only presence. The match with the most requirements wins. A tie is an InvalidArgument
    error.
    """

    method: str
    resource: ResourceKind
    query: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    absent_headers: tuple[str, ...] = ()
    """Headers that a request must not have in order to match this route."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An entry in the registry of S3 operations.

    The pipeline attaches an authorizer (`gateway.access.authorization`) to the principal unless the caller
    is a root on its own bucket. Handlers read buckets and objects through `Context.metadata`, which
    calls the authorizer on what it has read.
    """

    name: str
    """S3's name for the operation, used as the label in logs and metrics."""
    match: RouteMatch
    permission: str
    """The policy action that the operation requires."""
    handle: Handler
    """Validates the request before it reads any metadata, does the work and builds the response.

    Work that outlives the handler must keep the principal, which is then removed from the request.
    """
    document_limit_bytes: int = 0
    """If positive, the whole body is read and verified before `handle` runs."""
    authorize_after_body: bool = False
    """Whether to read a signed request's body before authorization, so policies can test it."""
    length_required: bool = False
    """Whether a request without Content-Length is rejected."""
    body_checksums: bool = True
    """False if x-amz-checksum-* headers do not describe the body (CompleteMultipartUpload)."""
    authenticates_itself: bool = False
    """Whether the credentials are in the body (PostObject), so anonymous requests reach `handle`.

    The handler verifies them before acting, and sets the request's principal and key.
    """
    is_object_read: bool = False
    """Whether this is GetObject or HeadObject, which ignore the request body and often need not wait.

    Their handlers call `require_task` themselves. All other handlers are started in a task.
    """


def get_bucket_name(request: S3Request) -> str:
    """Return the bucket's name in a request that was routed to a bucket or an object."""
    assert request.bucket is not None
    return request.bucket


def get_object_key(request: S3Request) -> str:
    """Return the key in a request that was routed to an object."""
    assert request.key is not None
    return request.key


def get_principal(request: S3Request) -> Principal:
    """Return the request's principal, which is the anonymous principal for an unsigned request."""
    assert request.principal is not None
    return request.principal


def build_event_cause(request: S3Request, event: str) -> EventCause:
    """Describe the request's change for event notifications and replication.

    Raises InvalidArgument if the replica header or the import header is malformed.
    """
    principal = get_principal(request)
    identity = principal.user_id or principal.account_id
    replica, imported = None, None
    if IMPORT_HEADER in request.headers:
        imported = decode_import_request(request)
    elif REPLICA_HEADER in request.headers:
        replica = _decode_replica(request)
    return EventCause(
        event,
        identity,
        request.remote,
        request.request_id,
        replica,
        request.host_id,
        imported,
        principal.requester,
    )


def decode_import_request(request: S3Request) -> ImportRequest | None:
    """Decode the import header, or return None if there is none. Raises InvalidArgument."""
    header = request.headers.get(IMPORT_HEADER)
    if header is None:
        return None
    replica = _decode_replica(request) if REPLICA_HEADER in request.headers else None
    imported = parse_import_header(header, replica)
    if imported is None:
        raise invalid_argument(IMPORT_HEADER, header, "The import header is not valid.")
    return imported


def _decode_replica(request: S3Request) -> ReplicaVersionStamp:
    header = request.headers[REPLICA_HEADER]
    replica = parse_replica_header(header)
    if replica is None:
        raise invalid_argument(REPLICA_HEADER, header, "The replica's version is not valid.")
    return replica
