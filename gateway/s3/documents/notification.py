"""Parses, validates and renders the XML body of PutBucketNotificationConfiguration.

The caller validates event names and destinations.
"""

from typing import Any, Final

from lxml import etree

from gateway.s3.dialect import AWS_DIALECT, Dialect
from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    malformed_xml,
    name_of,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_value
from gateway.s3.xml import element

NOTIFICATION_DOCUMENT_LIMIT_BYTES: Final = 1024 * 1024
RULES_MAX: Final = 100
"""Maximum number of rules. Source: S3 User Guide, "Amazon S3 Event Notifications"."""
_ID_LENGTH_MAX: Final = 255
_VALUE_LENGTH_MAX: Final = 1024
_DESTINATION_KINDS: Final = ("Topic", "Queue", "CloudFunction")
_EVENT_BRIDGE_ELEMENT: Final = "EventBridgeConfiguration"

NotificationFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.notifications.NotificationRule`. A missing ID is ""."""


def parse_notifications(text: bytes) -> list[NotificationFields]:
    """Parse the rules of a NotificationConfiguration, which may be empty.

    Raises MalformedXML, InvalidArgument or NotImplemented.
    """
    rules: list[NotificationFields] = []
    for node in parse_document(text, "NotificationConfiguration"):
        name = name_of(node)
        if name == _EVENT_BRIDGE_ELEMENT:
            raise S3Error(
                ErrorCode.NOT_IMPLEMENTED, "Notifications to EventBridge are not supported."
            )
        kind = name.removesuffix("Configuration")
        if kind not in _DESTINATION_KINDS or kind == name:
            raise malformed_xml(
                "a NotificationConfiguration may contain only destination configurations"
            )
        rules.append(_parse_rule(node, kind))
    if len(rules) > RULES_MAX:
        raise malformed_xml(f"a NotificationConfiguration may contain at most {RULES_MAX} rules")
    ids = [rule["id"] for rule in rules if rule["id"]]
    if len(set(ids)) != len(ids):
        raise invalid_value("Same ID used for multiple configurations. IDs must be unique")
    return rules


def _parse_rule(node: etree._Element, kind: str) -> NotificationFields:
    events = [text_of(child).strip() for child in node if name_of(child) == "Event"]
    parts = {name_of(child): child for child in node if name_of(child) != "Event"}
    if len(parts) + len(events) != len(node) or not parts.keys() <= {"Id", "Filter", kind}:
        raise malformed_xml(
            f"a {kind}Configuration may contain only an Id, a {kind}, events and a Filter"
        )
    if kind not in parts or not events:
        raise malformed_xml(f"a {kind}Configuration must contain a {kind} and at least one Event")
    rule_id = text_of(parts["Id"]) if "Id" in parts else ""
    if len(rule_id) > _ID_LENGTH_MAX:
        raise invalid_value(f"ID length should not exceed allowed limit of {_ID_LENGTH_MAX}")
    fields = {"id": rule_id, "kind": kind, "arn": text_of(parts[kind]).strip()}
    filters = _parse_filters(parts["Filter"]) if "Filter" in parts else {}
    return {**fields, "events": tuple(dict.fromkeys(events)), **filters}


def _parse_filters(node: etree._Element) -> dict[str, str]:
    fields: dict[str, str] = {}
    for rule in children_of(node, {"S3Key"}).get("S3Key", ()):
        if name_of(rule) != "FilterRule":
            raise malformed_xml("an S3Key may contain only FilterRule elements")
        texts = child_texts_by_name(rule, {"Name", "Value"})
        name = texts.get("Name", "").strip().lower()
        if name not in ("prefix", "suffix"):
            raise invalid_value("filter rule name must be either prefix or suffix")
        if name in fields:
            raise invalid_value(f"Cannot specify more than one {name} rule in a filter.")
        fields[name] = texts.get("Value", "")
        if len(fields[name]) > _VALUE_LENGTH_MAX:
            raise invalid_value(
                f"Size of filter rule value cannot exceed {_VALUE_LENGTH_MAX} bytes"
            )
    return fields


def rule_element(fields: NotificationFields, dialect: Dialect = AWS_DIALECT) -> str:
    """Render a notification rule as a Topic, Queue or CloudFunction configuration element."""
    kind = fields["kind"]
    spell = str.lower if dialect.lowercases_filter_names else str.title
    filters = "".join(
        f"<FilterRule>{element('Name', spell(name))}{element('Value', fields[name])}</FilterRule>"
        for name in ("prefix", "suffix")
        if fields.get(name) is not None
    )
    return "".join(
        (
            f"<{kind}Configuration>",
            element("Id", fields["id"]),
            element(kind, fields["arn"]),
            *(element("Event", event) for event in fields["events"]),
            f"<Filter><S3Key>{filters}</S3Key></Filter>" if filters else "",
            f"</{kind}Configuration>",
        )
    )
