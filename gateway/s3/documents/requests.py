"""Parses Delete, CompleteMultipartUpload, CreateBucketConfiguration, VersioningConfiguration and
Tagging documents. Invalid documents raise MalformedXML.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from lxml import etree

from gateway.s3.checksums import ALGORITHM_BY_ELEMENT
from gateway.s3.elements import (
    child_texts_by_name,
    malformed_xml,
    name_of,
    parse_boolean,
    parse_document,
    text_of,
)
from gateway.s3.errors import S3Error
from gateway.s3.headers import parse_digits
from gateway.s3.unrepresentable import insert_placeholders, restore_placeholders

DELETE_DOCUMENT_LIMIT_BYTES: Final = 2 * 1024 * 1024
"""Maximum size of a DeleteObjects body, enough for 1,000 escaped keys of 1,024 bytes."""
COMPLETE_DOCUMENT_LIMIT_BYTES: Final = 4 * 1024 * 1024
"""Maximum size of a CompleteMultipartUpload body, enough for 10,000 parts with checksums."""
SETTINGS_DOCUMENT_LIMIT_BYTES: Final = 64 * 1024
"""Maximum size of a small settings document such as CreateBucketConfiguration."""

TAGGING_DOCUMENT_LIMIT_BYTES: Final = 256 * 1024
"""Maximum size of a Tagging body, enough for 50 fully escaped tags of 384 characters."""


@dataclass(frozen=True, slots=True)
class ObjectIdentifier:
    """One entry of a DeleteObjects body. The condition fields have not been validated."""

    key: str
    version_id: str | None = None
    etag: str | None = None
    last_modified: str | None = None
    size: str | None = None


@dataclass(frozen=True, slots=True)
class DeleteDocument:
    """The body of DeleteObjects: 1 to 1,000 keys."""

    objects: tuple[ObjectIdentifier, ...]
    quiet: bool


@dataclass(frozen=True, slots=True)
class CompletedPart:
    """One entry of a CompleteMultipartUpload document.

    `checksums` maps element names (`ChecksumCRC32`, …) to base64 text.
    """

    part_number: int
    etag: str
    checksums: dict[str, str]


@dataclass(frozen=True, slots=True)
class BucketConfiguration:
    """The body of CreateBucket.

    `unsupported` lists the elements that request unsupported features. `tags` are not validated.
    """

    location_constraint: str | None = None
    tags: tuple[tuple[str, str], ...] = ()
    unsupported: tuple[str, ...] = ()


_MAX_DELETED_KEYS: Final = 1000
_MAX_PARTS: Final = 10_000


def parse_delete_objects_body(text: bytes) -> DeleteDocument:
    """Parse a DeleteObjects body, whose keys may contain characters that XML forbids.

    Raises MalformedXML for no keys, more than 1,000 keys or unknown elements.
    """
    objects: list[ObjectIdentifier] = []
    quiet = False
    key_of: Callable[[str], str] = str
    try:
        root = parse_document(text, "Delete")
    except S3Error:
        replaced = insert_placeholders(text)
        if replaced is None:
            raise
        root, key_of = parse_document(replaced, "Delete"), restore_placeholders
        if (root.getroottree().docinfo.encoding or "utf-8").lower() != "utf-8":
            raise
    for child in root:
        name = name_of(child)
        if name == "Object":
            fields = child_texts_by_name(child, _OBJECT_FIELDS)
            if "Key" not in fields or not fields["Key"]:
                raise malformed_xml("an Object must contain a Key")
            if len(objects) == _MAX_DELETED_KEYS:
                raise malformed_xml("more than 1,000 keys")
            objects.append(
                ObjectIdentifier(
                    key=key_of(fields["Key"]),
                    version_id=fields.get("VersionId"),
                    etag=fields.get("ETag"),
                    last_modified=fields.get("LastModifiedTime"),
                    size=fields.get("Size"),
                )
            )
        elif name == "Quiet":
            quiet = _is_quiet(text_of(child).strip())
        else:
            raise malformed_xml(f"unknown element {name}")
    if not objects:
        raise malformed_xml("no keys")
    return DeleteDocument(objects=tuple(objects), quiet=quiet)


def _is_quiet(text: str) -> bool:
    """Parse the Quiet element, also accepting the forms 1 and 0 that some clients send."""
    return text == "1" or (text != "0" and parse_boolean(text))


_OBJECT_FIELDS: Final = frozenset({"Key", "VersionId", "ETag", "LastModifiedTime", "Size"})
_TAG_FIELDS: Final = frozenset({"Key", "Value"})
_VERSIONING_VALUES: Final = {
    "Status": ("Enabled", "Suspended"),
    "MfaDelete": ("Enabled", "Disabled"),
}
_PART_FIELDS: Final = ALGORITHM_BY_ELEMENT.keys() | {"PartNumber", "ETag", "LastModified", "Size"}
"""The last two are ignored. MinIO's Java client sends parts back as ListParts has returned them."""


