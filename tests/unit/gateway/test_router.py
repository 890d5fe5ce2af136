"""Routing by specificity, and unsupported operations."""

from typing import Any

import pytest

from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.router import Router
from gateway.s3.errors import ErrorCode, S3Error


def operation(
    name: str, method: str, resource: ResourceKind, *query: str, headers: tuple[str, ...] = ()
) -> Operation:
    def never(*_: Any) -> Any:
        raise AssertionError

    return Operation(
        name=name,
        match=RouteMatch(method, resource, query, headers),
        permission="s3:X",
        handle=never,
        is_object_read=name in ("GetObject", "HeadObject"),
    )


SERVICE, BUCKET, OBJECT = ResourceKind.SERVICE, ResourceKind.BUCKET, ResourceKind.OBJECT
OPERATIONS = [
    operation("ListBuckets", "GET", SERVICE),
    operation("CreateBucket", "PUT", BUCKET),
    operation("DeleteBucket", "DELETE", BUCKET),
    operation("ListObjects", "GET", BUCKET),
    operation("ListObjectsV2", "GET", BUCKET, "list-type=2"),
    operation("ListObjectVersions", "GET", BUCKET, "versions"),
    operation("ListenBucketNotification", "GET", BUCKET, "events=s3:*"),
    operation("GetBucketAcl", "GET", BUCKET, "acl"),
    operation("DeleteObjects", "POST", BUCKET, "delete"),
    operation("PutObject", "PUT", OBJECT),
    operation("CopyObject", "PUT", OBJECT, headers=("x-amz-copy-source",)),
    operation("UploadPart", "PUT", OBJECT, "uploadId", "partNumber"),
    operation(
        "UploadPartCopy", "PUT", OBJECT, "uploadId", "partNumber", headers=("x-amz-copy-source",)
    ),
    operation("GetObject", "GET", OBJECT),
    operation("HeadObject", "HEAD", OBJECT),
    operation("GetObjectAcl", "GET", OBJECT, "acl"),
    operation("ListParts", "GET", OBJECT, "uploadId"),
    operation("DeleteObject", "DELETE", OBJECT),
    operation("CreateMultipartUpload", "POST", OBJECT, "uploads"),
]
ROUTER = Router(OPERATIONS)
COPY = {"x-amz-copy-source": "b/k"}
SDK = {"amz-sdk-invocation-id": "1"}


def resolve(method: str, path: str, headers: dict[str, str] | None = None) -> str:
    where, _, raw = path.partition("?")
    bucket, _, key = where[1:].partition("/")
    query = {name: value for name, _, value in (p.partition("=") for p in raw.split("&") if p)}
    return ROUTER.resolve(method, bucket or None, key or None, query, headers or {}).name


def code_of(method: str, path: str, headers: dict[str, str] | None = None) -> ErrorCode:
    with pytest.raises(S3Error) as caught:
        resolve(method, path, headers)
    return caught.value.code


