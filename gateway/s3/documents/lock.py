"""Parses the XML bodies of Object Lock requests. Invalid bodies raise MalformedXML."""

from typing import Final

from gateway.s3.elements import child_texts_by_name, children_of, malformed_xml, parse_document
from gateway.s3.headers import parse_iso8601

_MODES: Final = ("GOVERNANCE", "COMPLIANCE")


def parse_lock_configuration(text: bytes) -> tuple[str, int, str] | None:
    """Parse an ObjectLockConfiguration into (mode, count, unit), or None without a rule."""
    children = children_of(
        parse_document(text, "ObjectLockConfiguration"), ("ObjectLockEnabled", "Rule")
    )
    enabled = children.get("ObjectLockEnabled")
    if enabled is None or len(enabled) or enabled.text != "Enabled":
        raise malformed_xml("ObjectLockEnabled must be Enabled")
    rule = children.get("Rule")
    if rule is None:
        return None
    inner = children_of(rule, ("DefaultRetention",))
    if not inner:
        raise malformed_xml("a Rule must contain a DefaultRetention")
    fields = child_texts_by_name(inner["DefaultRetention"], ("Mode", "Days", "Years"))
    units = fields.keys() & {"Days", "Years"}
    if len(units) != 1 or fields.get("Mode") not in _MODES:
        raise malformed_xml("a DefaultRetention must contain a Mode and either Days or Years")
    (unit,) = units
    number = fields[unit].strip()
    if not number.removeprefix("-").isdigit() or not number.isascii() or len(number) > 9:
        raise malformed_xml(f"{unit} is not a number")
    return fields["Mode"], int(number), unit


def parse_retention(text: bytes) -> tuple[str, int] | None:
    """Parse a Retention document into (mode, retain-until time in milliseconds).

    Return None for an empty document, which removes the retention.
    """
    fields = child_texts_by_name(parse_document(text, "Retention"), ("Mode", "RetainUntilDate"))
    if not fields:
        return None
    until_ms = parse_iso8601(fields.get("RetainUntilDate", ""))
    if fields.get("Mode") not in _MODES or until_ms is None:
        raise malformed_xml("a Retention must contain a valid Mode and RetainUntilDate")
    return fields["Mode"], until_ms


def parse_legal_hold(text: bytes) -> bool:
    """Return whether a LegalHold document sets the status to ON."""
    fields = child_texts_by_name(parse_document(text, "LegalHold"), ("Status",))
    if fields.get("Status") not in ("ON", "OFF"):
        raise malformed_xml("Status must be ON or OFF")
    return fields["Status"] == "ON"
