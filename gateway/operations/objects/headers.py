"""Object metadata in request and response headers.

Shared by PutObject, CopyObject, CreateMultipartUpload and the reading operations.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from gateway.domain.conditions import ReadConditions, WriteConditions
from gateway.domain.multipart import PART_NUMBER_MAX
from gateway.domain.versions import VersionIdKind, classify_version_id, version_bytes
from gateway.metadata.entries import etag_text
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.s3.checksums import ALGORITHM_BY_NAME, format_checksum
from gateway.s3.dialect import Dialect
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, not_implemented_header
from gateway.s3.headers import (
    DEFAULT_CONTENT_TYPE,
    METADATA_PREFIX,
    ETags,
    encode_rfc2047,
    extract_content_headers,
    format_http_date,
    parse_digits,
    parse_etags,
    parse_http_date,
    user_metadata,
)
from gateway.s3.message import S3Request
from gateway.s3.xml import element

Headers = list[tuple[str, str]]

_CANONICAL_NAMES = {
    "cache-control": "Cache-Control",
    "content-disposition": "Content-Disposition",
    "content-encoding": "Content-Encoding",
    "content-language": "Content-Language",
    "content-type": "Content-Type",
    "expires": "Expires",
}

WEBSITE_REDIRECT: Final = "x-amz-website-redirect-location"
_REDIRECT_LENGTH_MAX: Final = 2048

http_date = lru_cache(maxsize=4096)(format_http_date)
"""`format_http_date` with a cache of recent results."""


@dataclass(frozen=True, slots=True)
class ObjectHeaders:
    """The headers and user metadata stored with an object. `content_type` is "" for the default."""

    content_type: str
    headers: tuple[tuple[str, str], ...]
    metadata: tuple[tuple[str, str], ...]


def parse_object_headers(headers: Mapping[str, str]) -> ObjectHeaders:
    """Extract the content headers and user metadata of a request. Raises MetadataTooLarge."""
    content_type, others = extract_content_headers(headers)
    others += parse_website_redirect_header(headers)
    return ObjectHeaders(content_type, others, user_metadata(headers))


def parse_website_redirect_header(headers: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Validate the website redirect header and return it for storage with the content headers.

    Raises InvalidRedirectLocation. Source: S3 User Guide, "Configuring a webpage redirect".
    """
    target = headers.get(WEBSITE_REDIRECT)
    if target is None:
        return ()
    if not target.startswith(("/", "http://", "https://")):
        raise S3Error(ErrorCode.INVALID_REDIRECT_LOCATION)
    if len(target) > _REDIRECT_LENGTH_MAX:
        raise S3Error(
            ErrorCode.INVALID_REDIRECT_LOCATION,
            f"The length of website redirect location cannot exceed {_REDIRECT_LENGTH_MAX}"
            " characters.",
        )
    return ((WEBSITE_REDIRECT, target),)


DATE_CONDITIONS: Final = ("if-modified-since", "if-unmodified-since")
_READ_CONDITIONS: Final = frozenset({"if-match", "if-none-match", *DATE_CONDITIONS})


def parse_write_conditions(headers: Mapping[str, str]) -> WriteConditions | None:
    """Parse a write's If-Match and If-None-Match headers, or return None if it has neither.

    As in S3, date conditions are rejected, because ignoring them would let the client believe that
    they had been checked.
    """
    for name in DATE_CONDITIONS:
        if name in headers:
            raise not_implemented_header(name)
    return parse_etag_conditions(headers)


def parse_etag_conditions(headers: Mapping[str, str]) -> WriteConditions | None:
    """Parse the If-Match and If-None-Match headers, or return None if both are absent."""
    match, none_match = headers.get("if-match"), headers.get("if-none-match")
    if match is None and none_match is None:
        return None
    return WriteConditions(
        _parse_optional_etags(match), _parse_optional_etags(none_match, weak=True)
    )


def parse_read_conditions(headers: Mapping[str, str], prefix: str = "") -> ReadConditions | None:
    """Parse the four conditional headers of a read, or return None if all are absent.

    For a copy's source, `prefix` is "x-amz-copy-source-". Invalid dates are ignored, as HTTP
    requires.
    """
    if not prefix and _READ_CONDITIONS.isdisjoint(headers):
        return None
    match = headers.get(f"{prefix}if-match")
    none_match = headers.get(f"{prefix}if-none-match")
    since = headers.get(f"{prefix}if-modified-since")
    unmodified = headers.get(f"{prefix}if-unmodified-since")
    if match is None and none_match is None and since is None and unmodified is None:
        return None
    return ReadConditions(
        if_match=_parse_optional_etags(match),
        if_none_match=_parse_optional_etags(none_match, weak=True),
        if_modified_since=None if since is None else parse_http_date(since),
        if_unmodified_since=None if unmodified is None else parse_http_date(unmodified),
    )


