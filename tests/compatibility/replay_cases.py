"""Generates the requests of the replay from the SDK's model of S3.

Each write has an object or a bucket of its own, so that one difference does not cause others.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any, NamedTuple
from urllib.parse import quote

import botocore.session

from tests.compatibility.replay_client import Request, encode_md5
from tests.compatibility.replay_configuration import (
    BUCKETS,
    CONTENT,
    DOCUMENTS,
    MINIO_ARN,
    STORED_KEY,
    build_notification,
    build_policy,
    everyone,
    xml,
)
from tests.support.s3_model import ALIASES, OTHER_ENDPOINT_OPERATIONS

CALLERS = ("root", "user", "anonymous")
RARE_CALLERS = ("presigned", "wrong-secret", "unknown-key")
COMMON_READS = (
    *("ListBuckets", "HeadBucket", "ListObjects", "ListObjectsV2", "ListObjectVersions"),
    *("ListMultipartUploads", "GetBucketLocation", "GetObject", "HeadObject", "GetObjectTagging"),
)
COMMON_WRITES = ("PutObject", "CopyObject", "DeleteObject", "CreateMultipartUpload")
VARIANTS = f"""
?nocache ?1699999999 ?download ?v=3 ?x-id=Any ?new-feature ?usage ?marker= ?delimiter=&prefix=
?continuation-token=&start-after= ?max-keys=-1 ?encoding-type=bad ?versionId=null ?versionId=bad
?partNumber=2 ?metadata=true ?response-content-type=a
x-minio-force-delete:true x-minio-extract:true x-minio-source-mtime:2020-01-01T00:00:00Z
x-minio-source-etag:abc x-minio-source-deletemarker:false x-goog-meta-a:b x-amz-meta-album:pets
x-amz-request-payer:requester x-amz-expected-bucket-owner:000000000001 x-amz-acl:public-read
x-amz-storage-class:STANDARD_IA x-amz-storage-class:BAD x-amz-server-side-encryption:AES256
x-amz-tagging:a=1&a=2 x-amz-checksum-crc32:AAAAAA== x-amz-object-lock-legal-hold:ON
content-md5:{encode_md5("other")} if-match:"other" if-none-match:* range:bytes=1-2 range:bytes=99-
""".split()
"""Query parameters and headers, which are added to the common operations one at a time."""
ETAG = hashlib.md5(CONTENT.encode(), usedforsecurity=False).hexdigest()


class Case(NamedTuple):
    """In a query, UPLOAD and VERSION stand for the IDs that the preparation has returned."""

    request: Request
    preparation: tuple[Request, ...] = ()


def _build_request(operation: Any, bucket: str, key: str) -> Request:
    method, (path, _, query) = operation.http["method"], operation.http["requestUri"].partition("?")
    subresource = query.partition("&")[0]
    headers = {"x-amz-acl": "private"} if (method, query) == ("PUT", "acl") else {}
    values = {
        "UploadId": "UPLOAD",
        "CopySource": quote(f"plain/{STORED_KEY}"),
        "RenameSource": quote(key),
        "ObjectAttributes": "ETag",
    }
    for member in operation.input_shape.required_members:
        place = operation.input_shape.members[member].serialization
        if place.get("location") == "querystring":
            query += f"&{place['name']}={values.get(member, 1)}"
        elif place.get("location") == "header":
            headers[place["name"]] = values[member]
    bodies = {
        "PutObject": CONTENT,
        "UploadPart": CONTENT,
        "CompleteMultipartUpload": xml("CompleteMultipartUpload/Part", PartNumber=1, ETag=ETAG),
        "DeleteObjects": xml("Delete/Object", Key=key),
        "PutBucketPolicy": build_policy(("Deny", "GetObject", f"{bucket}/*", everyone())),
    }
    body = bodies.get(operation.name, DOCUMENTS.get(subresource, ""))
    target = f"{key}.renamed" if operation.name == "RenameObject" else key
    path = path[1:].replace("{Bucket}", bucket).replace("{Key+}", target)
    return Request(
        method, path, query.lstrip("&"), body if method in ("PUT", "POST") else "", headers
    )


def _is_read(operation: Any) -> bool:
    return operation.http["method"] in ("GET", "HEAD")


def _is_on_objects(operation: Any) -> bool:
    return "{Key+}" in operation.http["requestUri"] or operation.name == "DeleteObjects"


def _build_case(operation: Any, caller: str, bucket: str, variant: str, number: int) -> Case:
    preparation = []
    if bucket in ("new", "missing"):
        if bucket == "new":
            preparation.append(Request("PUT", f"new-{number}"))
        bucket = f"{bucket}-{number}"
    has_key = variant != "missing-key"
    key = STORED_KEY if _is_read(operation) and has_key else f"in/{number} ü+.jpg"
    request, path = _build_request(operation, bucket, key), f"{bucket}/{key}"
    if bucket in BUCKETS and has_key:
        if "UPLOAD" in request.query:
            preparation.append(Request("POST", path, "uploads"))
            if operation.name == "CompleteMultipartUpload":
                preparation.append(Request("PUT", path, "partNumber=1&uploadId=UPLOAD", CONTENT))
        elif not _is_read(operation):
            creates = operation.name in ("PutObject", "CopyObject", "CreateMultipartUpload")
            if not creates or variant.startswith("if-"):
                preparation.append(Request("PUT", path, "", CONTENT))
    return Case(_apply_variant(replace(request, caller=caller), variant), tuple(preparation))


def _apply_variant(request: Request, variant: str) -> Request:
    if variant.startswith("?"):
        return replace(request, query=f"{request.query}&{variant[1:]}".lstrip("&"))
    if ":" in variant:
        name, _, value = variant.partition(":")
        return replace(request, headers={**request.headers, name: value})
    return replace(request, body={"bad-body": "<a", "no-body": ""}.get(variant, request.body))


def _combine(operation: Any) -> Iterator[tuple[str, str, str]]:
    """Yield the caller, bucket and variant of each request for an operation."""
    buckets = list(BUCKETS) if _is_read(operation) or _is_on_objects(operation) else ["new"]
    yield from product(CALLERS, buckets, ["ordinary"])
    yield "root", "missing", "ordinary"
    variants = ["?nocache", "x-minio-force-delete:true"]
    if operation.name in (*COMMON_READS, *COMMON_WRITES):
        variants = list(VARIANTS)
        yield from product(RARE_CALLERS, ["plain"], ["ordinary"])
    if operation.http["method"] in ("PUT", "POST"):
        variants += ["bad-body", "no-body"]
    yield from product(["root"], buckets[:1], variants)
    if _is_on_objects(operation):
        yield from product(CALLERS, ["plain"], ["missing-key"])
    if operation.name in ("GetObject", "ListObjects", "PutObject"):
        yield from product(["anonymous"], ["public"], [*VARIANTS, "?prefix=in"])
        yield from product(["user"], ["minio"], VARIANTS)
    if operation.name == "DeleteObject":
        variants = ["?versionId=VERSION", "x-minio-force-delete:true"]
        yield from product(CALLERS, ["versioned", "locked"], variants)


def _generate_browser_cases(bucket: str) -> Iterator[tuple[str, Case]]:
    for origin, method in product(("a.test", "b.test"), ("GET", "PUT")):
        headers = {"origin": f"https://{origin}", "access-control-request-method": method}
        request = Request("OPTIONS", f"{bucket}/a", "", "", headers, "anonymous")
        yield f"Preflight anonymous {bucket} {origin}/{method}", Case(request)
    part = "--cut\r\nContent-Disposition: form-data; name="
    form = f'{part}"key"\r\n\r\nform.jpg\r\n{part}"file"; filename="a"\r\n\r\ncat\r\n--cut--\r\n'
    headers = {"content-type": "multipart/form-data; boundary=cut"}
    request = Request("POST", bucket, "", form, headers, "anonymous")
    yield f"PostObject anonymous {bucket} ordinary", Case(request)


def _generate_provisioning_cases() -> Iterator[tuple[str, Case]]:
    """Put the stored settings again, as a provisioning script does, and then add a new rule."""
    for bucket, settings in BUCKETS.items():
        for name, document in settings.items():
            yield f"PutAgain root {bucket} ?{name}", Case(Request("PUT", bucket, name, document))
        upload = Request("PUT", f"{bucket}/in/again.jpg", "", CONTENT)
        yield f"PutObject root {bucket} after-put-again", Case(upload)
    rule = Request("PUT", "new", "notification", build_notification(MINIO_ARN))
    yield (
        "PutBucketNotificationConfiguration root new minio-arn",
        Case(rule, (Request("PUT", "new"),)),
    )
    yield "PutObject root new minio-arn", Case(Request("PUT", "new/in/a.jpg", "", CONTENT))


def generate_cases() -> dict[str, Case]:
    """Return the cases in the order of sending, named `OPERATION CALLER BUCKET VARIANT`."""
    model = botocore.session.get_session().get_service_model("s3")
    names = sorted({*model.operation_names} - {*ALIASES, *OTHER_ENDPOINT_OPERATIONS})
    cases: dict[str, Case] = {}
    # Reads come first, while the listings are short.
    for operation in sorted(map(model.operation_model, names), key=_is_read, reverse=True):
        for words in _combine(operation):
            cases[" ".join([operation.name, *words])] = _build_case(operation, *words, len(cases))
    for bucket in BUCKETS:
        cases.update(_generate_browser_cases(bucket))
    cases.update(_generate_provisioning_cases())
    return cases
