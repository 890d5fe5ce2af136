"""Looks up the account root, user or session that an access key belongs to."""

from gateway.metadata.identities.accounts import Identity
from gateway.metadata.store import Metadata
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request


def get_session_token(request: S3Request) -> str | None:
    """Return the session token from the request's headers or query string, if there is one."""
    token = request.headers.get("x-amz-security-token")
    if token is None and request.query:
        query = request.query
        token = query.get("X-Amz-Security-Token") or query.get("x-amz-security-token")
    return token


async def look_up_identity(metadata: Metadata, access_key: str, token: str | None) -> Identity:
    """Return the principal and secret key for an access key and optional session token.

    Raises S3Error (InvalidAccessKeyId, InvalidToken), SessionExpired, or a metadata store error.
    """
    if token is None:
        identity = await metadata.identity(access_key)
        if identity is None:
            raise S3Error(ErrorCode.INVALID_ACCESS_KEY_ID, details={"AWSAccessKeyId": access_key})
        return identity
    identity = await metadata.accounts.session_identity(access_key, token)
    if identity is None:
        raise S3Error(ErrorCode.INVALID_TOKEN)
    return identity


async def is_identity_unchanged(
    metadata: Metadata, principal: Principal | None, token: str | None
) -> bool:
    """Return whether a caller still has the same rights. Raises the errors of `look_up_identity`."""
    if principal is None:
        return True
    current, _ = await look_up_identity(metadata, principal.access_key, token)
    return current == principal