def parse_completed_parts(text: bytes) -> tuple[CompletedPart, ...]:
    """Parse the parts of a CompleteMultipartUpload body, in order. Raises MalformedXML.

    Older SDKs name the root element MultipartUpload.
    """
    parts: list[CompletedPart] = []
    for child in parse_document(text, "CompleteMultipartUpload", "MultipartUpload"):
        if name_of(child) != "Part":
            raise malformed_xml("only Part elements are allowed")
        fields = child_texts_by_name(child, _PART_FIELDS)
        number = parse_digits(fields.get("PartNumber", "").strip(), 9)
        etag = fields.get("ETag")
        if etag is None or number is None:
            raise malformed_xml("a Part must contain a PartNumber and an ETag")
        if len(parts) == _MAX_PARTS:
            raise malformed_xml("more than 10,000 parts")
        parts.append(
            CompletedPart(
                part_number=number,
                etag=etag.strip(),
                checksums={
                    name: value.strip()
                    for name, value in fields.items()
                    if name in ALGORITHM_BY_ELEMENT
                },
            )
        )
    if not parts:
        raise malformed_xml("no parts")
    return tuple(parts)


def parse_create_bucket(text: bytes) -> BucketConfiguration:
    """Parse a CreateBucket body, which may be empty. Raises MalformedXML."""
    if not text.strip():
        return BucketConfiguration()
    location: str | None = None
    tags: tuple[tuple[str, str], ...] | None = None
    unsupported: list[str] = []
    for child in parse_document(text, "CreateBucketConfiguration"):
        name = name_of(child)
        if name == "LocationConstraint":
            if location is not None:
                raise malformed_xml("LocationConstraint given twice")
            location = text_of(child).strip()
        elif name == "Tags":
            if tags is not None:
                raise malformed_xml("Tags given twice")
            tags = _parse_tags(child)
        elif name in ("Location", "Bucket"):
            unsupported.append(name)
        else:
            raise malformed_xml(f"unknown element {name}")
    return BucketConfiguration(
        location_constraint=location, tags=tags or (), unsupported=tuple(unsupported)
    )


def parse_versioning(text: bytes) -> dict[str, str]:
    """Parse the Status and MfaDelete of a VersioningConfiguration. Raises MalformedXML."""
    fields = child_texts_by_name(
        parse_document(text, "VersioningConfiguration"), frozenset(_VERSIONING_VALUES)
    )
    for name, value in fields.items():
        if value not in _VERSIONING_VALUES[name]:
            raise malformed_xml(f"{name} must be one of {', '.join(_VERSIONING_VALUES[name])}")
    return fields


def parse_tagging(text: bytes) -> tuple[tuple[str, str], ...]:
    """Parse a Tagging document into (key, value) pairs. Raises MalformedXML.

    As in S3, a document without a TagSet has no tags.
    """
    sets = list(parse_document(text, "Tagging"))
    if not sets:
        return ()
    if len(sets) != 1 or name_of(sets[0]) != "TagSet":
        raise malformed_xml("a Tagging document must contain one TagSet")
    return _parse_tags(sets[0])


def parse_tag_resource(text: bytes) -> tuple[tuple[str, str], ...]:
    """Parse the body of S3 Control's TagResource into (key, value) pairs. Raises MalformedXML."""
    children = list(parse_document(text, "TagResourceRequest"))
    if len(children) != 1 or name_of(children[0]) != "Tags":
        raise malformed_xml("a TagResourceRequest must contain one Tags element")
    return _parse_tags(children[0])


def _parse_tags(parent: etree._Element) -> tuple[tuple[str, str], ...]:
    tags: list[tuple[str, str]] = []
    for child in parent:
        if name_of(child) != "Tag":
            raise malformed_xml("only Tag elements are allowed")
        fields = child_texts_by_name(child, _TAG_FIELDS)
        if len(fields) != len(_TAG_FIELDS):
            raise malformed_xml("a Tag must contain a Key and a Value")
        tags.append((fields["Key"], fields["Value"]))
    return tuple(tags)
