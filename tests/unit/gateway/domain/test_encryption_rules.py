"""Invalid combinations of encryption headers, and their errors."""

import base64
import hashlib

import pytest

from gateway.domain.encryption import (
    BUCKET_KEY_HEADER,
    CONTEXT_HEADER,
    COPY_SOURCE_PREFIX,
    CUSTOMER_ALGORITHM_HEADER,
    CUSTOMER_KEY_HEADER,
    CUSTOMER_KEY_MD5_HEADER,
    ENCRYPTION_HEADER,
    KEY_ID_HEADER,
    CustomerKey,
    DefaultEncryption,
    EncryptionError,
    EncryptionErrorCode,
    EncryptionKind,
    EncryptionSpec,
    parse_customer_key,
    parse_default_encryption,
    parse_key_id,
    reject_write_only_headers,
    requested_encryption,
    require_matching_key,
    require_part_key,
    require_secure_transport,
    require_updatable_encryption,
    validate_encryption_update,
)

KEY = b"k" * 32
MD5 = base64.b64encode(hashlib.md5(KEY).digest()).decode()
CUSTOMER = {
    CUSTOMER_ALGORITHM_HEADER: "AES256",
    CUSTOMER_KEY_HEADER: base64.b64encode(KEY).decode(),
    CUSTOMER_KEY_MD5_HEADER: MD5,
}
BROUGHT = CustomerKey(KEY, MD5)
MAP = base64.b64encode(b'{"b": "2", "a": "1"}').decode()
KMS_RULE = DefaultEncryption("aws:kms", "ruled", bucket_key=True)


@pytest.mark.parametrize(
    ("headers", "default", "expected"),
    [
        ({}, None, None),
        ({}, DefaultEncryption(""), None),
        ({}, DefaultEncryption("AES256"), EncryptionSpec(EncryptionKind.SSE_S3)),
        ({}, KMS_RULE, EncryptionSpec(EncryptionKind.SSE_KMS, "ruled", bucket_key=True)),
        ({BUCKET_KEY_HEADER: "false"}, KMS_RULE, EncryptionSpec(EncryptionKind.SSE_KMS, "ruled")),
        ({}, DefaultEncryption("aws:kms"), EncryptionSpec(EncryptionKind.SSE_KMS, "aws/s3")),
        ({ENCRYPTION_HEADER: "AES256"}, None, EncryptionSpec(EncryptionKind.SSE_S3)),
        ({ENCRYPTION_HEADER: "AES256"}, KMS_RULE, EncryptionSpec(EncryptionKind.SSE_S3)),
        ({ENCRYPTION_HEADER: "aws:kms"}, None, EncryptionSpec(EncryptionKind.SSE_KMS, "aws/s3")),
        (
            {ENCRYPTION_HEADER: "aws:kms"},
            KMS_RULE,
            EncryptionSpec(EncryptionKind.SSE_KMS, "ruled", bucket_key=True),
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", KEY_ID_HEADER: "own"},
            None,
            EncryptionSpec(EncryptionKind.SSE_KMS, "own"),
        ),
        (
            {
                ENCRYPTION_HEADER: "aws:kms",
                KEY_ID_HEADER: "own",
                CONTEXT_HEADER: MAP,
                BUCKET_KEY_HEADER: "True",
            },
            None,
            EncryptionSpec(EncryptionKind.SSE_KMS, "own", '{"a":"1","b":"2"}', bucket_key=True),
        ),
        (CUSTOMER, KMS_RULE, EncryptionSpec(EncryptionKind.SSE_C, customer=BROUGHT)),
    ],
)
def test_write_encryption_headers_are_parsed(
    headers: dict[str, str], default: DefaultEncryption | None, expected: EncryptionSpec | None
) -> None:
    assert requested_encryption(headers, default) == expected


