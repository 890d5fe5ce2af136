"""Parses, validates and renders the XML body of PutBucketInventoryConfiguration."""

import re
from typing import Any, Final

from lxml import etree

from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    malformed_xml,
    name_of,
    parse_boolean,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_value
from gateway.s3.xml import boolean_element, element

_REQUIRED_ELEMENTS: Final = frozenset(
    {"Destination", "IsEnabled", "Id", "IncludedObjectVersions", "Schedule"}
)
_OPTIONAL_ELEMENTS: Final = frozenset({"Filter", "OptionalFields"})
_CONFIGURATION_ID_PATTERN: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_BUCKET_ARN: Final = re.compile(r"arn:aws[a-z-]*:s3:::([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])")
_PREFIX_SIZE_BYTES_MAX: Final = 512
"""Maximum report prefix size, leaving room in the key for a suffix of up to 200 bytes."""
_FILTER_SIZE_BYTES_MAX: Final = 1024
"""Maximum filter size. With the limit on key IDs, it caps a bucket's configurations at 4 MiB."""
_KEY_ID_SIZE_BYTES_MAX: Final = 2048
_FORMATS: Final = ("CSV", "ORC", "Parquet")
_KMS: Final = "aws:kms"

InventoryFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.bucket_inventory.InventoryRule`."""


def parse_inventory(
    text: bytes, configuration_id: str, known_fields: frozenset[str]
) -> InventoryFields:
    """Parse an InventoryConfiguration whose Id must equal `configuration_id`.

    Raises MalformedXML, IdMismatch, InvalidArgument, InvalidS3DestinationBucket or NotImplemented.
    """
    parts = children_of(
        parse_document(text, "InventoryConfiguration"), _REQUIRED_ELEMENTS | _OPTIONAL_ELEMENTS
    )
    if not parts.keys() >= _REQUIRED_ELEMENTS:
        raise malformed_xml(
            f"an InventoryConfiguration must contain {', '.join(sorted(_REQUIRED_ELEMENTS))}"
        )
    versions = _parse_choice(text_of(parts["IncludedObjectVersions"]), ("All", "Current"))
    schedule = child_texts_by_name(parts["Schedule"], ("Frequency",)).get("Frequency", "")
    frequency = _parse_choice(schedule, ("Daily", "Weekly"))
    filter_prefix = (
        child_texts_by_name(parts["Filter"], ("Prefix",)).get("Prefix")
        if "Filter" in parts
        else None
    )
    fields = (
        _parse_optional_fields(parts["OptionalFields"], known_fields)
        if "OptionalFields" in parts
        else ()
    )
    destination = _parse_destination(parts["Destination"])
    if text_of(parts["Id"]) != configuration_id:
        raise S3Error(ErrorCode.ID_MISMATCH)
    if not _CONFIGURATION_ID_PATTERN.fullmatch(configuration_id):
        raise invalid_value("The configuration ID is invalid.")
    return {
        "id": configuration_id,
        "is_enabled": parse_boolean(text_of(parts["IsEnabled"])),
        "all_versions": versions == "All",
        "weekly": frequency == "Weekly",
        "filter": None
        if filter_prefix is None
        else _check_text_size(filter_prefix, _FILTER_SIZE_BYTES_MAX),
        "fields": fields,
        **destination,
    }


def _parse_choice(text: str, known: tuple[str, ...]) -> str:
    if text.strip() not in known:
        raise malformed_xml(f"expected one of {', '.join(known)}")
    return text.strip()


def _check_text_size(text: str, size_bytes_max: int) -> str:
    if len(text.encode()) > size_bytes_max:
        raise invalid_value(f"{text[:20]}… is too long.")
    return text


def _parse_optional_fields(node: etree._Element, known: frozenset[str]) -> tuple[str, ...]:
    names = []
    for child in node:
        if name_of(child) != "Field" or text_of(child).strip() not in known:
            raise malformed_xml("OptionalFields may contain only Field elements with known names")
        names.append(text_of(child).strip())
    return tuple(dict.fromkeys(names))


def _parse_destination(node: etree._Element) -> InventoryFields:
    inside = children_of(node, ("S3BucketDestination",))
    if not inside:
        raise malformed_xml("a Destination must contain an S3BucketDestination")
    parts = children_of(
        inside["S3BucketDestination"], ("AccountId", "Bucket", "Encryption", "Format", "Prefix")
    )
    if not parts.keys() >= {"Bucket", "Format"}:
        raise malformed_xml("an S3BucketDestination must contain a Bucket and a Format")
    if _parse_choice(text_of(parts["Format"]), _FORMATS) != "CSV":
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED, "Only the CSV format is supported for inventory reports."
        )
    bucket = _BUCKET_ARN.fullmatch(text_of(parts["Bucket"]).strip())
    if bucket is None:
        raise S3Error(ErrorCode.INVALID_INVENTORY_DESTINATION)
    prefix = (
        _check_text_size(text_of(parts["Prefix"]), _PREFIX_SIZE_BYTES_MAX)
        if "Prefix" in parts
        else ""
    )
    account = text_of(parts["AccountId"]).strip() if "AccountId" in parts else ""
    encryption = _parse_encryption(parts["Encryption"]) if "Encryption" in parts else {}
    return {"bucket": bucket[1], "prefix": prefix, "account": account, **encryption}


def _parse_encryption(node: etree._Element) -> InventoryFields:
    forms = children_of(node, ("SSE-S3", "SSE-KMS"))
    if len(forms) != 1:
        raise malformed_xml("Encryption must be SSE-S3 or SSE-KMS")
    if "SSE-S3" in forms:
        children_of(forms["SSE-S3"], ())
        return {"encryption": "AES256"}
    key_id = child_texts_by_name(forms["SSE-KMS"], ("KeyId",)).get("KeyId", "").strip()
    if not key_id:
        raise malformed_xml("SSE-KMS must contain a KeyId")
    return {"encryption": _KMS, "key_id": _check_text_size(key_id, _KEY_ID_SIZE_BYTES_MAX)}


def inventory_elements(fields: InventoryFields) -> list[str]:
    encryption = ""
    if fields["encryption"]:
        form = "<SSE-S3/>"
        if fields["encryption"] == _KMS:
            form = f"<SSE-KMS>{element('KeyId', fields['key_id'])}</SSE-KMS>"
        encryption = f"<Encryption>{form}</Encryption>"
    destination = "".join(
        (
            element("AccountId", fields["account"]) if fields["account"] else "",
            element("Bucket", f"arn:aws:s3:::{fields['bucket']}"),
            encryption,
            "<Format>CSV</Format>",
            element("Prefix", fields["prefix"]) if fields["prefix"] else "",
        )
    )
    elements = [
        f"<Destination><S3BucketDestination>{destination}</S3BucketDestination></Destination>",
        boolean_element("IsEnabled", fields["is_enabled"]),
        element("Id", fields["id"]),
        element("IncludedObjectVersions", "All" if fields["all_versions"] else "Current"),
        f"<Schedule>{element('Frequency', 'Weekly' if fields['weekly'] else 'Daily')}</Schedule>",
    ]
    if fields["filter"] is not None:
        elements.insert(2, f"<Filter>{element('Prefix', fields['filter'])}</Filter>")
    if fields["fields"]:
        names = "".join(element("Field", name) for name in fields["fields"])
        elements.insert(-1, f"<OptionalFields>{names}</OptionalFields>")
    return elements
