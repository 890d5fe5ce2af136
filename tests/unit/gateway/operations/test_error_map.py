"""Every error of the lower layers maps to an S3 error."""

import asyncio
from typing import Any

import pytest

from gateway.blobs.errors import BlobDamaged, BlobUnavailable, ObjectsError
from gateway.context import Context
from gateway.failures import convert_failure_to_s3_error
from gateway.http.message import HttpRequest
from gateway.iam.service import IamService
from gateway.metadata.errors import MetadataError, NoSuchBucket, NoSuchKey
from gateway.metadata.records import ObjectRecordDamaged
from gateway.operations.error_map import ERROR_MAP, to_s3_error
from gateway.s3.errors import ErrorCode, S3Error
from placement.errors import OutcomeUnknown, PlacementError
from tests.support.doubles.s3_requests import request_of


def family(kind: type[Exception]) -> list[type[Exception]]:
    return [kind, *(each for child in kind.__subclasses__() for each in family(child))]


ERROR_MODULES = ("gateway.metadata.errors", "gateway.blobs.errors", "placement.errors")


@pytest.mark.parametrize("base", [MetadataError, ObjectsError, PlacementError])
def test_every_error_class_is_mapped(base: type[Exception]) -> None:
    without = [
        kind.__name__
        for kind in family(base)
        if kind.__module__ in ERROR_MODULES and kind not in ERROR_MAP
    ]
    assert without == []


def test_known_errors_are_mapped_and_unknown_ones_are_not() -> None:
    result = to_s3_error(NoSuchKey("é".encode()))
    assert result is not None
    assert (result.code, result.details) == (ErrorCode.NO_SUCH_KEY, {"Key": "é"})
    unknown = to_s3_error(OutcomeUnknown("lost"))
    assert unknown is not None
    assert unknown.code.status == 503
    own = S3Error(ErrorCode.INVALID_RANGE)
    assert to_s3_error(own) is own
    assert to_s3_error(KeyError("bug")) is None


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (BlobDamaged("1 of 2"), ErrorCode.SERVICE_UNAVAILABLE),
        (BlobUnavailable("1 of 2"), ErrorCode.SERVICE_UNAVAILABLE),
        (ObjectRecordDamaged("no record"), ErrorCode.INTERNAL_ERROR),
    ],
)
def test_unreadable_data_is_not_counted_as_a_bug(
    error: Exception, code: ErrorCode, caplog: pytest.LogCaptureFixture
) -> None:
    http = HttpRequest("GET", b"/b/k", {}, b"", False, "", 0.0, "id")  # type: ignore[arg-type]
    result = convert_failure_to_s3_error(http, error)
    assert result.code is code
    assert result.message != code.message  # the message includes the remedy
    assert (http.had_internal_error, http.had_unreadable_data) == (False, True)
    assert [(line.levelname, line.exc_info) for line in caplog.records] == [("WARNING", None)]


def test_cause_of_an_unexplained_503_is_logged_once_in_ten_seconds(caplog, monkeypatch):
    monkeypatch.setattr("gateway.failures._next_warning_at", {})
    error = OutcomeUnknown("no confirmation")
    error.__cause__ = TimeoutError("no\nleader")
    body: Any = b""
    for second in range(15):
        http = HttpRequest("PUT", b"/b/k", {}, body, False, "", second, f"id{second}")
        convert_failure_to_s3_error(http, error)
    cause = r"OutcomeUnknown('no confirmation'), caused by TimeoutError('no\nleader')"
    assert caplog.messages == [f"request {name} got a 503: {cause}" for name in ("id0", "id10")]


def test_unexpected_iam_exception_is_counted_as_a_bug() -> None:
    class Broken:
        async def identity(self, access_key: str) -> None:
            raise KeyError("bug")

    nothing: Any = None
    metadata: Any = Broken()
    service = IamService(Context(metadata, nothing, nothing, nothing, "us-east-1"))
    signed = {
        "Authorization": "AWS4-HMAC-SHA256 Credential=AK/20260101/us-east-1/iam/aws4_request, "
        f"SignedHeaders=host;x-amz-date, Signature={'0' * 64}",
        "x-amz-date": "20260101T000000Z",
    }
    http = HttpRequest("POST", b"/", {}, nothing, False, "", 0.0, "id")
    result = asyncio.run(service(request_of("POST", "http://host/", signed), http))
    assert result.status == 500
    assert http.had_internal_error


def test_invalid_bucket_name_is_distinguished_from_a_missing_bucket() -> None:
    for name, code in [
        *((name, ErrorCode.NO_SUCH_BUCKET) for name in ("abc", "Old_Name", "a" * 255)),
        *((name, ErrorCode.INVALID_BUCKET_NAME) for name in ("a", "s3:", "a+b", "é" * 3)),
    ]:
        result = to_s3_error(NoSuchBucket(name))
        assert result is not None
        assert (result.code, result.details) == (code, {"BucketName": name})
