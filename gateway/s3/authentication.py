"""Detects how a request is signed: SigV4, SigV2 or not at all, in headers or in the query."""

from typing import Final

from gateway.s3 import sigv2, sigv4
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request

SignatureClaim = sigv4.UnverifiedSigV4Signature | sigv2.UnverifiedSigV2Signature

TEMPORARY_KEY_PREFIX: Final = "ASIA"
"""The prefix of temporary access keys."""

_MULTIPLE_MECHANISMS_MESSAGE: Final = (
    "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query "
    "string parameter or the Authorization header should be specified"
)


def parse_unverified_signature(request: S3Request, *, region: str | None) -> SignatureClaim | None:
    """Parse the request's signature without verifying it. Return None if the request is anonymous.

    The caller looks up the secret for `claim.access_key` (InvalidAccessKeyId if there is none) and
    then calls `claim.verify(secret, now)`, which returns a `VerifiedSignature`.
    """
    authorization = request.headers.get("authorization")
    query = request.query
    in_query = bool(query) and (
        "X-Amz-Algorithm" in query
        or "X-Amz-Signature" in query
        or "AWSAccessKeyId" in query
        or "Signature" in query
    )
    if not authorization:
        return _parse_presigned_signature(request, region) if in_query else None
    if in_query:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, _MULTIPLE_MECHANISMS_MESSAGE)
    if authorization.startswith(sigv4.ALGORITHM):
        claim: SignatureClaim = sigv4.parse_header(request, region)
    elif authorization.startswith(sigv2.SCHEME):
        claim = sigv2.parse_header(request)
    elif authorization.startswith("AWS4-"):
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED, "This signature algorithm is not implemented by this server."
        )
    else:
        # Do not echo the value, which may be a password for another scheme.
        raise S3Error(
            ErrorCode.INVALID_ARGUMENT,
            "Unsupported Authorization Type",
            details={"ArgumentName": "Authorization"},
        )
    if "x-amz-security-token" in request.headers:
        require_temporary_key(claim.access_key)
    return claim


def _parse_presigned_signature(request: S3Request, region: str | None) -> SignatureClaim:
    query = request.query
    if "X-Amz-Algorithm" in query:
        if "AWSAccessKeyId" in query or "Signature" in query:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, _MULTIPLE_MECHANISMS_MESSAGE)
        claim: SignatureClaim = sigv4.parse_query(request, region)
        if "X-Amz-Security-Token" in query:
            require_temporary_key(claim.access_key)
        return claim
    if "X-Amz-Signature" in query:
        raise S3Error(
            ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR,
            "X-Amz-Signature requires the X-Amz-Algorithm parameter.",
        )
    claim = sigv2.parse_query(request)
    if "x-amz-security-token" in query:
        require_temporary_key(claim.access_key)
    return claim


def require_temporary_key(access_key: str) -> None:
    """Raise InvalidToken unless the access key that came with a session token is temporary."""
    if not access_key.startswith(TEMPORARY_KEY_PREFIX):
        raise S3Error(ErrorCode.INVALID_TOKEN)
