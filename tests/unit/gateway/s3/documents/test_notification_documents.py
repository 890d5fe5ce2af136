"""The XML body of PutBucketNotificationConfiguration."""

import pytest

from gateway.s3.documents.notification import parse_notifications, rule_element
from gateway.s3.errors import ErrorCode, S3Error

ROOT = "<NotificationConfiguration>{}</NotificationConfiguration>"
QUEUE = "<QueueConfiguration><Queue>arn</Queue><Event>e</Event>{}</QueueConfiguration>"
FILTER = "<Filter><S3Key>{}</S3Key></Filter>"
PREFIX = "<FilterRule><Name>prefix</Name><Value>a/</Value></FilterRule>"


def test_rules_round_trip() -> None:
    whole = QUEUE.format(f"<Id>one</Id>{FILTER.format(PREFIX)}") + (
        "<CloudFunctionConfiguration><CloudFunction>f</CloudFunction><Event>e</Event><Event>g</Event>"
        "</CloudFunctionConfiguration>"
    )
    rules = parse_notifications(ROOT.format(whole).encode())
    assert rules == [
        {"id": "one", "kind": "Queue", "arn": "arn", "events": ("e",), "prefix": "a/"},
        {"id": "", "kind": "CloudFunction", "arn": "f", "events": ("e", "g")},
    ]
    rendered = "".join(rule_element({**rule, "id": rule["id"] or "x"}) for rule in rules)
    assert parse_notifications(ROOT.format(rendered).encode()) == [
        rules[0],
        {**rules[1], "id": "x"},
    ]


def test_empty_configuration_is_valid() -> None:
    assert parse_notifications(ROOT.format("\n").encode()) == []


@pytest.mark.parametrize(
    ("inside", "code"),
    [
        ("<Other/>", ErrorCode.MALFORMED_XML),
        ("<Queue/>", ErrorCode.MALFORMED_XML),
        ("<QueueConfiguration/>", ErrorCode.MALFORMED_XML),
        ("<QueueConfiguration><Queue>a</Queue></QueueConfiguration>", ErrorCode.MALFORMED_XML),
        (QUEUE.format("<Queue>b</Queue>"), ErrorCode.MALFORMED_XML),
        (QUEUE.format("<Topic>b</Topic>"), ErrorCode.MALFORMED_XML),
        (QUEUE.format(FILTER.format("<Other/>")), ErrorCode.MALFORMED_XML),
        (QUEUE.format(FILTER.format(PREFIX * 2)), ErrorCode.INVALID_ARGUMENT),
        (
            QUEUE.format(FILTER.format(PREFIX.replace("prefix", "infix"))),
            ErrorCode.INVALID_ARGUMENT,
        ),
        (QUEUE.format("<Id>1</Id>") * 2, ErrorCode.INVALID_ARGUMENT),
        (QUEUE.format(f"<Id>{'1' * 256}</Id>"), ErrorCode.INVALID_ARGUMENT),
        (QUEUE.format("") * 101, ErrorCode.MALFORMED_XML),
        ("<EventBridgeConfiguration/>", ErrorCode.NOT_IMPLEMENTED),
    ],
)
def test_invalid_document_is_rejected(inside: str, code: ErrorCode) -> None:
    with pytest.raises(S3Error) as raised:
        parse_notifications(ROOT.format(inside).encode())
    assert raised.value.code is code
