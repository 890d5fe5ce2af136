"""Handles the encryption of objects in requests: settings, data keys and response headers.

The rules are in `gateway.domain.encryption` and the ciphers in `gateway.blobs.content.encrypted`.
"""

import base64
import hmac
from collections.abc import Mapping
from typing import NamedTuple

from gateway.blobs.content.encrypted import BlobCipher
from gateway.context import Context, KeyServices
from gateway.domain.encryption import (
    AES256,
    BUCKET_KEY_HEADER,
    CONTEXT_HEADER,
    COPY_SOURCE_PREFIX,
    CUSTOMER_ALGORITHM_HEADER,
    CUSTOMER_KEY_MD5_HEADER,
    ENCRYPTION_HEADER,
    HEADERS,
    KEY_ID_HEADER,
    KMS,
    CustomerKey,
    DefaultEncryption,
    EncryptionError,
    EncryptionErrorCode,
    EncryptionKind,
    EncryptionSpec,
    parse_customer_key,
    reject_write_only_headers,
    requested_encryption,
    require_matching_key,
    require_part_key,
    require_secure_transport,
    wrong_key_error,
)
from gateway.kms.customer import new_customer_data_key, unwrap_customer_data_key
from gateway.kms.interface import KeyUnusable
from gateway.kms.ring import STORE_MASTER_KEY_ID
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import (
    BucketEncryption,
    EncryptionEnvelope,
    decode,
    encode,
)
from gateway.operations.objects.headers import Headers
from gateway.s3.message import S3Request

_MD5_ETAG_KINDS = frozenset({EncryptionKind.SSE_S3.value, EncryptionKind.AT_REST.value})


class RequestedEncryption(NamedTuple):
    """A request's encryption headers and connection details, validated only after authorization."""

    headers: Mapping[str, str]
    secure: bool
    remote: str


class ObjectEncryptionKey(NamedTuple):
    """The data key of a new object, with its envelope in decoded and encoded form."""

    envelope: EncryptionEnvelope
    encoded: bytes
    data_key: bytes

    def __repr__(self) -> str:
        return f"ObjectEncryptionKey({self.envelope.kind!r}, …)"

    @property
    def has_md5_etag(self) -> bool:
        """Whether the object's ETag is the MD5 of its plaintext (SSE-S3 and encryption at rest)."""
        return self.envelope.kind in _MD5_ETAG_KINDS

    @property
    def cipher(self) -> BlobCipher:
        """The cipher for an object that is stored as a single blob."""
        return BlobCipher(self.data_key, b"")


def parse_encryption_headers(
    request: S3Request, headers: Mapping[str, str] | None = None
) -> RequestedEncryption | None:
    """Collect the encryption headers from the request and its query, or return None if none.

    PostObject passes the form's fields as `headers`.
    """
    values = request.headers if headers is None else headers
    if request.query and any(name.lower() in HEADERS for name in request.query):
        presigned = {name.lower(): value for name, value in request.query.items()}
        values = {**presigned, **values}
    if HEADERS.isdisjoint(values):
        return None
    selected = {name: values[name] for name in HEADERS if name in values}
    return RequestedEncryption(selected, request.secure, request.remote)


# Writing


async def new_encryption_key(
    context: Context, requested: RequestedEncryption | None, entry: BucketEntry
) -> ObjectEncryptionKey | None:
    """Create a data key if the request, the bucket or the store calls for encryption.

    Return None otherwise. Raises an encryption or key service error.
    """
    settings = resolve_encryption(context, requested, entry)
    return None if settings is None else await generate_encryption_key(context, settings)


def resolve_encryption(
    context: Context, requested: RequestedEncryption | None, entry: BucketEntry
) -> EncryptionSpec | None:
    """Return the encryption that applies to a new object, or None. Invalid headers are rejected."""
    rule, key_services = (
        effective_encryption_rule(context, entry.record.encryption),
        context.encryption,
    )
    settings = None
    if requested is not None:
        if key_services is None:
            raise _no_keys_error()
        _require_secure_transport(key_services, requested)
    if requested is not None or rule is not None:
        headers = {} if requested is None else requested.headers
        settings = requested_encryption(
            headers, None if rule is None else _to_default_encryption(rule)
        )
    if settings is None and key_services is not None and key_services.at_rest:
        return EncryptionSpec(EncryptionKind.AT_REST)
    return settings


