"""Access log lines: operation names, redacted secrets, and escaping of client input."""

import re
from typing import cast

import pytest

from gateway.bucket_logs.line import format_log_line, operation_log_name
from gateway.domain.bucket_logging import (
    DELIVERY_TIME,
    EVENT_TIME,
    LoggingTarget,
    build_log_object_key,
)
from gateway.http.message import HttpRequest, RawBody
from gateway.operations.registry import OPERATIONS

FIELD = re.compile(r'\[[^\]]*\]|"[^"]*"|\S+')
VERBS = {operation.name: operation_log_name(operation) for operation in OPERATIONS}


@pytest.mark.parametrize(
    ("operation", "verb"),
    [
        ("PutObject", "REST.PUT.OBJECT"),
        ("CopyObject", "REST.COPY.OBJECT"),
        ("ListObjectsV2", "REST.GET.BUCKET"),
        ("HeadBucket", "REST.HEAD.BUCKET"),
        ("CreateMultipartUpload", "REST.POST.UPLOADS"),
        ("UploadPart", "REST.PUT.PART"),
        ("UploadPartCopy", "REST.COPY.PART"),
        ("CompleteMultipartUpload", "REST.POST.UPLOAD"),
        ("DeleteObjects", "REST.POST.MULTI_OBJECT_DELETE"),
        ("GetBucketAcl", "REST.GET.ACL"),
        ("GetObjectTagging", "REST.GET.OBJECT_TAGGING"),
        ("GetBucketTagging", "REST.GET.TAGGING"),
        ("GetPublicAccessBlock", "REST.GET.PUBLIC_ACCESS_BLOCK"),
    ],
)
def test_operation_names_match_aws(operation: str, verb: str) -> None:
    assert VERBS[operation] == verb


def test_every_operation_name_is_a_single_word() -> None:
    for verb in VERBS.values():
        assert re.fullmatch(r"REST\.(GET|PUT|POST|DELETE|HEAD|COPY|OPTIONS)\.[A-Z_]+", verb), verb


def line(target: bytes, headers: dict[str, str], key: str = "k", **attributes: object) -> list[str]:
    """Return the fields of the log line for a request."""
    http = HttpRequest(
        "GET",
        target,
        headers,
        cast("RawBody", None),
        secure=False,
        remote="10.0.0.1",
        received_monotonic=0.0,
        request_id="ID",
        bucket="b",
        key=key,
        status=200,
    )
    for name, value in attributes.items():
        setattr(http, name, value)
    text = format_log_line(
        http, bucket="b", region="r", requester="me", verb="REST.GET.OBJECT", at_seconds=0.0
    )
    assert text.endswith("\n")
    assert text.count("\n") == 1
    return FIELD.findall(text)


def test_signatures_and_tokens_are_redacted() -> None:
    fields = line(
        b"/b/k?X-Amz-Credential=me&X-Amz-Signature=abc&x-amz-security%2Dtoken=def&versionId=v1",
        {"host": "h"},
    )
    assert fields[7] == (
        '"GET /b/k?X-Amz-Credential=me&X-Amz-Signature=-&x-amz-security%2Dtoken=-&versionId=v1'
        ' HTTP/1.1"'
    )
    assert fields[16] == "v1"
    assert fields[18:21] == ["SigV4", "-", "QueryString"]


def test_a_client_can_forge_neither_lines_nor_fields() -> None:
    evil = 'x" "y\r\nfake line \xfc'
    fields = line(evil.encode("latin-1"), {"user-agent": evil, "referer": evil, "host": evil}, evil)
    assert len(fields) == 26
    assert fields[1] == "[01/Jan/1970:00:00:00 +0000]"
    assert fields[15] == '"x%22 %22y%0D%0Afake line %C3%BC"'


@pytest.mark.parametrize(
    ("partition", "key"),
    [
        ("", "p/2001-09-09-01-46-40-U"),
        (EVENT_TIME, "p/1/r/s/2001/09/09/2001-09-09-00-00-00-U"),
        (DELIVERY_TIME, "p/1/r/s/2001/09/09/2001-09-09-01-46-40-U"),
    ],
)
def test_log_object_key_format(partition: str, key: str) -> None:
    target = LoggingTarget(bucket="t", prefix="p/", partition=partition)
    text = build_log_object_key(
        target, account="1", region="r", source="s", at_seconds=10**9, unique="U"
    )
    assert text == key
