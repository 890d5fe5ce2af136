"""Validates the server-side encryption headers and settings of requests.

Sources: S3 User Guide, "Using server-side encryption with customer-provided keys (SSE-C)" and
"Specifying server-side encryption with AWS KMS (SSE-KMS)"; S3 API Reference, PutObject, UploadPart,
GetObject and UpdateObjectEncryption. The error messages are S3's.
"""

import base64
import hashlib
import hmac
import ipaddress
import json
import re
from collections.abc import Mapping
from enum import Enum
from typing import Final

import msgspec

from placement.runtime.lenient_parsers import decode_base64

ENCRYPTION_HEADER: Final = "x-amz-server-side-encryption"
KEY_ID_HEADER: Final = "x-amz-server-side-encryption-aws-kms-key-id"
CONTEXT_HEADER: Final = "x-amz-server-side-encryption-context"
BUCKET_KEY_HEADER: Final = "x-amz-server-side-encryption-bucket-key-enabled"
CUSTOMER_ALGORITHM_HEADER: Final = "x-amz-server-side-encryption-customer-algorithm"
CUSTOMER_KEY_HEADER: Final = "x-amz-server-side-encryption-customer-key"
CUSTOMER_KEY_MD5_HEADER: Final = "x-amz-server-side-encryption-customer-key-md5"
COPY_SOURCE_PREFIX: Final = "x-amz-copy-source-"
"""Replaces `x-amz-` in the headers that carry the customer key of a copy's source."""

_CUSTOMER_KEY_HEADERS: Final = (
    CUSTOMER_ALGORITHM_HEADER,
    CUSTOMER_KEY_HEADER,
    CUSTOMER_KEY_MD5_HEADER,
)
_MANAGED_KEY_HEADERS: Final = (ENCRYPTION_HEADER, KEY_ID_HEADER, CONTEXT_HEADER, BUCKET_KEY_HEADER)
HEADERS: Final = frozenset(
    {
        *_MANAGED_KEY_HEADERS,
        *_CUSTOMER_KEY_HEADERS,
        *(name.replace("x-amz-", COPY_SOURCE_PREFIX, 1) for name in _CUSTOMER_KEY_HEADERS),
    }
)

AES256: Final = "AES256"
KMS: Final = "aws:kms"
_KMS_DUAL_LAYER: Final = "aws:kms:dsse"
DEFAULT_KMS_KEY: Final = "aws/s3"
"""The master key for aws:kms requests that name no key, as at AWS. The operator must create it."""
KEY_SIZE_BYTES: Final = 32
CONTEXT_SIZE_BYTES_MAX: Final = 8192
_KEY_ARN: Final = re.compile(r"arn:aws[a-z-]*:kms:[a-z0-9-]*:[0-9]*:(?:key/)?(.+)")
_WHOLE_KEY_ARN: Final = re.compile(r"arn:aws[a-z0-9-]*:kms:[a-z0-9-]*:[0-9]{12}:key/.+")
MASTER_KEY_ID_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9/_.:@+=,-]{0,127}")


class EncryptionKind(Enum):
    """The types of server-side encryption, with the values stored in `EncryptionEnvelope.kind`."""

    SSE_S3 = "AES256"
    SSE_KMS = "aws:kms"
    SSE_C = "SSE-C"
    AT_REST = "at-rest"
    """Store-wide encryption that the client did not request. Responses do not report it."""


class EncryptionErrorCode(Enum):
    """The S3 error codes for invalid encryption parameters."""

    INVALID_ARGUMENT = "InvalidArgument"
    INVALID_REQUEST = "InvalidRequest"
    INVALID_ALGORITHM = "InvalidEncryptionAlgorithmError"
    ACCESS_DENIED = "AccessDenied"
    NOT_IMPLEMENTED = "NotImplemented"
    MALFORMED_XML = "MalformedXML"


class EncryptionError(Exception):
    """A request's encryption parameters are malformed, contradictory or wrong for the object."""

    def __init__(
        self, code: EncryptionErrorCode, message: str, argument: str = "", value: str = ""
    ) -> None:
        super().__init__(message)
        self.code, self.message = code, message
        self.argument, self.value = argument, value


class CustomerKey(msgspec.Struct, frozen=True):
    """An SSE-C key, which the client sends with each request. It is never stored or logged."""

    key: bytes
    md5: str

    def __repr__(self) -> str:
        return f"CustomerKey(md5={self.md5!r})"