def effective_encryption_rule(
    context: Context, rule: BucketEncryption | None
) -> BucketEncryption | None:
    """Return the bucket's encryption rule, using the store's default if it has no algorithm."""
    default = context.default_encryption
    if not default or (rule is not None and rule.algorithm):
        return rule
    return BucketEncryption(algorithm=default, blocked=() if rule is None else rule.blocked)


def _to_default_encryption(rule: BucketEncryption) -> DefaultEncryption:
    return DefaultEncryption(rule.algorithm, rule.key_id, rule.bucket_key, rule.blocked)


def _require_secure_transport(key_services: KeyServices, requested: RequestedEncryption) -> None:
    require_secure_transport(
        requested.headers,
        secure=requested.secure,
        remote=requested.remote,
        over_http=key_services.customer_keys_over_http,
    )


async def generate_encryption_key(
    context: Context, settings: EncryptionSpec
) -> ObjectEncryptionKey:
    """Generate a data key and wrap it in an envelope of the given kind of encryption."""
    key_services = context.encryption
    if key_services is None:
        raise _no_keys_error()
    key_md5, key_id = "", settings.key_id
    if settings.customer is not None:
        generated = new_customer_data_key(settings.customer.key, context.randomness)
        key_md5 = settings.customer.md5
    elif settings.kind is EncryptionKind.SSE_KMS:
        generated = await key_services.kms.new_data_key(key_id, settings.context.encode())
    else:
        key_id = STORE_MASTER_KEY_ID
        generated = await key_services.store_keys.new_data_key(key_id, b"")
    envelope = EncryptionEnvelope(
        kind=settings.kind.value,
        wrapped_key=generated.wrapped,
        key_id=key_id,
        key_md5=key_md5,
        context=settings.context,
        bucket_key=settings.bucket_key,
    )
    return ObjectEncryptionKey(envelope, encode(envelope), generated.key)


def _no_keys_error() -> EncryptionError:
    return EncryptionError(
        EncryptionErrorCode.NOT_IMPLEMENTED, "This server has no encryption keys configured."
    )


# Reading


def decode_envelope(encoded: bytes) -> EncryptionEnvelope | None:
    """Decode a record's encryption envelope, or return None if the data is not encrypted."""
    return decode(EncryptionEnvelope, encoded) if encoded else None


def has_md5_etag(encoded: bytes) -> bool:
    """Return whether an object with this encoded envelope has its plaintext's MD5 as its ETag.

    S3 guarantees this for SSE-S3 and unencrypted objects (User Guide, "Checking object integrity").
    Other ETags are opaque.
    """
    envelope = decode_envelope(encoded)
    return envelope is None or envelope.kind in _MD5_ETAG_KINDS


def opaque_part_etag(data_key: bytes, checksum: bytes, size_bytes: int) -> bytes:
    """Return an ETag for an encrypted part that reveals nothing about its content.

    It is deterministic within an upload, so a client that sent a part twice can use the first ETag.
    """
    message = b"ostraka etag v1\x00" + size_bytes.to_bytes(8, "big") + checksum
    return hmac.digest(data_key, message, "sha256")[:16]


async def data_key_for_read(
    context: Context, encoded: bytes, requested: RequestedEncryption | None
) -> bytes | None:
    """Return the data key for reading an object, or None if it is not encrypted.

    The request is rejected if an SSE-C key is missing, wrong or not applicable.
    """
    return await unwrap_data_key(
        context, decode_envelope(encoded), _customer_key_for_read(context, requested)
    )


