"""Imitates the ways in which Cloudflare R2, Google Cloud Storage and Ceph RGW differ from AWS."""

import gzip
from dataclasses import replace

from tests.support.doubles.aws_source import (
    SETTINGS,
    AwsSource,
    MockError,
    MockRequest,
    MockResponse,
    build_document,
)
from tests.support.doubles.source_buckets import MockBucket, MockVersion


class CephSource(AwsSource):
    """Ceph RGW until late 2023 encodes the keys of a version listing, but not `NextKeyMarker`."""

    server_name = ""

    def encode_marker(self, key: str, request: MockRequest) -> str:
        return key


class _TranscodingSource(AwsSource):
    """Decompresses gzip objects, and ignores `Range` for them, unless the client accepts gzip."""

    def read_object(self, bucket: MockBucket, request: MockRequest) -> MockResponse:
        response = super().read_object(bucket, request)
        accepts_gzip = "gzip" in request.headers.get("accept-encoding", "")
        if accepts_gzip or response.headers.get("content-encoding") != "gzip":
            return response
        response = super().read_object(bucket, replace(request, headers={}))
        del response.headers["content-encoding"]
        changed = {"etag": f"W/{response.headers['etag']}", "transfer-encoding": "chunked"}
        return MockResponse(gzip.decompress(response.body), response.headers | changed)


class R2Source(_TranscodingSource):
    """Cloudflare R2 has no versions, tags, ACLs or Object Lock, and pages buckets like objects."""

    server_name = "cloudflare"
    _UNSUPPORTED = frozenset(
        {*SETTINGS, "max-buckets", "versions", "versionId", "retention", "legal-hold"}
        - {"cors", "encryption", "lifecycle", "location", "versioning"}
    )

    def respond(self, request: MockRequest) -> MockResponse:
        if self._UNSUPPORTED.intersection(request.query):
            raise MockError(501, "NotImplemented")
        return super().respond(request)

    def list_buckets(self, request: MockRequest) -> MockResponse:
        size = min(int(request.query.get("max-keys", 1000)), self.paging.size_max)
        listed, token = self.render_buckets(request, size, has_regions=False)
        return build_document(
            "ListAllMyBucketsResult",
            listed,
            IsTruncated=token is not None,
            ContinuationToken=request.query.get("continuation-token"),
            NextContinuationToken=token,
        )


class GcsSource(_TranscodingSource):
    """Google Cloud Storage lists generations, oldest first, and has no delete markers.

    The order is documented only for its JSON API. The status 400 is known for `?object-lock`, and
    assumed for the other subresources that the XML API lacks.
    """

    server_name = "UploadServer"
    _UNSUPPORTED = frozenset(
        {"object-lock", "legal-hold", "notification", "ownershipControls", "policy"}
        | {"publicAccessBlock", "replication"}
    )

    def respond(self, request: MockRequest) -> MockResponse:
        # Google's front end appends to this header before the signature is verified.
        if "accept-encoding" in request.headers.get("authorization", ""):
            raise MockError(403, "SignatureDoesNotMatch")
        # Clients report that these headers are rejected in requests with an AWS signature.
        if any(name.startswith("x-goog-") for name in request.headers):
            raise MockError(400, "ExcessHeaderValues")
        if self._UNSUPPORTED.intersection(request.query) or (
            request.key and "tagging" in request.query
        ):
            raise MockError(400, "InvalidArgument")
        if generation := request.query.get("generation"):
            request = replace(request, query=request.query | {"versionId": generation})
        return super().respond(request)

    def identify(self, version: MockVersion) -> str:
        return str(int(version.modified.timestamp()) * 1_000_000)

    def sort_versions(self, bucket: MockBucket) -> list[MockVersion]:
        generations = (each for each in bucket.versions if each.data is not None)
        return sorted(generations, key=lambda each: each.key)

    def list_versions(self, bucket: MockBucket, request: MockRequest) -> MockResponse:
        markers = {
            "key-marker": request.query.get("marker", ""),
            "version-id-marker": request.query.get("generation-marker", ""),
        }
        response = super().list_versions(bucket, replace(request, query=markers | request.query))
        for s3_name, native_name in (
            (b"ListVersionsResult", b"ListBucketResult"),
            (b"NextKeyMarker", b"NextMarker"),
            (b"VersionId", b"Generation"),
        ):
            response.body = response.body.replace(s3_name, native_name)
        return response
