"""XML bodies of PutBucketEncryption and UpdateObjectEncryption."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3.documents.encryption import (
    EncryptionRuleDocument,
    EncryptionUpdate,
    parse_encryption,
    parse_encryption_update,
)
from gateway.s3.errors import ErrorCode, S3Error

ROOT = "ServerSideEncryptionConfiguration"


def document(*rules: str, namespace: str = "") -> bytes:
    inner = "".join(f"<Rule>{rule}</Rule>" for rule in rules)
    return f"<{ROOT}{namespace}>{inner}</{ROOT}>".encode()


def by_default(inner: str) -> str:
    return f"<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>"


AES = by_default("<SSEAlgorithm>AES256</SSEAlgorithm>")
KMS = by_default("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>")
BLOCKED = "<BlockedEncryptionTypes><EncryptionType>{}</EncryptionType></BlockedEncryptionTypes>"


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        (document(AES), EncryptionRuleDocument("AES256")),
        (
            document(AES, namespace=' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'),
            EncryptionRuleDocument("AES256"),
        ),
        (document(KMS), EncryptionRuleDocument("aws:kms", "k")),
        (
            document(f"{KMS}<BucketKeyEnabled>true</BucketKeyEnabled>"),
            EncryptionRuleDocument("aws:kms", "k", bucket_key=True),
        ),
        (document(BLOCKED.format("SSE-C")), EncryptionRuleDocument(blocked=("SSE-C",))),
        (document(AES + BLOCKED.format("NONE")), EncryptionRuleDocument("AES256")),
    ],
)
def test_encryption_rule_is_parsed(text: bytes, rule: EncryptionRuleDocument) -> None:
    assert parse_encryption(text) == rule


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"<Other/>",
        document(),
        document(AES, AES),
        document(""),
        document(by_default("")),
        document(by_default("<SSEAlgorithm/>")),
        document(by_default("<KMSMasterKeyID>k</KMSMasterKeyID>")),
        document(by_default("<SSEAlgorithm>AES256</SSEAlgorithm>" * 2)),
        document(by_default("<SSEAlgorithm><a/></SSEAlgorithm>")),
        document(AES + AES),
        document(f"{AES}<BucketKeyEnabled>yes</BucketKeyEnabled>"),
        document(f"{AES}<BucketKeyEnabled>1</BucketKeyEnabled>"),
        document(f"{AES}<Unknown/>"),
        document(BLOCKED.format("SSE-S3")),
        document("<BlockedEncryptionTypes/>"),
        document(f"{AES}<BlockedEncryptionTypes><Type>SSE-C</Type></BlockedEncryptionTypes>"),
        f"<{ROOT}><Rules>{AES}</Rules></{ROOT}>".encode(),
    ],
)
def test_malformed_document_is_rejected(text: bytes) -> None:
    with pytest.raises(S3Error) as raised:
        parse_encryption(text)
    assert raised.value.code is ErrorCode.MALFORMED_XML


@given(
    st.lists(
        st.sampled_from(
            [
                *("<Rule>", "</Rule>", AES, KMS, "<SSEAlgorithm>", "</SSEAlgorithm>", "AES256"),
                *("<?pi?>", "<!--c-->", "&amp;", "&x;", "<a", "\x00", BLOCKED.format("SSE-C")),
            ]
        ),
        max_size=8,
    )
)
def test_random_documents_raise_only_malformed_xml(pieces: list[str]) -> None:
    with contextlib.suppress(S3Error):
        parse_encryption(f"<{ROOT}>{''.join(pieces)}</{ROOT}>".encode())


@pytest.mark.parametrize(
    ("inner", "update"),
    [
        ("<SSE-KMS><KMSKeyArn> a </KMSKeyArn></SSE-KMS>", EncryptionUpdate("SSE-KMS", "a")),
        (
            "<SSE-KMS><KMSKeyArn>a</KMSKeyArn><BucketKeyEnabled>x</BucketKeyEnabled></SSE-KMS>",
            EncryptionUpdate("SSE-KMS", "a", "x"),
        ),
        ("<SSE-KMS/>", EncryptionUpdate("SSE-KMS")),
        ("<SSE-S3/>", EncryptionUpdate("SSE-S3")),
        ("", None),
        ("<SSE-KMS/><SSE-KMS/>", None),
        ("<SSE-KMS><KMSKeyArn><a/></KMSKeyArn></SSE-KMS>", None),
        ("<SSE-KMS><Key>a</Key></SSE-KMS>", None),
    ],
)
def test_encryption_update_is_parsed(inner: str, update: EncryptionUpdate | None) -> None:
    text = f"<ObjectEncryption>{inner}</ObjectEncryption>".encode()
    if update is not None:
        assert parse_encryption_update(text) == update
        return
    with pytest.raises(S3Error) as raised:
        parse_encryption_update(text)
    assert raised.value.code is ErrorCode.MALFORMED_XML