class EncryptionSpec(msgspec.Struct, frozen=True):
    """The encryption to apply to an object. `context` is canonical JSON, or "" for none."""

    kind: EncryptionKind
    key_id: str = ""
    context: str = ""
    bucket_key: bool = False
    customer: CustomerKey | None = None


class DefaultEncryption(msgspec.Struct, frozen=True):
    """A bucket's default encryption (`algorithm` is "" for none), and the types that it blocks."""

    algorithm: str
    key_id: str = ""
    bucket_key: bool = False
    blocked: tuple[str, ...] = ()


def requested_encryption(
    headers: Mapping[str, str], default: DefaultEncryption | None
) -> EncryptionSpec | None:
    """Return the encryption for a write, from its headers or else from the bucket's default.

    Raises EncryptionError.
    """
    customer = parse_customer_key(headers)
    managed = headers.get(ENCRYPTION_HEADER)
    if customer is not None:
        if managed is not None:
            raise _invalid_argument(
                ENCRYPTION_HEADER,
                managed,
                "Server Side Encryption with Customer provided key is incompatible with the "
                "encryption method specified",
            )
        _reject_kms_headers(headers)
        if default is not None and "SSE-C" in default.blocked:
            raise EncryptionError(
                EncryptionErrorCode.ACCESS_DENIED,
                "Requests specifying Server Side Encryption with Customer provided keys are "
                "blocked by the bucket's default encryption configuration.",
            )
        return EncryptionSpec(EncryptionKind.SSE_C, customer=customer)
    if managed is None:
        _reject_kms_headers(headers)
        return None if default is None else _spec_from_default(default, headers)
    if managed == AES256:
        _reject_kms_headers(headers)
        return EncryptionSpec(EncryptionKind.SSE_S3)
    if managed == _KMS_DUAL_LAYER:
        raise EncryptionError(
            EncryptionErrorCode.NOT_IMPLEMENTED,
            "Dual-layer encryption (aws:kms:dsse) is not offered.",
            ENCRYPTION_HEADER,
        )
    if managed != KMS:
        raise _invalid_argument(
            ENCRYPTION_HEADER, managed, "The encryption method specified is not supported"
        )
    bucket_key = _parse_bucket_key(headers)
    if bucket_key is None:
        bucket_key = default is not None and default.algorithm == KMS and default.bucket_key
    key_id = headers.get(KEY_ID_HEADER, "")
    if not key_id and default is not None and default.algorithm == KMS:
        key_id = default.key_id
    return EncryptionSpec(
        EncryptionKind.SSE_KMS, parse_key_id(key_id), _parse_encryption_context(headers), bucket_key
    )


def _spec_from_default(
    default: DefaultEncryption, headers: Mapping[str, str]
) -> EncryptionSpec | None:
    if default.algorithm == KMS:
        requested = _parse_bucket_key(headers)
        bucket_key = default.bucket_key if requested is None else requested
        return EncryptionSpec(
            EncryptionKind.SSE_KMS, parse_key_id(default.key_id), bucket_key=bucket_key
        )
    return EncryptionSpec(EncryptionKind.SSE_S3) if default.algorithm == AES256 else None


def parse_default_encryption(
    algorithm: str, key_id: str, bucket_key: bool, blocked: tuple[str, ...]
) -> DefaultEncryption:
    """Validate a bucket's default encryption ("" for omitted values). Raises EncryptionError."""
    if algorithm == _KMS_DUAL_LAYER:
        raise EncryptionError(
            EncryptionErrorCode.NOT_IMPLEMENTED,
            "Dual-layer encryption (aws:kms:dsse) is not offered.",
        )
    if algorithm not in ("", AES256, KMS):
        raise EncryptionError(
            EncryptionErrorCode.MALFORMED_XML, "The SSEAlgorithm is not supported."
        )
    if key_id and algorithm != KMS:
        raise _invalid_argument(
            "KMSMasterKeyID",
            key_id,
            "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms or "
            "aws:kms:dsse",
        )
    if key_id:
        parse_key_id(key_id)
    return DefaultEncryption(algorithm, key_id, bucket_key, blocked)


def parse_key_id(text: str) -> str:
    """Return the key id in an id or ARN, or the default for "". Raises EncryptionError."""
    if not text:
        return DEFAULT_KMS_KEY
    found = _KEY_ARN.fullmatch(text)
    key_id = text if found is None else found[1]
    if MASTER_KEY_ID_PATTERN.fullmatch(key_id) is None:
        raise _invalid_argument(KEY_ID_HEADER, text, "The key identifier is malformed.")
    return key_id


