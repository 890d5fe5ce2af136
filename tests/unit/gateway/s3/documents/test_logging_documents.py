"""The XML body of PutBucketLogging."""

import pytest

from gateway.s3.documents.logging import parse_logging
from gateway.s3.errors import ErrorCode, S3Error

ROOT = "<BucketLoggingStatus>{}</BucketLoggingStatus>"
ENABLED = "<LoggingEnabled><TargetBucket>t</TargetBucket><TargetPrefix/>{}</LoggingEnabled>"
FORMAT = "<TargetObjectKeyFormat>{}</TargetObjectKeyFormat>"


@pytest.mark.parametrize(
    ("inside", "expected"),
    [
        ("", None),
        (ENABLED.format(""), {"bucket": "t", "prefix": ""}),
        (ENABLED.format("<TargetGrants/>"), {"bucket": "t", "prefix": ""}),
        (ENABLED.format(FORMAT.format("<SimplePrefix/>")), {"bucket": "t", "prefix": ""}),
        (
            ENABLED.format(FORMAT.format("<PartitionedPrefix/>")),
            {"bucket": "t", "prefix": "", "partition": "DeliveryTime"},
        ),
    ],
)
def test_valid_document_is_parsed(inside: str, expected: dict[str, str] | None) -> None:
    assert parse_logging(ROOT.format(inside).encode()) == expected


@pytest.mark.parametrize(
    ("inside", "code"),
    [
        ("<Other/>", ErrorCode.MALFORMED_XML),
        ("<LoggingEnabled/>", ErrorCode.MALFORMED_XML),
        (ENABLED.format(FORMAT.format("")), ErrorCode.MALFORMED_XML),
        (ENABLED.format("<TargetGrants><Grant/></TargetGrants>"), ErrorCode.NOT_IMPLEMENTED),
        (
            ENABLED.format("").replace(
                "<TargetPrefix/>", f"<TargetPrefix>{'p' * 801}</TargetPrefix>"
            ),
            ErrorCode.INVALID_ARGUMENT,
        ),
    ],
)
def test_invalid_document_is_rejected(inside: str, code: ErrorCode) -> None:
    with pytest.raises(S3Error) as raised:
        parse_logging(ROOT.format(inside).encode())
    assert raised.value.code is code