def check_customer_key_for_read(
    context: Context, encoded: bytes, requested: RequestedEncryption | None
) -> None:
    """Validate a read's SSE-C key without unwrapping the data key, as HeadObject needs."""
    envelope = decode_envelope(encoded)
    kind, key_md5 = (None, "") if envelope is None else (envelope.kind, envelope.key_md5)
    require_matching_key(kind, key_md5, _customer_key_for_read(context, requested))


def _customer_key_for_read(
    context: Context, requested: RequestedEncryption | None
) -> CustomerKey | None:
    if requested is None:
        return None
    reject_write_only_headers(requested.headers)
    return _parse_customer_key(context, requested, "x-amz-")


async def data_key_for_copy_source(
    context: Context, encoded: bytes, requested: RequestedEncryption | None
) -> bytes | None:
    """Return the data key for reading the source of a copy, or None if it is not encrypted."""
    customer = (
        None if requested is None else _parse_customer_key(context, requested, COPY_SOURCE_PREFIX)
    )
    return await unwrap_data_key(context, decode_envelope(encoded), customer)


def _parse_customer_key(
    context: Context, requested: RequestedEncryption, prefix: str
) -> CustomerKey | None:
    if context.encryption is None:
        raise _no_keys_error()
    _require_secure_transport(context.encryption, requested)
    return parse_customer_key(requested.headers, prefix)


def check_completion_customer_key(
    context: Context, encoded: bytes, requested: RequestedEncryption | None, *, checksummed: bool
) -> None:
    """Validate the SSE-C key of a CompleteMultipartUpload request.

    The key is required if the upload was created with a checksum, and optional otherwise (S3 API
    Reference, CompleteMultipartUpload).
    """
    if requested is None and not checksummed:
        return
    envelope = decode_envelope(encoded)
    kind, key_md5 = ("", "") if envelope is None else (envelope.kind, envelope.key_md5)
    require_part_key(kind, key_md5, part_customer_key(context, requested))


def part_customer_key(
    context: Context, requested: RequestedEncryption | None
) -> CustomerKey | None:
    """Return the SSE-C key sent with a multipart request, if any."""
    return None if requested is None else _parse_customer_key(context, requested, "x-amz-")


async def unwrap_data_key(
    context: Context, envelope: EncryptionEnvelope | None, customer: CustomerKey | None
) -> bytes | None:
    """Validate the SSE-C key and unwrap the envelope's data key. Return None if unencrypted."""
    if envelope is None:
        require_matching_key(None, "", customer)
        return None
    require_matching_key(envelope.kind, envelope.key_md5, customer)
    key_services = context.encryption
    if key_services is None:
        raise _no_keys_error()
    if customer is not None:
        try:
            return unwrap_customer_data_key(customer.key, envelope.wrapped_key)
        except KeyUnusable:
            raise wrong_key_error() from None
    keys = (
        key_services.kms
        if envelope.kind == EncryptionKind.SSE_KMS.value
        else key_services.store_keys
    )
    return await keys.unwrap_data_key(
        envelope.key_id, envelope.wrapped_key, envelope.context.encode()
    )


# Responses


def encryption_headers(encoded: bytes, *, created: bool = False) -> Headers:
    """Return the response headers that describe an object's encryption.

    With `created`, which is for the response to a write, the KMS context is included.
    """
    envelope = decode_envelope(encoded)
    if envelope is None or envelope.kind == EncryptionKind.AT_REST.value:
        return []
    if envelope.kind == EncryptionKind.SSE_C.value:
        return [(CUSTOMER_ALGORITHM_HEADER, AES256), (CUSTOMER_KEY_MD5_HEADER, envelope.key_md5)]
    headers = [(ENCRYPTION_HEADER, envelope.kind)]
    if envelope.kind == KMS:
        headers.append((KEY_ID_HEADER, envelope.key_id))
        if created and envelope.context:
            text = base64.b64encode(envelope.context.encode()).decode()
            headers.append((CONTEXT_HEADER, text))
        if envelope.bucket_key:
            headers.append((BUCKET_KEY_HEADER, "true"))
    return headers