def _parse_optional_etags(text: str | None, *, weak: bool = False) -> ETags | None:
    return None if text is None else parse_etags(text, weak=weak)


def parse_version_parameter(request: S3Request) -> bytes | None:
    """Parse the `versionId` parameter: None if absent, b"" for the null version.

    Raises InvalidArgument if it is malformed.
    """
    return parse_version_id(request.query.get("versionId"))


def parse_version_id(text: str | None) -> bytes | None:
    """Parse a version ID: None if absent, b"" for the null version. Raises InvalidArgument."""
    match classify_version_id(text):
        case VersionIdKind.CURRENT:
            return None
        case VersionIdKind.NAMED:
            assert text is not None
            return version_bytes(text)
        case VersionIdKind.MALFORMED:
            raise invalid_argument("versionId", text or "", "Invalid version id specified")


def parse_part_number(text: str) -> int:
    """Parse the partNumber parameter. Raises InvalidArgument unless it is from 1 to 10,000."""
    number = parse_digits(text, 9)
    if number is None or not 1 <= number <= PART_NUMBER_MAX:
        raise invalid_argument(
            "partNumber",
            text,
            f"Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive",
        )
    return number


def quoted_etag(record: ObjectRecord) -> str:
    return f'"{etag_text(record)}"'


_CACHING_HEADERS: Final = ("cache-control", "expires")


def not_modified_headers(
    record: ObjectRecord, overrides: Mapping[str, str] | None = None
) -> Headers:
    """Return the validators and caching headers of a 304 response (RFC 9110, section 15.4.5).

    `overrides` holds the `response-*` parameters by lowercase header name.
    """
    caching = {name: value for name, value in record.headers if name in _CACHING_HEADERS}
    if overrides:
        caching |= {name: value for name, value in overrides.items() if name in _CACHING_HEADERS}
    return [
        ("Last-Modified", http_date(record.modified_ms // 1000)),
        ("ETag", quoted_etag(record)),
        *((_CANONICAL_NAMES[name], value) for name, value in caching.items()),
    ]


def object_response_headers(
    record: ObjectRecord, overrides: Mapping[str, str] | None, dialect: Dialect
) -> Headers:
    """Return an object's validators, content headers and user metadata for GET and HEAD.

    `overrides` holds the `response-*` parameters by lowercase header name.
    """
    headers = [
        ("Last-Modified", http_date(record.modified_ms // 1000)),
        ("ETag", quoted_etag(record)),
        ("Accept-Ranges", "bytes"),
    ]
    if overrides:
        content = {"content-type": record.content_type or DEFAULT_CONTENT_TYPE}
        content.update(record.headers)
        content.update(overrides)
        headers += ((_CANONICAL_NAMES.get(name, name), value) for name, value in content.items())
    else:
        headers.append(("Content-Type", record.content_type or DEFAULT_CONTENT_TYPE))
        if record.headers:
            headers += ((_CANONICAL_NAMES.get(name, name), value) for name, value in record.headers)
    if record.storage_class:  # S3 omits the header for STANDARD
        headers.append(("x-amz-storage-class", record.storage_class))
    if record.metadata:
        is_raw = dialect.returns_raw_metadata
        headers += (
            (METADATA_PREFIX + name, value if is_raw or value.isascii() else encode_rfc2047(value))
            for name, value in record.metadata
        )
    return headers


def checksum_headers(checksum: Checksum | None) -> Headers:
    """Return the response headers for an object's additional checksum and its type."""
    if checksum is None:
        return []
    algorithm = ALGORITHM_BY_NAME[checksum.algorithm]
    return [
        (algorithm.header, format_checksum(checksum.value, checksum.parts)),
        ("x-amz-checksum-type", checksum.type),
    ]


def checksum_elements(checksum: Checksum | None) -> str:
    """Render an object's additional checksum and its type as XML elements."""
    if checksum is None:
        return ""
    algorithm = ALGORITHM_BY_NAME[checksum.algorithm]
    return element(algorithm.element, format_checksum(checksum.value, checksum.parts)) + element(
        "ChecksumType", checksum.type
    )
