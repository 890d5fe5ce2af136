"""The XML body of PutBucketReplication: parsing, validation and rendering. It does not interpret
destination ARNs."""

import re
from collections.abc import Iterable
from typing import Any, Final

from lxml import etree

from gateway.s3.elements import (
    children_of,
    conditions_of,
    malformed,
    name_of,
    parse,
    text_of,
    texts_of,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.xml import element

REPLICATION_DOCUMENT_LIMIT_BYTES: Final = 2 * 1024 * 1024
RULES_MAX: Final = 1000
"""Source of both: S3 API Reference, "ReplicationConfiguration"."""
_ID_LENGTH_MAX: Final = 255
_PREFIX_LENGTH_MAX: Final = 1024
_ROLE_LENGTH_MAX: Final = 2048
_PRIORITY_MAX: Final = 2**31 - 1
_PRIORITY: Final = re.compile(r"[0-9]{1,10}")
_WORD: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
"""An account or a storage class: those of another store may have names that S3 does not know."""
_REQUIRED: Final = frozenset({"Status", "Destination"})
_FILTERS: Final = ("Prefix", "Tag")
_EXISTING: Final = "ExistingObjectReplication"
_CRITERIA: Final = ("SseKmsEncryptedObjects", "ReplicaModifications")
_RULE: Final = _REQUIRED | {
    *("ID", "Priority", "Prefix", "Filter", "DeleteMarkerReplication"),
    *("SourceSelectionCriteria", _EXISTING),
}
_UNOFFERED: Final = ("AccessControlTranslation", "EncryptionConfiguration")
_TIMED: Final = {"ReplicationTime": "Time", "Metrics": "EventThreshold"}
"""What is told in minutes of it. Only 15 are possible."""
_DESTINATION: Final = frozenset({"Bucket", "Account", "StorageClass", *_UNOFFERED, *_TIMED})

Fields = dict[str, Any]
"""Arguments of a `gateway.domain.replication.ReplicationRule`; the id is "" where none was given."""


def parse_replication(text: bytes) -> tuple[str, list[Fields]]:
    """The role and the rules of a ReplicationConfiguration. Raises MalformedXML, InvalidArgument,
    InvalidRequest, NotImplemented."""
    nodes = list(parse(text, "ReplicationConfiguration"))
    roles = [text_of(node).strip() for node in nodes if name_of(node) == "Role"]
    others = [node for node in nodes if name_of(node) != "Role"]
    if len(roles) != 1 or not 1 <= len(others) <= RULES_MAX:
        raise malformed(f"a ReplicationConfiguration has a Role and 1 to {RULES_MAX} rules")
    rules = [_rule(node) for node in others]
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
            raise _request(f"Found duplicate priority {rule['priority']}.")
        ids |= {rule["id"]} - {""}
        priorities |= {rule["priority"]} - {None}
    return roles[0], rules


def _request(message: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_REQUEST, message)


def _rule(node: "etree._Element") -> Fields:
    if name_of(node) != "Rule":
        raise malformed("a ReplicationConfiguration has a Role and rules only")
    parts = children_of(node, _RULE)
    if not parts.keys() >= _REQUIRED or ("Filter" in parts) == ("Prefix" in parts):
        raise malformed("a Rule has a Status, a Destination, and either a Filter or a Prefix")
    identity = text_of(parts["ID"]) if "ID" in parts else ""
    if len(identity) > _ID_LENGTH_MAX:
        raise invalid_argument("ID", identity, f"Rule Id cannot be greater than {_ID_LENGTH_MAX}")
    has_filter = "Filter" in parts
    conditions = conditions_of(parts["Filter"], _FILTERS) if has_filter else [parts["Prefix"]]
    chosen = _conditions(conditions)
    return {
        "id": identity,
        "is_enabled": _is_enabled(parts["Status"]),
        **chosen,
        **_newer(parts, tagged=bool(chosen["tags"])),
        **_destination(parts["Destination"]),
        "disabled": _disabled(parts),
        "existing": _existing(parts),
    }


def _is_enabled(node: "etree._Element") -> bool:
    text = text_of(node).strip()
    if text not in ("Enabled", "Disabled"):
        raise malformed("Status is Enabled or Disabled")
    return text == "Enabled"


def _newer(parts: dict[str, "etree._Element"], *, tagged: bool) -> Fields:
    """What a rule with a Filter must say, and an older one, which has a Prefix instead, must not."""
    is_newer = "Filter" in parts
    for name in ("Priority", "DeleteMarkerReplication"):
        if (name in parts) != is_newer:
            raise _request(
                f"{name} {'must be specified' if is_newer else 'cannot be used'} for this version of "
                "Cross Region Replication configuration schema. Please refer to S3 Developer Guide "
                "for more information."
            )
    if not is_newer:
        return {"priority": None, "replicates_markers": None}
    priority = text_of(parts["Priority"]).strip()
    if _PRIORITY.fullmatch(priority) is None or int(priority) > _PRIORITY_MAX:
        raise malformed(f"a Priority is a number from 0 to {_PRIORITY_MAX}")
    markers = children_of(parts["DeleteMarkerReplication"], ("Status",))
    if not markers:
        raise malformed("DeleteMarkerReplication has a Status")
    replicates_markers = _is_enabled(markers["Status"])
    if replicates_markers and tagged:
        raise _request(
            "Delete marker replication is not supported if any Tag filter is specified. Please refer "
            "to S3 Developer Guide for more information."
        )
    return {"priority": int(priority), "replicates_markers": replicates_markers}


def _conditions(nodes: list["etree._Element"]) -> Fields:
    prefixes = [text_of(node) for node in nodes if name_of(node) == "Prefix"]
    tags = [texts_of(node, ("Key", "Value")) for node in nodes if name_of(node) == "Tag"]
    if len(prefixes) > 1 or len(prefixes) + len(tags) != len(nodes):
        raise malformed("the conditions of a Filter are a Prefix and tags")
    if any(len(tag) != 2 for tag in tags):
        raise malformed("a Tag has a Key and a Value")
    if len({tag["Key"] for tag in tags}) != len(tags):
        raise _request("Duplicate Tag Keys are not allowed.")
    prefix = prefixes[0] if prefixes else None
    if prefix is not None and len(prefix) > _PREFIX_LENGTH_MAX:
        raise invalid_argument(
            "Prefix", prefix[:_PREFIX_LENGTH_MAX], f"A prefix is at most {_PREFIX_LENGTH_MAX} long."
        )
    return {"prefix": prefix, "tags": tuple((tag["Key"], tag["Value"]) for tag in tags)}


def _destination(node: "etree._Element") -> Fields:
    parts = children_of(node, _DESTINATION)
    if "Bucket" not in parts:
        raise malformed("a Destination has a Bucket")
    for name in _UNOFFERED:
        if name in parts:
            raise _unoffered(name)
    return {
        "arn": text_of(parts["Bucket"]).strip(),
        "account": _word(parts["Account"]) if "Account" in parts else "",
        "storage_class": _word(parts["StorageClass"]) if "StorageClass" in parts else "",
    }


def _word(node: "etree._Element") -> str:
    text = text_of(node).strip()
    if _WORD.fullmatch(text) is None:
        raise malformed(f"{name_of(node)} is one word")
    return text


def _unoffered(name: str) -> S3Error:
    return S3Error(ErrorCode.NOT_IMPLEMENTED, f"Replication with {name} is not implemented.")


def _existing(parts: dict[str, "etree._Element"]) -> bool | None:
    if _EXISTING not in parts:
        return None
    said = children_of(parts[_EXISTING], ("Status",))
    if not said:
        raise malformed(f"{_EXISTING} has a Status")
    return _is_enabled(said["Status"])


def _disabled(parts: dict[str, "etree._Element"]) -> tuple[str, ...]:
    """Names of what a rule asks for that is not offered. Raises NotImplemented unless all of it is
    disabled."""
    asked: list[etree._Element] = []
    if "SourceSelectionCriteria" in parts:
        criteria = children_of(parts["SourceSelectionCriteria"], _CRITERIA)
        if not criteria:
            raise _request("SourceSelectionCriteria cannot be empty.")
        asked += criteria.values()
    asked += [node for node in parts["Destination"] if name_of(node) in _TIMED]
    found: list[str] = []
    for node in asked:
        name = name_of(node)
        timed = _TIMED.get(name, "")
        said = children_of(node, ("Status", timed))
        if "Status" not in said:
            raise malformed(f"{name} has a Status")
        if _is_enabled(said["Status"]):
            raise _unoffered(name)
        found.append(name)
        if timed in said:
            if texts_of(said[timed], ("Minutes",)) != {"Minutes": "15"}:
                raise malformed(f"the {timed} of {name} is 15 minutes")
            found.append(timed)
    return tuple(found)


def rule_element(fields: Fields) -> str:
    """A rule as S3 shows it, from all its fields."""
    shown = [element("ID", fields["id"])]
    if fields["priority"] is None:
        shown.append(element("Prefix", fields["prefix"]))
    else:
        shown.append(element("Priority", str(fields["priority"])))
        shown.append(f"<Filter>{_filter_text(fields)}</Filter>")
    shown.append(_status(is_enabled=fields["is_enabled"]))
    criteria = _disabled_text(_CRITERIA, fields)
    if criteria:
        shown.append(f"<SourceSelectionCriteria>{criteria}</SourceSelectionCriteria>")
    if fields["existing"] is not None:
        shown.append(f"<{_EXISTING}>{_status(is_enabled=fields['existing'])}</{_EXISTING}>")
    destination = element("Bucket", fields["arn"])
    for name, field in (("Account", "account"), ("StorageClass", "storage_class")):
        destination += element(name, fields[field]) if fields[field] else ""
    shown.append(f"<Destination>{destination}{_disabled_text(_TIMED, fields)}</Destination>")
    if fields["replicates_markers"] is not None:
        markers = _status(is_enabled=fields["replicates_markers"])
        shown.append(f"<DeleteMarkerReplication>{markers}</DeleteMarkerReplication>")
    return f"<Rule>{''.join(shown)}</Rule>"


def _status(*, is_enabled: bool) -> str:
    return element("Status", "Enabled" if is_enabled else "Disabled")


def _filter_text(fields: Fields) -> str:
    conditions = [] if fields["prefix"] is None else [element("Prefix", fields["prefix"])]
    conditions += [
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>"
        for key, value in fields["tags"]
    ]
    text = "".join(conditions)
    return f"<And>{text}</And>" if len(conditions) > 1 else text


def _disabled_text(names: Iterable[str], fields: Fields) -> str:
    text = ""
    for name in names:
        if name in fields["disabled"]:
            timed = _TIMED.get(name, "")
            minutes = f"<{timed}>{element('Minutes', '15')}</{timed}>"
            shown = minutes if timed in fields["disabled"] else ""
            text += f"<{name}>{_status(is_enabled=False)}{shown}</{name}>"
    return text
