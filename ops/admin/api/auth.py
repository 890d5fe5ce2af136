"""Authenticates requests to the admin API, which root must sign with SigV4."""

import hashlib
import hmac
from collections.abc import Awaitable, Callable

from fastapi import Request

from gateway.metadata.identities.accounts import Identity
from gateway.s3.addressing import parse_query
from gateway.s3.authentication import parse_unverified_signature
from gateway.s3.errors import S3Error
from gateway.s3.message import S3Request
from gateway.s3.payload import BytesBody
from ops.admin.errors import AdminError
from placement.runtime.clock import Clock

REGION = "us-east-1"
"""The region in the admin API's signatures, whichever region the store serves."""
BODY_BYTES_MAX = 1 << 16
FindIdentity = Callable[[str], Awaitable[Identity | None]]


async def authenticate(request: Request, find_identity: FindIdentity, clock: Clock) -> str:
    """Verify root's signature without reading the body, and return the body's signed SHA-256.

    Record root's ARN in the request's state, for the audit log. Raises AdminError.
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
        identity = await find_identity(claim.access_key)
        if identity is None:
            raise AdminError(
                403, "InvalidAccessKeyId", "The access key is not known.", "unknown_access_key"
            )
        verified = claim.verify(identity.secret, clock.machine_ns() / 1e9)
    except S3Error as error:
        raise AdminError(403, error.code.code, error.message, "invalid_signature") from error
    if not identity.principal.is_root:
        raise AdminError(403, "AccessDenied", "Only root may administer the store.", "not_root")
    request.state.requester = identity.principal.arn
    return verified.content_sha256


async def read_body(request: Request) -> bytes:
    """Read a request's body. Raises AdminError as soon as it exceeds `BODY_BYTES_MAX`."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            message = f"The request body is larger than {BODY_BYTES_MAX} bytes."
            raise AdminError(413, "EntityTooLarge", message, "body_too_large", most=BODY_BYTES_MAX)
    request._body = body  # noqa: SLF001 - Starlette's cache, from which FastAPI reads the body
    return body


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
