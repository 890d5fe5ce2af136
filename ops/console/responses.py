"""Parses S3 and IAM responses for the console's pages."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, Final
from urllib.parse import unquote_plus

from gateway.s3.elements import name_of, parse_document

SETTINGS: Final = (
    *("policy", "publicAccessBlock", "lifecycle", "cors", "encryption", "notification"),
    *("replication", "logging", "website", "tagging", "object-lock"),
)
"""The bucket subresources that the settings page edits, by their S3 query parameter."""


EMPTY_SETTINGS: Final = {
    "notification": "<NotificationConfiguration/>",
    "logging": "<BucketLoggingStatus/>",
}
"""The documents that clear the settings for which S3 has no DELETE operation."""
_XML_TAG_PATTERN: Final = re.compile(r"<[^>]+>[^<]*")
_EMPTY_DOCUMENT: Final = re.compile(r"(<\?[^>]*>\s*)?<[^>]+>(\s*</[^>]+>)?\s*")


@dataclass(frozen=True, slots=True)
class Bucket:
    """One entry of a ListBuckets response."""

    name: str
    created: str


@dataclass(frozen=True, slots=True)
class ListedObject:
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
class FolderPage:
    """One page of a folder listing. `next_token` is "" on the last page."""

    prefixes: tuple[str, ...]
    objects: tuple[ListedObject, ...]
    next_token: str


@dataclass(frozen=True, slots=True)
class VersionPage:
    """One page of a key's versions. `next_token` is the last version ID, or "" on the last page."""

    versions: tuple[ListedObject, ...]
    next_token: str


def parse_buckets(body: bytes) -> tuple[tuple[Bucket, ...], str]:
    """Parse a ListBuckets response into buckets and the next page's token ("" on the last page)."""
    root = parse_document(body, "ListAllMyBucketsResult")
    buckets = tuple(
        Bucket(fields["Name"], fields["CreationDate"])
        for node in _children(root, "Buckets")
        for fields in _children_as_dicts(node, "Bucket")
    )
    return buckets, _child_texts(root).get("ContinuationToken", "")


def parse_folder(body: bytes) -> FolderPage:
    """Parse a ListObjectsV2 response that was requested with `encoding-type=url`."""
    root = parse_document(body, "ListBucketResult")
    return FolderPage(
        tuple(unquote_plus(each["Prefix"]) for each in _children_as_dicts(root, "CommonPrefixes")),
        tuple(_parse_entry(node) for node in _children(root, "Contents")),
        _child_texts(root).get("NextContinuationToken", ""),
    )


def parse_all_versions(body: bytes) -> tuple[tuple[ListedObject, ...], tuple[str, str]]:
    """Parse a ListObjectVersions response into all its versions and the next page's markers.

    The key marker and version marker are both "" on the last page.
    """
    root = parse_document(body, "ListVersionsResult")
    texts = _child_texts(root)
    next_token = (
        unquote_plus(texts.get("NextKeyMarker", "")),
        texts.get("NextVersionIdMarker", ""),
    )
    return tuple(_parse_version_entries(root)), next_token


def parse_latest_versions(body: bytes) -> FolderPage:
    """Parse a ListObjectVersions response, keeping each key's latest version or delete marker.

    The next page starts after a key, which skips that key's older versions.
    """
    root = parse_document(body, "ListVersionsResult")
    return FolderPage(
        tuple(unquote_plus(each["Prefix"]) for each in _children_as_dicts(root, "CommonPrefixes")),
        tuple(each for each in _parse_version_entries(root) if each.is_latest),
        unquote_plus(_child_texts(root).get("NextKeyMarker", "")),
    )


def parse_delete_errors(body: bytes) -> tuple[tuple[str, str, str], ...]:
    """Parse a DeleteObjects response into the key, error code and message of each failure."""
    entries = _children_as_dicts(parse_document(body, "DeleteResult"), "Error")
    return tuple((each["Key"], each.get("Code", ""), each.get("Message", "")) for each in entries)


def parse_parts(body: bytes) -> tuple[dict[int, tuple[str, int]], str]:
    """Parse a ListParts response into (ETag, size) by part number, and the next page's marker."""
    root = parse_document(body, "ListPartsResult")
    texts = _child_texts(root)
    entries = _children_as_dicts(root, "Part")
    parts = {int(each["PartNumber"]): (each["ETag"], int(each["Size"])) for each in entries}
    has_more = texts.get("IsTruncated") == "true"
    return parts, texts.get("NextPartNumberMarker", "") if has_more else ""