def validate_encryption_update(form: str, key_arn: str, bucket_key: str) -> EncryptionSpec:
    """Validate an UpdateObjectEncryption request, which must specify SSE-KMS and a full key ARN.

    Raises EncryptionError.
    """
    if form != "SSE-KMS":
        raise _invalid_update_error("a valid new encryption type. Valid values are SSEKMS.")
    if not key_arn:
        raise _invalid_update_error("an AWS KMS key Amazon Resource Name (ARN).")
    if _WHOLE_KEY_ARN.fullmatch(key_arn) is None:
        raise _invalid_update_error("a valid AWS KMS key Amazon Resource Name (ARN).")
    if bucket_key not in ("", "true", "false"):
        raise _invalid_request(
            "The BucketKeyEnabled value isn't valid. Valid values are true or false."
        )
    return EncryptionSpec(
        EncryptionKind.SSE_KMS, parse_key_id(key_arn), bucket_key=bucket_key == "true"
    )


def _invalid_update_error(needed: str) -> EncryptionError:
    return _invalid_request(
        f"Requests that modify an object encryption configuration require {needed}"
    )


def require_updatable_encryption(kind: str | None) -> None:
    """Raise EncryptionError unless an object uses SSE-S3 or SSE-KMS, whose key can be changed.

    `kind` is None for an unencrypted object.
    """
    if kind in (EncryptionKind.SSE_S3.value, EncryptionKind.SSE_KMS.value):
        return
    source = "source objects with the encryption type SSE-C"
    if kind != EncryptionKind.SSE_C.value:  # store-wide encryption is invisible to clients
        source = "unencrypted source objects"
    raise _invalid_request(
        f"The UpdateObjectEncryption operation doesn't support {source}. Only source objects "
        "encrypted with SSE-S3 or SSE-KMS are supported."
    )


def parse_customer_key(headers: Mapping[str, str], prefix: str = "x-amz-") -> CustomerKey | None:
    """Parse a request's SSE-C key, if any, or its copy source's with `COPY_SOURCE_PREFIX`.

    Raises EncryptionError if a header is missing or malformed.
    """
    names = [name.replace("x-amz-", prefix, 1) for name in _CUSTOMER_KEY_HEADERS]
    algorithm, key_text, md5 = (headers.get(name) for name in names)
    if algorithm is None and key_text is None and md5 is None:
        return None
    subject = "Requests specifying Server Side Encryption with Customer provided keys must provide"
    if algorithm is None:
        raise _invalid_argument(names[0], "null", f"{subject} a valid encryption algorithm.")
    if algorithm != AES256:
        raise EncryptionError(
            EncryptionErrorCode.INVALID_ALGORITHM,
            "The Encryption request you specified is not valid. Supported value: AES256.",
            names[0],
            algorithm,
        )
    if key_text is None:
        raise _invalid_argument(names[1], "null", f"{subject} an appropriate secret key.")
    if md5 is None:
        raise _invalid_argument(
            names[2], "null", f"{subject} the client calculated MD5 of the secret key."
        )
    # Error responses never include a key, not even a malformed one.
    key = _try_decode_base64(key_text)
    if key is None or len(key) != KEY_SIZE_BYTES:
        raise _invalid_argument(
            names[1], "", "The secret key was invalid for the specified algorithm."
        )
    digest = hashlib.md5(key, usedforsecurity=False).digest()
    announced = _try_decode_base64(md5)
    if announced is None or not hmac.compare_digest(announced, digest):
        raise _invalid_argument(
            names[2],
            md5,
            "The calculated MD5 hash of the key did not match the hash that was provided.",
        )
    return CustomerKey(key, base64.b64encode(digest).decode())


def require_secure_transport(
    headers: Mapping[str, str], *, secure: bool, remote: str, over_http: bool
) -> None:
    """Raise EncryptionError if an SSE-C key was sent over an insecure connection.

    TLS and local connections are secure. `over_http` allows all connections, for use behind a proxy
    that terminates TLS.
    """
    if (
        secure
        or over_http
        or not any("-customer-" in name for name in headers)
        or _is_local_address(remote)
    ):
        return
    raise _invalid_request(
        "Requests specifying Server Side Encryption with Customer provided keys must be made over "
        "a secure connection."
    )


