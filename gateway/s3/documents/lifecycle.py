"""Parses, validates and renders the XML body of PutBucketLifecycleConfiguration.

The caller checks that the storage classes exist.
"""

import re
from datetime import UTC
from typing import Any, Final

from lxml import etree

from gateway.s3.dialect import AWS_DIALECT, Dialect
from gateway.s3.elements import (
    children_of,
    filter_condition_elements,
    malformed_xml,
    name_of,
    parse_boolean,
    parse_document,
    text_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_request, invalid_value
from gateway.s3.headers import format_iso8601
from gateway.s3.xml import element
from placement.runtime.lenient_parsers import parse_iso_time

LIFECYCLE_DOCUMENT_LIMIT_BYTES: Final = 2 << 20
"""Maximum size of a lifecycle configuration, enough for 1,000 rules."""
RULES_MAX: Final = 1000
ID_LENGTH_MAX: Final = 255
NEWER_VERSIONS_MAX: Final = 100
_DAYS_MAX: Final = 2**31 - 1
_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_ACTIONS: Final = frozenset(
    {
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        "DelMarkerExpiration",
    }
)
_RULE_ELEMENTS: Final = _ACTIONS | {"ID", "Status", "Filter", "Prefix"}
_TRANSITIONS: Final = {
    "Transition": "transitions",
    "NoncurrentVersionTransition": "noncurrent_transitions",
}
"""Maps the actions that may be repeated in a rule to their field names."""
TRANSITIONS_MAX: Final = 64
"""Maximum transitions per rule. Each needs its own storage class, and no store has more classes."""
_EXPIRE_ALL_VERSIONS_ELEMENT: Final = "ExpiredObjectAllVersions"
_ZERO_DAYS_HINT: Final = "(mc omits the days if they are 0)"
_FILTER_ELEMENTS: Final = frozenset(
    {"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"}
)

LifecycleFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.lifecycle.LifecycleRule`.

A missing ID is "". Transitions are tuples of nested keyword arguments.
"""


def _parse_integer(node: etree._Element) -> int:
    text = text_of(node).strip()
    if _INTEGER.fullmatch(text) is None:
        raise malformed_xml(f"{name_of(node)} must be an integer")
    return int(text)


def _parse_days(node: etree._Element, action: str, *, minimum: int = 1) -> int:
    days = _parse_integer(node)
    if not minimum <= days <= _DAYS_MAX:
        kind = "positive" if minimum else "nonnegative"
        raise invalid_value(f"'{name_of(node)}' for {action} action must be a {kind} integer")
    return days


def parse_lifecycle(text: bytes, dialect: Dialect = AWS_DIALECT) -> list[LifecycleFields]:
    """Parse the rules of a LifecycleConfiguration.

    Raises MalformedXML, InvalidArgument or InvalidRequest.
    """
    try:
        return _parse_rules(parse_document(text, "LifecycleConfiguration"), dialect)
    except S3Error as error:
        if error.code is not ErrorCode.MALFORMED_XML:
            raise
        raise malformed_lifecycle(error.details["Reason"]) from error


def malformed_lifecycle(reason: str) -> S3Error:
    """Return a MalformedXML error with the reason in its message, which is all that mc displays."""
    code = ErrorCode.MALFORMED_XML
    return S3Error(code, f"{code.message}: {reason}", details={"Reason": reason})


def _parse_rules(root: etree._Element, dialect: Dialect) -> list[LifecycleFields]:
    # MinIO's exports include the time of the last change.
    nodes = [node for node in root if name_of(node) != "ExpiryUpdatedAt"]
    if not 1 <= len(nodes) <= RULES_MAX or any(name_of(node) != "Rule" for node in nodes):
        raise malformed_xml(f"a LifecycleConfiguration must contain 1 to {RULES_MAX} rules")
    rules = [_parse_rule(node, dialect) for node in nodes]
    ids = [rule["id"] for rule in rules if rule["id"]]
    if len(set(ids)) != len(ids):
        raise invalid_value("Rule ID must be unique. Found same ID for more than one rule")
    return rules


def _parse_rule(node: etree._Element, dialect: Dialect) -> LifecycleFields:
    parts, transitions = _split_rule(node)
    if "Status" not in parts or text_of(parts["Status"]) not in ("Enabled", "Disabled"):
        raise malformed_xml("Status must be Enabled or Disabled")
    if dialect.allows_rules_without_filter and "Prefix" not in parts:
        parts.setdefault("Filter", node.makeelement("Filter"))
    if ("Filter" in parts) == ("Prefix" in parts):
        raise malformed_xml("a Rule must contain either a Filter or a Prefix")
    rule: LifecycleFields = {"id": text_of(parts["ID"]) if "ID" in parts else ""}
    if len(rule["id"]) > ID_LENGTH_MAX:
        raise invalid_value(f"ID length should not exceed allowed limit of {ID_LENGTH_MAX}")
    rule["enabled"] = text_of(parts["Status"]) == "Enabled"
    if "Filter" in parts:
        conditions = filter_condition_elements(parts["Filter"], _FILTER_ELEMENTS)
        rule.update(_parse_conditions(conditions), joined=len(conditions) > 1)
    else:
        rule.update(prefix=text_of(parts["Prefix"]), bare_prefix=True)
    if not transitions and parts.keys().isdisjoint(_ACTIONS):
        raise invalid_request("At least one action needs to be specified in a rule")
    if "Expiration" in parts:
        rule.update(_parse_expiration(parts["Expiration"]))
    if "NoncurrentVersionExpiration" in parts:
        rule.update(_parse_noncurrent_expiration(parts["NoncurrentVersionExpiration"]))
    if (abort := parts.get("AbortIncompleteMultipartUpload")) is not None:
        rule["abort_days"] = _parse_required_days(abort, "DaysAfterInitiation")
    if "DelMarkerExpiration" in parts:
        rule["marker_days"] = _parse_required_days(parts["DelMarkerExpiration"], "Days")
    rule.update(transitions)
    _reject_invalid_combinations(rule)
    return rule


def _split_rule(node: etree._Element) -> tuple[dict[str, etree._Element], LifecycleFields]:
    """Return a rule's non-repeating elements by name, and its parsed transitions by field name."""
    once: dict[str, etree._Element] = {}
    fields: dict[str, list[LifecycleFields]] = {}
    for child in node:
        name = name_of(child)
        if name not in _TRANSITIONS:
            if name not in _RULE_ELEMENTS or name in once:
                raise malformed_xml(f"{name} is not expected here")
            once[name] = child
            continue
        transitions = fields.setdefault(_TRANSITIONS[name], [])
        transitions.append(
            _parse_transition(child)
            if name == "Transition"
            else _parse_noncurrent_transition(child)
        )
        if len(transitions) > TRANSITIONS_MAX:
            raise malformed_xml(f"a Rule may contain at most {TRANSITIONS_MAX} {name} elements")
        if len({transition["storage_class"] for transition in transitions}) != len(transitions):
            raise invalid_request(
                f"'StorageClass' must be different for '{name}' actions in same 'Rule'"
            )
    return once, {field: tuple(transitions) for field, transitions in fields.items()}


def _parse_transition(node: etree._Element) -> LifecycleFields:
    parts = children_of(node, frozenset({"Days", "Date", "StorageClass"}))
    if "StorageClass" not in parts or len(parts) != 2:
        raise malformed_xml(
            f"a Transition must contain a StorageClass and either Days or a Date {_ZERO_DAYS_HINT}"
        )
    transition: LifecycleFields = {"storage_class": _parse_storage_class(parts["StorageClass"])}
    if "Date" in parts:
        return {**transition, "at_ms": _parse_midnight_ms(text_of(parts["Date"]).strip())}
    return {**transition, "days": _parse_days(parts["Days"], "Transition", minimum=0)}


def _parse_noncurrent_transition(node: etree._Element) -> LifecycleFields:
    action = "NoncurrentVersionTransition"
    parts = children_of(
        node, frozenset({"NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"})
    )
    if not {"StorageClass", "NoncurrentDays"} <= parts.keys():
        raise malformed_xml(
            f"a {action} must contain a StorageClass and NoncurrentDays {_ZERO_DAYS_HINT}"
        )
    transition: LifecycleFields = {
        "storage_class": _parse_storage_class(parts["StorageClass"]),
        "days": _parse_days(parts["NoncurrentDays"], action, minimum=0),
    }
    if "NewerNoncurrentVersions" in parts:
        transition["kept"] = _parse_newer_versions(parts["NewerNoncurrentVersions"])
    return transition


def _parse_storage_class(node: etree._Element) -> str:
    name = text_of(node).strip()
    if not name or name == "STANDARD":
        raise malformed_xml("StorageClass must name a storage class other than STANDARD")
    return name


def _reject_invalid_combinations(rule: LifecycleFields) -> None:
    transitions = rule.get("transitions", ())
    dated = {"at_ms" in transition for transition in transitions}
    if transitions and "expire_days" in rule:
        dated.add(False)
    if transitions and "expire_at_ms" in rule:
        dated.add(True)
    if len(dated) > 1:
        raise invalid_request(
            "Found mixed 'Date' and 'Days' based Expiration and Transition actions in lifecycle "
            f"rule for prefix '{rule.get('prefix', '')}'"
        )
    sized = {"size_above_bytes", "size_below_bytes"} & rule.keys()
    for field, action in (
        ("expire_lone_markers", "ExpiredObjectDeleteMarker"),
        ("abort_days", "AbortIncompleteMultipartUpload"),
        ("marker_days", "DelMarkerExpiration"),
    ):
        if field in rule and rule.get("tags"):
            raise invalid_request(f"{action} cannot be specified with Tags.")
        if field != "expire_lone_markers" and field in rule and sized:
            raise invalid_request(f"{action} cannot be specified with Object Size.")


def _parse_conditions(nodes: list[etree._Element]) -> LifecycleFields:
    fields: LifecycleFields = {}
    tags: list[tuple[str, str]] = []
    for node in nodes:
        name = name_of(node)
        if name == "Tag":
            parts = children_of(node, frozenset({"Key", "Value"}))
            if len(parts) != 2 or not text_of(parts["Key"]):
                raise malformed_xml("a Tag must contain a Key and a Value")
            tags.append((text_of(parts["Key"]), text_of(parts["Value"])))
            continue
        field, value = _parse_condition(name, node)
        if field in fields:
            raise malformed_xml(f"{name} is specified twice")
        fields[field] = value
    if len({key for key, _ in tags}) != len(tags):
        raise invalid_request("Duplicate Tag Keys are not allowed.")
    minimum, bound = fields.get("size_above_bytes"), fields.get("size_below_bytes")
    if minimum is not None and bound is not None and minimum >= bound:
        raise invalid_request(
            "'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        )
    return {**fields, "tags": tuple(tags)}


def _parse_condition(name: str, node: etree._Element) -> tuple[str, str | int]:
    if name == "Prefix":
        return "prefix", text_of(node)
    if name not in _FILTER_ELEMENTS:
        raise malformed_xml(f"{name} is not expected in a Filter")
    size = _parse_integer(node)
    if size < 0:
        raise invalid_value(f"'{name}' must not be negative")
    return ("size_above_bytes" if name == "ObjectSizeGreaterThan" else "size_below_bytes"), size


def _parse_expiration(node: etree._Element) -> LifecycleFields:
    parts = children_of(
        node, frozenset({"Days", "Date", "ExpiredObjectDeleteMarker", _EXPIRE_ALL_VERSIONS_ELEMENT})
    )
    all_versions = _EXPIRE_ALL_VERSIONS_ELEMENT in parts and parse_boolean(
        text_of(parts.pop(_EXPIRE_ALL_VERSIONS_ELEMENT))
    )
    if len(parts) > 1:
        raise malformed_xml(
            "an Expiration may contain only one of Days, Date and ExpiredObjectDeleteMarker"
        )
    if "Days" in parts:
        days = _parse_days(parts["Days"], "Expiration")
        return {"expire_days": days, "expire_all_versions": all_versions}
    if all_versions:
        raise malformed_xml(f"an Expiration with {_EXPIRE_ALL_VERSIONS_ELEMENT} must contain Days")
    if not parts:
        return {"idle_expiration": False}
    if "Date" in parts:
        return {"expire_at_ms": _parse_midnight_ms(text_of(parts["Date"]).strip())}
    text = text_of(parts["ExpiredObjectDeleteMarker"]).strip()
    if text not in ("true", "false"):
        raise malformed_xml("ExpiredObjectDeleteMarker must be true or false")
    if text == "false":
        return {"expire_lone_markers": False, "idle_expiration": True}
    return {"expire_lone_markers": True}


def _parse_midnight_ms(text: str) -> int:
    if "-" not in text:
        raise malformed_xml("Date must be in ISO 8601 format")
    try:
        date = parse_iso_time(text.replace("Z", "+00:00"))
        at = date if date.tzinfo else date.replace(tzinfo=UTC)
        seconds = at.timestamp()
    except (ValueError, OverflowError) as error:
        raise malformed_xml("Date must be in ISO 8601 format") from error
    if seconds % 86_400:
        raise invalid_value("'Date' must be at midnight GMT")
    return int(seconds) * 1000


def _parse_noncurrent_expiration(node: etree._Element) -> LifecycleFields:
    parts = children_of(node, frozenset({"NoncurrentDays", "NewerNoncurrentVersions"}))
    action = "NoncurrentVersionExpiration"
    if not parts:
        raise malformed_xml(f"a {action} must contain NoncurrentDays or NewerNoncurrentVersions")
    days = _parse_days(parts["NoncurrentDays"], action) if "NoncurrentDays" in parts else 0
    fields = {"noncurrent_days": days}
    if "NewerNoncurrentVersions" in parts:
        fields["noncurrent_kept"] = _parse_newer_versions(parts["NewerNoncurrentVersions"])
    return fields


def _parse_newer_versions(node: etree._Element) -> int:
    newer_versions = _parse_integer(node)
    if not 0 < newer_versions <= NEWER_VERSIONS_MAX:
        raise invalid_value(
            f"'NewerNoncurrentVersions' must be a positive integer of at most {NEWER_VERSIONS_MAX}"
        )
    return newer_versions


def _parse_required_days(action: etree._Element, name: str) -> int:
    """Parse an action whose only child, `name`, is a number of days."""
    parts = children_of(action, (name,))
    if not parts:
        raise malformed_xml(f"{name_of(action)} must contain {name}")
    return _parse_days(parts[name], name_of(action))


def _optional_element(name: str, value: int | None) -> str:
    return "" if value is None else f"<{name}>{value}</{name}>"


def _date_element(at_ms: int) -> str:
    return element("Date", format_iso8601(at_ms))


def _storage_class_element(transition: LifecycleFields) -> str:
    return element("StorageClass", transition["storage_class"])


def rule_element(rule: LifecycleFields) -> str:
    """Render a lifecycle Rule element. `rule` must have all fields."""
    parts = [element("ID", rule["id"])]
    if rule["bare_prefix"]:
        parts.append(element("Prefix", rule["prefix"]))
    else:
        parts.append(f"<Filter>{_render_filter_xml(rule)}</Filter>")
    parts.append(f"<Status>{'Enabled' if rule['enabled'] else 'Disabled'}</Status>")
    if rule["expire_days"] is not None:
        versions = (
            element(_EXPIRE_ALL_VERSIONS_ELEMENT, "true") if rule["expire_all_versions"] else ""
        )
        parts.append(f"<Expiration><Days>{rule['expire_days']}</Days>{versions}</Expiration>")
    elif rule["expire_at_ms"] is not None:
        parts.append(f"<Expiration>{_date_element(rule['expire_at_ms'])}</Expiration>")
    elif rule["expire_lone_markers"]:
        marker = "<ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>"
        parts.append(f"<Expiration>{marker}</Expiration>")
    elif rule["idle_expiration"] is not None:
        marker = "<ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker>"
        parts.append(f"<Expiration>{marker if rule['idle_expiration'] else ''}</Expiration>")
    for transition in rule["transitions"]:
        since = _optional_element("Days", transition["days"])
        if transition["at_ms"] is not None:
            since = _date_element(transition["at_ms"])
        parts.append(f"<Transition>{since}{_storage_class_element(transition)}</Transition>")
    if rule["noncurrent_days"] is not None:
        days = _optional_element("NoncurrentDays", rule["noncurrent_days"] or None)
        newer_versions = _optional_element(
            "NewerNoncurrentVersions", rule["noncurrent_kept"] or None
        )
        parts.append(
            f"<NoncurrentVersionExpiration>{days}{newer_versions}</NoncurrentVersionExpiration>"
        )
    for transition in rule["noncurrent_transitions"]:
        action = "NoncurrentVersionTransition"
        text = _optional_element("NoncurrentDays", transition["days"]) + _storage_class_element(
            transition
        )
        text += _optional_element("NewerNoncurrentVersions", transition["kept"] or None)
        parts.append(f"<{action}>{text}</{action}>")
    if rule["abort_days"] is not None:
        days = _optional_element("DaysAfterInitiation", rule["abort_days"])
        parts.append(f"<AbortIncompleteMultipartUpload>{days}</AbortIncompleteMultipartUpload>")
    if rule["marker_days"] is not None:
        days = _optional_element("Days", rule["marker_days"])
        parts.append(f"<DelMarkerExpiration>{days}</DelMarkerExpiration>")
    return f"<Rule>{''.join(parts)}</Rule>"


def _render_filter_xml(rule: LifecycleFields) -> str:
    text = "".join(
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in rule["tags"]
    )
    text += _optional_element("ObjectSizeGreaterThan", rule["size_above_bytes"])
    text += _optional_element("ObjectSizeLessThan", rule["size_below_bytes"])
    if rule["prefix"] or not text:
        text = element("Prefix", rule["prefix"]) + text
    return f"<And>{text}</And>" if rule["joined"] else text
