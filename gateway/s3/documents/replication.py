"""Parses, validates and renders the XML body of PutBucketReplication.

The caller interprets destination ARNs.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

from lxml import etree

from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    filter_condition_elements,
    malformed_xml,
    name_of,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request
from gateway.s3.xml import element

REPLICATION_DOCUMENT_LIMIT_BYTES: Final = 2 * 1024 * 1024
RULES_MAX: Final = 1000
"""Maximum number of rules.

Source of this limit and the size limit: S3 API Reference, "ReplicationConfiguration".
"""
_ID_LENGTH_MAX: Final = 255
_PREFIX_LENGTH_MAX: Final = 1024
_ROLE_LENGTH_MAX: Final = 2048
_PRIORITY_MAX: Final = 2**31 - 1
_PRIORITY_PATTERN: Final = re.compile(r"[0-9]{1,10}")
_ACCOUNT_OR_CLASS_PATTERN: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
"""Matches an account or storage class. The destination store may use names that S3 does not."""
_REQUIRED_RULE_ELEMENTS: Final = frozenset({"Status", "Destination"})
_FILTER_ELEMENTS: Final = ("Prefix", "Tag")
_EXISTING_OBJECTS_ELEMENT: Final = "ExistingObjectReplication"
_SOURCE_SELECTION_ELEMENTS: Final = ("SseKmsEncryptedObjects", "ReplicaModifications")
_RULE_ELEMENTS: Final = _REQUIRED_RULE_ELEMENTS | {
    *("ID", "Priority", "Prefix", "Filter", "DeleteMarkerReplication"),
    *("SourceSelectionCriteria", _EXISTING_OBJECTS_ELEMENT),
}
_UNSUPPORTED_DESTINATION_ELEMENTS: Final = ("AccessControlTranslation", "EncryptionConfiguration")
_MINUTES_ELEMENTS: Final = {"ReplicationTime": "Time", "Metrics": "EventThreshold"}
"""Maps a setting to its child element that holds Minutes. The only valid value is 15."""
_DESTINATION_ELEMENTS: Final = frozenset(
    {"Bucket", "Account", "StorageClass", *_UNSUPPORTED_DESTINATION_ELEMENTS, *_MINUTES_ELEMENTS}
)

ReplicationFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.replication.ReplicationRule`. A missing ID is ""."""


def parse_replication(text: bytes) -> tuple[str, list[ReplicationFields]]:
    """Parse a ReplicationConfiguration into its role and its rules.

    Raises MalformedXML, InvalidArgument, InvalidRequest or NotImplemented.
    """
    nodes = list(parse_document(text, "ReplicationConfiguration"))
    roles = [text_of(node).strip() for node in nodes if name_of(node) == "Role"]
    others = [node for node in nodes if name_of(node) != "Role"]
    if len(roles) != 1 or not 1 <= len(others) <= RULES_MAX:
        raise malformed_xml(
            f"a ReplicationConfiguration must contain a Role and 1 to {RULES_MAX} rules"
        )
    rules = [_parse_rule(node) for node in others]
    if not 1 <= len(roles[0]) <= _ROLE_LENGTH_MAX:
        raise invalid_argument(
            "Role",
            roles[0][:_ROLE_LENGTH_MAX],
            "Invalid Role specified in replication configuration",
        )
    ids: set[str] = set()
    priorities: set[int] = set()
    for rule in rules:
        if rule["id"] in ids:
            raise invalid_argument("ID", rule["id"], "Rule Id must be unique")
        if rule["priority"] in priorities:
            raise invalid_request(f"Found duplicate priority {rule['priority']}.")
        ids |= {rule["id"]} - {""}
        priorities |= {rule["priority"]} - {None}
    return roles[0], rules