def customer_headers(**changes: str | None) -> dict[str, str]:
    """Return the SSE-C headers with some values changed. None removes a header."""
    names = {
        "algorithm": CUSTOMER_ALGORITHM_HEADER,
        "key": CUSTOMER_KEY_HEADER,
        "md5": CUSTOMER_KEY_MD5_HEADER,
    }
    changed = CUSTOMER | {names[name]: value for name, value in changes.items()}
    return {name: value for name, value in changed.items() if value is not None}


def in_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


@pytest.mark.parametrize(
    ("headers", "error_code", "argument"),
    [
        ({ENCRYPTION_HEADER: "aes256"}, EncryptionErrorCode.INVALID_ARGUMENT, ENCRYPTION_HEADER),
        ({ENCRYPTION_HEADER: ""}, EncryptionErrorCode.INVALID_ARGUMENT, ENCRYPTION_HEADER),
        (
            {ENCRYPTION_HEADER: "aws:kms:dsse"},
            EncryptionErrorCode.NOT_IMPLEMENTED,
            ENCRYPTION_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "AES256", **CUSTOMER},
            EncryptionErrorCode.INVALID_ARGUMENT,
            ENCRYPTION_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "AES256", KEY_ID_HEADER: "k"},
            EncryptionErrorCode.INVALID_ARGUMENT,
            KEY_ID_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "AES256", CONTEXT_HEADER: MAP},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        ({KEY_ID_HEADER: "k"}, EncryptionErrorCode.INVALID_ARGUMENT, KEY_ID_HEADER),
        ({KEY_ID_HEADER: "k", **CUSTOMER}, EncryptionErrorCode.INVALID_ARGUMENT, KEY_ID_HEADER),
        (
            {ENCRYPTION_HEADER: "aws:kms", KEY_ID_HEADER: "no spaces"},
            EncryptionErrorCode.INVALID_ARGUMENT,
            KEY_ID_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", BUCKET_KEY_HEADER: "yes"},
            EncryptionErrorCode.INVALID_ARGUMENT,
            BUCKET_KEY_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", CONTEXT_HEADER: "{}"},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", CONTEXT_HEADER: in_base64(b"[1]")},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", CONTEXT_HEADER: in_base64(b'{"a": 1}')},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", CONTEXT_HEADER: in_base64(b"\xff")},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        (
            {ENCRYPTION_HEADER: "aws:kms", CONTEXT_HEADER: in_base64(b"[" * 6000)},
            EncryptionErrorCode.INVALID_ARGUMENT,
            CONTEXT_HEADER,
        ),
        (
            customer_headers(algorithm=None),
            EncryptionErrorCode.INVALID_ARGUMENT,
            CUSTOMER_ALGORITHM_HEADER,
        ),
        (
            customer_headers(algorithm="AES192"),
            EncryptionErrorCode.INVALID_ALGORITHM,
            CUSTOMER_ALGORITHM_HEADER,
        ),
        (customer_headers(key=None), EncryptionErrorCode.INVALID_ARGUMENT, CUSTOMER_KEY_HEADER),
        (
            customer_headers(key="not base64!"),
            EncryptionErrorCode.INVALID_ARGUMENT,
            CUSTOMER_KEY_HEADER,
        ),
        (
            customer_headers(key=in_base64(b"short")),
            EncryptionErrorCode.INVALID_ARGUMENT,
            CUSTOMER_KEY_HEADER,
        ),
        (customer_headers(md5=None), EncryptionErrorCode.INVALID_ARGUMENT, CUSTOMER_KEY_MD5_HEADER),
        (
            customer_headers(md5=in_base64(bytes(16))),
            EncryptionErrorCode.INVALID_ARGUMENT,
            CUSTOMER_KEY_MD5_HEADER,
        ),
        (customer_headers(md5="é"), EncryptionErrorCode.INVALID_ARGUMENT, CUSTOMER_KEY_MD5_HEADER),
    ],
)
def test_invalid_write_encryption_headers_are_rejected(
    headers: dict[str, str], error_code: EncryptionErrorCode, argument: str
) -> None:
    with pytest.raises(EncryptionError) as raised:
        requested_encryption(headers, None)
    assert (raised.value.code, raised.value.argument) == (error_code, argument)


