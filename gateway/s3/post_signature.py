"""Verifies the SigV4 or SigV2 signature of an upload form's policy.

Source: S3 API Reference, "Authenticating Requests: Browser-Based Uploads Using POST".
"""

import hmac
from base64 import b64encode
from collections.abc import Mapping
from typing import Final, NamedTuple

from gateway.s3 import sigv4
from gateway.s3.authentication import require_temporary_key
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_value
from gateway.s3.signature import signature_mismatch_error, signatures_equal

AUTHENTICATION_FIELDS: Final = frozenset(
    {
        *("awsaccesskeyid", "policy", "signature", "x-amz-algorithm", "x-amz-credential"),
        *("x-amz-date", "x-amz-security-token", "x-amz-signature"),
    }
)
"""Form fields that authenticate the caller and do not describe the object."""


class UnverifiedFormSignature(NamedTuple):
    """The unverified signature of an upload form.

    `date` and `region` come from the SigV4 credential and are "" for SigV2. `signed_at` is in
    seconds since the epoch, or None for SigV2.
    """

    access_key: str
    policy: str
    signature: str
    date: str
    region: str
    signed_at: float | None

    def verify(self, secret: str, now: float) -> None:
        """Raise SignatureDoesNotMatch unless the policy was signed with this secret.

        Raises AccessDenied if the signature is older than the lifetime of a SigV4 signing key.
        """
        text = self.policy.encode()
        if self.date:
            key = sigv4.signing_key(secret, self.date, self.region)
            expected = hmac.digest(key, text, "sha256").hex()
        else:
            expected = b64encode(hmac.digest(secret.encode(), text, "sha1")).decode("ascii")
        if not signatures_equal(expected, self.signature):
            raise signature_mismatch_error(self.access_key, self.policy, self.signature)
        if self.signed_at is not None and now > self.signed_at + sigv4.MAX_EXPIRES_SECONDS:
            raise S3Error(ErrorCode.ACCESS_DENIED, "Invalid according to Policy: Policy expired.")


def form_session_token(fields: Mapping[str, str], access_key: str) -> str | None:
    """Return the form's session token, if any. Raises InvalidToken if the key is not temporary."""
    token = fields.get("x-amz-security-token")
    if token is not None:
        require_temporary_key(access_key)
    return token


def parse_form_signature(
    fields: Mapping[str, str], region: str | None
) -> UnverifiedFormSignature | None:
    """Parse a form's signature fields, keyed by lowercase name. Return None if it is anonymous.

    Raises InvalidArgument if the signature fields are incomplete, and AccessDenied if the policy is
    unsigned.
    """
    claimed = AUTHENTICATION_FIELDS.intersection(fields)
    if not claimed:
        return None
    if claimed == {"policy"}:
        raise S3Error(ErrorCode.ACCESS_DENIED)
    if "x-amz-algorithm" not in fields and "x-amz-signature" not in fields:
        return UnverifiedFormSignature(
            _required_field(fields, "AWSAccessKeyId"),
            _required_field(fields, "policy"),
            _required_field(fields, "Signature"),
            "",
            "",
            None,
        )
    if "awsaccesskeyid" in fields or "signature" in fields:
        raise invalid_value("Only one auth mechanism allowed")
    algorithm = _required_field(fields, "X-Amz-Algorithm")
    if algorithm != sigv4.ALGORITHM:
        raise invalid_argument(
            "X-Amz-Algorithm", algorithm, f'X-Amz-Algorithm only supports "{sigv4.ALGORITHM}"'
        )
    access_key, scope, scope_region = sigv4.parse_credential(
        _required_field(fields, "X-Amz-Credential"), {}, region, ErrorCode.INVALID_ARGUMENT
    )
    timestamp = _required_field(fields, "X-Amz-Date")
    signed_at = sigv4.parse_sigv4_timestamp(timestamp)
    if signed_at is None or timestamp[:8] != scope[:8]:
        raise invalid_argument(
            "X-Amz-Date", timestamp, "X-Amz-Date must be formated via ISO8601 Long format"
        )
    return UnverifiedFormSignature(
        access_key,
        _required_field(fields, "policy"),
        _required_field(fields, "X-Amz-Signature"),
        scope[:8],
        scope_region,
        signed_at,
    )


def _required_field(fields: Mapping[str, str], name: str) -> str:
    value = fields.get(name.lower())
    if not value:
        raise missing_field_error(name)
    return value


def missing_field_error(name: str) -> S3Error:
    """Return the InvalidArgument error for a required field that does not precede the file."""
    return invalid_argument(
        name,
        "",
        f"Bucket POST must contain a field named '{name}'.  If it is specified, please check the "
        "order of the fields.",
    )
