"""Imitates the read operations of Amazon S3 on a loopback port, with optional faults.

The mock follows the S3 API reference and uses none of Ostraka's code. It does not verify
signatures, and has neither delimiters nor multipart objects. One address serves all regions:
the region in a request's signature stands for the regional endpoint.
"""

import contextlib
import re
import threading
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal, Self
from urllib.parse import parse_qsl, quote_plus, unquote
from xml.sax.saxutils import escape

from tests.support.doubles.source_buckets import MockBucket, MockVersion

SETTINGS = {
    "acl": ("GetBucketAcl", "AccessControlPolicy"),
    "cors": ("GetBucketCORS", "NoSuchCORSConfiguration"),
    "encryption": ("GetEncryptionConfiguration", "ServerSideEncryptionConfigurationNotFoundError"),
    "lifecycle": ("GetLifecycleConfiguration", "NoSuchLifecycleConfiguration"),
    "location": ("GetBucketLocation", "LocationConstraint"),
    "logging": ("GetBucketLogging", "BucketLoggingStatus"),
    "notification": ("GetBucketNotification", "NotificationConfiguration"),
    "object-lock": ("GetBucketObjectLockConfiguration", "ObjectLockConfigurationNotFoundError"),
    "ownershipControls": ("GetBucketOwnershipControls", "OwnershipControlsNotFoundError"),
    "policy": ("GetBucketPolicy", "NoSuchBucketPolicy"),
    "publicAccessBlock": ("GetBucketPublicAccessBlock", "NoSuchPublicAccessBlockConfiguration"),
    "replication": ("GetReplicationConfiguration", "ReplicationConfigurationNotFoundError"),
    "tagging": ("GetBucketTagging", "NoSuchTagSet"),
    "versioning": ("GetBucketVersioning", "VersioningConfiguration"),
    "website": ("GetBucketWebsite", "NoSuchWebsiteConfiguration"),
}
"""Each subresource has an action, and an error code or an empty element for the unset state."""
_OWNER = f"<ID>{'5e' * 32}</ID>"


@dataclass(frozen=True)
class MockRequest:
    method: str
    bucket: str
    key: str
    query: dict[str, str]
    headers: dict[str, str]


@dataclass
class MockResponse:
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)
    status: int = 200


class MockError(Exception):
    """Ends a request with an S3 error response, which has no body if `code` is empty."""

    def __init__(self, status: int, code: str, headers: dict[str, str] | None = None) -> None:
        message = re.sub(r"\B(?=[A-Z])", " ", code)
        body = f"<Error>{render(Code=code, Message=message)}</Error>" if code else ""
        self.response = MockResponse(body.encode(), headers or {}, status)


@dataclass(frozen=True)
class MockPaging:
    """Determines how listings are split into pages. Only `fault` violates the S3 protocol."""

    size_max: int = 1000
    has_empty_pages: bool = False
    encoding: Literal["plus", "percent", "none"] = "plus"
    fault: Literal["skips entry", "skips versions", "ends early"] | None = None
    faulty_listings: tuple[str, ...] = ("versions", "objects")


def render(**fields: object) -> str:
    """Return an XML element for each field that is not None."""

    def to_text(value: object) -> str:
        if isinstance(value, datetime):
            return f"{value:%Y-%m-%dT%H:%M:%S}.000Z"
        return str(value).lower() if isinstance(value, bool) else escape(str(value))

    return "".join(
        f"<{name}>{to_text(value)}</{name}>" for name, value in fields.items() if value is not None
    )


def build_document(root: str, content: str = "", **fields: object) -> MockResponse:
    start = f'<{root} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
    body = f"{start}{render(**fields)}{content}</{root}>"
    return MockResponse(body.encode(), {"content-type": "application/xml"})


def _build_tagging(tags: dict[str, str]) -> MockResponse:
    listed = "".join(f"<Tag>{render(Key=key, Value=value)}</Tag>" for key, value in tags.items())
    return build_document("Tagging", f"<TagSet>{listed}</TagSet>")


def _build_acl(*, is_public: bool) -> MockResponse:
    grants = [("CanonicalUser", _OWNER, "FULL_CONTROL")]
    if is_public:
        everybody = render(URI="http://acs.amazonaws.com/groups/global/AllUsers")
        grants.append(("Group", everybody, "READ"))
    listed = "".join(
        f'<Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">'
        f"{grantee}</Grantee>{render(Permission=permission)}</Grant>"
        for kind, grantee, permission in grants
    )
    content = f"<Owner>{_OWNER}</Owner><AccessControlList>{listed}</AccessControlList>"
    return build_document("AccessControlPolicy", content)


