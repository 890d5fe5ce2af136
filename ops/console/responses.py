"""Parses S3 and IAM responses for the console's pages."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, Final
from urllib.parse import unquote_plus

from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error

SETTINGS: Final = (
    *("policy", "publicAccessBlock", "lifecycle", "cors", "encryption", "notification"),
    *("replication", "logging", "website", "tagging", "object-lock"),
)
"""The bucket subresources that the settings page edits, by their S3 query parameter."""


EMPTY: Final = {
    "notification": "<NotificationConfiguration/>",
    "logging": "<BucketLoggingStatus/>",
}
"""The documents that clear the settings for which S3 has no DELETE operation."""
_TAG: Final = re.compile(r"<[^>]+>[^<]*")
_HOLDS_NOTHING: Final = re.compile(r"(<\?[^>]*>\s*)?<[^>]+>(\s*</[^>]+>)?\s*")


@dataclass(frozen=True, slots=True)
class Bucket:
    """One entry of a ListBuckets response."""

    name: str
    created: str


@dataclass(frozen=True, slots=True)
class Listed:
    """An object or object version in a listing. `is_marker` is true for a delete marker."""

    key: str
    size_bytes: int
    modified: str
    storage_class: str = ""
    version: str = ""
    is_latest: bool = True
    is_marker: bool = False
    etag: str = ""


@dataclass(frozen=True, slots=True)
class Folder:
    """One page of a folder listing. `next_token` is "" on the last page."""

    prefixes: tuple[str, ...]
    objects: tuple[Listed, ...]
    following: str


@dataclass(frozen=True, slots=True)
class Versions:
    """One page of a key's versions. `next_token` is the last version ID, or "" on the last page."""

    found: tuple[Listed, ...]
    following: str


def buckets_in(body: bytes) -> tuple[tuple[Bucket, ...], str]:
    """Parse a ListBuckets response into buckets and the next page's token ("" on the last page)."""
    root = parse_document(body, "ListAllMyBucketsResult")
    buckets = tuple(
        Bucket(found["Name"], found["CreationDate"])
        for node in _all(root, "Buckets")
        for found in map(_texts, _all(node, "Bucket"))
    )
    return buckets, _texts(root).get("ContinuationToken", "")


def folder_in(body: bytes) -> Folder:
    """Parse a ListObjectsV2 response that was requested with `encoding-type=url`."""
    root = parse_document(body, "ListBucketResult")
    return Folder(
        tuple(unquote_plus(_texts(node)["Prefix"]) for node in _all(root, "CommonPrefixes")),
        tuple(_listed(node) for node in _all(root, "Contents")),
        _texts(root).get("NextContinuationToken", ""),
    )


def flat_versions_in(body: bytes) -> tuple[tuple[Listed, ...], tuple[str, str]]:
    """Parse a ListObjectVersions response into all its versions and the next page's markers.

    The key marker and version marker are both "" on the last page.
    """
    root = parse_document(body, "ListVersionsResult")
    texts = _texts(root)
    following = (
        unquote_plus(texts.get("NextKeyMarker", "")),
        texts.get("NextVersionIdMarker", ""),
    )
    return tuple(_versions(root)), following


def latest_in(body: bytes) -> Folder:
    """Parse a ListObjectVersions response, keeping each key's latest version or delete marker.

    The next page starts after a key, which skips that key's older versions.
    """
    root = parse_document(body, "ListVersionsResult")
    return Folder(
        tuple(unquote_plus(_texts(node)["Prefix"]) for node in _all(root, "CommonPrefixes")),
        tuple(each for each in _versions(root) if each.is_latest),
        unquote_plus(_texts(root).get("NextKeyMarker", "")),
    )


def undeleted_in(body: bytes) -> tuple[tuple[str, str, str], ...]:
    """Parse a DeleteObjects response into the key, error code and message of each failure."""
    found = (_texts(node) for node in _all(parse_document(body, "DeleteResult"), "Error"))
    return tuple((each["Key"], each.get("Code", ""), each.get("Message", "")) for each in found)


def part_sizes_in(body: bytes) -> tuple[dict[int, tuple[str, int]], str]:
    """Parse a ListParts response into (ETag, size) by part number, and the next page's marker."""
    root = parse_document(body, "ListPartsResult")
    texts = _texts(root)
    found = (_texts(node) for node in _all(root, "Part"))
    parts = {int(each["PartNumber"]): (each["ETag"], int(each["Size"])) for each in found}
    is_more = texts.get("IsTruncated") == "true"
    return parts, texts.get("NextPartNumberMarker", "") if is_more else ""