@pytest.mark.parametrize(
    ("method", "path", "headers", "name"),
    [
        ("GET", "/", None, "ListBuckets"),
        ("GET", "/?x-id=ListBuckets", None, "ListBuckets"),
        ("PUT", "/b", None, "CreateBucket"),
        ("GET", "/b", None, "ListObjects"),
        ("GET", "/b?prefix=&delimiter=%2F", None, "ListObjects"),
        ("GET", "/b?list-type=2&prefix=", None, "ListObjectsV2"),
        ("GET", "/b?list-type=1", None, "ListObjects"),
        ("GET", "/b?versions&prefix=", None, "ListObjectVersions"),
        ("POST", "/b?delete", None, "DeleteObjects"),
        ("PUT", "/b/k", None, "PutObject"),
        ("PUT", "/b/k?x-id=PutObject&X-Amz-Signature=", None, "PutObject"),
        ("PUT", "/b/k", COPY, "CopyObject"),
        ("PUT", "/b/k?partNumber=1&uploadId=x", None, "UploadPart"),
        ("PUT", "/b/k?partNumber=1&uploadId=x", COPY, "UploadPartCopy"),
        ("GET", "/b/k?versionId=null&acl", None, "GetObjectAcl"),
        ("GET", "/b/k?partNumber=1", None, "GetObject"),
        ("GET", "/b/k?uploadId=x", None, "ListParts"),
        ("DELETE", "/b/k?versionId=null", None, "DeleteObject"),
        ("GET", "/b/font.woff2?t9fz3k", None, "GetObject"),
        ("GET", "/b/font.woff2?1422089097", None, "GetObject"),
        ("HEAD", "/b/font.woff2?cachebuster&v=2", None, "HeadObject"),
        ("GET", "/b/font.eot?iefix", None, "GetObject"),
        ("GET", "/b?nocache", None, "ListObjects"),
        ("GET", "/b?list-type=2&no-cache", SDK, "ListObjectsV2"),
        ("GET", "/b?versions&t9fz3k", None, "ListObjectVersions"),
        ("GET", "/?refresh", None, "ListBuckets"),
        ("GET", "/b/k?append=true&part", None, "GetObject"),
        ("PUT", "/b/k?part=2", None, "PutObject"),
        ("PUT", "/b/k?partNumber=1&uploadId=x&retry", None, "UploadPart"),
        ("POST", "/b?delete&nocache", None, "DeleteObjects"),
        ("GET", "/b/k?events&part=2", None, "GetObject"),
        ("GET", "/b/k?x-id=GetObject&v=3&_=123&1699999999&x-user", SDK, "GetObject"),
        ("GET", "/b?list-type=2&_=123&1699999999&x-user&unsorted=true", None, "ListObjectsV2"),
        ("PUT", "/b/k?partNumber=1&uploadId=x&_=123&x-user", None, "UploadPart"),
        ("GET", "/b?events=s3:ObjectCreated:*&prefix=", None, "ListenBucketNotification"),
        ("GET", "/b?events=s3:ObjectCreated:*&suffix=", None, "ListenBucketNotification"),
    ],
)
def test_routes(method: str, path: str, headers: dict[str, str] | None, name: str) -> None:
    assert resolve(method, path, headers) == name


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("PUT", "/b/k?retention", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?acl", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b?policy", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b/k?annotation", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b/k?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("POST", "/b?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("POST", "/b/k?restore", ErrorCode.NOT_IMPLEMENTED),
        ("POST", "/b", ErrorCode.METHOD_NOT_ALLOWED),
        ("GET", "/b/k?torrent", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b/k?uploads", ErrorCode.INVALID_REQUEST),
        ("GET", "/b/k?versions", ErrorCode.INVALID_REQUEST),
        ("HEAD", "/b/k?versions", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?usage", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?somethingNew", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b/k?uploadId=x&part", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b?nocache", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/?something-new", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?versions&something-new", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b/k?uploadId=x&something-new", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?partNumber=1&uploadId=x&something-new", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b/k?acl=1", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b/k?partNumber=1", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b/k?metadata", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b?versions=1", ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", "/b?uploadId=a", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?restore=1", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?metadata", ErrorCode.NOT_IMPLEMENTED),
        ("PUT", "/b/k?append=true&position=0", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?restore=1", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?events", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?events=other", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?replication-metrics=2", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b/k?lambdaArn=arn", ErrorCode.NOT_IMPLEMENTED),
        ("POST", "/b/k?lambdaArn=arn", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?analytics&id=x", ErrorCode.NOT_IMPLEMENTED),
        ("GET", "/b?acl&versions", ErrorCode.INVALID_ARGUMENT),
        ("GET", "/b?acl&metadataTable", ErrorCode.INVALID_ARGUMENT),
        ("PUT", "/b/k?uploadId=x", ErrorCode.INVALID_ARGUMENT),
        ("PUT", "/b/k?partNumber=1", ErrorCode.INVALID_ARGUMENT),
        ("PUT", "/b/k?versionId=x", ErrorCode.INVALID_ARGUMENT),
        ("POST", "/", ErrorCode.METHOD_NOT_ALLOWED),
        ("POST", "/b/k", ErrorCode.METHOD_NOT_ALLOWED),
        ("PATCH", "/b/k", ErrorCode.METHOD_NOT_ALLOWED),
    ],
)
def test_unsupported_requests_are_rejected(method: str, path: str, code: ErrorCode) -> None:
    assert code_of(method, path) is code


def test_an_sdk_never_gets_an_object_in_place_of_a_new_subresource() -> None:
    assert code_of("GET", "/b/k?something-new", SDK) is ErrorCode.NOT_IMPLEMENTED
    assert code_of("GET", "/b?novelty", SDK) is ErrorCode.NOT_IMPLEMENTED


def test_duplicate_routes_are_rejected() -> None:
    with pytest.raises(AssertionError):
        Router([*OPERATIONS, operation("Other", "GET", BUCKET, "acl")])