class AwsSource:
    """A mock of Amazon S3. Subclasses imitate other providers."""

    server_name = "AmazonS3"
    credentials = ("source-access-key", "source-secret-key")

    def __init__(self) -> None:
        self.endpoint = ""
        self.buckets: dict[str, MockBucket] = {}
        self.paging = MockPaging()
        self.denied: dict[str, str] = {}
        """Maps each denied action, without `s3:`, to the key prefix for which it is denied."""
        self.rewritten_headers: dict[str, str | None] = {}
        """A proxy sets these response headers, or removes those whose value is None."""
        self.expired_tokens: set[str] = set()
        self.before_request: Callable[[MockRequest], None] = lambda _: None

    def add_bucket(self, name: str, **attributes: Any) -> MockBucket:
        self.buckets[name] = MockBucket(name, **attributes)
        return self.buckets[name]

    @contextlib.contextmanager
    def serve(self) -> Iterator[Self]:
        """Serve requests, and fail at the end if one was a write or crashed the mock."""
        with _Server(self) as server:
            self.endpoint = f"http://127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
            try:
                yield self
            finally:
                server.shutdown()
        assert not server.failures, server.failures[0]

    def respond(self, request: MockRequest) -> MockResponse:
        if "authorization" not in request.headers:
            raise MockError(403, "AccessDenied")
        if request.headers.get("x-amz-security-token") in self.expired_tokens:
            raise MockError(400, "ExpiredToken")
        if not request.bucket:
            self._require("ListAllMyBuckets")
            return self.list_buckets(request)
        if (bucket := self.buckets.get(request.bucket)) is None:
            raise MockError(404, "NoSuchBucket")
        if f"/{bucket.region}/s3/" not in request.headers["authorization"]:
            raise MockError(301, "PermanentRedirect", {"x-amz-bucket-region": bucket.region})
        if bucket.charges_requester and request.headers.get("x-amz-request-payer") != "requester":
            raise MockError(403, "AccessDenied")
        if request.key:
            return self.read_object(bucket, request)
        if names := SETTINGS.keys() & request.query:
            return self._read_setting(bucket, names.pop())
        assert not request.query.get("delimiter"), "The mock does not support delimiters."
        if "versions" in request.query:
            self._require("ListBucketVersions")
            return self.list_versions(bucket, request)
        self._require("ListBucket")
        return self._list_objects(bucket, request)

    def _allows(self, action: str, key: str = "") -> bool:
        return action not in self.denied or not key.startswith(self.denied[action])

    def _require(self, action: str, key: str = "") -> None:
        if not self._allows(action, key):
            raise MockError(403, "AccessDenied")

    def _read_setting(self, bucket: MockBucket, name: str) -> MockResponse:
        action, unset = SETTINGS[name]
        self._require(action)
        match name:
            case "acl":
                return _build_acl(is_public=False)
            case "location":
                return build_document(unset, bucket.region.replace("us-east-1", ""))
            case "versioning" if bucket.is_versioned:
                return build_document(unset, Status="Enabled")
            case "object-lock" if bucket.is_locked:
                return build_document("ObjectLockConfiguration", ObjectLockEnabled="Enabled")
            case "tagging" if bucket.tags:
                return _build_tagging(bucket.tags)
        if unset.startswith("NoSuch") or unset.endswith("Error"):
            raise MockError(404, unset)
        return build_document(unset)

    def list_buckets(self, request: MockRequest) -> MockResponse:
        size = min(int(request.query.get("max-buckets", 0)), self.paging.size_max) or 10_000
        listed, token = self.render_buckets(request, size, has_regions=bool(request.query))
        return build_document("ListAllMyBucketsResult", listed, ContinuationToken=token)

    def render_buckets(
        self, request: MockRequest, size: int, *, has_regions: bool
    ) -> tuple[str, str | None]:
        """Return a page of buckets, and the token for the next page."""
        after = bytes.fromhex(request.query.get("continuation-token", "")).decode()
        rest = [
            each for name, each in sorted(self.buckets.items()) if name > after and each.is_owned
        ]
        listed = "".join(
            f"<Bucket>{render(Name=each.name, CreationDate=each.created)}"
            f"{render(BucketRegion=each.region if has_regions else None)}</Bucket>"
            for each in rest[:size]
        )
        token = rest[size - 1].name.encode().hex() if rest[size:] else None
        return f"<Owner>{_OWNER}</Owner><Buckets>{listed}</Buckets>", token

    def identify(self, version: MockVersion) -> str:
        return version.version_id

    def sort_versions(self, bucket: MockBucket) -> list[MockVersion]:
        return sorted(bucket.versions, key=lambda each: (each.key, -each.modified.timestamp()))

    def encode_marker(self, key: str, request: MockRequest) -> str:
        return self._encode_key(key, request)

    def _choose_encoding(self, request: MockRequest) -> str | None:
        return None if self.paging.encoding == "none" else request.query.get("encoding-type")

    def _encode_key(self, key: str, request: MockRequest) -> str:
        if not self._choose_encoding(request):
            return key
        if self.paging.encoding == "plus":
            return quote_plus(key, "/")
        return quote_plus(key).replace("+", "%20")

    def _select_page(
        self, entries: list[MockVersion], request: MockRequest, key: str, version_id: str = ""
    ) -> tuple[list[MockVersion], tuple[str, str] | None]:
        """Return the page after a key and version ID, and the markers for the next page."""
        listing = "versions" if "versions" in request.query else "objects"
        fault = self.paging.fault if listing in self.paging.faulty_listings else None
        entries = [each for each in entries if each.key.startswith(request.query.get("prefix", ""))]
        markers = [(each.key, self.identify(each)) for each in entries]
        if (key, version_id) in markers and fault != "skips versions":
            start = markers.index((key, version_id)) + 1
        else:
            start = sum(each.key <= key for each in entries)
        # An empty page advances the marker, as if the server had scanned only deleted keys.
        has_gap = 0 < start < len(entries) and entries[start].key > f"{key}!"
        if self.paging.has_empty_pages and has_gap and not key.endswith("!"):
            return [], (f"{key}!", "null")
        end = start + min(int(request.query.get("max-keys", 1000)), self.paging.size_max)
        if end >= len(entries) or end == start or (fault == "ends early" and key):
            return entries[start:end], None
        return entries[start:end], markers[end if fault == "skips entry" else end - 1]

    def _render_entry(
        self, tag: str, version: MockVersion, request: MockRequest, **fields: object
    ) -> str:
        key = self._encode_key(version.key, request)
        content = render(Key=key, **fields, LastModified=version.modified)
        if version.data is None:
            return f"<DeleteMarker>{content}</DeleteMarker>"
        content += render(
            ETag=version.etag, Size=len(version.data), StorageClass=version.storage_class
        )
        return f"<{tag}>{content}</{tag}>"

    def list_versions(self, bucket: MockBucket, request: MockRequest) -> MockResponse:
        after = request.query.get("key-marker", ""), request.query.get("version-id-marker", "")
        page, markers = self._select_page(self.sort_versions(bucket), request, *after)
        listed = "".join(
            self._render_entry(
                "Version",
                each,
                request,
                VersionId=self.identify(each),
                IsLatest=each is bucket.find_latest(each.key),
            )
            for each in page
        )
        return build_document(
            "ListVersionsResult",
            listed,
            Name=bucket.name,
            EncodingType=self._choose_encoding(request),
            IsTruncated=markers is not None,
            NextKeyMarker=markers and self.encode_marker(markers[0], request),
            NextVersionIdMarker=markers and markers[1],
        )

    def _list_objects(self, bucket: MockBucket, request: MockRequest) -> MockResponse:
        is_v2 = "list-type" in request.query
        after = bytes.fromhex(request.query.get("continuation-token", "")).decode()
        after = after or request.query.get("start-after" if is_v2 else "marker", "")
        current = [
            each
            for each in self.sort_versions(bucket)
            if each.data is not None and each is bucket.find_latest(each.key)
        ]
        page, markers = self._select_page(current, request, after)
        return build_document(
            "ListBucketResult",
            "".join(self._render_entry("Contents", each, request) for each in page),
            Name=bucket.name,
            EncodingType=self._choose_encoding(request),
            IsTruncated=markers is not None,
            NextContinuationToken=markers[0].encode().hex() if markers and is_v2 else None,
            NextMarker=self._encode_key(markers[0], request) if markers and not is_v2 else None,
        )

    def _find_version(self, bucket: MockBucket, request: MockRequest) -> MockVersion:
        version = bucket.find_latest(request.key)
        if version_id := request.query.get("versionId"):
            versions = {(each.key, self.identify(each)): each for each in bucket.versions}
            version = versions.get((request.key, version_id))
        if version is None:
            self._require("ListBucket")
            raise MockError(404, "NoSuchVersion" if version_id else "NoSuchKey")
        if version.data is None:
            status, code = (405, "MethodNotAllowed") if version_id else (404, "NoSuchKey")
            raise MockError(status, code, {"x-amz-delete-marker": "true"})
        return version

    def read_object(self, bucket: MockBucket, request: MockRequest) -> MockResponse:
        action = "GetObjectVersion" if "versionId" in request.query else "GetObject"
        actions = {
            "tagging": f"{action}Tagging",
            "acl": f"{action}Acl",
            "retention": "GetObjectRetention",
            "legal-hold": "GetObjectLegalHold",
        }
        subresource = next((name for name in actions if name in request.query), "")
        self._require(actions.get(subresource, action), request.key)
        if subresource in ("retention", "legal-hold") and not bucket.is_locked:
            raise MockError(400, "InvalidRequest")
        version = self._find_version(bucket, request)
        until = version.retained_until
        match subresource:
            case "tagging":
                return _build_tagging(version.tags)
            case "acl":
                return _build_acl(is_public=version.is_public)
            case "retention" if until:
                return build_document("Retention", Mode="GOVERNANCE", RetainUntilDate=until)
            case "legal-hold" if version.legal_hold:
                return build_document("LegalHold", Status=version.legal_hold)
            case "retention" | "legal-hold":
                raise MockError(404, "NoSuchObjectLockConfiguration")
        response = _read_data(version, request)
        if bucket.is_versioned:
            response.headers["x-amz-version-id"] = self.identify(version)
        if version.tags and self._allows(actions["tagging"], request.key):
            response.headers["x-amz-tagging-count"] = str(len(version.tags))
        if until and self._allows(actions["retention"], request.key):
            response.headers["x-amz-object-lock-mode"] = "GOVERNANCE"
            response.headers["x-amz-object-lock-retain-until-date"] = f"{until:%Y-%m-%dT%H:%M:%SZ}"
        if version.legal_hold and self._allows(actions["legal-hold"], request.key):
            response.headers["x-amz-object-lock-legal-hold"] = version.legal_hold
        return response


