"""Parses, validates and renders the XML body of PutBucketCors."""

import re
from typing import Any, Final

from lxml import etree

from gateway.s3.elements import malformed_xml, name_of, parse_document, text_of
from gateway.s3.errors import invalid_request
from gateway.s3.xml import element

CORS_DOCUMENT_LIMIT_BYTES: Final = 64 * 1024
"""Maximum size of a CORS configuration (S3 User Guide, "Using cross-origin resource sharing")."""
RULES_MAX: Final = 100
ID_LENGTH_MAX: Final = 255
METHODS: Final = ("GET", "PUT", "HEAD", "POST", "DELETE")
_REPEATABLE_ELEMENTS: Final = frozenset(
    {"AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader"}
)
_NONREPEATABLE_ELEMENTS: Final = frozenset({"ID", "MaxAgeSeconds"})
HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_MAX_AGE_PATTERN: Final = re.compile(r"-?[0-9]{1,10}")
_MAX_AGE_LIMIT_SECONDS: Final = 2**31 - 1

CorsFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.cors.CorsRule`."""


def parse_cors(text: bytes) -> tuple[CorsFields, ...]:
    """Parse the rules of a CORSConfiguration. Raises MalformedXML or InvalidRequest."""
    nodes = list(parse_document(text, "CORSConfiguration"))
    if not nodes or any(name_of(node) != "CORSRule" for node in nodes):
        raise malformed_xml("a CORSConfiguration must contain at least one CORSRule")
    if len(nodes) > RULES_MAX:
        raise invalid_request(
            f"The number of CORS rules should not exceed allowed limit of {RULES_MAX} rules."
        )
    return tuple(_parse_rule(node) for node in nodes)


def _parse_rule(node: etree._Element) -> CorsFields:
    lists: dict[str, list[str]] = {name: [] for name in _REPEATABLE_ELEMENTS}
    singles: dict[str, str] = {}
    for child in node:
        name = name_of(child)
        value = text_of(child).strip()
        if name in _REPEATABLE_ELEMENTS:
            lists[name].append(value)
        elif name in _NONREPEATABLE_ELEMENTS and name not in singles:
            singles[name] = value
        else:
            raise malformed_xml(f"{name} is not expected here")
    if not lists["AllowedOrigin"] or not lists["AllowedMethod"]:
        raise malformed_xml("a CORSRule must contain AllowedOrigin and AllowedMethod")
    _validate_rule_values(lists)
    if len(singles.get("ID", "")) > ID_LENGTH_MAX:
        raise invalid_request(f"ID length should not exceed allowed limit of {ID_LENGTH_MAX}")
    return {
        "origins": tuple(lists["AllowedOrigin"]),
        "methods": tuple(lists["AllowedMethod"]),
        "headers": tuple(lists["AllowedHeader"]),
        "expose": tuple(lists["ExposeHeader"]),
        "max_age_seconds": _parse_max_age(singles.get("MaxAgeSeconds")),
        "id": singles.get("ID", ""),
    }


def _validate_rule_values(lists: dict[str, list[str]]) -> None:
    for method in lists["AllowedMethod"]:
        if method not in METHODS:
            raise invalid_request(
                f"Found unsupported HTTP method in CORS config. Unsupported method is {method}"
            )
    for name in ("AllowedOrigin", "AllowedHeader"):
        for value in lists[name]:
            if value.count("*") > 1:
                raise invalid_request(f'{name} "{value}" can not have more than one wildcard.')
    for value in lists["AllowedHeader"]:
        if HEADER_NAME.fullmatch(value) is None:
            raise invalid_request(f'AllowedHeader "{value}" contains invalid character.')
    for value in lists["ExposeHeader"]:
        if "*" in value:
            raise invalid_request(
                f'ExposeHeader "{value}" contains wildcard. '
                "We currently do not support wildcard for ExposeHeader."
            )
        if HEADER_NAME.fullmatch(value) is None:  # the value is sent in a response header
            raise invalid_request(f'ExposeHeader "{value}" contains invalid character.')


def _parse_max_age(text: str | None) -> int | None:
    if text is None:
        return None
    if _MAX_AGE_PATTERN.fullmatch(text) is None or abs(int(text)) > _MAX_AGE_LIMIT_SECONDS:
        raise malformed_xml("MaxAgeSeconds must be an integer")
    return int(text)


def rule_element(rule: CorsFields) -> str:
    parts = [element("ID", rule["id"])] if rule["id"] else []
    parts += [element("AllowedHeader", value) for value in rule["headers"]]
    parts += [element("AllowedMethod", value) for value in rule["methods"]]
    parts += [element("AllowedOrigin", value) for value in rule["origins"]]
    parts += [element("ExposeHeader", value) for value in rule["expose"]]
    if rule["max_age_seconds"] is not None:
        parts.append(element("MaxAgeSeconds", str(rule["max_age_seconds"])))
    return f"<CORSRule>{''.join(parts)}</CORSRule>"
