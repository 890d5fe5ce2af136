"""Parses, validates and renders the XML body of PutBucketWebsite."""

import re
from typing import Any, Final, NamedTuple

from lxml import etree

from gateway.s3.elements import (
    child_texts_by_name,
    children_of,
    malformed_xml,
    name_of,
    parse_document,
)
from gateway.s3.errors import invalid_request, invalid_value
from gateway.s3.xml import element, optional_element

WEBSITE_DOCUMENT_LIMIT_BYTES: Final = 128 * 1024
"""Maximum size of a website configuration.

Source of this limit and the rule limit: S3 User Guide, "Configuring a webpage redirect".
"""
RULES_MAX: Final = 50
_TEXT_LENGTH_MAX: Final = 1024
_STATUS_CODE_PATTERN: Final = re.compile(r"[0-9]{3}")
_CONTROL_OR_SPACE_PATTERN: Final = re.compile(r"[\x00-\x20\x7f]")

WebsiteFields = dict[str, Any]
"""Keyword arguments for `gateway.domain.website.Website`, with nested rules and redirects."""


def parse_website(text: bytes) -> WebsiteFields:
    """Parse a WebsiteConfiguration. Raises MalformedXML, InvalidArgument or InvalidRequest."""
    parts = children_of(
        parse_document(text, "WebsiteConfiguration"),
        {"RedirectAllRequestsTo", "IndexDocument", "ErrorDocument", "RoutingRules"},
    )
    if "RedirectAllRequestsTo" in parts:
        if len(parts) > 1:
            raise invalid_value(
                "RedirectAllRequestsTo cannot be provided in conjunction with others."
            )
        texts = _parse_size_limited_children(
            parts["RedirectAllRequestsTo"], {"HostName", "Protocol"}
        )
        if not texts.get("HostName"):
            raise malformed_xml("RedirectAllRequestsTo must contain a HostName")
        return {"redirect_all": _parse_redirect_target(texts)}
    if "IndexDocument" not in parts:
        raise invalid_value(
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty"
        )
    suffix = _parse_size_limited_children(parts["IndexDocument"], {"Suffix"}).get("Suffix", "")
    if not suffix or "/" in suffix:
        raise invalid_value("The IndexDocument Suffix is not well formed")
    website: WebsiteFields = {"index_suffix": suffix}
    if "ErrorDocument" in parts:
        website["error_key"] = _parse_size_limited_children(parts["ErrorDocument"], {"Key"}).get(
            "Key", ""
        )
        if not website["error_key"]:
            raise invalid_value("The ErrorDocument Key is not well formed")
    if "RoutingRules" in parts:
        rules = list(parts["RoutingRules"])
        if any(name_of(rule) != "RoutingRule" for rule in rules):
            raise malformed_xml("RoutingRules may contain only RoutingRule elements")
        if len(rules) > RULES_MAX:
            raise invalid_request(
                f"{len(rules)} routing rules provided, the number of routing rules in a website "
                f"configuration is limited to {RULES_MAX}."
            )
        website["rules"] = [_parse_rule(rule) for rule in rules]
    return website


def _parse_rule(node: etree._Element) -> WebsiteFields:
    parts = children_of(node, {"Condition", "Redirect"})
    if "Redirect" not in parts:
        raise malformed_xml("a RoutingRule must contain a Redirect")
    rule: WebsiteFields = {}
    if "Condition" in parts:
        condition = _parse_size_limited_children(
            parts["Condition"], {"KeyPrefixEquals", "HttpErrorCodeReturnedEquals"}
        )
        if not condition:
            raise malformed_xml("a Condition must not be empty")
        rule["prefix"] = condition.get("KeyPrefixEquals")
        code = condition.get("HttpErrorCodeReturnedEquals")
        rule["status"] = None if code is None else _parse_status(code, _ERROR_CODES)
    texts = _parse_size_limited_children(
        parts["Redirect"],
        {"HostName", "Protocol", "HttpRedirectCode", "ReplaceKeyPrefixWith", "ReplaceKeyWith"},
    )
    if not texts:
        raise malformed_xml("a Redirect must not be empty")
    if "ReplaceKeyPrefixWith" in texts and "ReplaceKeyWith" in texts:
        raise invalid_request("You can only define ReplaceKeyPrefix or ReplaceKey but not both.")
    redirect = _parse_redirect_target(texts)
    if "HttpRedirectCode" in texts:
        redirect["code"] = _parse_status(texts["HttpRedirectCode"], _REDIRECT_CODES)
    redirect["code_implied"] = "HttpRedirectCode" not in texts
    redirect["prefix"] = texts.get("ReplaceKeyPrefixWith")
    redirect["key"] = texts.get("ReplaceKeyWith")
    rule["redirect"] = redirect
    return rule