def test_error_never_contains_the_customer_key() -> None:
    for headers in (
        customer_headers(key=in_base64(b"short")),
        customer_headers(md5=in_base64(bytes(16))),
    ):
        with pytest.raises(EncryptionError) as raised:
            requested_encryption(headers, None)
        assert headers[CUSTOMER_KEY_HEADER] not in (raised.value.value, raised.value.message)
    assert "kkkk" not in repr(BROUGHT)


def test_only_the_blocked_encryption_type_is_rejected() -> None:
    blocking = DefaultEncryption("AES256", blocked=("SSE-C",))
    with pytest.raises(EncryptionError) as raised:
        requested_encryption(CUSTOMER, blocking)
    assert raised.value.code is EncryptionErrorCode.ACCESS_DENIED
    assert requested_encryption({}, blocking) == EncryptionSpec(EncryptionKind.SSE_S3)


def test_copy_source_uses_its_own_headers() -> None:
    renamed = {
        name.replace("x-amz-", COPY_SOURCE_PREFIX): value for name, value in CUSTOMER.items()
    }
    assert parse_customer_key(renamed, COPY_SOURCE_PREFIX) == BROUGHT
    assert parse_customer_key(renamed) is None
    assert parse_customer_key(CUSTOMER, COPY_SOURCE_PREFIX) is None


@pytest.mark.parametrize(
    ("text", "key_id"),
    [
        ("", "aws/s3"),
        ("team/a-1", "team/a-1"),
        ("arn:aws:kms:us-east-1:123456789012:key/team", "team"),
        ("arn:aws:kms:us-east-1:123456789012:alias/team", "alias/team"),
    ],
)
def test_a_master_key_may_be_named_by_id_or_arn(text: str, key_id: str) -> None:
    assert parse_key_id(text) == key_id


@pytest.mark.parametrize(
    ("secure", "remote", "over_http", "allowed"),
    [
        (True, "192.0.2.1", False, True),
        (False, "192.0.2.1", False, False),
        (False, "192.0.2.1", True, True),
        (False, "127.0.0.1", False, True),
        (False, "::1", False, True),
        (False, "::ffff:127.0.0.1", False, True),
        (False, "::ffff:192.0.2.1", False, False),
        (False, "", False, True),
        (False, "what", False, False),
    ],
)
def test_customer_key_requires_a_secure_connection(
    secure: bool, remote: str, over_http: bool, allowed: bool
) -> None:
    for headers in (CUSTOMER, {f"{COPY_SOURCE_PREFIX}server-side-encryption-customer-key": "x"}):
        if allowed:
            require_secure_transport(headers, secure=secure, remote=remote, over_http=over_http)
            continue
        with pytest.raises(EncryptionError) as raised:
            require_secure_transport(headers, secure=secure, remote=remote, over_http=over_http)
        assert raised.value.code is EncryptionErrorCode.INVALID_REQUEST
    require_secure_transport(
        {ENCRYPTION_HEADER: "AES256"}, secure=False, remote="192.0.2.1", over_http=False
    )


OTHER = CustomerKey(b"o" * 32, "b3RoZXI=")


