"""Parses, validates and renders the XML body of PutBucketLogging."""

from typing import Any, Final

from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    malformed_xml,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_value
from gateway.s3.xml import element

_PREFIX_LENGTH_MAX: Final = 800
"""Maximum log prefix size, leaving room in a 1,024-byte key for a suffix of 160 bytes."""
_PARTITIONED_PREFIX_ELEMENT: Final = "PartitionedPrefix"
_DATE_SOURCE_ELEMENT: Final = "PartitionDateSource"
_PARTITION_DATE_SOURCES: Final = ("EventTime", "DeliveryTime")

LoggingFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.bucket_logging.LoggingTarget`."""


def parse_logging(text: bytes) -> LoggingFields | None:
    """Parse a BucketLoggingStatus. Return None if it disables logging.

    Raises MalformedXML, InvalidArgument or NotImplemented.
    """
    enabled = children_of(parse_document(text, "BucketLoggingStatus"), ("LoggingEnabled",))
    if not enabled:
        return None
    parts = children_of(
        enabled["LoggingEnabled"],
        ("TargetBucket", "TargetPrefix", "TargetGrants", "TargetObjectKeyFormat"),
    )
    if "TargetBucket" not in parts or "TargetPrefix" not in parts:
        raise malformed_xml("LoggingEnabled must contain a TargetBucket and a TargetPrefix")
    if "TargetGrants" in parts and len(parts["TargetGrants"]):
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            "TargetGrants is not supported. Use the target bucket's policy to grant access to log "
            "objects.",
        )
    prefix = text_of(parts["TargetPrefix"])
    if len(prefix.encode()) > _PREFIX_LENGTH_MAX:
        raise invalid_value("The TargetPrefix is too long.")
    fields = {"bucket": text_of(parts["TargetBucket"]).strip(), "prefix": prefix}
    if "TargetObjectKeyFormat" not in parts:
        return fields
    formats = children_of(
        parts["TargetObjectKeyFormat"], ("SimplePrefix", _PARTITIONED_PREFIX_ELEMENT)
    )
    if len(formats) != 1:
        raise malformed_xml(
            f"TargetObjectKeyFormat must be SimplePrefix or {_PARTITIONED_PREFIX_ELEMENT}"
        )
    if _PARTITIONED_PREFIX_ELEMENT in formats:
        partition = (
            child_texts_by_name(formats[_PARTITIONED_PREFIX_ELEMENT], (_DATE_SOURCE_ELEMENT,))
            .get(_DATE_SOURCE_ELEMENT, _PARTITION_DATE_SOURCES[1])
            .strip()
        )
        if partition not in _PARTITION_DATE_SOURCES:
            raise malformed_xml(
                f"{_DATE_SOURCE_ELEMENT} must be one of {', '.join(_PARTITION_DATE_SOURCES)}"
            )
        fields["partition"] = partition
    return fields


def logging_elements(fields: LoggingFields) -> list[str]:
    partition = fields["partition"]
    keys = ""
    if partition:
        inside = f"<{_PARTITIONED_PREFIX_ELEMENT}>{element(_DATE_SOURCE_ELEMENT, partition)}</{_PARTITIONED_PREFIX_ELEMENT}>"
        keys = f"<TargetObjectKeyFormat>{inside}</TargetObjectKeyFormat>"
    bucket = element("TargetBucket", fields["bucket"])
    prefix = element("TargetPrefix", fields["prefix"])
    return [f"<LoggingEnabled>{bucket}{prefix}{keys}</LoggingEnabled>"]