def uploads_in(body: bytes) -> tuple[tuple[str, str], ...]:
    """Parse a ListMultipartUploads response into (key, upload ID) pairs."""
    found = (
        _texts(node) for node in _all(parse_document(body, "ListMultipartUploadsResult"), "Upload")
    )
    return tuple((unquote_plus(each["Key"]), each["UploadId"]) for each in found)


def text_in(body: bytes, name: str, *roots: str) -> str:
    """Return the text of the named child of an XML document's root, or "" if there is none."""
    return _texts(parse_document(body, *roots)).get(name, "")


def versions_in(body: bytes, key: str) -> Versions:
    """Parse a ListObjectVersions response, keeping only the versions of exactly this key."""
    root = parse_document(body, "ListVersionsResult")
    texts = _texts(root)
    is_more = unquote_plus(texts.get("NextKeyMarker", "")) == key
    return Versions(
        tuple(each for each in _versions(root) if each.key == key),
        texts.get("NextVersionIdMarker", "") if is_more else "",
    )


def tags_in(body: bytes) -> tuple[tuple[str, str], ...]:
    """Parse a GetObjectTagging response into (key, value) pairs."""
    return tuple(
        (found["Key"], found["Value"])
        for node in _all(parse_document(body, "Tagging"), "TagSet")
        for found in map(_texts, _all(node, "Tag"))
    )


def versioning_in(body: bytes) -> str:
    """Parse a GetBucketVersioning response: "Enabled", "Suspended", or "" if never enabled."""
    return _texts(parse_document(body, "VersioningConfiguration")).get("Status", "")


def setting_in(body: bytes) -> str:
    """Indent a bucket's JSON or XML configuration for editing. Return "" if it has no content."""
    text = body.decode(errors="replace")
    if text.startswith("{"):
        return json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    if _HOLDS_NOTHING.fullmatch(text):
        return ""
    lines: list[str] = []
    depth = 0
    for found in _TAG.findall(text.partition("?>")[2] or text):
        inside = found.partition(">")[2]
        is_layout = found.startswith("</") or "\n" in inside
        part = found.strip() if is_layout and not inside.strip() else found
        if part.startswith("</"):
            depth -= 1
            if lines[-1].lstrip().startswith(f"<{part[2:-1]}"):
                lines[-1] += part
                continue
        lines.append("  " * depth + part)
        depth += not part.startswith("</") and not part.endswith("/>")
    return "\n".join(lines)


def result_in(body: bytes, action: str) -> dict[str, Any]:
    """Parse the result of an IAM action into nested dicts, lists and strings."""
    result = next(_all(parse_document(body, f"{action}Response"), f"{action}Result"), ())
    return {name_of(child): _structure(child) for child in result}


def _structure(node: Any) -> Any:
    if not len(node):
        return node.text or ""
    if name_of(node[0]) == "member":
        return [_structure(child) for child in node]
    return {name_of(child): _structure(child) for child in node}


def refusal_in(body: bytes) -> tuple[str, str]:
    """Return the code and message of an S3 or IAM error body, or ("", "") for any other body."""
    try:
        root = parse_document(body, "Error", "ErrorResponse")
    except S3Error:
        return "", ""
    found = _texts(next(_all(root, "Error"), root))
    return found.get("Code", ""), found.get("Message", "")


def _versions(root: Any) -> Iterator[Listed]:
    return (_listed(node) for node in root if name_of(node) in ("Version", "DeleteMarker"))


def _listed(node: Any) -> Listed:
    found = _texts(node)
    return Listed(
        key=unquote_plus(found["Key"]),
        size_bytes=int(found.get("Size", "0")),
        modified=found["LastModified"],
        storage_class=found.get("StorageClass", ""),
        version=found.get("VersionId", ""),
        is_latest=found.get("IsLatest", "true") == "true",
        is_marker=name_of(node) == "DeleteMarker",
        etag=found.get("ETag", ""),
    )


def headed(key: str, headers: dict[str, str]) -> Listed:
    """Build a listing entry from the headers of a HeadObject response."""
    modified = parsedate_to_datetime(headers["last-modified"]).isoformat()
    size_bytes = int(headers.get("content-length", "0"))
    return Listed(key, size_bytes, modified, etag=headers.get("etag", ""))


def _all(parent: Any, name: str) -> Iterator[Any]:
    return (child for child in parent if name_of(child) == name)


def _texts(parent: Any) -> dict[str, str]:
    return {name_of(child): child.text or "" for child in parent}