def parse_uploads(body: bytes) -> tuple[tuple[str, str], ...]:
    """Parse a ListMultipartUploads response into (key, upload ID) pairs."""
    entries = _children_as_dicts(parse_document(body, "ListMultipartUploadsResult"), "Upload")
    return tuple((unquote_plus(each["Key"]), each["UploadId"]) for each in entries)


def element_text(body: bytes, name: str, *roots: str) -> str:
    """Return the text of the named child of an XML document's root, or "" if there is none."""
    return _child_texts(parse_document(body, *roots)).get(name, "")


def parse_key_versions(body: bytes, key: str) -> VersionPage:
    """Parse a ListObjectVersions response, keeping only the versions of exactly this key."""
    root = parse_document(body, "ListVersionsResult")
    texts = _child_texts(root)
    has_more = unquote_plus(texts.get("NextKeyMarker", "")) == key
    return VersionPage(
        tuple(each for each in _parse_version_entries(root) if each.key == key),
        texts.get("NextVersionIdMarker", "") if has_more else "",
    )


def parse_tags(body: bytes) -> tuple[tuple[str, str], ...]:
    return tuple(
        (fields["Key"], fields["Value"])
        for node in _children(parse_document(body, "Tagging"), "TagSet")
        for fields in _children_as_dicts(node, "Tag")
    )


def parse_versioning(body: bytes) -> str:
    """Parse a GetBucketVersioning response: "Enabled", "Suspended", or "" if never enabled."""
    return _child_texts(parse_document(body, "VersioningConfiguration")).get("Status", "")


def parse_is_public(body: bytes) -> bool:
    return element_text(body, "IsPublic", "PolicyStatus") == "true"


def format_setting(body: bytes) -> str:
    """Indent a bucket's JSON or XML configuration for editing. Return "" if it has no content."""
    text = body.decode(errors="replace")
    if text.startswith("{"):
        return json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    if _EMPTY_DOCUMENT.fullmatch(text):
        return ""
    lines: list[str] = []
    depth = 0
    for tag in _XML_TAG_PATTERN.findall(text.partition("?>")[2] or text):
        inside = tag.partition(">")[2]
        is_layout = tag.startswith("</") or "\n" in inside
        part = tag.strip() if is_layout and not inside.strip() else tag
        if part.startswith("</"):
            depth -= 1
            if lines[-1].lstrip().startswith(f"<{part[2:-1]}"):
                lines[-1] += part
                continue
        lines.append("  " * depth + part)
        depth += not part.startswith("</") and not part.endswith("/>")
    return "\n".join(lines)


def parse_iam_result(body: bytes, action: str) -> dict[str, Any]:
    """Parse the result of an IAM action into nested dicts, lists and strings."""
    result = next(_children(parse_document(body, f"{action}Response"), f"{action}Result"), ())
    return {name_of(child): _parse_iam_value(child) for child in result}


def _parse_iam_value(node: Any) -> Any:
    if not len(node):
        return node.text or ""
    if name_of(node[0]) == "member":
        return [_parse_iam_value(child) for child in node]
    return {name_of(child): _parse_iam_value(child) for child in node}


def _parse_version_entries(root: Any) -> Iterator[ListedObject]:
    return (_parse_entry(node) for node in root if name_of(node) in ("Version", "DeleteMarker"))


def _parse_entry(node: Any) -> ListedObject:
    fields = _child_texts(node)
    return ListedObject(
        key=unquote_plus(fields["Key"]),
        size_bytes=int(fields.get("Size", "0")),
        modified=fields["LastModified"],
        storage_class=fields.get("StorageClass", ""),
        version=fields.get("VersionId", ""),
        is_latest=fields.get("IsLatest", "true") == "true",
        is_marker=name_of(node) == "DeleteMarker",
        etag=fields.get("ETag", ""),
    )


def object_from_headers(key: str, headers: dict[str, str]) -> ListedObject:
    modified = parsedate_to_datetime(headers["last-modified"]).isoformat()
    size_bytes = int(headers.get("content-length", "0"))
    return ListedObject(key, size_bytes, modified, etag=headers.get("etag", ""))


def _children(parent: Any, name: str) -> Iterator[Any]:
    return (child for child in parent if name_of(child) == name)


def _children_as_dicts(parent: Any, name: str) -> Iterator[dict[str, str]]:
    return map(_child_texts, _children(parent, name))


def _child_texts(parent: Any) -> dict[str, str]:
    return {name_of(child): child.text or "" for child in parent}