def _parse_rule(node: etree._Element) -> ReplicationFields:
    if name_of(node) != "Rule":
        raise malformed_xml("a ReplicationConfiguration may contain only a Role and rules")
    parts = children_of(node, _RULE_ELEMENTS)
    if not parts.keys() >= _REQUIRED_RULE_ELEMENTS or ("Filter" in parts) == ("Prefix" in parts):
        raise malformed_xml(
            "a Rule must contain a Status, a Destination, and either a Filter or a Prefix"
        )
    rule_id = text_of(parts["ID"]) if "ID" in parts else ""
    if len(rule_id) > _ID_LENGTH_MAX:
        raise invalid_argument("ID", rule_id, f"Rule Id cannot be greater than {_ID_LENGTH_MAX}")
    has_filter = "Filter" in parts
    conditions = (
        filter_condition_elements(parts["Filter"], _FILTER_ELEMENTS)
        if has_filter
        else [parts["Prefix"]]
    )
    chosen = _parse_conditions(conditions)
    return {
        "id": rule_id,
        "is_enabled": _is_enabled(parts["Status"]),
        **chosen,
        **_parse_v2_elements(parts, tagged=bool(chosen["tags"])),
        **_parse_destination(parts["Destination"]),
        "disabled": _parse_disabled_settings(parts),
        "existing": _parse_setting_status(parts, _EXISTING_OBJECTS_ELEMENT),
    }


def _is_enabled(node: etree._Element) -> bool:
    text = text_of(node).strip()
    if text not in ("Enabled", "Disabled"):
        raise malformed_xml("Status must be Enabled or Disabled")
    return text == "Enabled"


def _parse_v2_elements(parts: dict[str, etree._Element], *, tagged: bool) -> ReplicationFields:
    """Parse the elements that a V2 rule (with a Filter) requires and a V1 rule forbids."""
    is_v2 = "Filter" in parts
    for name in ("Priority", "DeleteMarkerReplication"):
        if (name in parts) != is_v2:
            raise invalid_request(
                f"{name} {'must be specified' if is_v2 else 'cannot be used'} for this version of "
                "Cross Region Replication configuration schema. Please refer to S3 Developer Guide "
                "for more information."
            )
    if not is_v2:
        return {"priority": None, "replicates_markers": None}
    priority = text_of(parts["Priority"]).strip()
    if _PRIORITY_PATTERN.fullmatch(priority) is None or int(priority) > _PRIORITY_MAX:
        raise malformed_xml(f"Priority must be an integer from 0 to {_PRIORITY_MAX}")
    replicates_markers = _parse_setting_status(parts, "DeleteMarkerReplication")
    if replicates_markers and tagged:
        raise invalid_request(
            "Delete marker replication is not supported if any Tag filter is "
            "specified. Please refer "
            "to S3 Developer Guide for more information."
        )
    return {"priority": int(priority), "replicates_markers": replicates_markers}


def _parse_conditions(nodes: list[etree._Element]) -> ReplicationFields:
    prefixes = [text_of(node) for node in nodes if name_of(node) == "Prefix"]
    tags = [child_texts_by_name(node, ("Key", "Value")) for node in nodes if name_of(node) == "Tag"]
    if len(prefixes) > 1 or len(prefixes) + len(tags) != len(nodes):
        raise malformed_xml("a Filter may contain only one Prefix and tags")
    if any(len(tag) != 2 for tag in tags):
        raise malformed_xml("a Tag must contain a Key and a Value")
    if len({tag["Key"] for tag in tags}) != len(tags):
        raise invalid_request("Duplicate Tag Keys are not allowed.")
    prefix = prefixes[0] if prefixes else None
    if prefix is not None and len(prefix) > _PREFIX_LENGTH_MAX:
        raise invalid_argument(
            "Prefix",
            prefix[:_PREFIX_LENGTH_MAX],
            f"The prefix must not exceed {_PREFIX_LENGTH_MAX} characters.",
        )
    return {"prefix": prefix, "tags": tuple((tag["Key"], tag["Value"]) for tag in tags)}


def _parse_destination(node: etree._Element) -> ReplicationFields:
    parts = children_of(node, _DESTINATION_ELEMENTS)
    if "Bucket" not in parts:
        raise malformed_xml("a Destination must contain a Bucket")
    for name in _UNSUPPORTED_DESTINATION_ELEMENTS:
        if name in parts:
            raise _not_implemented(name)
    return {
        "arn": text_of(parts["Bucket"]).strip(),
        "account": _parse_account_or_class(parts["Account"]) if "Account" in parts else "",
        "storage_class": _parse_account_or_class(parts["StorageClass"])
        if "StorageClass" in parts
        else "",
    }


def _parse_account_or_class(node: etree._Element) -> str:
    text = text_of(node).strip()
    if _ACCOUNT_OR_CLASS_PATTERN.fullmatch(text) is None:
        raise malformed_xml(
            f"{name_of(node)} must be 1 to 64 letters, digits, hyphens or underscores"
        )
    return text