@pytest.mark.parametrize(
    ("kind", "customer", "read_error", "part_error"),
    [
        ("", None, None, None),
        ("", BROUGHT, EncryptionErrorCode.INVALID_REQUEST, EncryptionErrorCode.INVALID_REQUEST),
        ("AES256", None, None, None),
        (
            "aws:kms",
            BROUGHT,
            EncryptionErrorCode.INVALID_REQUEST,
            EncryptionErrorCode.INVALID_REQUEST,
        ),
        ("SSE-C", None, EncryptionErrorCode.INVALID_REQUEST, EncryptionErrorCode.INVALID_REQUEST),
        ("SSE-C", OTHER, EncryptionErrorCode.ACCESS_DENIED, EncryptionErrorCode.INVALID_REQUEST),
        ("SSE-C", BROUGHT, None, None),
    ],
)
def test_customer_key_must_match_for_reads_and_parts(
    kind: str,
    customer: CustomerKey | None,
    read_error: EncryptionErrorCode | None,
    part_error: EncryptionErrorCode | None,
) -> None:
    for check, error_code in ((require_matching_key, read_error), (require_part_key, part_error)):
        if error_code is None:
            check(kind, MD5, customer)
            continue
        with pytest.raises(EncryptionError) as raised:
            check(kind, MD5, customer)
        assert raised.value.code is error_code


@pytest.mark.parametrize(
    "name", [ENCRYPTION_HEADER, KEY_ID_HEADER, CONTEXT_HEADER, BUCKET_KEY_HEADER]
)
def test_read_rejects_write_only_encryption_headers(name: str) -> None:
    reject_write_only_headers(CUSTOMER)
    with pytest.raises(EncryptionError):
        reject_write_only_headers({name: "x"})


@pytest.mark.parametrize(
    ("algorithm", "key_id", "error_code"),
    [
        ("AES256", "", None),
        ("aws:kms", "", None),
        ("aws:kms", "k", None),
        ("", "", None),
        ("AES512", "", EncryptionErrorCode.MALFORMED_XML),
        ("aws:kms:dsse", "", EncryptionErrorCode.NOT_IMPLEMENTED),
        ("AES256", "k", EncryptionErrorCode.INVALID_ARGUMENT),
        ("aws:kms", "no spaces", EncryptionErrorCode.INVALID_ARGUMENT),
    ],
)
def test_bucket_encryption_rules_are_validated(
    algorithm: str, key_id: str, error_code: EncryptionErrorCode | None
) -> None:
    if error_code is None:
        assert parse_default_encryption(algorithm, key_id, False, ()) == DefaultEncryption(
            algorithm, key_id
        )
        return
    with pytest.raises(EncryptionError) as raised:
        parse_default_encryption(algorithm, key_id, False, ())
    assert raised.value.code is error_code


ARN = "arn:aws:kms:us-east-1:111122223333:key/team/a"


def test_encryption_update_requires_a_full_key_arn() -> None:
    wanted = EncryptionSpec(EncryptionKind.SSE_KMS, "team/a")
    assert validate_encryption_update("SSE-KMS", ARN, "") == wanted
    assert validate_encryption_update("SSE-KMS", ARN, "false") == wanted
    assert validate_encryption_update("SSE-KMS", ARN, "true") == EncryptionSpec(
        EncryptionKind.SSE_KMS, "team/a", bucket_key=True
    )
    for requested in (
        ("SSE-S3", "", ""),
        ("SSE-C", ARN, ""),
        ("SSE-KMS", "", ""),
        ("SSE-KMS", "team/a", ""),
        ("SSE-KMS", ARN.replace("key/", "alias/"), ""),
        ("SSE-KMS", ARN, "yes"),
    ):
        with pytest.raises(EncryptionError) as raised:
            validate_encryption_update(*requested)
        assert raised.value.code is EncryptionErrorCode.INVALID_REQUEST


@pytest.mark.parametrize("kind", [None, *EncryptionKind])
def test_only_objects_under_master_keys_can_be_updated(kind: EncryptionKind | None) -> None:
    value = None if kind is None else kind.value
    if kind in (EncryptionKind.SSE_S3, EncryptionKind.SSE_KMS):
        require_updatable_encryption(value)
        return
    with pytest.raises(EncryptionError) as raised:
        require_updatable_encryption(value)
    assert "at-rest" not in raised.value.message