def _is_local_address(remote: str) -> bool:
    if not remote:
        return True  # a Unix socket
    try:
        address = ipaddress.ip_address(remote.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def reject_write_only_headers(headers: Mapping[str, str]) -> None:
    """Raise EncryptionError if a read has SSE-S3 or SSE-KMS headers, which only writes may have."""
    for name in _MANAGED_KEY_HEADERS:
        if name in headers:
            raise _invalid_argument(
                name, headers[name], f"{name} header is not supported for this operation."
            )


def require_matching_key(kind: str | None, key_md5: str, customer: CustomerKey | None) -> None:
    """Check that a read has the right key for an SSE-C object, and no key for any other object.

    `kind` is None for an unencrypted object. Raises EncryptionError.
    """
    if kind != EncryptionKind.SSE_C.value:
        if customer is None:
            return
        raise _invalid_request("The encryption parameters are not applicable to this object.")
    if customer is None:
        raise _invalid_request(
            "The object was stored using a form of Server Side Encryption. The correct parameters "
            "must be provided to retrieve the object."
        )
    if not hmac.compare_digest(customer.md5, key_md5):
        raise wrong_key_error()


def wrong_key_error() -> EncryptionError:
    """Return the error for an SSE-C key that differs from the key the object was stored with."""
    return EncryptionError(
        EncryptionErrorCode.ACCESS_DENIED,
        "Requests specifying Server Side Encryption with Customer provided keys must provide the "
        "correct secret key.",
    )


def require_part_key(kind: str, key_md5: str, customer: CustomerKey | None) -> None:
    """Check that a part has its upload's SSE-C key, or no key if the upload does not use SSE-C.

    `kind` is "" for an unencrypted upload. Raises EncryptionError.
    """
    if kind != EncryptionKind.SSE_C.value:
        if customer is None:
            return
        raise _invalid_request(
            "The multipart upload initiate did not request encryption. Please resend the request "
            "without sending encryption parameters."
        )
    if customer is None:
        raise _invalid_request(
            "The multipart upload initiate requested encryption. Subsequent part requests must "
            "include the appropriate encryption parameters."
        )
    if not hmac.compare_digest(customer.md5, key_md5):
        raise _invalid_request(
            "The provided encryption parameters did not match the ones used originally."
        )


def _reject_kms_headers(headers: Mapping[str, str]) -> None:
    """Reject SSE-KMS headers on a request that does not specify aws:kms.

    The bucket key flag is allowed, because it can modify the bucket's default encryption.
    """
    for name in (KEY_ID_HEADER, CONTEXT_HEADER):
        if name in headers:
            raise _invalid_argument(
                name,
                headers[name],
                "Server Side Encryption with AWS KMS managed key requires HTTP header "
                "x-amz-server-side-encryption : aws:kms",
            )


def _parse_bucket_key(headers: Mapping[str, str]) -> bool | None:
    text = headers.get(BUCKET_KEY_HEADER)
    if text is None:
        return None
    if text.lower() not in ("true", "false"):
        raise _invalid_argument(
            BUCKET_KEY_HEADER, text, "The bucket key flag must be true or false."
        )
    return text.lower() == "true"


def _parse_encryption_context(headers: Mapping[str, str]) -> str:
    text = headers.get(CONTEXT_HEADER)
    if text is None:
        return ""
    decoded = _try_decode_base64(text) if len(text) <= CONTEXT_SIZE_BYTES_MAX else None
    try:
        context = json.loads(decoded.decode()) if decoded is not None else None
    except ValueError, RecursionError:
        context = None
    if not isinstance(context, dict) or not all(isinstance(v, str) for v in context.values()):
        raise _invalid_argument(
            CONTEXT_HEADER,
            text,
            f"The header '{CONTEXT_HEADER}' shall be Base64-encoded UTF-8 string holding JSON which "
            "represents a string-string map",
        )
    return json.dumps(context, sort_keys=True, separators=(",", ":")) if context else ""


def _try_decode_base64(text: str) -> bytes | None:
    try:
        return decode_base64(text.strip())
    except ValueError:
        return None


def _invalid_argument(name: str, value: str, message: str) -> EncryptionError:
    return EncryptionError(EncryptionErrorCode.INVALID_ARGUMENT, message, name, value)


def _invalid_request(message: str) -> EncryptionError:
    return EncryptionError(EncryptionErrorCode.INVALID_REQUEST, message)
