"""Signs outgoing requests and presigned URLs with SigV4. `sigv4` verifies incoming requests.

Source: S3 API Reference, "Signature Calculations for the Authorization Header", "Authenticating
Requests: Using Query Parameters".
"""

from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import urlencode

from gateway.s3.signature import UNSIGNED_PAYLOAD, collapse_whitespace
from gateway.s3.sigv4 import (
    ALGORITHM,
    SERVICE,
    canonical_path,
    canonical_query,
    canonical_request,
    get_signer,
    string_to_sign,
)


class SigningCredentials(NamedTuple):
    """The keys, region and service with which outgoing requests are signed."""

    access_key: str
    secret_key: str
    region: str
    session_token: str = ""
    service: str = SERVICE

    def __repr__(self) -> str:
        return f"SigningCredentials({self.access_key!r}, region={self.region!r})"


def authorization_header(
    credentials: SigningCredentials, method: str, target: str, headers: Mapping[str, str]
) -> str:
    """Return the Authorization header value that signs the request and all of `headers`.

    `headers` has lowercase names and latin-1 values, and must include `host`, `x-amz-date` and
    `x-amz-content-sha256`.
    """
    timestamp, names = headers["x-amz-date"], sorted(headers)
    signature = _compute_signature(
        credentials, method, target, headers, timestamp, headers["x-amz-content-sha256"]
    )
    return (
        f"{ALGORITHM} Credential={credentials.access_key}/{_credential_scope(credentials, timestamp)},"
        f"SignedHeaders={';'.join(names)},Signature={signature}"
    )


def presign_target(
    credentials: SigningCredentials,
    method: str,
    target: str,
    host: str,
    timestamp: str,
    seconds: int,
) -> str:
    """Return the request target with a query signature that is valid for `seconds` seconds."""
    parameters = {
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{credentials.access_key}/{_credential_scope(credentials, timestamp)}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(seconds),
        "X-Amz-SignedHeaders": "host",
    }
    if credentials.session_token:
        parameters["X-Amz-Security-Token"] = credentials.session_token
    target += ("&" if "?" in target else "?") + urlencode(parameters)
    signature = _compute_signature(
        credentials, method, target, {"host": host}, timestamp, UNSIGNED_PAYLOAD
    )
    return f"{target}&X-Amz-Signature={signature}"


def _credential_scope(credentials: SigningCredentials, timestamp: str) -> str:
    return f"{timestamp[:8]}/{credentials.region}/{credentials.service}/aws4_request"


def _compute_signature(
    credentials: SigningCredentials,
    method: str,
    target: str,
    headers: Mapping[str, str],
    timestamp: str,
    payload: str,
) -> str:
    path, _, query = target.partition("?")
    names = sorted(headers)
    canonical = canonical_request(
        method,
        canonical_path(path.encode()),
        canonical_query(query.encode(), skip_signature=False),
        "".join([f"{name}:{collapse_whitespace(headers[name])}\n" for name in names]),
        names,
        payload,
    ).encode("latin-1")
    signer = get_signer(
        credentials.secret_key, timestamp[:8], credentials.region, credentials.service
    )
    return signer.sign(
        string_to_sign(timestamp, _credential_scope(credentials, timestamp), canonical).encode()
    )