def _parse_redirect_target(texts: dict[str, str]) -> WebsiteFields:
    protocol, host = texts.get("Protocol", ""), texts.get("HostName", "")
    if protocol not in ("", "http", "https"):
        raise invalid_request(
            "Invalid protocol, protocol can be http or https. If not defined the "
            "protocol will be selected "
            "automatically."
        )
    if _CONTROL_OR_SPACE_PATTERN.search(host) or not host.isascii():
        raise malformed_xml("HostName is not a valid host name")
    return {"host": host, "protocol": protocol}


class _StatusCodes(NamedTuple):
    """The HTTP status codes that a routing rule may specify, and S3's description of them."""

    kind: str
    valid: frozenset[int]
    description: str


_REDIRECT_CODES: Final = _StatusCodes(
    "redirect", frozenset({301, 302, 303, 304, 305, 307, 308}), "3XX except 300"
)
_ERROR_CODES: Final = _StatusCodes(
    "error", frozenset({*range(400, 418), *range(500, 506)}), "4XX or 5XX"
)


def _parse_status(text: str, codes: _StatusCodes) -> int:
    if _STATUS_CODE_PATTERN.fullmatch(text) is None or int(text) not in codes.valid:
        raise invalid_request(
            f"The provided HTTP {codes.kind} code ({text}) is not valid. Valid codes are "
            f"{codes.description}."
        )
    return int(text)


def _parse_size_limited_children(node: etree._Element, known: set[str]) -> dict[str, str]:
    texts = child_texts_by_name(node, known)
    for name, text in texts.items():
        if len(text) > _TEXT_LENGTH_MAX:
            raise malformed_xml(f"{name} must not exceed {_TEXT_LENGTH_MAX} characters")
    return texts


def website_elements(website: WebsiteFields) -> list[str]:
    """Render the child elements of a WebsiteConfiguration. `website` must have all fields."""
    if website["redirect_all"] is not None:
        return [
            f"<RedirectAllRequestsTo>{_render_redirect_target(website['redirect_all'])}"
            "</RedirectAllRequestsTo>"
        ]
    parts = [f"<IndexDocument>{element('Suffix', website['index_suffix'])}</IndexDocument>"]
    if website["error_key"]:
        parts.append(f"<ErrorDocument>{element('Key', website['error_key'])}</ErrorDocument>")
    if website["rules"]:
        rules = "".join(map(_render_routing_rule, website["rules"]))
        parts.append(f"<RoutingRules>{rules}</RoutingRules>")
    return parts


def _render_routing_rule(rule: WebsiteFields) -> str:
    status = None if rule["status"] is None else str(rule["status"])
    condition = optional_element("HttpErrorCodeReturnedEquals", status)
    condition += optional_element("KeyPrefixEquals", rule["prefix"])
    redirect = rule["redirect"]
    redirect_text = _render_redirect_target(redirect)
    redirect_text += optional_element(
        "HttpRedirectCode", None if redirect["code_implied"] else str(redirect["code"])
    )
    redirect_text += optional_element("ReplaceKeyPrefixWith", redirect["prefix"])
    redirect_text += optional_element("ReplaceKeyWith", redirect["key"])
    text = f"<Condition>{condition}</Condition>" if condition else ""
    return f"<RoutingRule>{text}<Redirect>{redirect_text}</Redirect></RoutingRule>"


def _render_redirect_target(redirect: WebsiteFields) -> str:
    host = optional_element("HostName", redirect["host"] or None)
    return host + optional_element("Protocol", redirect["protocol"] or None)