def _read_data(version: MockVersion, request: MockRequest) -> MockResponse:
    assert version.data is not None
    if request.headers.get("if-match", version.etag).strip('"') != version.etag.strip('"'):
        raise MockError(412, "PreconditionFailed")
    if version.is_archived and request.method == "GET":
        raise MockError(403, "InvalidObjectState")
    headers = {
        "etag": version.etag,
        "last-modified": format_datetime(version.modified, usegmt=True),
        "content-type": "binary/octet-stream",
        **version.headers,
    }
    if version.storage_class != "STANDARD":
        headers["x-amz-storage-class"] = version.storage_class
    if span := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", "")):
        size = len(version.data)
        first, last = int(span[1]), min(int(span[2] or size), size - 1)
        if first > last:
            raise MockError(416, "InvalidRange")
        headers["content-range"] = f"bytes {first}-{last}/{size}"
        return MockResponse(version.data[first : last + 1], headers, 206)
    return MockResponse(version.data, headers)


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, source: AwsSource) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.source = source
        self.lock = threading.Lock()
        self.failures: list[str] = []

    def handle_error(self, request: object, client_address: object) -> None:
        self.failures.append(traceback.format_exc())


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: _Server

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        self.server.failures.append(f"The source received `{self.requestline}`: {message}")
        super().send_error(code, message, explain)

    def do_GET(self) -> None:
        source = self.server.source
        path, _, query = self.path.partition("?")
        bucket, _, key = unquote(path)[1:].partition("/")
        request = MockRequest(
            self.command,
            bucket,
            key,
            dict(parse_qsl(query, keep_blank_values=True)),
            {name.lower(): value for name, value in self.headers.items()},
        )
        try:
            with self.server.lock:
                source.before_request(request)
                response = source.respond(request)
        except MockError as error:
            response = error.response
        body = response.body
        headers = {"server": source.server_name, **response.headers, **source.rewritten_headers}
        if "transfer-encoding" in headers:
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        else:
            headers["content-length"] = str(len(body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value)
        head = f"HTTP/1.1 {response.status} {self.responses[response.status][0]}\r\n{lines}\r\n"
        self.wfile.write(head.encode() + (body if self.command == "GET" else b""))

    def do_HEAD(self) -> None:
        self.do_GET()