def _not_implemented(name: str) -> S3Error:
    return S3Error(ErrorCode.NOT_IMPLEMENTED, f"Replication with {name} is not implemented.")


def _parse_setting_status(parts: dict[str, etree._Element], name: str) -> bool | None:
    """Return whether a setting that contains only a Status is enabled, or None if it is absent."""
    if name not in parts:
        return None
    children = children_of(parts[name], ("Status",))
    if not children:
        raise malformed_xml(f"{name} must contain a Status")
    return _is_enabled(children["Status"])


def _parse_disabled_settings(parts: dict[str, etree._Element]) -> tuple[str, ...]:
    """Return the names of the unsupported settings that a rule mentions but disables.

    Raises NotImplemented if one of the settings is enabled.
    """
    settings: list[etree._Element] = []
    if "SourceSelectionCriteria" in parts:
        criteria = children_of(parts["SourceSelectionCriteria"], _SOURCE_SELECTION_ELEMENTS)
        if not criteria:
            raise invalid_request("SourceSelectionCriteria cannot be empty.")
        settings += criteria.values()
    settings += [node for node in parts["Destination"] if name_of(node) in _MINUTES_ELEMENTS]
    names: list[str] = []
    for node in settings:
        name = name_of(node)
        timed = _MINUTES_ELEMENTS.get(name, "")
        children = children_of(node, ("Status", timed))
        if "Status" not in children:
            raise malformed_xml(f"{name} must contain a Status")
        if _is_enabled(children["Status"]):
            raise _not_implemented(name)
        names.append(name)
        if timed in children:
            if child_texts_by_name(children[timed], ("Minutes",)) != {"Minutes": "15"}:
                raise malformed_xml(f"the {timed} of {name} must be 15 minutes")
            names.append(timed)
    return tuple(names)


def rule_element(fields: ReplicationFields) -> str:
    """Render a replication Rule element. `fields` must have all fields."""
    elements = [element("ID", fields["id"])]
    if fields["priority"] is None:
        elements.append(element("Prefix", fields["prefix"]))
    else:
        elements.append(element("Priority", str(fields["priority"])))
        elements.append(f"<Filter>{_render_filter_xml(fields)}</Filter>")
    elements.append(_status_element(is_enabled=fields["is_enabled"]))
    criteria = _render_disabled_settings(_SOURCE_SELECTION_ELEMENTS, fields)
    if criteria:
        elements.append(f"<SourceSelectionCriteria>{criteria}</SourceSelectionCriteria>")
    if fields["existing"] is not None:
        elements.append(
            f"<{_EXISTING_OBJECTS_ELEMENT}>{_status_element(is_enabled=fields['existing'])}</{_EXISTING_OBJECTS_ELEMENT}>"
        )
    destination = element("Bucket", fields["arn"])
    for name, field in (("Account", "account"), ("StorageClass", "storage_class")):
        destination += element(name, fields[field]) if fields[field] else ""
    elements.append(
        f"<Destination>{destination}{_render_disabled_settings(_MINUTES_ELEMENTS, fields)}</Destination>"
    )
    if fields["replicates_markers"] is not None:
        markers = _status_element(is_enabled=fields["replicates_markers"])
        elements.append(f"<DeleteMarkerReplication>{markers}</DeleteMarkerReplication>")
    return f"<Rule>{''.join(elements)}</Rule>"


def _status_element(*, is_enabled: bool) -> str:
    return element("Status", "Enabled" if is_enabled else "Disabled")


def _render_filter_xml(fields: ReplicationFields) -> str:
    conditions = [] if fields["prefix"] is None else [element("Prefix", fields["prefix"])]
    conditions += [
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>"
        for key, value in fields["tags"]
    ]
    text = "".join(conditions)
    return f"<And>{text}</And>" if len(conditions) > 1 else text


def _render_disabled_settings(names: Iterable[str], fields: ReplicationFields) -> str:
    text = ""
    for name in names:
        if name in fields["disabled"]:
            timed = _MINUTES_ELEMENTS.get(name, "")
            minutes = f"<{timed}>{element('Minutes', '15')}</{timed}>"
            threshold = minutes if timed in fields["disabled"] else ""
            text += f"<{name}>{_status_element(is_enabled=False)}{threshold}</{name}>"
    return text
