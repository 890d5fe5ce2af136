"""Authenticates requests to the admin API, which must be signed with SigV4."""

import hashlib
import hmac
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from fastapi import Request
from starlette.types import Message

from gateway.metadata.errors import SessionExpired
from gateway.metadata.identities.accounts import Identity
from gateway.metadata.identities.admin_grants import AdminRights, read_admin_grants
from gateway.metadata.store import Metadata
from gateway.s3.addressing import parse_query
from gateway.s3.authentication import parse_unverified_signature
from gateway.s3.errors import S3Error
from gateway.s3.message import Principal, S3Request
from gateway.s3.payload import BytesBody
from ops.admin.errors import AdminError
from placement.runtime.clock import Clock

REGION = "us-east-1"
"""The region in the admin API's signatures, whichever region the store serves."""
BODY_BYTES_MAX = 1 << 16
FindIdentity = Callable[[str], Awaitable[Identity | None]]


class AdminCaller(NamedTuple):
    """Root, an administrator or an observer. `name` is the one in the audit log."""

    principal: Principal
    rights: AdminRights
    name: str


async def authenticate(
    request: Request, metadata: Metadata, clock: Clock, find_identity: FindIdentity | None = None
) -> tuple[AdminCaller, str]:
    """Verify the signature without reading the body. Return the caller and the signed SHA-256.

    `find_identity` replaces the metadata's lookup of access keys. Raises AdminError.
    """
    method, raw_query = request.method, request.scope["query_string"]
    raw_path = request.scope.get("raw_path") or request.url.path.encode()
    headers = {name.lower(): value for name, value in request.headers.items()}
    s3_request = S3Request(
        method=method,
        bucket=None,
        key=None,
        query=_parse_query(raw_query),
        headers=headers,
        raw_path=raw_path,
        raw_query=raw_query,
        body=BytesBody(b""),  # type: ignore[arg-type]
        request_id="",
    )
    try:
        claim = parse_unverified_signature(s3_request, region=REGION)
        if (
            claim is None or "authorization" not in headers
        ):  # a presigned URL leaves the body unsigned
            raise AdminError(403, "AccessDenied", "The request must be signed.", "unsigned")
        if token := headers.get("x-amz-security-token"):
            identity = await metadata.accounts.session_identity(claim.access_key, token)
        else:
            identity = await (find_identity or metadata.identity)(claim.access_key)
        if identity is None:
            raise AdminError(
                403, "InvalidAccessKeyId", "The access key is not known.", "unknown_access_key"
            )
        verified = claim.verify(identity.secret, clock.machine_ns() / 1e9)
    except S3Error as error:
        raise AdminError(403, error.code.code, error.message, "invalid_signature") from error
    except SessionExpired as error:
        message = "The session has expired. Sign in again."
        raise AdminError(403, "ExpiredToken", message, "session_expired") from error
    metadata.key_uses.note(identity.principal, "admin")
    return await _identify_caller(metadata, identity.principal), verified.content_sha256


async def _identify_caller(metadata: Metadata, principal: Principal) -> AdminCaller:
    if principal.is_root:  # root's requests must work without the metadata store
        return AdminCaller(principal, AdminRights.ADMINISTRATOR, principal.arn)
    rights = (await read_admin_grants(metadata.metastore)).rights_of(principal)
    if rights is None:
        message = (
            "Only root may administer the store, and named administrators with unrestricted"
            " credentials that were issued after `ostraka admin administrator add`."
        )
        raise AdminError(403, "AccessDenied", message, "not_root")
    return AdminCaller(principal, rights, principal.provenance.person or principal.arn)


async def read_body(request: Request, limit_bytes: int) -> bytes:
    """Read a request's body. Raises AdminError as soon as it exceeds the limit."""
    received = bytearray()
    async for chunk in request.stream():
        received += chunk
        if len(received) > limit_bytes:
            message = f"The request body is larger than {limit_bytes} bytes."
            raise AdminError(413, "EntityTooLarge", message, "body_too_large", most=limit_bytes)
    return bytes(received)


def replay_body(request: Request, body: bytes) -> Request:
    """Return a request with the same state, from which the consumed body can be read again."""
    pending: list[Message] = [{"type": "http.request", "body": body}]

    async def receive() -> Message:
        return pending.pop() if pending else await request.receive()

    return Request(request.scope, receive)


def require_signed_body(signed_sha256: str, body: bytes) -> None:
    computed = hashlib.sha256(body).hexdigest()
    if not hmac.compare_digest(signed_sha256.lower().encode(), computed.encode()):
        raise AdminError(
            403,
            "XAmzContentSHA256Mismatch",
            "The body does not match its signed hash.",
            "body_hash_mismatch",
        )


def _parse_query(raw_query: bytes) -> dict[str, str]:
    try:
        return parse_query(raw_query)
    except S3Error as error:
        raise AdminError(400, error.code.code, error.message, "invalid_query") from error
